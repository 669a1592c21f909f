//! Block lists of accounts (XEP-0191). The account's session changes them, so its
//! clients are told at once.

use actix_web::web::{Data, Json, Path};
use jid::BareJid;
use muster_api::addresses::{ContactPath, GivenAddress, PathAddress};
use muster_api::asking::request;
use muster_api::error::malformed;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_proto::ns;
use muster_proto::stanza::IqType;
use muster_proto::xml::{Build, el};
use serde::Serialize;
use utoipa::ToSchema;

use super::accounts::users;

#[derive(Serialize, ToSchema)]
pub(super) struct BlockList {
    /// The blocked addresses and domains, sorted.
    blocked: Vec<String>,
}

pub(super) async fn list(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<BlockList> {
    let account = users(&shared)?.1.existing(&jid).await?;
    let lists = request(
        &shared,
        IqType::Get,
        &account,
        &el("blocklist", ns::BLOCKING),
    )
    .await?
    .children();
    let items = lists.iter().flat_map(minidom::Element::children);
    Ok(Json(BlockList {
        blocked: items
            .filter_map(|item| item.attr("jid").map(str::to_owned))
            .collect(),
    }))
}

pub(super) async fn add(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
) -> ApiResult {
    change("block", &shared, &jid, &path.contact).await
}

pub(super) async fn remove(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
) -> ApiResult {
    change("unblock", &shared, &jid, &path.contact).await
}

async fn change(
    verb: &'static str,
    shared: &Shared,
    jid: &BareJid,
    other: &GivenAddress,
) -> ApiResult {
    let account = users(shared)?.1.existing(jid).await?;
    let other = other.parsed().map_err(|error| malformed(&error))?;
    let item = el("item", ns::BLOCKING).with("jid", other.as_str());
    request(
        shared,
        IqType::Set,
        &account,
        &el(verb, ns::BLOCKING).child(item),
    )
    .await?;
    Ok(Json(Done {}))
}
