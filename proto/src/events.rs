//! Events for external programs. Accounts and rooms write their events to queues in the store, and
//! nodes send them from there.
//!
//! The owner of the account or room writes an event in the step that causes it, so the event
//! survives the death of the node. A [`journal`] is a receiver that loses no event.

mod accounts;
pub mod backlog;
pub mod journal;
pub mod refusals;
pub(crate) mod rooms;
pub mod sessions;
pub mod texts;
pub mod verify;

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::accounts::AccountEnvironment;
use crate::archive;
use crate::classify::{Content, classify};
use crate::hooks::{Feature, FeatureChange, HookPoint, Hooks, Spec, State, States};
use crate::machine::{Machine, Step, Timestamp};
use crate::options::Options;
use crate::sasl::Hash;
use crate::stanza::{Facts, Kind, Stanza};
use crate::store::{Codec, Write, table};
pub use accounts::{account_change, admit_sent, emit, is_wanted, on_received};
pub(crate) use accounts::{admit_received, admits_login, is_wanted_offline, on_stale_presence};
use journal::Head;

table! {
    /// The events in a [`queue`], as JSON. Each field names the domain, the address and the time.
    pub EVENTS: Map<str, Vec<u8>> = "events", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail,
    flags: [Paged, Collected, Unordered];
}

/// The number of queues for one receiver. The events of an address always go to the
/// same queue, in order.
pub const QUEUES: u8 = 8;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A message has arrived at an account.
    Message,
    /// An account has sent a message.
    MessageSent,
    /// A message was sent to a room.
    RoomMessage,
    /// An occupant has sent a private message through a room.
    RoomPrivateMessage,
    /// A client has entered a room.
    Joined,
    /// A client has left a room.
    Left,
    /// The affiliation of a user with a room has changed.
    Affiliation,
    /// An account was created, removed, disabled or enabled, or has a new password.
    Account,
    /// An account was added to a shared group, or removed from it.
    GroupMember,
    /// A client has logged in.
    Connected,
    /// The session of a client has ended.
    Disconnected,
    /// A client has become available.
    Available,
    /// A client has become unavailable.
    Unavailable,
    /// The subscriptions between an account and a contact have changed.
    Subscription,
    /// An important stanza has arrived for a user or a client that is offline, inactive or
    /// does not confirm it.
    PushNeeded,
    /// A rule or its filter has stopped a stanza. Each journal gets these events.
    Refused,
    /// A user should get a password link. The link is a secret, so this event enters no queue, and
    /// only webhooks get it.
    PasswordLink,
    /// A presence or an IQ has a text for another user: see [`texts`].
    Text,
}

/// The events that one receiver gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receiver {
    /// The name of the receiver in the queues.
    pub name: String,
    /// The events that it gets.
    pub kinds: Vec<EventKind>,
    /// The accounts, rooms and domains whose events it gets; `*` means all.
    pub addresses: Vec<String>,
    /// For a journal, the number of waiting records that its senders share. `None`: the
    /// receiver is no journal.
    pub journal_max: Option<u64>,
}

/// The feature that writes the events of accounts for [`Options::receivers`].
pub struct Events;

impl Feature for Events {
    fn spec(&self) -> Spec {
        Spec {
            name: "Muster events",
            version: "1",
            title: "Events for programs",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        use HookPoint::{Available, Bound, Closed, Delivered, Sent, Subscription, Unavailable};
        for point in [
            Sent,
            Delivered,
            Bound,
            Closed,
            Available,
            Unavailable,
            Subscription,
        ] {
            hooks.on(point, |cx, event| {
                if !cx.step.options.receivers.is_empty() {
                    accounts::on_event(cx, event);
                }
            });
        }
    }
}

/// The members of an event's JSON object, sorted by name.
type Members = BTreeMap<String, Value>;

/// The last event of an address. Each event changes this state, so its step is replicated and a new
/// owner does not repeat it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastEvent {
    /// Its position in the queues, in microseconds since 1970.
    id: u64,
    /// The last record in each journal.
    heads: BTreeMap<String, Head>,
}

impl State for LastEvent {
    type Change = Self;
    const NAME: &'static str = "last-event";
    // The heads have their own table, which outlives the account or the room.
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

/// The states that remain after the removal of an account or a room.
pub(crate) fn surviving(states: &States) -> States {
    let mut kept = States::default();
    if let Some(last) = states.get() {
        kept.apply(FeatureChange::new::<LastEvent>(last));
    }
    kept
}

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

    fn wants(&self, kind: EventKind, address: &BareJid, options: &Options) -> bool {
        // The writer of a refusal chooses the journals by both parties.
        kind == EventKind::Refused && self.journal_max.is_some()
            || self.kinds.contains(&kind) && self.covers(address, options)
    }

    fn has_any(&self, kinds: &[EventKind]) -> bool {
        kinds.iter().any(|kind| self.kinds.contains(kind))
    }

    /// Whether this message causes an event. A sender chooses the class of a message, so a journal
    /// does not rely on it.
    fn takes(&self, message: &Stanza) -> bool {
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
    fn enqueue(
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
}

fn members(object: Value) -> Members {
    if let Value::Object(members) = object {
        members.into_iter().collect()
    } else {
        Members::new()
    }
}

fn event(kind: EventKind, address: &BareJid, at: Timestamp, details: Value) -> Members {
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

/// Writes an event for the receivers that want it and pass `filter`. The caller must commit
/// the returned change.
fn write<M: Machine>(
    kind: EventKind,
    address: &BareJid,
    states: &States,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
    step: &mut Step<'_, M>,
) -> Option<FeatureChange> {
    let (change, writes) = prepare(kind, address, states, filter, details, step)?;
    step.persist(writes);
    Some(change)
}

/// As [`write()`], for a caller that persists the returned writes together with others.
fn prepare<M: Machine>(
    kind: EventKind,
    address: &BareJid,
    states: &States,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
    step: &Step<'_, M>,
) -> Option<(FeatureChange, Vec<Write>)> {
    let options = step.env.options;
    let mut receivers = options
        .receivers
        .iter()
        .filter(|it| it.wants(kind, address, options) && filter(it))
        .peekable();
    receivers.peek()?;
    let mut event = event(kind, address, step.date, details());
    let mut writes = vec![];
    let mut last = states.get::<LastEvent>().cloned().unwrap_or_default();
    last.id = archive::next_id(last.id, step.date);
    while let Some(receiver) = receivers.next() {
        let copy = match receivers.peek() {
            Some(_) => event.clone(),
            None => std::mem::take(&mut event),
        };
        let write = receiver.enqueue(
            address,
            options,
            &format!("{:016}", last.id),
            copy,
            |record| {
                if receiver.journal_max.is_some() {
                    let head = last.heads.entry(receiver.name.clone()).or_default();
                    let key = journal::SigningKey::of(&options.server_secret.current());
                    head.append(&receiver.name, address.as_str(), last.id, key, record);
                    writes.push(journal::JOURNAL_HEADS.set(address, &receiver.name, head));
                }
            },
        );
        writes.push(write);
    }
    Some((FeatureChange::new::<LastEvent>(&last), writes))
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

/// The members that all events of messages have.
fn message(stanza: &Stanza, archive_id: Option<u64>) -> Value {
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
fn occupancy(occupant: &Jid, client: &Jid) -> Value {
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
