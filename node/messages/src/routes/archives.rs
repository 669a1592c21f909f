//! The message archives of accounts and rooms.

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use minidom::Element;
use muster_accounts::routes::accounts::users;
use muster_actors::System;
use muster_api::addresses::{IdPath, PathAddress};
use muster_api::asking::request;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::placement::is_account;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_proto::archive::{SENDER_ID, is_message_id, message_id};
use muster_proto::authorization::Target;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::stanza::IqType;
use muster_proto::xml::{Build, el};
use muster_proto::{codecs, ns};
use muster_rooms::routes::rooms::room;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::archives::{ArchiveError, Archives, Record};

/// An id with so many entries is ambiguous, even if they are equal.
const SAME_ID_MAX: usize = 20;
/// A search for the copies of a message ends with so many entries.
const COPIES_MAX: usize = 100;

/// The filters and the page of a query (XEP-0313 §4.1, §4.3).
#[derive(Deserialize, IntoParams)]
pub(super) struct ArchiveFilter {
    /// Only the conversation with this address. In a room: only the messages of this user.
    with: Option<String>,
    /// Only messages with all these words.
    search: Option<String>,
    /// The earliest time, such as `2026-01-31` or `2026-01-31T08:00Z`.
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
    /// The id of the message, as in events and in the answer to `POST /messages`.
    pub(super) id: String,
    /// The id in this archive (XEP-0359). It is unique even if a sender uses an `id` twice.
    archive_id: String,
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

#[derive(Serialize, ToSchema)]
pub(super) struct RemovedMessage {
    /// The accounts whose archives have lost the message.
    #[schema(value_type = Vec<String>)]
    archives: Vec<BareJid>,
}

impl ArchivedMessage {
    /// The bare addresses of the sender and the receiver.
    fn users(&self) -> [Option<BareJid>; 2] {
        [&self.from, &self.to].map(|jid| Some(jid::Jid::stored(jid.as_deref()?).ok()?.into_bare()))
    }

    /// Reads a `<result/>` (XEP-0313 §4.2). `None`: it has no message.
    pub(super) fn of_result(result: &Element) -> Option<Self> {
        let forwarded = result.get_child("forwarded", ns::FORWARD)?;
        let message = forwarded.get_child("message", ns::CLIENT)?;
        let attribute = |name: &str| message.attr(name).map(str::to_owned);
        let kind = attribute("type").unwrap_or_else(|| "normal".to_owned());
        // In other messages, the sender can have forged this element.
        let author = message
            .get_child("x", ns::MUC_USER)
            .filter(|_| kind == "groupchat");
        let sender = author.and_then(|x| {
            x.get_child("item", ns::MUC_USER)?
                .attr("jid")?
                .split('/')
                .next()
        });
        let body = message.get_child("body", ns::CLIENT).map(Element::text);
        Some(Self {
            id: message_id(message.attr("id"), result.attr("id")?).to_owned(),
            archive_id: result.attr("id")?.to_owned(),
            time: forwarded
                .get_child("delay", ns::DELAY)?
                .attr("stamp")?
                .to_owned(),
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
    PathAddress(jid): PathAddress,
    filter: Query<ArchiveFilter>,
) -> ApiResult<ArchivePage> {
    let account = users(&shared)?.1.existing(&jid).await?;
    query(&caller, &shared, &account, filter.into_inner()).await
}

pub(super) async fn of_room(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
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
    let ArchiveFilter {
        with,
        search,
        start,
        end,
        newest_first,
        after,
        limit,
    } = filter;
    let after = match after {
        Some(id) => Some(archive_id(shared, owner, with.as_deref(), &id).await?),
        None => None,
    };
    let full_text = format!("{{{}}}fulltext", ns::FULL_TEXT);
    let fields = [
        ("with", &with),
        (full_text.as_str(), &search),
        ("start", &start),
        ("end", &end),
    ];
    let fields = fields.map(|(name, value)| (name, value.as_deref()));
    let page = read(
        shared,
        owner,
        &fields,
        (newest_first == Some(true), after, limit),
    )
    .await?;
    if let (Some(first), Some(last)) = (page.messages.first(), page.messages.last()) {
        let count = page.messages.len();
        let first = &first.archive_id;
        let last = &last.archive_id;
        caller.record_change(format!("messages read: {count}, from {first} to {last}"));
    }
    Ok(Json(page))
}

/// One page of the messages that match these fields of the query form.
async fn read(
    shared: &Shared,
    owner: &BareJid,
    fields: &[(&str, Option<&str>)],
    (is_reversed, after, limit): (bool, Option<String>, Option<usize>),
) -> Result<ArchivePage, ApiError> {
    let fields = fields
        .iter()
        .filter_map(|&(name, value)| Some(Field::text(name).value(value?)));
    let set = el("set", ns::RSM)
        .children_of(limit.map(|limit| el("max", ns::RSM).text_of(limit.max(1).to_string())))
        .child(
            el(if is_reversed { "before" } else { "after" }, ns::RSM)
                .text_of(after.unwrap_or_default()),
        );
    let query = el("query", ns::MAM)
        .child(
            fields
                .fold(Form::new(FormKind::Submit, ns::MAM), Form::field)
                .to_element(),
        )
        .child(set)
        .children_of(is_reversed.then(|| el("flip-page", ns::MAM)));
    let answer = request(shared, IqType::Set, owner, &query)
        .await?
        .children();
    let messages = Vec::from_iter(answer.iter().filter_map(ArchivedMessage::of_result));
    let is_complete = answer
        .iter()
        .any(|child| child.attr("complete") == Some("true"));
    let next = answer
        .last()
        .filter(|_| !is_complete)
        .and_then(|last| last.attr("id"))
        .map(str::to_owned);
    Ok(ArchivePage { messages, next })
}

/// The messages with this `archive_id` or `id`, newest first. `with` narrows the search
/// to one conversation.
async fn find(
    shared: &Shared,
    owner: &BareJid,
    with: Option<&str>,
    id: &str,
) -> Result<Vec<ArchivedMessage>, ApiError> {
    let mut found = match read(shared, owner, &[("ids", Some(id))], (true, None, Some(1))).await {
        Err(error) if error.status_code() == StatusCode::NOT_FOUND => vec![],
        page => page?.messages,
    };
    if is_message_id(id) {
        let fields = [(SENDER_ID, Some(id)), ("with", with)];
        found.extend(
            read(shared, owner, &fields, (true, None, Some(SAME_ID_MAX)))
                .await?
                .messages,
        );
    }
    // A query ignores a blank field.
    found.retain(|it| it.archive_id == id || it.id == id);
    Ok(found)
}

/// Continues a search for the `id` of a sender until the archive ends, or `found` has `max`
/// entries. One query with a match does not read the whole archive.
async fn add_older(
    shared: &Shared,
    owner: &BareJid,
    fields: &[(&str, Option<&str>)],
    found: &mut Vec<ArchivedMessage>,
    max: usize,
) -> Result<(), ApiError> {
    while let Some(oldest) = found.last().filter(|_| found.len() < max) {
        let before = Some(oldest.archive_id.clone());
        let older = read(shared, owner, fields, (true, before, Some(max))).await?;
        if older.messages.is_empty() {
            break;
        }
        found.extend(older.messages);
    }
    Ok(())
}

/// The `archive_id` of the first message with this id, because another sender can copy an id.
/// An unknown id stays unchanged, and its receiver refuses it.
pub(super) async fn archive_id(
    shared: &Shared,
    owner: &BareJid,
    with: Option<&str>,
    id: &str,
) -> Result<String, ApiError> {
    let mut all = if is_message_id(id) {
        find(shared, owner, with, id).await?
    } else {
        vec![]
    };
    let found = all
        .pop()
        .filter(|_| all.iter().all(|it| it.archive_id != id));
    Ok(found.map_or_else(|| id.to_owned(), |it| it.archive_id))
}

/// The entries that a removal of this id concerns. A repeated message has several equal ones.
async fn to_remove(
    shared: &Shared,
    owner: &BareJid,
    id: &str,
) -> Result<Vec<ArchivedMessage>, ApiError> {
    if shared.settings.options().is_held(owner) {
        return Err(ArchiveError::Held.into());
    }
    let mut found = find(shared, owner, None, id).await?;
    if found.last().is_some_and(|it| it.archive_id != id) {
        let fields = [(SENDER_ID, Some(id))];
        add_older(shared, owner, &fields, &mut found, SAME_ID_MAX).await?;
    }
    let is_cut = found.len() >= SAME_ID_MAX;
    // An error has the id of the refused message.
    found.retain(|it| it.kind != "error" || it.archive_id == id);
    let first = found
        .first()
        .ok_or_else(|| ApiError::not_found("the archive has no message with this id"))?;
    if is_cut
        || found.iter().any(|it| {
            (it.users(), &it.sender, &it.body) != (first.users(), &first.sender, &first.body)
        })
    {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "several messages have this id: use the archive_id",
        ));
    }
    Ok(found)
}

/// The copies of a message of `account` in the archive of the other user. A sender has one for
/// each refused attempt.
async fn copies_at(
    shared: &Shared,
    peer: &BareJid,
    account: &BareJid,
    message: &ArchivedMessage,
) -> Result<Vec<ArchivedMessage>, ApiError> {
    let id = (message.id != message.archive_id).then_some(message.id.as_str());
    let fields = [(SENDER_ID, id), ("with", Some(account.as_str()))];
    let mut all = read(shared, peer, &fields, (true, None, Some(COPIES_MAX)))
        .await?
        .messages;
    if id.is_some() {
        add_older(shared, peer, &fields, &mut all, COPIES_MAX).await?;
    }
    // A filter of the receiver can have changed the text.
    all.retain(|it| {
        it.users() == message.users()
            && (id.is_some() || it.body.is_some() && it.body == message.body)
    });
    let time = |it: &ArchivedMessage| it.archive_id.parse::<u64>().unwrap_or_default();
    all.sort_by_key(|it| (it.body != message.body, time(it).abs_diff(time(message))));
    let equal = all
        .iter()
        .take_while(|it| id.is_some() && it.body == all[0].body)
        .count();
    all.truncate(equal.max(1));
    Ok(all)
}

pub(super) async fn remove_from_account(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<IdPath>,
) -> ApiResult<RemovedMessage> {
    let IdPath { id } = path.into_inner();
    let options = shared.settings.options();
    let account = users(&shared)?.1.existing(&jid).await?;
    let may_change = |peer: &BareJid| {
        is_account(&options, peer.as_str())
            && shared.options().is_here(peer)
            && !options.is_held(peer)
            && caller.may(Target::Address(peer))
    };
    let remove = async |owner: &BareJid, message: &ArchivedMessage| {
        request(
            &shared,
            IqType::Set,
            owner,
            &el("remove", ns::INSPECTION).with("id", &message.archive_id),
        )
        .await
    };
    let mut archives = vec![account.clone()];
    for message in to_remove(&shared, &account, &id).await? {
        let peer = message
            .users()
            .into_iter()
            .flatten()
            .find(|user| *user != account)
            .filter(may_change);
        // The copy goes first, so a repeated request still has the text by which it finds the copy.
        if let Some(peer) = peer {
            for copy in copies_at(&shared, &peer, &account, &message).await? {
                archives.push(peer.clone());
                caller.record(peer.clone());
                remove(&peer, &copy).await?;
            }
        }
        remove(&account, &message).await?;
    }
    archives.dedup();
    Ok(Json(RemovedMessage { archives }))
}

pub(super) async fn remove_from_room(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<IdPath>,
) -> ApiResult {
    let IdPath { id } = path.into_inner();
    let room = room(&shared, &jid)?;
    for message in to_remove(&shared, &room, &id)
        .await?
        .into_iter()
        .filter(|it| !it.removed)
    {
        let moderate = el("moderate", ns::MODERATE)
            .with("id", message.archive_id)
            .child(el("retract", ns::RETRACT));
        request(&shared, IqType::Set, &room, &moderate).await?;
    }
    Ok(Json(Done {}))
}

pub(super) async fn export(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    cursor: Query<ExportCursor>,
) -> ApiResult<ExportPage> {
    let (system, users) = users(&shared)?;
    let account = users.existing(&jid).await?;
    let (records, next) = archives(&system)
        .export_page(&account, cursor.after.as_deref(), None)
        .await?;
    let record = |record: Record| ExportRecord {
        kind: record.kind.to_owned(),
        name: record.name,
        id: record.id,
        time: record.time,
        value: record.value,
    };
    let records = records.into_iter().map(record).collect();
    Ok(Json(ExportPage { records, next }))
}

pub(super) async fn erase_of_account(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult {
    let account = users(&shared)?.1.existing(&jid).await?;
    erase(&shared, &account).await
}

pub(super) async fn erase_of_room(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult {
    erase(&shared, &room(&shared, &jid)?).await
}

async fn erase(shared: &Shared, address: &BareJid) -> ApiResult {
    if shared.settings.options().is_held(address) {
        return Err(ArchiveError::Held.into());
    }
    request(shared, IqType::Set, address, &el("erase", ns::INSPECTION)).await?;
    Ok(Json(Done {}))
}

/// The operations on the archives of a running node.
pub fn archives(system: &System) -> Archives {
    let providers = system.providers().clone();
    let domains = system.options().domains.clone();
    Archives {
        storage: system.storage(),
        providers,
        domains,
    }
}
