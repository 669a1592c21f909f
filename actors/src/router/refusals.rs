//! Answers and reports the inputs that an entity cannot take, or that [`crate::poison`] refuses.
//!
//! An input is refused if, for example, a mailbox or a link is full. An entity checks the
//! quarantine before a step.
//!
//! A managed stream numbers the client's stanzas. `delivery.origin` names the socket from which an
//! input came. `too_busy` interrupts that connection, and its client can resume the session.

use std::sync::Arc;

use jid::BareJid;
use muster_proto::doubt::in_doubt;
use muster_proto::external::partition::PartitionMessage;
use muster_proto::machine::{Input, Order, SessionRequest, SocketId, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Condition, Stanza};
use muster_proto::stream::{StreamCondition, StreamError};

use crate::context::NodeContext;
use crate::delivery::completion::{DeliveryContext, InputOrigin};
use crate::delivery::key_source::KeySource;
use crate::other_sites::NodeEvent;
use crate::overload::RefusalCause;
use crate::poison;

impl NodeContext {
    /// Counts and logs a refusal. `sender` is the account or room from which the input came.
    pub(crate) fn report_poison(&self, sender: Option<&jid::Jid>, stanza: Option<&Stanza>) {
        crate::runtime::metrics::muster_poison_refused_total().increment(1);
        tracing::error!(
            from = sender.map(|jid| display(self.redacted(jid))),
            to = stanza
                .and_then(|stanza| stanza.to.as_ref())
                .map(|jid| display(self.redacted(jid))),
            kind = stanza.map(|stanza| stanza.kind.name()),
            bytes = stanza.map(Stanza::content_bytes),
            "a poison message was refused; two processes have crashed or hung while they handled it"
        );
    }

    /// Routes an error to the sender of a stanza. The caller settles the completion.
    pub(crate) fn refuse_poison(self: &Arc<Self>, stanza: &Stanza, delivery: &DeliveryContext) {
        self.report_poison(stanza.from.as_ref(), Some(stanza));
        if let Some(error) = poison::answer(stanza) {
            self.route(error, delivery.for_effect(KeySource::Refusal(0)));
        }
    }

    /// Refuses a stanza that a connection of `account` has read. `number` is its number
    /// in a managed stream.
    ///
    /// Returns the event that replaces the stanza, so that the numbers of the
    /// connection have no gap.
    fn refuse_poison_of_socket(
        self: &Arc<Self>,
        account: &jid::BareJid,
        socket: SocketId,
        number: Option<u32>,
        stanza: &Stanza,
    ) -> SmEvent {
        // Only stanzas of other servers and components have a sender here. Their errors may need
        // another connection.
        let error = if stanza.from.is_some() {
            self.refuse_poison(stanza, &DeliveryContext::default());
            None
        } else {
            self.report_poison(Some(account), Some(stanza));
            poison::answer(stanza)
        };

        if let Some(number) = number {
            // The session counts this number as handled, and sends the error to the client.
            return SmEvent::Answered(number, error);
        }
        if let Some(error) = error {
            self.send_to_socket(socket, ToSocket::Stanza(error));
        }
        // No stored message has the id 0, so this event has no effect.
        SmEvent::Written(0)
    }

    /// Refuses an input on behalf of an owner that cannot take it.
    pub fn refuse(self: &Arc<Self>, input: Input, condition: Condition, delivery: DeliveryContext) {
        crate::runtime::metrics::muster_refused_total(condition.name()).increment(1);
        if matches!(
            condition,
            Condition::ResourceConstraint | Condition::InternalServerError
        ) {
            // This records overload as a present cause of refusals, for the operator. The
            // cause has no subject.
            RefusalCause::Overload.report("");
        }

        // An outbox is the entity that queues entries for another site. The code for sites repeats
        // or refuses the input, and settles the completion.
        if let Input::Outbox(input) = input {
            return self.sites.notify(NodeEvent::OutboxBusy(input, delivery));
        }

        self.report_refusal(input, condition, &delivery);
        delivery.completion.settle();
    }

    /// Informs the sender of an input that it was refused.
    fn report_refusal(
        self: &Arc<Self>,
        input: Input,
        condition: Condition,
        delivery: &DeliveryContext,
    ) {
        match input {
            Input::Stanza(stanza) | Input::Undelivered(stanza) => {
                self.route_error(&stanza, condition, delivery)
            }
            // A bundle has the stanzas of one answer. Only the last one is treated as refused.
            Input::Bundle(stanzas) => {
                if let Some(last) = stanzas.last() {
                    self.route_error(last, condition, delivery);
                }
            }
            // Among the partitions of another server or a component, only a stanza that one relays
            // to another has a sender to inform.
            Input::Order(Order::Partition(message)) => {
                if let PartitionMessage::Relay(_, _, stanza) = *message {
                    self.route_error(&stanza, condition, delivery);
                }
            }
            Input::Login {
                socket, request, ..
            } if !matches!(request, SessionRequest::Resume { .. }) => {
                self.send_to_socket(socket, ToSocket::Refused(condition.into()))
            }
            Input::SmEvent {
                socket,
                event: SmEvent::Enable { .. },
                ..
            } => {
                self.send_to_socket(socket, ToSocket::NotEnabled(condition));
            }
            Input::Client { stanza, .. } => {
                let Some(InputOrigin { socket, .. }) = delivery.origin else {
                    return;
                };
                // The stanza of a client has no `from` yet, because its session sets that.
                match stanza.from {
                    None => {
                        // In a cluster, a dead owner can have taken an earlier attempt.
                        let error = if self.membership.is_alone() {
                            stanza.error(condition)
                        } else {
                            in_doubt(&stanza, condition)
                        };
                        if let Some(error) = error {
                            self.send_to_socket(socket, ToSocket::Stanza(error));
                        }
                    }
                    // Another server or a component. The entity of its domain cannot send
                    // errors to it either.
                    Some(_) => self.send_to_socket(socket, too_busy()),
                }
            }
            // Only an input in quarantine comes here, because `refuse` handles the others.
            Input::Outbox(input) => self
                .sites
                .notify(NodeEvent::OutboxRefused(&input, delivery)),
            // The next acknowledgement includes this one.
            Input::SmEvent {
                event: SmEvent::Acked(_),
                ..
            } => {}
            // A stanza that was not handled must not be counted. The client resumes and repeats it.
            Input::SmEvent { socket, .. }
            | Input::Login { socket, .. }
            | Input::Reattach { socket, .. } => {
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

    /// Refuses an input that is in quarantine. Returns the input that the machine
    /// gets in its place.
    ///
    /// Only the stanza of a socket has such a replacement. For any other input the result is
    /// `None`, and the caller settles the completion.
    pub(crate) fn refuse_quarantined(
        self: &Arc<Self>,
        address: &BareJid,
        input: Input,
        delivery: &DeliveryContext,
    ) -> Option<Input> {
        let (sid, socket, number, stanza) = match (input, delivery.origin) {
            (
                Input::SmEvent {
                    sid,
                    socket,
                    event: SmEvent::Stanza(number, stanza),
                },
                _,
            ) => (sid, socket, Some(number), stanza),
            (Input::Client { sid, stanza }, Some(InputOrigin { socket, .. })) => {
                (sid, socket, None, stanza)
            }
            (Input::Stanza(stanza), _) => {
                self.refuse_poison(&stanza, delivery);
                return None;
            }
            (input, _) => {
                self.report_poison(Some(address), None);
                self.report_refusal(input, Condition::InternalServerError, delivery);
                return None;
            }
        };

        let event = self.refuse_poison_of_socket(address, socket, number, &stanza);
        Some(Input::SmEvent { sid, socket, event })
    }
}

fn too_busy() -> ToSocket {
    let why = "too busy; please resume in a while";
    ToSocket::Interrupt(StreamError::with_text(
        StreamCondition::ResourceConstraint,
        why,
    ))
}
