//! The content of a stanza for the receivers that the operator has chosen: trusted app servers,
//! templates, and the event `push_needed`. No other receiver causes this work.

use std::borrow::Cow;

use jid::Jid;
use minidom::Element;
use muster_proto::form::{Field, FieldKind};
use muster_proto::hooks::Cx;
use muster_proto::session::Session;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use muster_proto::{archive, events, ns};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::ID_BYTES_MAX;
use super::encrypted::ENCRYPTED_TEXT;
use crate::room::retraction::versions;

/// A longer text is cut to this number of bytes. No push service takes more.
const TEXT_BYTES_MAX: usize = 4_096;
/// The size of the payload that a waiting notification keeps.
const PAYLOAD_BYTES_MAX: usize = 8_192;
/// The size that each name in a payload has in addition to its bytes.
const MEMBER_BYTES: usize = 16;
/// A longer value of a payload is left out, because a part of a URL or of a picture is useless.
const VALUE_BYTES_MAX: usize = 2_048;
/// The levels of elements in a payload.
const DEPTH_MAX: usize = 4;

/// The stanza that the user sees, and its id in the archive of its room or of the account.
pub(super) struct Original<'a> {
    stanza: Cow<'a, Stanza>,
    archive_id: Option<String>,
}

/// The part of a stanza that a waiting notification keeps. Its size is bounded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Details {
    /// For the message of a room, the address of the occupant. It is never the real one.
    from: Jid,
    is_groupchat: bool,
    id: Option<String>,
    archive_id: Option<String>,
    is_encrypted: bool,
    /// `None` for an encrypted message, whose body only says that a client cannot decrypt it.
    text: Option<String>,
    payload: Map<String, Value>,
}

/// The message inside the notice of a mention (XEP-0452), if the room itself has sent that.
fn mentioning(notice: &Stanza) -> Option<Stanza> {
    let room = notice.from.as_ref().filter(|it| it.is_bare())?;
    let mentions = notice.child("mentions", ns::MENTIONS)?;
    let forwarded = mentions.get_child("forwarded", ns::FORWARD)?;
    let message = Stanza::from_element(forwarded.get_child("message", ns::CLIENT)?).ok()?;
    (message.from.as_ref()?.as_bare_str() == room.as_str()).then_some(message)
}

impl<'a> Original<'a> {
    pub(super) fn of(stanza: &'a Stanza, cx: &Cx<'_, '_>) -> Self {
        let stanza = mentioning(stanza).map_or(Cow::Borrowed(stanza), Cow::Owned);

        let archive_id = match &stanza.from {
            // The id of another server's room need not be a number.
            Some(from) if stanza.kind == Kind::Message(MessageType::Groupchat) => {
                versions::stanza_id(&stanza.to_element(), from.as_bare_str()).map(str::to_owned)
            }
            _ if cx.delivery.is_later_copy => {
                archive::id_in(&stanza, &cx.session.address).map(|id| id.to_string())
            }
            _ => cx.delivery.archive_id.map(|id| id.to_string()),
        };
        Self {
            stanza,
            archive_id: archive_id.filter(|id| id.len() <= ID_BYTES_MAX),
        }
    }

    /// The further members of the event `push_needed`. They are those of the event `message`.
    pub(super) fn event_members(&self) -> Map<String, Value> {
        let mut all = events::message(&self.stanza, None);
        all["archive_id"] = json!(self.archive_id);
        let names = ["type", "content", "archive_id", "body", "xml"];
        Map::from_iter(names.map(|name| (name.to_owned(), all[name].take())))
    }

    /// `None`: the stanza has no sender.
    pub(super) fn details(&self) -> Option<Details> {
        let stanza = self.stanza.without_internal();
        let is_encrypted = stanza.facts.contains(Facts::ENCRYPTED);
        let body = stanza.child_text("body");
        let body = body.filter(|it| !is_encrypted && !it.is_empty());
        let id = stanza.id.as_deref().filter(|id| id.len() <= ID_BYTES_MAX);

        let children = stanza.children();
        let is_payload = |child: &&Element| {
            !Facts::of(child.name(), &child.ns()).intersects(Facts::BODY | Facts::ENCRYPTED)
        };
        let mut payload = Map::new();
        let mut budget = Budget(PAYLOAD_BYTES_MAX);
        for child in children.iter().filter(is_payload) {
            budget.add_element(&mut payload, child, 1);
        }

        Some(Details {
            from: stanza.from.clone()?,
            is_groupchat: stanza.kind == Kind::Message(MessageType::Groupchat),
            id: id.map(str::to_owned),
            archive_id: self.archive_id.clone(),
            is_encrypted,
            text: body.map(|it| it[..it.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()),
            payload,
        })
    }
}

/// The bytes that a payload can still take.
struct Budget(usize);

impl Budget {
    /// Whether a new member fits. The first member with a name hides the later ones.
    fn takes(&mut self, parent: &Map<String, Value>, name: &str, value: &str) -> bool {
        let bytes = name.len() + value.len() + MEMBER_BYTES;
        let fits = bytes <= self.0 && value.len() <= VALUE_BYTES_MAX && !parent.contains_key(name);
        if fits {
            self.0 -= bytes;
        }
        fits
    }

    fn add_text(&mut self, parent: &mut Map<String, Value>, name: &str, text: &str) {
        if !text.is_empty() && self.takes(parent, name, text) {
            parent.insert(name.to_owned(), text.into());
        }
    }

    /// Adds an element as an object with its attributes, its children, `xmlns` and `text`.
    fn add_element(&mut self, parent: &mut Map<String, Value>, element: &Element, depth: usize) {
        if depth > DEPTH_MAX || !self.takes(parent, element.name(), "") {
            return;
        }

        let mut members = Map::new();
        for ((_, name), value) in element.attrs() {
            self.add_text(&mut members, name.as_str(), value);
        }
        if depth == 1 {
            self.add_text(&mut members, "xmlns", &element.ns());
        }
        for child in element.children() {
            self.add_element(&mut members, child, depth + 1);
        }
        self.add_text(&mut members, "text", element.text().trim());
        parent.insert(element.name().to_owned(), members.into());
    }
}

impl Details {
    pub(super) fn has_text(&self) -> bool {
        self.text.is_some() || !self.payload.is_empty()
    }

    pub(super) fn remove_text(&mut self) {
        self.text = None;
        self.payload.clear();
    }

    /// The sender and the text for the summary of XEP-0357 §7, with the values of ejabberd's
    /// `mod_push`. `None`: the stanza has no text.
    pub(super) fn summary_fields(&self) -> Option<[Field; 2]> {
        let text = self.text.as_deref();
        let text = text.or(self.is_encrypted.then_some("(encrypted)"))?;
        let sender = if self.is_groupchat {
            self.from.as_str()
        } else {
            self.from.as_bare_str()
        };
        Some([
            Field::new(FieldKind::JidSingle, "last-message-sender").value(sender),
            Field::text("last-message-body").value(text),
        ])
    }

    /// The values that a template sees, in addition to the usual members of a notification.
    /// `docs/push.md` lists them.
    pub(super) fn template_values(
        &self,
        session: &Session,
        has_content: bool,
        is_call: bool,
    ) -> Map<String, Value> {
        let mut values = vec![("archive_id", json!(self.archive_id))];
        if has_content {
            let bare = self.from.to_bare();
            let room = self.is_groupchat.then_some(bare.as_str());
            let nickname = room.and(self.from.resource()).map(|it| it.as_str());
            let contact = session.roster.item(&bare);
            let name = nickname.or(contact.as_ref().and_then(|it| it.name.as_deref()));
            let sender = if is_call {
                self.from.as_str()
            } else {
                bare.as_str()
            };
            let text = self.text.as_deref();
            let text = text.or(self.is_encrypted.then_some(ENCRYPTED_TEXT));
            values.extend([
                ("sender", json!(sender)),
                ("name", json!(name.unwrap_or(bare.as_str()))),
                ("room", json!(room)),
                ("nickname", json!(nickname)),
                ("text", json!(text)),
                ("encrypted", json!(self.is_encrypted)),
                ("id", json!(self.id)),
                ("payload", json!(self.payload)),
            ]);
        }

        // A template would print null as a word.
        let known = values.into_iter().filter(|(_, value)| !value.is_null());
        known.map(|(name, it)| (name.to_owned(), it)).collect()
    }
}
