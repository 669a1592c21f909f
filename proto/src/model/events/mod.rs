//! Events for external programs. Accounts and rooms write their events to queues in the store, and
//! nodes send them from there.
//!
//! The owner of the account or room writes an event in the step that causes it, so the event
//! survives the death of the node. A [`journal`] is a receiver that loses no event.

pub mod backlog;
pub mod journal;
pub mod texts;
pub mod verify;

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::base::time::Timestamp;
use crate::model::accounts::{AccountEnvironment, Change};
use crate::model::archive;
use crate::model::classify::{Content, classify};
use crate::model::options::Options;
pub use crate::model::receivers::{EventKind, Receiver};
use crate::model::sasl::Hash;
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};
use crate::store::{Codec, Write, table};

table! {
    /// The events in a [`queue`], as JSON. Each field names the domain, the address and the time.
    pub EVENTS: Map<str, Vec<u8>> = "events", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail,
    flags: [Paged, Collected, Unordered];
}

/// The number of queues for one receiver. The events of an address always go to the
/// same queue, in order.
pub const QUEUES: u8 = 8;

/// The members of an event's JSON object, sorted by name.
type Members = BTreeMap<String, Value>;

/// Whether the write queues an event of the kind [`EventKind::Message`].
pub(crate) fn records_received_message(write: &Write) -> bool {
    #[derive(Deserialize)]
    struct Event {
        event: EventKind,
    }

    let Write::SetField(key, _, json) = write else {
        return false;
    };
    key.collection == EVENTS.name
        && serde_json::from_slice::<Event>(json).is_ok_and(|it| it.event == EventKind::Message)
}

/// The owner of one queue of a receiver in [`EVENTS`].
pub fn queue(receiver: &str, number: u8) -> String {
    format!("{receiver}/{number}")
}

fn queue_of(address: &BareJid) -> u8 {
    let hash = |hash: u32, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
    (address.as_str().bytes().fold(7, hash) % u32::from(QUEUES)) as u8
}

/// The id of the event in this field of a receiver's queue: 32 hexadecimal digits.
pub fn event_id(receiver: &str, field: &str) -> String {
    HEXLOWER.encode(&Hash::Sha256.digest(format!("{receiver}-{field}").as_bytes())[..16])
}

impl Receiver {
    /// Whether it gets the events of this address. A domain includes its rooms, and no
    /// other hosted domain.
    pub fn covers(&self, address: &BareJid, options: &Options) -> bool {
        let host = address.domain().as_str();
        let matches = |name: &String| name == "*" || name == address.as_str() || name == host;
        self.addresses.iter().any(matches)
            || options
                .conference(host)
                .is_some_and(|domain| self.addresses.contains(&domain.name))
    }

    pub(crate) fn wants(&self, kind: EventKind, address: &BareJid, options: &Options) -> bool {
        // The writer of a refusal chooses the journals by both parties.
        kind == EventKind::Refused && self.journal_max.is_some()
            || self.kinds.contains(&kind) && self.covers(address, options)
    }

    pub(crate) fn has_any(&self, kinds: &[EventKind]) -> bool {
        kinds.iter().any(|kind| self.kinds.contains(kind))
    }

    /// Whether this message causes an event. A sender chooses the class of a message, so a journal
    /// does not rely on it.
    pub(crate) fn takes(&self, message: &Stanza) -> bool {
        use Content::{
            Amendment, Call, CallUpdate, Error, Invitation, Other, Receipt, Subject, Text,
        };
        if !matches!(message.kind, Kind::Message(_)) {
            return false;
        }
        if message.facts.only_chat_state() {
            return self.journal_max.is_some() && texts::has_text(message);
        }
        self.journal_max.is_some()
            || match classify(message).content {
                Text | Amendment | Subject | Invitation | Call | CallUpdate | Other => true,
                Error => false,
                Receipt if message.facts.contains(Facts::OTHER) => true,
                _ => message
                    .child_text("body")
                    .is_some_and(|body| !body.is_empty()),
            }
    }

    /// The write of an event. `complete` can add members.
    pub(crate) fn enqueue(
        &self,
        address: &BareJid,
        options: &Options,
        id: &str,
        mut event: Members,
        complete: impl FnOnce(&mut Members),
    ) -> Write {
        // The names of fields sort the events by domain, address and time.
        let sender = backlog::field_suffix(address, &mut event, options);
        let field = format!("{} {address} {id}{sender}", address.domain());
        event.insert("event_id".into(), event_id(&self.name, &field).into());
        complete(&mut event);
        EVENTS
            .with(Codec::JSON)
            .set(queue(&self.name, queue_of(address)), &field, &event)
    }

    /// Whether this stanza of the account causes an event. The events of its reversal need no
    /// limit of their own.
    pub(crate) fn takes_sent(&self, stanza: &Stanza) -> bool {
        match stanza.kind {
            // Only a journal has a message to a room twice: for its author and for the room.
            Kind::Message(MessageType::Groupchat) if self.journal_max.is_none() => false,
            Kind::Message(_) => self.has_any(&[EventKind::MessageSent]) && self.takes(stanza),
            Kind::Iq(IqType::Set)
                if stanza
                    .payload
                    .as_ref()
                    .is_some_and(|it| *it.ns == *ns::REGISTER) =>
            {
                self.has_any(&[EventKind::Account])
            }
            Kind::Presence(PresenceType::Available) if stanza.to.is_none() => self.has_any(&[
                EventKind::Available,
                EventKind::Unavailable,
                EventKind::Presence,
            ]),
            Kind::Presence(PresenceType::Subscribe | PresenceType::Subscribed) => {
                self.has_any(&[EventKind::Subscription])
            }
            _ => false,
        }
    }

    /// A journal has what an account gets from a room, unless the room writes to
    /// this journal itself.
    pub(crate) fn takes_received(&self, stanza: &Stanza, options: &Options) -> bool {
        let Some(from) = &stanza.from else {
            return false;
        };
        let is_recorded_by_room = || {
            options.conference(from.domain().as_str()).is_some()
                && self.has_records_of(from, options)
        };
        let is_journal = self.journal_max.is_some();
        match stanza.kind {
            Kind::Message(MessageType::Groupchat) => {
                is_journal && self.takes(stanza) && !is_recorded_by_room()
            }
            // A client cannot send from a bare address. A publisher records its own items.
            Kind::Message(MessageType::Headline)
                if from.is_bare() && classify(stanza).content == Content::Event =>
            {
                is_journal && !self.has_records_of(from, options) && texts::has_text(stanza)
            }
            Kind::Message(_) => self.takes(stanza),
            Kind::Presence(_) => {
                is_journal && classify(stanza).is_self_presence() && !is_recorded_by_room()
            }
            Kind::Iq(_) => false,
        }
    }
}

fn members(object: Value) -> Members {
    if let Value::Object(members) = object {
        members.into_iter().collect()
    } else {
        Members::new()
    }
}

pub(crate) fn event(kind: EventKind, address: &BareJid, at: Timestamp, details: Value) -> Members {
    let mut event = members(details);
    for (name, value) in [
        ("event", json!(kind)),
        ("address", address.as_str().into()),
        ("at", at.0.into()),
    ] {
        event.entry(name.into()).or_insert(value);
    }
    event
}

/// The writes of an event of an operation, which runs outside the account's entity. No
/// journal has these kinds.
pub(crate) fn of_operation(
    host: &impl AccountEnvironment,
    kind: EventKind,
    account: &BareJid,
    details: impl Fn() -> Value,
) -> Vec<Write> {
    let options = host.options();
    let write = |receiver: &Receiver| {
        // The entity can use the same time, so the id has a random end.
        let id = format!(
            "{:016}-{:x}",
            archive::next_id(0, host.now()),
            host.random()
        );
        receiver.enqueue(
            account,
            options,
            &id,
            event(kind, account, host.now(), details()),
            |_| (),
        )
    };
    options
        .receivers
        .iter()
        .filter(|it| it.wants(kind, account, options))
        .map(write)
        .collect()
}

/// The writes of the event for a change of an account. They belong into the batch of the change.
pub fn account_change(
    host: &impl AccountEnvironment,
    account: &BareJid,
    change: Change<'_>,
) -> Vec<Write> {
    use crate::model::accounts::Change::{
        AddKeys, Create, Disable, Enable, Mirror, Remove, SetLogins, SetPassword,
    };
    let state = |is_disabled| if is_disabled { "disabled" } else { "enabled" };
    let change = match change {
        Create(_) | Mirror(_, None) => "created",
        SetPassword(..) => "password",
        Disable(_) => state(true),
        Enable => state(false),
        Mirror(new, Some(old)) if new.disabled != old.disabled => state(new.disabled),
        Remove => "removed",
        AddKeys(_) | SetLogins(..) | Mirror(..) => return vec![],
    };
    of_operation(
        host,
        EventKind::Account,
        account,
        || json!({ "change": change }),
    )
}

/// The members that all events of messages have.
pub fn message(stanza: &Stanza, archive_id: Option<u64>) -> Value {
    let id = stanza.id.as_deref();
    let archive_id = archive_id.map(|id| id.to_string());
    json!({
        "from": stanza.from.as_ref().map(Jid::as_str),
        "to": stanza.to.as_ref().map(Jid::as_str),
        "id": archive_id.as_deref().map(|it| archive::message_id(id, it)).or(id),
        "type": stanza.kind.type_name().unwrap_or("normal"),
        "content": classify(stanza).name(),
        "archive_id": archive_id,
        "body": stanza.child_text("body"),
        "xml": String::from_utf8_lossy(&stanza.without_internal().to_xml()),
    })
}

/// The members of [`EventKind::Joined`] and [`EventKind::Left`].
pub(crate) fn occupancy(occupant: &Jid, client: &Jid) -> Value {
    json!({
        "room": occupant.as_bare_str(),
        "nick": occupant.resource().map(|it| it.as_str()),
        "user": client.as_bare_str(),
        "client": client.resource().map(|it| it.as_str()),
    })
}

/// The address and the time of an event, from the name of its field.
pub fn parse_field(field: &str) -> Option<(&str, Timestamp)> {
    let mut words = field.rsplit(' ');
    let id = words.next()?.split('-').next()?;
    let address = words.next()?;
    Some((address, Timestamp(id.parse::<u64>().ok()? / 1_000)))
}
