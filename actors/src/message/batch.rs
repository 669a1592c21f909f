//! Related messages for one node, with their common parts stated once.
//!
//! A batch has outputs that share sockets or stanzas, or stanzas for one entity. The
//! receiver restores the single messages in their order, so keys, numbers and views apply
//! as without a batch.
//!
//! An *output* is a message for a socket. `router/deliveries.rs` describes deliveries. `draft.rs`
//! fills a batch, and the dispatcher of the other node unpacks it.

use jid::BareJid;
use muster_cluster::Epoch;
use muster_proto::machine::{Input, SessionId, SocketId, ToSocket};
use muster_proto::session::{Session, SmEvent};
use muster_proto::stanza::{PresenceType, Stanza};
use serde::{Deserialize, Serialize};

use super::{NodeMessage, RoutedMessage};
use crate::delivery::completion::IdempotencyKey;
use crate::delivery::input;
use crate::kinds::{EntityKind, KindId};

/// The acknowledgements that are due on a link.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acks {
    /// Deliveries that are safe: the first number and the length of each range.
    pub deliveries: Vec<(u64, u8)>,
    /// The last change that each of these replicas has.
    pub replicas: Vec<(KindId, BareJid, u64)>,
    /// The receiver handles these before the messages of the batch.
    pub clients: Vec<ClientAck>,
}

/// A client's acknowledgement for which its session does not wait.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAck {
    /// The epoch of the sender's view.
    pub epoch: Epoch,
    /// The account of the client.
    pub address: BareJid,
    /// The number of its session.
    pub sid: SessionId,
    /// Its connection.
    pub socket: SocketId,
    /// The number of the last stanza that the client has handled.
    pub h: u32,
}

impl Acks {
    /// Adds the number of a safe delivery. It extends the last range if it can.
    pub(super) fn add_delivery(&mut self, number: u64) {
        match self.deliveries.last_mut() {
            Some((first, count))
                if *count < u8::MAX && first.wrapping_add(u64::from(*count)) == number =>
            {
                *count += 1
            }
            _ => self.deliveries.push((number, 1)),
        }
    }

    /// Adds the last change of a replica. It replaces an earlier entry for the same entity.
    pub(super) fn add_replica(&mut self, kind: KindId, address: BareJid, lsn: u64) {
        let known = self
            .replicas
            .iter_mut()
            .rfind(|(known_kind, known_address, _)| {
                *known_kind == kind && *known_address == address
            });
        match known {
            Some((_, _, known_lsn)) => *known_lsn = lsn,
            None => self.replicas.push((kind, address, lsn)),
        }
    }

    /// Removes the acknowledgements of clients, as single messages. They have no `origin`, so they
    /// are not numbered among the inputs of their socket.
    pub(crate) fn take_inputs(&mut self) -> impl Iterator<Item = NodeMessage> {
        self.clients.drain(..).map(|ack| {
            let ClientAck {
                epoch,
                address,
                sid,
                socket,
                h,
            } = ack;
            let input = Input::SmEvent {
                sid,
                socket,
                event: SmEvent::Acked(h),
            };

            NodeMessage::Input {
                epoch,
                origin: None,
                first_epoch: None,
                kind: Session::ID,
                address,
                input,
            }
        })
    }

    /// The numbers of the deliveries that are safe.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.deliveries
            .iter()
            .flat_map(|&(first, count)| first..first.saturating_add(u64::from(count)))
    }
}

/// The first fields of a [`Batch`]. A node that cannot decode the rest needs them for its answer.
#[derive(Serialize, Deserialize)]
pub struct BatchHead {
    /// The acknowledgements that travel with the batch.
    pub acks: Acks,
    /// The sockets for which the batch has outputs.
    pub sockets: Vec<SocketId>,
    /// The delivery number of each stanza for an entity.
    pub numbers: Vec<u64>,
}

/// Related messages, and the acknowledgements that travel with them.
#[derive(Default, Serialize, Deserialize)]
pub struct Batch {
    pub(crate) acks: Acks,
    /// The receivers of `outputs`.
    sockets: Vec<SocketId>,
    /// The delivery number of each of `stanzas`.
    numbers: Vec<u64>,
    outputs: Vec<Output>,
    /// The epoch of the sender's view, and the receiver of `stanzas`.
    entity: Option<(Epoch, KindId, BareJid)>,
    /// Single stanzas and bundles.
    stanzas: Vec<(Option<IdempotencyKey>, Input)>,
}

#[derive(Serialize, Deserialize)]
struct Output {
    /// An index of [`Batch::sockets`].
    socket: usize,
    /// The index of an earlier output with the same stanza. The stanza in `message` then
    /// has only its `to`.
    original: Option<usize>,
    message: ToSocket,
}

/// The stanza of an output.
fn stanza_of(message: &mut ToSocket) -> Option<&mut Stanza> {
    match message {
        ToSocket::Stanza(stanza)
        | ToSocket::SmStanza(_, stanza)
        | ToSocket::KeyedStanza(_, stanza) => Some(stanza),
        ToSocket::Unreplicated(output) => output.stanzas.last_mut().map(|(_, stanza)| stanza),
        _ => None,
    }
}

/// Whether the stanzas differ at most in `to`.
fn is_copy(one: &Stanza, other: &Stanza) -> bool {
    (one.trace.0, &one.kind, &one.id, &one.from, &one.inner)
        == (
            other.trace.0,
            &other.kind,
            &other.id,
            &other.from,
            &other.inner,
        )
        && (&one.lang, &one.extra, &one.facts, &one.payload)
            == (&other.lang, &other.extra, &other.facts, &other.payload)
}

impl Batch {
    /// The approximate bytes of a message. `None`: no batch takes the message, because its sender
    /// must learn of an error, or because a batch has no place for its fields.
    ///
    /// A batch has no `first_epoch`, which marks a delivery that an earlier view has routed, and no
    /// `arrival`, which marks one from another site.
    pub(super) fn bytes_of(message: &mut NodeMessage) -> Option<usize> {
        match message {
            NodeMessage::Socket {
                message: ToSocket::Ack(_) | ToSocket::Handled(_),
                ..
            } => Some(0),
            NodeMessage::Socket {
                message: ToSocket::Unreplicated(output),
                ..
            } => Some(
                output
                    .stanzas
                    .iter()
                    .map(|(_, stanza)| stanza.bytes())
                    .sum(),
            ),
            NodeMessage::Socket { message, .. } => stanza_of(message).map(|stanza| stanza.bytes()),
            NodeMessage::Delivery {
                first_epoch: None,
                routed: RoutedMessage::Input(_, _, input @ (Input::Stanza(_) | Input::Bundle(_))),
                arrival: None,
                ..
            } => Some(input::routed(input).iter().map(Stanza::bytes).sum()),
            _ => None,
        }
    }

    /// The number of messages, without the acknowledgements.
    pub(super) fn count(&self) -> usize {
        self.outputs.len() + self.stanzas.len()
    }

    /// Adds a message. Gives the message back if it shares nothing with the others.
    ///
    /// A batch has either outputs, or deliveries for one entity in one epoch. It takes no
    /// delivery that an earlier view has routed (`first_epoch`), or that comes from
    /// another site (`arrival`).
    pub(crate) fn add(&mut self, message: NodeMessage) -> Option<NodeMessage> {
        let is_for = |epoch: Epoch, kind: KindId, address: &BareJid| {
            self.entity
                .as_ref()
                .is_none_or(|(known_epoch, known_kind, known_address)| {
                    *known_epoch == epoch && *known_kind == kind && known_address == address
                })
        };

        match message {
            NodeMessage::Socket { socket, message } if self.entity.is_none() => {
                self.add_output(socket, message)
            }
            NodeMessage::Delivery {
                epoch,
                number,
                key,
                first_epoch: None,
                routed:
                    RoutedMessage::Input(kind, address, input @ (Input::Stanza(_) | Input::Bundle(_))),
                arrival: None,
            } if self.sockets.is_empty() && is_for(epoch, kind, &address) => {
                self.entity = Some((epoch, kind, address));
                self.numbers.push(number);
                self.stanzas.push((key, input));
                None
            }
            message => Some(message),
        }
    }

    /// Adds a message for a socket. Gives it back if it shares neither its socket nor its stanza
    /// with an earlier output.
    fn add_output(&mut self, socket: SocketId, mut message: ToSocket) -> Option<NodeMessage> {
        let known = self.sockets.iter().rposition(|known| *known == socket);
        // If an earlier output has the same stanza, this one keeps only its `to`.
        let original = stanza_of(&mut message).and_then(|stanza| {
            let index = self.outputs.iter_mut().position(|output| {
                output.original.is_none()
                    && stanza_of(&mut output.message).is_some_and(|it| is_copy(it, stanza))
            })?;
            // The presence is only a small placeholder that carries `to`. `unpack` replaces it.
            let mut copy = Stanza::presence(PresenceType::Available);
            copy.to.clone_from(&stanza.to);
            *stanza = copy;
            Some(index)
        });

        if known.is_none() {
            if original.is_none() && !self.outputs.is_empty() {
                return Some(NodeMessage::Socket { socket, message });
            }
            self.sockets.push(socket);
        }

        self.outputs.push(Output {
            socket: known.unwrap_or(self.sockets.len() - 1),
            original,
            message,
        });
        None
    }

    /// Removes the messages, and passes each to `take` in order. `None`: the batch is invalid, and
    /// messages are missing.
    pub(crate) fn unpack(&mut self, mut take: impl FnMut(NodeMessage)) -> Option<()> {
        self.acks.take_inputs().for_each(&mut take);

        // Each copy gets the content of its original back.
        for index in 0..self.outputs.len() {
            let (earlier, rest) = self.outputs.split_at_mut(index);
            let Some(original) = rest[0].original else {
                continue;
            };
            let mut whole = stanza_of(&mut earlier.get_mut(original)?.message)?.clone();
            let copy = stanza_of(&mut rest[0].message)?;
            if whole.to != copy.to {
                whole.to = copy.to.take();
            }
            *copy = whole;
        }

        for Output {
            socket, message, ..
        } in self.outputs.drain(..)
        {
            take(NodeMessage::Socket {
                socket: *self.sockets.get(socket)?,
                message,
            });
        }

        let entities = std::iter::repeat_n(self.entity.take(), self.stanzas.len());
        for (index, ((key, input), entity)) in self.stanzas.drain(..).zip(entities).enumerate() {
            let (epoch, kind, address) = entity?;
            let number = *self.numbers.get(index)?;
            let routed = RoutedMessage::Input(kind, address, input);
            take(NodeMessage::Delivery {
                epoch,
                number,
                key,
                first_epoch: None,
                routed,
                arrival: None,
            });
        }

        Some(())
    }

    /// Removes all content, and keeps the memory.
    pub(super) fn clear(&mut self) {
        self.acks.deliveries.clear();
        self.acks.replicas.clear();
        self.acks.clients.clear();
        self.entity = None;
        self.sockets.clear();
        self.numbers.clear();
        self.outputs.clear();
        self.stanzas.clear();
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::{Incarnation, bench, encoded_len};

    use super::*;

    fn stanza(to: u64, body: &str) -> Stanza {
        let xml = format!(
            "<message xmlns='jabber:client' to='u{to}@capulet.lit'><body>{body}</body></message>"
        );
        Stanza::parse(xml.as_bytes()).unwrap()
    }

    fn output(number: u64, body: &str) -> NodeMessage {
        NodeMessage::Socket {
            socket: SocketId {
                node: Incarnation(7),
                number,
            },
            message: ToSocket::SmStanza(3, stanza(number, body)),
        }
    }

    fn delivery(epoch: Epoch, number: u64, to: &str) -> NodeMessage {
        let routed = RoutedMessage::Input(
            KindId(0),
            BareJid::new(to).unwrap(),
            Input::Stanza(stanza(number, "a")),
        );
        let key = Some(IdempotencyKey::single(number));
        NodeMessage::Delivery {
            epoch,
            number,
            key,
            first_epoch: None,
            routed,
            arrival: None,
        }
    }

    /// Merges the messages, and checks that a receiver restores them.
    fn merged(messages: Vec<NodeMessage>) -> Batch {
        let sent: Vec<_> = messages.iter().map(bench::payload).collect();
        let mut batch = Batch::default();
        let mut received = Vec::new();
        assert!(
            messages
                .into_iter()
                .all(|message| batch.add(message).is_none())
        );
        let mut decoded: Batch = bench::decode(&bench::payload(&batch).unwrap()).unwrap();
        decoded
            .unpack(|message| received.push(bench::payload(&message)))
            .unwrap();
        assert_eq!(received, sent);
        batch
    }

    #[test]
    fn a_stanza_for_many_sockets_is_encoded_once() {
        let long = "x".repeat(1_000);
        let mut batch = merged(vec![
            output(1, &long),
            output(1, "b"),
            output(2, &long),
            output(3, &long),
        ]);
        assert!(encoded_len(&batch) < 2_000);
        assert!(
            batch.add(output(4, "unrelated")).is_some()
                && batch.add(delivery(Epoch(1), 1, "a@b")).is_some()
        );
        batch.outputs[2].original = Some(2);
        assert!(batch.unpack(drop).is_none());
    }

    #[test]
    fn deliveries_are_merged_only_for_one_entity_and_one_view() {
        let mut batch = merged(vec![
            delivery(Epoch(1), 5, "a@b"),
            delivery(Epoch(1), 7, "a@b"),
        ]);
        let head = BatchHead {
            acks: Acks::default(),
            sockets: vec![],
            numbers: vec![5, 7],
        };
        assert!(
            bench::payload(&batch)
                .unwrap()
                .starts_with(&bench::payload(&head).unwrap())
        );
        for other in [
            delivery(Epoch(2), 8, "a@b"),
            delivery(Epoch(1), 8, "c@b"),
            output(1, "a"),
        ] {
            assert!(batch.add(other).is_some());
        }
    }

    #[test]
    fn ranges_confirm_no_number_in_a_gap() {
        let mut acks = Acks::default();
        let numbers = (1..300).chain([301, 0]);
        for number in numbers.clone() {
            acks.add_delivery(number);
        }
        assert!(acks.numbers().eq(numbers));
        assert_eq!(acks.deliveries.len(), 4);
    }
}
