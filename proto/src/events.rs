//! Events for external programs. Accounts and rooms write their events to queues in the store, and nodes send them from
//! there.
//!
//! The owner of the account or room writes an event in the step that causes it, so the event survives the death of the
//! node.

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::hooks::{Cx, Event, Feature, HookPoint, Hooks, RoomFilter, Spec, Verdict};
use crate::machine::{Machine, Step, Timestamp};
use crate::options::is_at_or_below;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::{Codec, table};

table! {
    /// The events in a [`queue`], as JSON. Each field names the domain, the address and the time.
    pub EVENTS: Map<str, Vec<u8>> = "events", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail;
}

/// The number of queues for one receiver. The events of an address always go to the same queue, in order.
pub const QUEUES: u8 = 8;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A message with a body has arrived at an account.
    Message,
    /// A message was sent to a room.
    RoomMessage,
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
    /// An important stanza has arrived for a user or a client that is offline, inactive or does not confirm it.
    PushNeeded,
}

/// The events that one receiver gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receiver {
    /// The name of the receiver in the queues.
    pub name: String,
    /// The events that it gets.
    pub kinds: Vec<EventKind>,
    /// The accounts, rooms and domains whose events it gets; `*` means all.
    pub addresses: Vec<String>,
}

/// The feature that writes the events for [`crate::options::Options::receivers`].
pub struct Events;

/// The owner of one queue of a receiver in [`EVENTS`].
pub fn queue(receiver: &str, number: u8) -> String {
    format!("{receiver}/{number}")
}

fn queue_of(address: &BareJid) -> u8 {
    let hash = |hash: u32, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
    (address.as_str().bytes().fold(7, hash) % u32::from(QUEUES)) as u8
}

impl Receiver {
    fn wants(&self, kind: EventKind, address: &BareJid) -> bool {
        let matches = |name: &String| {
            name == "*" || name == address.as_str() || is_at_or_below(address.domain().as_str(), name)
        };
        self.kinds.contains(&kind) && self.addresses.iter().any(matches)
    }
}

/// Writes an event for all receivers that want it. `id` increases for each address.
fn write<M: Machine>(
    kind: EventKind,
    (address, id): (&BareJid, u64),
    details: impl FnOnce() -> Value,
    step: &mut Step<'_, M>,
) {
    let wanting: Vec<_> =
        step.options.receivers.iter().filter(|receiver| receiver.wants(kind, address)).collect();
    if wanting.is_empty() {
        return;
    }
    let mut event = json!({ "event": kind, "address": address.as_str(), "at": step.date.0 });
    if let (Value::Object(event), Value::Object(details)) = (&mut event, details()) {
        event.extend(details);
    }
    // The names of fields sort the events by domain, address and time.
    let field = format!("{} {address} {id:016}", address.domain());
    let put = |receiver: &&Receiver| {
        EVENTS.with(Codec::JSON).set(queue(&receiver.name, queue_of(address)), &field, &event)
    };
    step.persist(wanting.iter().map(put).collect());
}

/// Whether a program gets this kind of event of the account.
pub fn is_wanted(cx: &Cx<'_, '_>, kind: EventKind) -> bool {
    cx.step.options.receivers.iter().any(|receiver| receiver.wants(kind, &cx.session.address))
}

/// Writes an event of the account for all receivers that want it.
pub fn emit(cx: &mut Cx<'_, '_>, kind: EventKind, details: impl FnOnce() -> Value) {
    let id = cx.session.next_event(cx.step.date);
    write(kind, (&cx.session.address, id), details, cx.step);
}

fn message(stanza: &Stanza) -> Value {
    json!({
        "from": stanza.from.as_ref().map(Jid::as_str),
        "to": stanza.to.as_ref().map(Jid::as_str),
        "id": stanza.id,
        "body": stanza.child_text("body"),
        "xml": String::from_utf8_lossy(&stanza.without_internal().to_xml()),
    })
}

fn is_direct_message_with_body(stanza: &Stanza) -> bool {
    let is_error = matches!(stanza.kind, Kind::Message(MessageType::Error | MessageType::Groupchat));
    matches!(stanza.kind, Kind::Message(_)) && !is_error && stanza.facts.contains(Facts::BODY)
}

/// Converts an event of an account to the event for external programs.
fn external_event(cx: &Cx<'_, '_>, event: &Event<'_>) -> Option<(EventKind, Value)> {
    let client = || {
        let client = cx.sid.and_then(|sid| cx.session.resource(sid));
        json!({ "client": client.map(|client| client.jid.resource().as_str()) })
    };
    Some(match event {
        Event::Delivered(stanza, clients) if !clients.is_empty() && is_direct_message_with_body(stanza) => {
            (EventKind::Message, message(stanza))
        }
        Event::StoredOffline(stanza, _) if is_direct_message_with_body(stanza) => {
            (EventKind::Message, message(stanza))
        }
        Event::Bound => (EventKind::Connected, client()),
        Event::Closed => (EventKind::Disconnected, client()),
        Event::Available(_) => (EventKind::Available, client()),
        Event::Unavailable(_) => (EventKind::Unavailable, client()),
        Event::Subscription(contact, _) => {
            let item = cx.session.roster.item(contact).unwrap_or_default();
            (
                EventKind::Subscription,
                json!({ "contact": contact.as_str(), "to": item.to, "from": item.from }),
            )
        }
        _ => return None,
    })
}

impl Feature for Events {
    fn spec(&self) -> Spec {
        Spec { name: "Muster events", version: "1", title: "Events for programs" }
    }

    fn register(&self, hooks: &mut Hooks) {
        let points = [
            HookPoint::Delivered,
            HookPoint::StoredOffline,
            HookPoint::Bound,
            HookPoint::Closed,
            HookPoint::Available,
            HookPoint::Unavailable,
            HookPoint::Subscription,
        ];
        for point in points {
            hooks.on(point, |cx, event| {
                if cx.step.options.receivers.is_empty() {
                    return;
                }
                let Some((kind, details)) = external_event(cx, event) else { return };
                emit(cx, kind, || details);
            });
        }
        hooks.room_filter(RoomFilter::Outgoing, |cx, stanza| {
            if !cx.step.options.receivers.is_empty() && stanza.facts.contains(Facts::BODY) {
                let id = cx.room.next_message_id(cx.step.date);
                write(EventKind::RoomMessage, (&cx.room.address, id), || message(stanza), cx.step);
            }
            Verdict::Pass
        });
    }
}

/// The address and the time of an event, from the name of its field.
pub fn parse_field(field: &str) -> Option<(&str, Timestamp)> {
    let mut words = field.rsplit(' ');
    let (id, address) = (words.next()?, words.next()?);
    Some((address, Timestamp(id.parse::<u64>().ok()? / 1_000)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::Features;
    use crate::testing::World;

    fn queued(world: &World, receiver: &str) -> Vec<Value> {
        let read = |number| world.store.select(EVENTS.with(Codec::JSON).all(queue(receiver, number)));
        (0..QUEUES).flat_map(read).map(|(_, event)| event).collect()
    }

    #[test]
    fn a_receiver_gets_what_it_wants_and_nothing_else() {
        let receiver = |name: &str, kinds: &[EventKind], address: &str| Receiver {
            name: name.to_owned(),
            kinds: kinds.to_vec(),
            addresses: vec![address.to_owned()],
        };
        let mut world = World::default();
        world.options.receivers = vec![
            receiver("bot", &[EventKind::Message], "juliet@capulet.lit"),
            receiver("log", &[EventKind::Connected], "montague.lit"),
        ];
        world.features = Features::new(vec![Box::new(Events)]);
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        for text in ["one", "two"] {
            world.says(
                romeo,
                &format!("<message to='juliet@capulet.lit' type='chat'><body>{text}</body></message>"),
            );
        }
        world.says(juliet, "<message to='romeo@montague.lit' type='chat'><body>three</body></message>");
        let bodies: Vec<_> = queued(&world, "bot").into_iter().map(|event| event["body"].clone()).collect();
        assert_eq!(bodies, ["one", "two"]);
        let [log] = &queued(&world, "log")[..] else { panic!("one event") };
        assert_eq!((&log["event"], &log["client"]), (&json!("connected"), &json!("orchard")));
    }
}
