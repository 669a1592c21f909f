//! How an actor treats each input, for all kinds of entities: its order, its repetition and its refusal.

use std::sync::Arc;

use jid::BareJid;
use muster_proto::machine::{Input, Order, SessionRequest, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Condition, Facts, Kind, MessageType, Stanza};
use muster_proto::stream::{StreamCondition, StreamError};

use super::registry::MUST_DELIVER_MAX;
use super::{BLOCKED_STEPS_MAX, EntityActor, EntityKind};
use crate::completion::DeliveryContext;
use crate::context::NodeContext;
use crate::other_sites::NodeEvent;
use crate::poison::{Fingerprint, Reason};
use crate::sabotage;

/// How an input relates to the other inputs of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientInput {
    /// The input has no number.
    Other,
    /// The client is informed when all effects of the input are safe.
    Event {
        /// The number of the session.
        sid: u64,
        /// The number of the stanza in a managed stream.
        number: Option<u32>,
        /// Whether a repetition would have a second effect.
        needs_dedup: bool,
    },
    /// The client asks which of its earlier inputs are safe.
    AckRequest {
        /// The number of the session.
        sid: u64,
    },
    /// A new connection asks which inputs are safe.
    Resumption,
}

impl ClientInput {
    /// Classifies an input.
    pub fn of(input: &Input) -> Self {
        match input {
            Input::Client { sid, .. } => Self::Event { sid: *sid, number: None, needs_dedup: true },
            Input::SmEvent { sid, event, .. } => match event {
                SmEvent::Stanza(number, _) | SmEvent::Answered(number, _) => {
                    Self::Event { sid: *sid, number: Some(*number), needs_dedup: true }
                }
                SmEvent::AckRequested(_) => Self::AckRequest { sid: *sid },
                SmEvent::Enable { .. } | SmEvent::Acked(_) | SmEvent::Active(_) | SmEvent::Written(_) => {
                    Self::Event { sid: *sid, number: None, needs_dedup: false }
                }
            },
            Input::Login { request: SessionRequest::Resume { .. }, .. } => Self::Resumption,
            _ => Self::Other,
        }
    }
}

/// The stanza in an input, if it has one.
pub fn stanza(input: &Input) -> Option<&Stanza> {
    match input {
        Input::Stanza(stanza) | Input::Client { stanza, .. } => Some(stanza),
        Input::SmEvent { event: SmEvent::Stanza(_, stanza), .. } => Some(stanza),
        Input::Login { .. } | Input::SmEvent { .. } | Input::Closed { .. } | Input::Shutdown => None,
        Input::Reattach { .. } | Input::NodeLost(_) | Input::AddressesLost(_) | Input::Order(_) => None,
        Input::GroupsChanged | Input::Repair(_) | Input::Outbox(_) => None,
    }
}

/// Whether the input ends the streams of an account that moves to another site.
pub(super) fn is_relocation(input: &Input) -> bool {
    matches!(input, Input::Order(Order::Relocate))
}

/// Whether the input is a message to all occupants of a room.
pub fn is_groupchat(input: &Input) -> bool {
    stanza(input).is_some_and(|stanza| stanza.kind == Kind::Message(MessageType::Groupchat))
}

/// Whether the server must deliver this stanza, because no sender would repeat it after an error. Such a stanza is a presence,
/// an answer, a notification, a result from an archive, or a copy that a room sends.
pub fn must_be_delivered(stanza: &Stanza) -> bool {
    match stanza.kind {
        Kind::Message(MessageType::Chat | MessageType::Normal) => stanza.facts.contains(Facts::RESULT),
        Kind::Message(_) | Kind::Presence(_) => true,
        Kind::Iq(_) => stanza.is_answer(),
    }
}

/// The fingerprint of an input for the entity at `address`. None: the input is never repeated.
pub fn fingerprint(address: &BareJid, input: &Input) -> Option<Fingerprint> {
    Some(match input {
        Input::Stanza(stanza)
        | Input::Client { stanza, .. }
        | Input::SmEvent { event: SmEvent::Stanza(_, stanza), .. } => Fingerprint::of_stanza(address, stanza),
        Input::Login { request, .. } => Fingerprint::of_event(address, request),
        Input::SmEvent { sid, event, .. } => Fingerprint::of_event(address, &(sid, event)),
        Input::Reattach { sid, socket, .. } => Fingerprint::of_event(address, &(sid, socket)),
        Input::Closed { socket, .. } => Fingerprint::of_event(address, socket),
        Input::Order(order) => Fingerprint::of_event(address, order),
        Input::Outbox(input) => Fingerprint::of_event(address, input),
        Input::NodeLost(_) | Input::AddressesLost(_) | Input::Shutdown => return None,
        Input::GroupsChanged | Input::Repair(_) => return None,
    })
}

/// Replaces an input that a previous owner has handled already. None: nothing is left to do.
pub fn without_stanza(input: Input) -> Option<Input> {
    match input {
        // The stanza was handled, but its number must still be counted.
        Input::SmEvent { sid, socket, event: SmEvent::Stanza(number, _) | SmEvent::Answered(number, _) } => {
            Some(Input::SmEvent { sid, socket, event: SmEvent::Answered(number, None) })
        }
        _ => None,
    }
}

/// A copy of a request for an acknowledgement, to handle it a second time.
pub fn copy_ack_request(input: &Input) -> Option<Input> {
    matches!(input, Input::SmEvent { event: SmEvent::AckRequested(_), .. }).then(|| input.clone())
}

impl<M: EntityKind> EntityActor<M> {
    /// Returns the input, unless this entity must refuse it now.
    pub(super) fn admit(&self, input: Input, delivery: DeliveryContext) -> Option<(Input, DeliveryContext)> {
        let is_owed = || matches!(&input, Input::Stanza(stanza) if must_be_delivered(stanza));
        let held_max = || if !M::FANS_OUT && is_owed() { MUST_DELIVER_MAX } else { BLOCKED_STEPS_MAX };
        let condition = if self.context.panic_guard.is_over_budget(self.address.as_str()) {
            Condition::InternalServerError
        } else if (self.is_blocked && self.held.len() >= held_max()) || self.replica.is_replica_overdue() {
            Condition::ResourceConstraint
        } else {
            return self.check_quarantine(input, delivery);
        };
        self.context.refuse(input, condition, delivery);
        None
    }
}

impl NodeContext {
    /// Refuses an input on behalf of an owner that cannot take it.
    pub fn refuse(self: &Arc<Self>, input: Input, condition: Condition, delivery: DeliveryContext) {
        crate::metrics::muster_refused_total(condition.name()).increment(1);
        if let Input::Outbox(input) = input {
            return self.sites.notify(NodeEvent::OutboxBusy(input, delivery));
        }
        self.report_refusal(input, condition, &delivery);
        delivery.completion.settle();
    }

    /// Informs the sender of an input that it was refused.
    fn report_refusal(self: &Arc<Self>, input: Input, condition: Condition, delivery: &DeliveryContext) {
        match input {
            Input::Stanza(stanza) => self.route_error(&stanza, condition, delivery),
            Input::Login { socket, request, .. } if !matches!(request, SessionRequest::Resume { .. }) => {
                self.send_to_socket(socket, ToSocket::Refused(condition.into()))
            }
            Input::SmEvent { socket, event: SmEvent::Enable { .. }, .. } => {
                self.send_to_socket(socket, ToSocket::NotEnabled(condition));
            }
            Input::Client { stanza, .. } => {
                let Some((socket, _)) = delivery.origin else { return };
                match stanza.from {
                    None => stanza
                        .error(condition)
                        .into_iter()
                        .for_each(|error| self.send_to_socket(socket, ToSocket::Stanza(error))),
                    // Another server or a component. The entity of its domain cannot send errors to it either.
                    Some(_) => self.send_to_socket(socket, too_busy()),
                }
            }
            Input::Outbox(input) => self.sites.notify(NodeEvent::OutboxRefused(&input, delivery)),
            // The next acknowledgement includes this one.
            Input::SmEvent { event: SmEvent::Acked(_), .. } => {}
            // A stanza that was not handled must not be counted. The client resumes and repeats it.
            Input::SmEvent { socket, .. } | Input::Login { socket, .. } | Input::Reattach { socket, .. } => {
                self.send_to_socket(socket, too_busy());
            }
            Input::Closed { .. }
            | Input::NodeLost(_)
            | Input::AddressesLost(_)
            | Input::Order(_)
            | Input::GroupsChanged
            | Input::Repair(_)
            | Input::Shutdown => {}
        }
    }

    /// Refuses an input that is in quarantine. Returns the input that the machine gets in its place.
    pub(super) fn refuse_quarantined(
        self: &Arc<Self>,
        address: &BareJid,
        input: Input,
        delivery: &DeliveryContext,
    ) -> Option<Input> {
        let (sid, socket, number, stanza) = match (input, delivery.origin) {
            (Input::SmEvent { sid, socket, event: SmEvent::Stanza(number, stanza) }, _) => {
                (sid, socket, Some(number), stanza)
            }
            (Input::Client { sid, stanza }, Some((socket, _))) => (sid, socket, None, stanza),
            (Input::Stanza(stanza), _) => {
                self.refuse_poison(&stanza, Reason::Quarantine, delivery);
                return None;
            }
            (input, _) => {
                self.report_poison(Some(address), None, Reason::Quarantine);
                self.report_refusal(input, Condition::InternalServerError, delivery);
                return None;
            }
        };
        let event = self.refuse_poison_of_socket((address, socket), number, &stanza, Reason::Quarantine);
        Some(Input::SmEvent { sid, socket, event })
    }
}

fn too_busy() -> ToSocket {
    let why = "too busy; please resume in a while";
    ToSocket::Interrupt(StreamError::with_text(StreamCondition::ResourceConstraint, why))
}

/// Ends the process if [`sabotage::POISON`] is on and the input is marked for this entity.
pub(crate) fn abort_if_marked(kind: &str, input: &Input) {
    if sabotage::is_on(sabotage::POISON)
        && let Some(stanza) = stanza(input)
    {
        let place = if ClientInput::of(input) == ClientInput::Other { kind } else { "sender" };
        if String::from_utf8_lossy(&stanza.inner).contains(&format!("abort-at-{place}")) {
            // The kernel ends a process without memory by this signal. It leaves no core dump.
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            std::process::abort();
        }
    }
}
