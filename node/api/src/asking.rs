//! How a handler asks an account, a room or all nodes.

use jid::BareJid;
use muster_actors::System;
use muster_actors::requests::Request;
use muster_features::admin::adhoc::inspection::Inspection;
use muster_proto::stanza::{IqType, Stanza};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ApiError, check_stanza};
use super::system;
use crate::rpc::query_all;
use crate::state::Shared;

/// The address of a new account or room.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Address {
    #[schema(value_type = String)]
    pub jid: BareJid,
}

/// Asks an account or a room for its details.
pub async fn inspect<I: Inspection>(
    system: &System,
    jid: &BareJid,
) -> Result<I::Response, ApiError> {
    let answer = check_stanza(system.request(I::request(jid)).await?)?;
    I::response(&answer)
        .map_err(|error| ApiError::bad_request(error.to_string()))?
        .ok_or_else(|| ApiError::bad_request("the answer has no details"))
}

/// Sends a request to a room or an account in the name of the server, and returns the result.
pub async fn request(
    shared: &Shared,
    kind: IqType,
    to: &BareJid,
    payload: &minidom::Element,
) -> Result<Stanza, ApiError> {
    let request = Stanza::iq(kind, "", Some(payload)).with_to(to.clone());
    check_stanza(system(shared)?.request(request).await?)
}

/// The answers by node, and the nodes without an answer.
pub async fn ask_nodes<R: Request>(
    shared: &Shared,
    request: &R,
) -> Result<(Vec<(String, R::Response)>, Vec<String>), ApiError> {
    let mut answers = Vec::new();
    let mut unanswered = Vec::new();
    for (node, answer) in query_all(&system(shared)?, request).await {
        match answer {
            Some(answer) => answers.push((node, answer)),
            None => unanswered.push(node),
        }
    }
    Ok((answers, unanswered))
}
