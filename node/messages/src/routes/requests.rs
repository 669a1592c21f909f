//! Requests (RFC 6120 §8.2.3) that programs send in the name of a user.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use jid::Jid;
use minidom::Element;
use muster_accounts::routes::accounts::users;
use muster_actors::requests::RequestError;
use muster_api::ApiResult;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::{ApiError, check_stanza};
use muster_api::state::Shared;
use muster_features::account::restricted_requests::Restriction;
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::session::indirect_receivers;
use muster_proto::session::submitted_requests::{answer_in, envelope};
use muster_proto::stanza::{IqType, Kind, Stanza};
use muster_proto::versions::RELEASE_0_2;
use muster_proto::xml::writer;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::messages::{read_children, require_receiver};

/// The default and the maximum time limit for an answer, in seconds.
const SECONDS_DEFAULT: u64 = 10;
const SECONDS_MAX: u64 = 60;
/// The length of a namespace in the audit log, in characters.
const AUDITED_CHARS_MAX: usize = 100;

/// An XMPP request (IQ).
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UserRequest {
    /// `get` or `set`.
    #[serde(rename = "type")]
    kind: String,
    /// One XML element with its namespace.
    payload: String,
    /// A room, a service, a user, a client or a server. Default: the user's own account.
    #[schema(value_type = Option<String>)]
    to: Option<GivenAddress>,
    /// The time limit for the answer, from 1 to 60 seconds. Default: 10.
    seconds: Option<u64>,
}

/// The answer of the request's receiver.
#[derive(Serialize, ToSchema)]
pub(super) struct UserAnswer {
    /// `result` or `error`.
    #[serde(rename = "type")]
    kind: String,
    /// The content of a result, as XML. Null: it is empty.
    payload: Option<String>,
    /// The reason for the type `error`.
    error: Option<XmppError>,
}

/// An error of XMPP (RFC 6120 §8.3).
#[derive(Serialize, ToSchema)]
struct XmppError {
    /// `auth`, `cancel`, `continue`, `modify` or `wait`.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// For example `item-not-found`.
    condition: Option<String>,
    /// The explanation for people.
    text: Option<String>,
    /// The whole error as XML, with the conditions of extensions.
    xml: String,
}

impl UserRequest {
    fn kind(&self) -> Result<IqType, ApiError> {
        match self.kind.as_str() {
            "get" => Ok(IqType::Get),
            "set" => Ok(IqType::Set),
            _ => Err(ApiError::bad_request("the type is get or set")),
        }
    }

    fn payload(&self, options: &Options) -> Result<Element, ApiError> {
        let invalid = |problem| ApiError::bad_request(format!("the request is invalid: {problem}"));
        let read = read_children(self.payload.trim(), options).map_err(invalid)?;

        match <[Element; 1]>::try_from(read.children()) {
            Ok([payload]) if !payload.has_ns(ns::CLIENT) => Ok(payload),
            _ => Err(invalid(
                "the payload must be one element with a namespace, and the namespaces of Muster are internal"
                    .to_owned(),
            )),
        }
    }

    fn time_max(&self) -> Result<Duration, ApiError> {
        match self.seconds.unwrap_or(SECONDS_DEFAULT) {
            seconds @ 1..=SECONDS_MAX => Ok(Duration::from_secs(seconds)),
            _ => Err(ApiError::bad_request(format!(
                "the time limit can be from 1 to {SECONDS_MAX} seconds"
            ))),
        }
    }
}

impl UserAnswer {
    fn of(answer: &Stanza) -> Self {
        let children = answer.children();
        let is_result = answer.kind == Kind::Iq(IqType::Result);
        let error = children.iter().find(|it| it.is("error", ns::CLIENT));

        Self {
            kind: if is_result { "result" } else { "error" }.to_owned(),
            payload: (is_result && !children.is_empty())
                .then(|| children.iter().map(to_xml).collect()),
            error: error.filter(|_| !is_result).map(XmppError::of),
        }
    }
}

impl XmppError {
    fn of(error: &Element) -> Self {
        let condition = error
            .children()
            .find(|it| it.has_ns(ns::STANZAS) && it.name() != "text");

        Self {
            kind: error.attr("type").map(str::to_owned),
            condition: condition.map(|it| it.name().to_owned()),
            text: error.get_child("text", ns::STANZAS).map(Element::text),
            xml: to_xml(error),
        }
    }
}

fn to_xml(element: &Element) -> String {
    let mut xml = Vec::new();
    writer::element(element, "", &mut xml);
    String::from_utf8_lossy(&xml).into_owned()
}

pub(super) async fn send(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    request: Json<UserRequest>,
) -> ApiResult<UserAnswer> {
    let (system, users) = users(&shared)?;
    let options = &*system.options();
    let kind = request.kind()?;
    let payload = request.payload(options)?;
    let time_max = request.time_max()?;
    let to = request.to.as_ref().map(GivenAddress::any).transpose()?;
    let to = to.unwrap_or_else(|| Jid::from(jid.clone()));

    let namespace = String::from_iter(payload.ns().chars().take(AUDITED_CHARS_MAX));
    caller.record_change(format!("{} {namespace} to {to}", request.kind));

    let indirect = indirect_receivers(&Stanza::iq(kind, "", Some(&payload)));
    for receiver in indirect.iter().chain([&to]) {
        require_receiver(&caller, options, receiver)?;
    }
    if let Some(restriction) = Restriction::of(&payload, &to, options) {
        return Err(caller.forbidden(restriction.reason()));
    }
    options.versions.require(RELEASE_0_2)?;
    let envelope = envelope(&users.existing(&jid).await?, kind, &to, &payload, time_max);

    let response = system.request_within(envelope, time_max).await;
    let response = response.map_err(|error| match error {
        RequestError::Timeout => ApiError::new(
            StatusCode::GATEWAY_TIMEOUT,
            format!(
                "{to} has not answered within {} s; the request can still have its effect",
                time_max.as_secs()
            ),
        ),
        error => error.into(),
    })?;

    if let Some(answer) = answer_in(&response) {
        return Ok(Json(UserAnswer::of(&answer)));
    }
    check_stanza(response)?;
    Err(ApiError::unavailable("the account has given no answer"))
}
