//! Messages of other nodes that cannot be decoded. They never count as handled. If the first
//! fields show the purpose of a message, its sender is informed, and can send a snapshot or
//! answer its client.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::{Epoch, Incarnation, Unreadable};
use muster_proto::machine::{SocketId, ToSocket};
use muster_proto::stream::{StreamCondition, StreamError};

use crate::context::NodeContext;
use crate::delivery::completion::InputOrigin;
use crate::kinds::KindId;
use crate::message::batch::BatchHead;
use crate::message::{NodeMessage, ReplicaError};
use crate::runtime::metrics::count_dropped;

impl NodeContext {
    /// Informs the sender of a message that cannot be decoded, as can happen between versions. The
    /// link calls this with the name of the variant, and `head` decodes only its first fields.
    pub fn refuse_unreadable(self: &Arc<Self>, from: Incarnation, message: &Unreadable<'_>) {
        let refuse_delivery = |number: u64| {
            if self.send(from, NodeMessage::Unreadable { number }).is_err() {
                count_dropped("unreadable"); // the sender repeats the message later
            }
        };

        match message.kind {
            "Changes" => self.refuse_replica(from, message, ReplicaError::Changes),
            "Snapshot" => self.refuse_replica(from, message, ReplicaError::Unreadable),
            "Delivery" => {
                let Some((_epoch, number)) = message.head::<(Epoch, u64)>() else {
                    return;
                };
                refuse_delivery(number);
            }
            "Batch" => {
                let Some(BatchHead {
                    mut acks,
                    sockets,
                    numbers,
                }) = message.head::<BatchHead>()
                else {
                    return;
                };
                // The head of a batch is readable. It has the acknowledgements, of clients and of
                // nodes, which are handled as usual. It also names the sockets and the deliveries
                // whose contents are lost.
                for input in acks.take_inputs() {
                    super::handle_or_defer(self, from, input);
                }
                for socket in sockets {
                    self.interrupt(socket);
                }
                for number in numbers {
                    refuse_delivery(number);
                }
                super::handle_acks(self, from, &acks);
            }
            "Input" => {
                let Some((_epoch, Some(InputOrigin { socket, .. }))) =
                    message.head::<(Epoch, Option<InputOrigin>)>()
                else {
                    return;
                };
                self.interrupt(socket);
            }
            "Socket" => {
                let Some(socket) = message.head::<SocketId>() else {
                    return;
                };
                self.interrupt(socket);
            }
            // The remaining kinds need no answer: they are counters, or machines that are loaded
            // from the store again.
            _ => {}
        }
    }

    /// Tells an owner that this node cannot decode its snapshot or its changes.
    fn refuse_replica(&self, from: Incarnation, message: &Unreadable<'_>, why: ReplicaError) {
        let Some((_epoch, lsn, kind, address)) = message.head::<(Epoch, u64, KindId, BareJid)>()
        else {
            return;
        };
        // A removed owner must not get an answer, because it could commit again.
        if !self.membership.is_dead(from) {
            self.send_replica_error(from, kind, address, lsn, why);
        }
    }

    /// Ends a connection whose session and socket do not understand each other. Its client can
    /// resume on another node.
    fn interrupt(self: &Arc<Self>, socket: SocketId) {
        let why = "this server is being upgraded; please resume";
        let why = StreamError::with_text(StreamCondition::InternalServerError, why);
        self.send_to_socket(socket, ToSocket::Interrupt(why));
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Duration;

    use muster_cluster::bench;
    use muster_proto::hooks::Features;
    use muster_proto::stanza::{PresenceType, Stanza};

    use super::*;
    use crate::message::RoutedMessage;
    use crate::message::batch::Batch;
    use crate::testing;

    #[test]
    fn an_unreadable_batch_interrupts_its_sockets_and_its_acknowledgements_count() {
        actix::System::new().block_on(async {
            let context = testing::context(Features::new(vec![]), Default::default()).await;
            let (socket, mut client) = testing::connection(&context);
            context.executors[0].barrier().await;
            let routed = RoutedMessage::Fanout(Stanza::presence(PresenceType::Available), vec![]);
            let mut batch = Batch::default();
            batch.acks.deliveries.push((
                context
                    .deliveries
                    .of(Incarnation(8))
                    .lock()
                    .push(routed, Default::default()),
                1,
            ));
            assert!(
                batch
                    .add(NodeMessage::Socket {
                        socket,
                        message: ToSocket::Ack(1)
                    })
                    .is_none()
            );
            let mut payload = bench::payload(&NodeMessage::Batch(batch)).unwrap();
            payload.pop();

            context.refuse_unreadable(
                Incarnation(8),
                &bench::unreadable::<NodeMessage>(&payload).unwrap(),
            );
            assert_eq!(context.deliveries.count(), 0);
            let read = tokio::task::spawn_blocking(move || {
                let mut text = String::new();
                client
                    .set_read_timeout(Some(Duration::from_secs(60)))
                    .unwrap();
                client.read_to_string(&mut text).map(|_| text)
            });
            assert!(read.await.unwrap().unwrap().contains("please resume"));
        });
    }
}
