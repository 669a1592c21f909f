//! Sessions as a kind of entity.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::{Lsn, Role};
use muster_proto::machine::{Out, SocketId, ToSocket};
use muster_proto::session::{Change, Input, Session, SessionRequest, SmEvent};
use muster_proto::stanza::{Condition, Stanza};
use muster_proto::stream::{StreamCondition, StreamError};

use crate::context::NodeContext;
use crate::entity::kind::LARGE;
use crate::entity::registry::EntityRegistry;
use crate::entity::{ClientInput, EntityKind};
use crate::poison::{Fingerprint, Reason};
use crate::replication::completion::DeliveryContext;
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::replication::replicas::Replicas;
use crate::transport::deliveries::RoutedMessage;
use crate::transport::message::{NodeMessage, SessionMessage};

impl EntityKind for Session {
    const ROLE: Role = Role::Sessions;
    const NAME: &'static str = "session";
    const MULTIPLIES: bool = false;

    fn registry(context: &NodeContext) -> &EntityRegistry<Self> {
        &context.sessions
    }

    fn replicas(context: &NodeContext) -> &Replicas<Self> {
        &context.session_replicas
    }

    fn address(&self) -> &BareJid {
        &self.address
    }

    fn is_large(&self) -> bool {
        self.records() > LARGE
    }

    fn sessions(&self) -> usize {
        // A remote domain has connections, but no clients.
        if self.address.node().is_some() { self.resources.len() } else { 0 }
    }

    fn stanza(input: &Input) -> Option<&Stanza> {
        match input {
            Input::Stanza(stanza) | Input::Client { stanza, .. } => Some(stanza),
            Input::SmEvent { word: SmEvent::Stanza(_, stanza), .. } => Some(stanza),
            Input::Enter { .. } | Input::SmEvent { .. } | Input::Closed { .. } => None,
            Input::Reattach { .. } | Input::NodeLost(_) | Input::AddressesLost(_) | Input::Order(_) => None,
        }
    }

    fn refuse(context: &Arc<NodeContext>, input: Input, condition: Condition, delivery: &DeliveryContext) {
        match input {
            Input::Stanza(stanza) => context.route_error(&stanza, condition, delivery),
            Input::Enter { socket, ask: SessionRequest::Bind { .. }, .. } => {
                context.tell(socket, ToSocket::Refused(condition.into()))
            }
            Input::SmEvent { socket, word: SmEvent::Enable { .. }, .. } => {
                context.tell(socket, ToSocket::NotEnabled(condition));
            }
            Input::Client { stanza, .. } => {
                let Some((socket, _)) = delivery.said else { return };
                match stanza.from {
                    None => stanza
                        .error(condition)
                        .into_iter()
                        .for_each(|error| context.tell(socket, ToSocket::Stanza(error))),
                    // Another server or a component. Its domain's session cannot send errors to it either.
                    Some(_) => context.tell(socket, too_busy()),
                }
            }
            // The next acknowledgement includes this one.
            Input::SmEvent { word: SmEvent::Acked(_), .. } => {}
            // A stanza that was not handled must not be counted. The client resumes and repeats it.
            Input::SmEvent { socket, .. } | Input::Enter { socket, .. } | Input::Reattach { socket, .. } => {
                context.tell(socket, too_busy());
            }
            Input::Closed { .. } | Input::NodeLost(_) | Input::AddressesLost(_) | Input::Order(_) => {}
        }
    }

    fn fingerprint(address: &BareJid, input: &Input) -> Option<Fingerprint> {
        Some(match input {
            Input::Stanza(stanza)
            | Input::Client { stanza, .. }
            | Input::SmEvent { word: SmEvent::Stanza(_, stanza), .. } => {
                Fingerprint::of_stanza(address, stanza)
            }
            Input::Enter { ask, .. } => Fingerprint::of_event(address, ask),
            Input::SmEvent { sid, word, .. } => Fingerprint::of_event(address, &(sid, word)),
            Input::Reattach { sid, socket, .. } => Fingerprint::of_event(address, &(sid, socket)),
            Input::Closed { socket, .. } => Fingerprint::of_event(address, socket),
            Input::Order(order) => Fingerprint::of_event(address, order),
            Input::NodeLost(_) | Input::AddressesLost(_) => return None,
        })
    }

    fn refuse_poison(
        context: &Arc<NodeContext>,
        address: &BareJid,
        input: Input,
        delivery: &DeliveryContext,
    ) -> Option<Input> {
        let (sid, socket, number, stanza) = match (input, delivery.said) {
            (Input::SmEvent { sid, socket, word: SmEvent::Stanza(number, stanza) }, _) => {
                (sid, socket, Some(number), stanza)
            }
            (Input::Client { sid, stanza }, Some((socket, _))) => (sid, socket, None, stanza),
            (Input::Stanza(stanza), _) => {
                context.refuse_poison(&stanza, Reason::Quarantine, delivery);
                return None;
            }
            (input, _) => {
                context.report_poison(Some(address), None, Reason::Quarantine);
                <Self as EntityKind>::refuse(context, input, Condition::InternalServerError, delivery);
                return None;
            }
        };
        let word = context.refuse_poison_of_socket((address, socket), number, &stanza, Reason::Quarantine);
        Some(Input::SmEvent { sid, socket, word })
    }

    fn routed(address: &BareJid, input: Input) -> Result<RoutedMessage, Input> {
        match input {
            Input::Stanza(_) | Input::Order(_) | Input::Closed { .. } => {
                let message = SessionMessage::from_input(input).expect("these cross links");
                Ok(RoutedMessage::Session(address.clone(), message))
            }
            input => Err(input),
        }
    }

    fn send(
        context: &NodeContext,
        to: u64,
        address: &BareJid,
        input: Input,
        said: Option<(SocketId, u64)>,
    ) -> Result<(), (Input, Condition)> {
        let Some(input) = SessionMessage::from_input(input) else { return Ok(()) };
        let message = NodeMessage::Session { epoch: context.epoch(), said, address: address.clone(), input };
        context.send(to, message).map_err(|(message, condition)| {
            let NodeMessage::Session { input, .. } = message else {
                unreachable!("the message that was given back")
            };
            (input.into_input(), condition)
        })
    }

    fn give(
        self,
        context: &NodeContext,
        to: u64,
        journal: &DeliveryJournal,
    ) -> Result<(), (Self, Condition)> {
        context.send(to, NodeMessage::AdoptSession(Box::new(self), journal.clone())).map_err(
            |(message, condition)| {
                let NodeMessage::AdoptSession(session, _) = message else {
                    unreachable!("the message that was given back")
                };
                (*session, condition)
            },
        )
    }

    fn copy(self, epoch: u64, lsn: Lsn, journal: DeliveryJournal) -> NodeMessage {
        NodeMessage::CopySession { epoch, lsn: lsn.0, session: Box::new(self), journal }
    }

    fn orphan(self, journal: DeliveryJournal) -> NodeMessage {
        NodeMessage::OrphanSession(Box::new(self), journal)
    }

    fn changes(&self, epoch: u64, lsn: Lsn, changes: Vec<Change>, delta: JournalDelta) -> NodeMessage {
        NodeMessage::SessionChanged { epoch, lsn: lsn.0, address: self.address.clone(), changes, delta }
    }

    fn has_client(&self, sid: u64) -> bool {
        self.resource(sid).is_some()
    }

    fn spoken(input: &Input) -> ClientInput {
        match input {
            Input::Client { sid, .. } => ClientInput::Says { sid: *sid, number: None, counts: true },
            Input::SmEvent { sid, word, .. } => match word {
                SmEvent::Stanza(number, _) | SmEvent::Answered(number, _) => {
                    ClientInput::Says { sid: *sid, number: Some(*number), counts: true }
                }
                SmEvent::AckRequested(_) => ClientInput::Asks { sid: *sid },
                SmEvent::Enable { .. } | SmEvent::Acked(_) | SmEvent::Active(_) | SmEvent::Written(_) => {
                    ClientInput::Says { sid: *sid, number: None, counts: false }
                }
            },
            Input::Enter { ask: SessionRequest::Resume { .. }, .. } => ClientInput::Resumes,
            _ => ClientInput::Other,
        }
    }

    fn count(&mut self, sid: u64, number: u32, out: &mut Out<Self>) {
        Self::count(self, sid, number, out);
    }

    fn known(input: Input) -> Option<Input> {
        match input {
            // The stanza was handled, but its number must still be counted.
            Input::SmEvent {
                sid,
                socket,
                word: SmEvent::Stanza(number, _) | SmEvent::Answered(number, _),
            } => Some(Input::SmEvent { sid, socket, word: SmEvent::Answered(number, None) }),
            _ => None,
        }
    }

    fn again(input: &Input) -> Option<Input> {
        match input {
            Input::SmEvent { sid, socket, word: word @ SmEvent::AckRequested(_) } => {
                Some(Input::SmEvent { sid: *sid, socket: *socket, word: word.clone() })
            }
            _ => None,
        }
    }
}

fn too_busy() -> ToSocket {
    let why = "too busy; please resume in a while";
    ToSocket::Interrupt(StreamError::because(StreamCondition::ResourceConstraint, why))
}
