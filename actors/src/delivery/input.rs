//! How an actor treats each input, for all kinds of entities: its order and its repetition.
//!
//! Sockets and nodes repeat unconfirmed inputs after a failover. A managed stream numbers its
//! stanzas. An input can also be a bundle (`router/bundles.rs`).
//!
//! `Facts::RESULT` marks a result of an archive query (XEP-0313).

use jid::BareJid;
use muster_proto::classify::{Content, classify};
use muster_proto::machine::{Input, Order, SessionId, SessionRequest};
use muster_proto::session::SmEvent;
use muster_proto::site::repair::RepairStep;
use muster_proto::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};

use crate::poison::Fingerprint;
use crate::runtime::sabotage;

/// How an input relates to the other inputs of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientInput {
    /// The input is neither an event of a session's socket nor a resumption.
    Other,
    /// The client is informed when all effects of the input are safe.
    Event {
        /// The number of the session.
        sid: SessionId,
        /// The number of the stanza in a managed stream.
        number: Option<u32>,
        /// Whether a repetition would have a second effect.
        needs_dedup: bool,
    },
    /// The client asks which of its earlier inputs are safe.
    AckRequest {
        /// The number of the session.
        sid: SessionId,
    },
    /// A new connection asks which inputs are safe.
    Resumption,
}

impl ClientInput {
    /// Classifies an input.
    pub fn of(input: &Input) -> Self {
        match input {
            Input::Client { sid, .. } => Self::Event {
                sid: *sid,
                number: None,
                needs_dedup: true,
            },
            Input::SmEvent { sid, event, .. } => match event {
                SmEvent::Stanza(number, _) | SmEvent::Answered(number, _) => Self::Event {
                    sid: *sid,
                    number: Some(*number),
                    needs_dedup: true,
                },
                SmEvent::AckRequested(_) => Self::AckRequest { sid: *sid },
                SmEvent::Enable { .. }
                | SmEvent::Acked(_)
                | SmEvent::Active(_)
                | SmEvent::Written(_)
                | SmEvent::Closing => Self::Event {
                    sid: *sid,
                    number: None,
                    needs_dedup: false,
                },
            },
            Input::Login {
                request: SessionRequest::Resume { .. },
                ..
            } => Self::Resumption,
            _ => Self::Other,
        }
    }
}

/// The stanza in an input, if it has one. The last stanza of a bundle stands for all.
pub fn stanza(input: &Input) -> Option<&Stanza> {
    match input {
        Input::Stanza(stanza) | Input::Client { stanza, .. } => Some(stanza),
        Input::SmEvent {
            event: SmEvent::Stanza(_, stanza),
            ..
        } => Some(stanza),
        Input::Bundle(stanzas) => stanzas.last(),
        Input::Login { .. } | Input::SmEvent { .. } | Input::Closed { .. } | Input::Shutdown => {
            None
        }
        Input::Reattach { .. } | Input::NodeLost(_) | Input::AddressesLost(_) | Input::Order(_) => {
            None
        }
        Input::GroupsChanged | Input::Repair(_) | Input::Outbox(_) | Input::Undelivered(_) => None,
    }
}

/// The stanzas of an input that another entity has routed. Other inputs have none.
pub fn routed(input: &Input) -> &[Stanza] {
    match input {
        Input::Stanza(stanza) => std::slice::from_ref(stanza),
        Input::Bundle(stanzas) => stanzas,
        _ => &[],
    }
}

/// Whether the input is *owed*: it has routed stanzas that [must be delivered](must_be_delivered).
pub fn is_owed(input: &Input) -> bool {
    routed(input).last().is_some_and(must_be_delivered)
}

/// As [`stanza`], but mutable. A bundle gives `None`.
pub(crate) fn stanza_mut(input: &mut Input) -> Option<&mut Stanza> {
    match input {
        Input::Stanza(stanza) | Input::Client { stanza, .. } => Some(stanza),
        Input::SmEvent {
            event: SmEvent::Stanza(_, stanza),
            ..
        } => Some(stanza),
        _ => None,
    }
}

/// Whether the input ends the streams of an account: for a move to another site, a maintenance or
/// a reload.
pub(crate) fn is_relocation(input: &Input) -> bool {
    matches!(input, Input::Order(Order::Relocate))
}

/// Whether the input is the last event of a connection, which waits for its confirmation.
pub(crate) fn is_closing(input: &Input) -> bool {
    matches!(
        input,
        Input::SmEvent {
            event: SmEvent::Closing,
            ..
        }
    )
}

/// Whether the input reports a loss: of a connection, a node or addresses, or of rooms and accounts
/// at another site. No sender repeats such an input, so an overloaded entity must not refuse it.
pub(crate) fn is_loss(input: &Input) -> bool {
    match input {
        Input::Repair(repair) => {
            matches!(
                repair.step,
                RepairStep::LeaveRooms(_) | RepairStep::Recovered | RepairStep::Forget(_)
            )
        }
        _ => matches!(
            input,
            Input::Closed { .. } | Input::NodeLost(_) | Input::AddressesLost(_)
        ),
    }
}

/// Whether the input is a message to all occupants of a room.
pub fn is_groupchat(input: &Input) -> bool {
    stanza(input).is_some_and(|stanza| stanza.kind == Kind::Message(MessageType::Groupchat))
}

/// Whether the input is a routed message of a chat or a room.
pub(crate) fn is_conversation(input: &Input) -> bool {
    use MessageType::{Chat, Groupchat};
    matches!(input, Input::Stanza(it) if matches!(it.kind, Kind::Message(Chat | Groupchat)))
}

/// Whether the input can have an effect on an account after its sessions have ended. The answers to
/// a login have none.
pub fn outlasts_sessions(input: &Input) -> bool {
    let stanzas = routed(input);
    stanzas.is_empty() || stanzas.iter().any(has_lasting_effect)
}

/// Whether a stanza can matter to an account that has no session. An idle entity stays in memory to
/// recognise repetitions of such stanzas.
fn has_lasting_effect(stanza: &Stanza) -> bool {
    match stanza.kind {
        Kind::Presence(PresenceType::Available | PresenceType::Probe) => false,
        // A room tells a client that it has left (XEP-0045, status 110).
        Kind::Presence(PresenceType::Unavailable) => classify(stanza).is_self_presence(),
        Kind::Iq(IqType::Get | IqType::Result) | Kind::Message(MessageType::Headline) => false,
        Kind::Message(_) => {
            // `Subject` is the subject of a room, and `Typing` a message with only a chat state.
            !stanza.facts.contains(Facts::RESULT)
                && !matches!(classify(stanza).content, Content::Subject | Content::Typing)
        }
        Kind::Presence(_) | Kind::Iq(_) => true,
    }
}

/// Whether the stanza is the result or the error of an IQ request.
pub fn is_response(stanza: &Stanza) -> bool {
    matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
}

/// Whether the stanza is *direct*: a chat message, a normal message or an IQ request from a full
/// JID, so from one client or occupant.
pub fn is_direct(stanza: &Stanza) -> bool {
    (matches!(
        stanza.kind,
        Kind::Message(MessageType::Chat | MessageType::Normal)
    ) || stanza.is_request())
        && stanza.from.as_ref().is_some_and(|from| from.is_full())
}

/// Whether the server must deliver this stanza, because no sender would repeat it after an error.
/// Such a stanza is a presence, an answer, a notification, a result from an archive, or a copy
/// that a room sends.
pub fn must_be_delivered(stanza: &Stanza) -> bool {
    match stanza.kind {
        Kind::Message(MessageType::Chat | MessageType::Normal) => {
            stanza.facts.contains(Facts::RESULT)
        }
        Kind::Message(_) | Kind::Presence(_) => true,
        Kind::Iq(_) => stanza.is_answer(),
    }
}

/// The fingerprint of an input for the entity at `address`. None: the input is never repeated.
/// The quarantine (`crate::poison`) uses this hash to recognise an input that has crashed a node.
pub fn fingerprint(address: &BareJid, input: &Input) -> Option<Fingerprint> {
    Some(match input {
        Input::Stanza(stanza)
        | Input::Client { stanza, .. }
        | Input::SmEvent {
            event: SmEvent::Stanza(_, stanza),
            ..
        } => Fingerprint::of_stanza(address, stanza),
        Input::Bundle(stanzas) => Fingerprint::of_event(address, stanzas),
        Input::Login { request, .. } => Fingerprint::of_event(address, request),
        Input::SmEvent { sid, event, .. } => Fingerprint::of_event(address, &(sid, event)),
        Input::Reattach { sid, socket, .. } => Fingerprint::of_event(address, &(sid, socket)),
        Input::Closed { socket, .. } => Fingerprint::of_event(address, socket),
        Input::Order(order) => Fingerprint::of_event(address, order),
        Input::Outbox(input) => Fingerprint::of_event(address, input),
        Input::NodeLost(_) | Input::AddressesLost(_) | Input::Shutdown => return None,
        Input::GroupsChanged | Input::Repair(_) | Input::Undelivered(_) => return None,
    })
}

/// Replaces an input that a previous owner has handled already. None: nothing is left to do.
/// Only a numbered stanza of a managed stream leaves something to do.
pub fn without_stanza(input: Input) -> Option<Input> {
    match input {
        // The stanza was handled, but its number must still be counted.
        Input::SmEvent {
            sid,
            socket,
            event: SmEvent::Stanza(number, _) | SmEvent::Answered(number, _),
        } => Some(Input::SmEvent {
            sid,
            socket,
            event: SmEvent::Answered(number, None),
        }),
        _ => None,
    }
}

/// A copy of a request for an acknowledgement, to handle it a second time.
pub fn copy_ack_request(input: &Input) -> Option<Input> {
    matches!(
        input,
        Input::SmEvent {
            event: SmEvent::AckRequested(_),
            ..
        }
    )
    .then(|| input.clone())
}

/// Ends the process if [`sabotage::POISON`] is on and the input is marked for this entity.
/// Only test builds do this, to show that the quarantine contains an input that crashes nodes.
pub(crate) fn abort_if_marked(kind: &str, input: &Input) {
    if sabotage::is_on(sabotage::POISON)
        && let Some(stanza) = stanza(input)
    {
        let place = if ClientInput::of(input) == ClientInput::Other {
            kind
        } else {
            "sender"
        };
        if String::from_utf8_lossy(&stanza.inner).contains(&format!("abort-at-{place}")) {
            // This avoids a core dump.
            let _ = rustix::process::set_dumpable_behavior(
                rustix::process::DumpableBehavior::NotDumpable,
            );
            std::process::abort();
        }
    }
}
