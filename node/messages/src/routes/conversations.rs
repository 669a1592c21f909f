//! The conversations of an account with their unread counts. The account answers as it does for its
//! clients (XEP-0430).

use actix_web::web::{Data, Json, Path, Query};
use minidom::Element;
use muster_accounts::routes::accounts::users;
use muster_api::addresses::{ContactPath, PathAddress};
use muster_api::error::{ApiError, malformed};
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_proto::ns;
use muster_proto::stanza::IqType;
use muster_proto::xml::{Build, el};
use muster_rooms::routes::rooms;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::archives::{ArchivedMessage, archive_id};

#[derive(Deserialize, IntoParams)]
pub(super) struct ConversationFilter {
    /// Only conversations with unread messages.
    unread_only: Option<bool>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// Up to 100. Default: 50. With 0, the answer has only the totals.
    limit: Option<usize>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ConversationPage {
    /// Newest first. Large messages make a page shorter than its limit.
    conversations: Vec<Conversation>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The number of all conversations.
    total: u64,
    /// The number of all conversations with unread messages.
    unread_conversations: u64,
    /// The number of all unread messages.
    unread_messages: u64,
    /// `false`: rooms are missing, because they have not answered in time.
    complete: bool,
}

#[derive(Serialize, ToSchema)]
struct Conversation {
    /// The other user or the room. For private messages in a room, the address
    /// ends with a nickname.
    jid: String,
    /// `chat` or `room`.
    kind: String,
    /// At most 1,000 for a chat, and 100 for a room.
    unread: u64,
    /// The id of the last message.
    id: String,
    /// The id of that message in the archive of the account or the room.
    archive_id: String,
    message: Option<ArchivedMessage>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadPosition {
    /// The `id` or `archive_id` of the last message that the user has read. Default:
    /// the newest message.
    id: Option<String>,
}

fn number(element: &Element, name: &str) -> u64 {
    element
        .attr(name)
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

pub(super) async fn list(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    filter: Query<ConversationFilter>,
) -> ApiResult<ConversationPage> {
    let set = el("set", ns::RSM)
        .children_of(
            filter
                .limit
                .map(|limit| el("max", ns::RSM).text_of(limit.to_string())),
        )
        .children_of(
            filter
                .after
                .as_ref()
                .map(|after| el("after", ns::RSM).text_of(after)),
        );
    let request = el("inbox", ns::INBOX)
        .with_some("unread-only", filter.unread_only.map(|it| it.to_string()));
    let account = users(&shared)?.1.existing(&jid).await?;
    let answer =
        muster_api::asking::request(&shared, IqType::Get, &account, &request.child(set)).await?;
    let fin = answer
        .child("fin", ns::INBOX)
        .ok_or_else(|| ApiError::unavailable("the answer has no list"))?;
    let conversation = |entry: &Element| {
        let message = entry.get_child("result", ns::MAM).and_then(preview);
        let archive_id = entry.attr("id")?;
        Some(Conversation {
            jid: entry.attr("jid")?.to_owned(),
            kind: entry.attr("room").map_or("chat", |_| "room").to_owned(),
            unread: number(entry, "unread"),
            id: message.as_ref().map_or(archive_id, |it| &it.id).to_owned(),
            archive_id: archive_id.to_owned(),
            message,
        })
    };
    let last = fin
        .get_child("set", ns::RSM)
        .and_then(|set| set.get_child("last", ns::RSM));
    Ok(Json(ConversationPage {
        conversations: fin.children().filter_map(conversation).collect(),
        next: fin.attr("more").and(last).map(Element::text),
        total: number(&fin, "total"),
        unread_conversations: number(&fin, "unread"),
        unread_messages: number(&fin, "all-unread"),
        complete: fin.attr("complete").is_none(),
    }))
}

/// A retraction stands for its removed message. Its body is only for old clients (XEP-0424 §3).
fn preview(result: &Element) -> Option<ArchivedMessage> {
    let mut preview = ArchivedMessage::of_result(result)?;
    let message = result
        .get_child("forwarded", ns::FORWARD)?
        .get_child("message", ns::CLIENT)?;
    if message.has_child("retract", ns::RETRACT) {
        (preview.body, preview.removed) = (None, true);
    }
    Some(preview)
}

pub(super) async fn mark_read(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
    position: Json<ReadPosition>,
) -> ApiResult {
    let contact = path.contact.parsed().map_err(|error| malformed(&error))?;
    let account = users(&shared)?.1.existing(&jid).await?;
    let id = match (&position.id, rooms::room(&shared, &contact)) {
        (None, _) => None,
        (Some(id), Ok(room)) => Some(archive_id(&shared, &room, None, id).await?),
        (Some(id), Err(_)) => {
            Some(archive_id(&shared, &account, Some(contact.as_str()), id).await?)
        }
    };
    let request = el("read", ns::CONVERSATIONS)
        .with("jid", contact.as_str())
        .with_some("id", id);
    muster_api::asking::request(&shared, IqType::Set, &account, &request).await?;
    Ok(Json(Done {}))
}
