//! The message archives of accounts and rooms.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use minidom::Element;
use muster_actors::System;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::stanza::IqType;
use muster_proto::xml::{Build, el};
use muster_proto::{codecs, ns};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::accounts::users;
use super::caller::Caller;
use super::error::{ApiError, malformed};
use super::rooms::{request, room};
use super::{ApiResult, Done, system};
use crate::state::Shared;
use muster_admin::archives::{ArchiveError, Archives};

/// The filters and the page of a query (XEP-0313 §4.1, §4.3).
#[derive(Deserialize, IntoParams)]
pub(super) struct ArchiveFilter {
    /// Only the conversation with this address. In a room: only the messages of this user.
    with: Option<String>,
    /// Only messages with all these words.
    search: Option<String>,
    /// The earliest time, such as `2026-01-31T08:00:00Z`.
    start: Option<String>,
    /// The latest time.
    end: Option<String>,
    /// Reverses the order. Default: the oldest message comes first.
    newest_first: Option<bool>,
    /// The `next` of the previous page, or the `id` of a message.
    after: Option<String>,
    /// From 1 to 100, the default.
    limit: Option<usize>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ArchivePage {
    /// Large messages make a page shorter than its limit.
    messages: Vec<ArchivedMessage>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ArchivedMessage {
    /// The id in this archive (XEP-0359).
    id: String,
    /// The `id` attribute of the message.
    message_id: Option<String>,
    /// The time of its arrival, in the format of RFC 3339.
    time: String,
    /// In a room, this address ends with the nickname.
    from: Option<String>,
    /// The real address of the author of a room message.
    sender: Option<String>,
    /// The receiver.
    to: Option<String>,
    /// `chat`, `groupchat`, `normal`, `headline` or `error`.
    #[serde(rename = "type")]
    kind: String,
    /// The text.
    pub(super) body: Option<String>,
    /// Whether only a tombstone remains (XEP-0424 §5).
    pub(super) removed: bool,
    /// The whole message.
    xml: String,
}

impl ArchivedMessage {
    /// Reads a `<result/>` (XEP-0313 §4.2). `None`: it has no message.
    pub(super) fn of_result(result: &Element) -> Option<Self> {
        let forwarded = result.get_child("forwarded", ns::FORWARD)?;
        let message = forwarded.get_child("message", ns::CLIENT)?;
        let attribute = |name: &str| message.attr(name).map(str::to_owned);
        let kind = attribute("type").unwrap_or_else(|| "normal".to_owned());
        // In other messages, the sender can have forged this element.
        let author = message.get_child("x", ns::MUC_USER).filter(|_| kind == "groupchat");
        let sender = author.and_then(|x| x.get_child("item", ns::MUC_USER)?.attr("jid")?.split('/').next());
        let body = message.get_child("body", ns::CLIENT).map(Element::text);
        Some(Self {
            id: result.attr("id")?.to_owned(),
            message_id: attribute("id"),
            time: forwarded.get_child("delay", ns::DELAY)?.attr("stamp")?.to_owned(),
            from: attribute("from"),
            sender: sender.map(str::to_owned),
            to: attribute("to"),
            kind,
            removed: body.is_none() && message.has_child("retracted", ns::RETRACT),
            body,
            xml: String::from_utf8_lossy(&codecs::to_xml(message)).into_owned(),
        })
    }
}

#[derive(Deserialize, IntoParams)]
pub(super) struct ExportCursor {
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ExportPage {
    records: Vec<ExportRecord>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ExportRecord {
    /// For example `roster`, `vcard` or `archive`.
    kind: String,
    /// The key of the record, such as the address of a contact.
    name: Option<String>,
    /// The id of a message.
    id: Option<String>,
    /// The time of a message.
    time: Option<String>,
    /// JSON, or a text with XML.
    value: Value,
}

impl From<ArchiveError> for ApiError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Held => Self::new(StatusCode::CONFLICT, error.to_string()),
            ArchiveError::Store(error) => error.into(),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

pub(super) async fn of_account(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    jid: Path<String>,
    filter: Query<ArchiveFilter>,
) -> ApiResult<ArchivePage> {
    let account = users(&shared)?.1.existing(&jid).await?;
    query(&caller, &shared, &account, filter.into_inner()).await
}

pub(super) async fn of_room(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    jid: Path<String>,
    filter: Query<ArchiveFilter>,
) -> ApiResult<ArchivePage> {
    query(&caller, &shared, &room(&shared, &jid)?, filter.into_inner()).await
}

/// The entity of the address answers, as it does for a client.
async fn query(
    caller: &Caller,
    shared: &Shared,
    owner: &BareJid,
    filter: ArchiveFilter,
) -> ApiResult<ArchivePage> {
    let ArchiveFilter { with, search, start, end, newest_first, after, limit } = filter;
    let (full_text, is_reversed) = (format!("{{{}}}fulltext", ns::FULL_TEXT), newest_first == Some(true));
    let fields = [("with", with), (full_text.as_str(), search), ("start", start), ("end", end)];
    let fields = fields.into_iter().filter_map(|(name, value)| Some(Field::text(name).value(value?)));
    let set = el("set", ns::RSM)
        .children_of(limit.map(|limit| el("max", ns::RSM).text_of(limit.max(1).to_string())))
        .child(el(if is_reversed { "before" } else { "after" }, ns::RSM).text_of(after.unwrap_or_default()));
    let query = el("query", ns::MAM)
        .child(fields.fold(Form::new(FormKind::Submit, ns::MAM), Form::field).to_element())
        .child(set)
        .children_of(is_reversed.then(|| el("flip-page", ns::MAM)));
    let answer = request(shared, IqType::Set, owner, &query).await?.children();
    let messages = Vec::from_iter(answer.iter().filter_map(ArchivedMessage::of_result));
    let is_complete = answer.iter().any(|child| child.attr("complete") == Some("true"));
    let next = answer.last().filter(|_| !is_complete).and_then(|last| last.attr("id")).map(str::to_owned);
    if let (Some(first), Some(last)) = (messages.first(), messages.last()) {
        caller.record_change(format!("messages read: {}, from {} to {}", messages.len(), first.id, last.id));
    }
    Ok(Json(ArchivePage { messages, next }))
}

pub(super) async fn remove_from_account(shared: Data<Shared>, path: Path<(String, String)>) -> ApiResult {
    let (jid, id) = path.into_inner();
    let account = users(&shared)?.1.existing(&jid).await?;
    remove(&shared, &account, &el("remove", ns::INSPECTION).with("id", id)).await
}

pub(super) async fn remove_from_room(shared: Data<Shared>, path: Path<(String, String)>) -> ApiResult {
    let (jid, id) = path.into_inner();
    let moderate = el("moderate", ns::MODERATE).with("id", id).child(el("retract", ns::RETRACT));
    remove(&shared, &room(&shared, &jid)?, &moderate).await
}

async fn remove(shared: &Shared, owner: &BareJid, payload: &Element) -> ApiResult {
    if shared.settings.options().is_held(owner) {
        return Err(ArchiveError::Held.into());
    }
    request(shared, IqType::Set, owner, payload).await?;
    Ok(Json(Done {}))
}

pub(super) async fn export(
    shared: Data<Shared>,
    jid: Path<String>,
    cursor: Query<ExportCursor>,
) -> ApiResult<ExportPage> {
    let (system, users) = users(&shared)?;
    let account = users.existing(&jid).await?;
    let (records, next) = archives(&system).export_page(account.as_str(), cursor.after.as_deref()).await?;
    let records = serde_json::from_value(records.into()).map_err(|error| malformed(&error))?;
    Ok(Json(ExportPage { records, next }))
}

pub(super) async fn erase_of_account(shared: Data<Shared>, jid: Path<String>) -> ApiResult {
    let account = users(&shared)?.1.existing(&jid).await?;
    erase(&shared, &account).await
}

pub(super) async fn erase_of_room(shared: Data<Shared>, jid: Path<String>) -> ApiResult {
    erase(&shared, &room(&shared, &jid)?).await
}

async fn erase(shared: &Shared, address: &BareJid) -> ApiResult {
    let system = system(shared)?;
    archives(&system).erase(address.as_str(), system.options()).await?;
    Ok(Json(Done {}))
}

fn archives(system: &System) -> Archives {
    let (providers, domains) = (system.providers().clone(), system.options().domains.clone());
    Archives { storage: system.storage(), providers, domains }
}
