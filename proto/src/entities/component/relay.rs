//! Lets all partitions of a component use each connection, because only the component can open one.
//!
//! A partition without a socket relays its stanzas through the *holder* of a socket. It keeps them
//! in its own queue until the holder reports their confirmation. So the partition of the sender
//! decides about order and repetition.

use std::time::Duration;

use super::{Component, ComponentConnection, Requests};
use crate::entities::external::partition::PartitionMessage;
use crate::entities::external::{Change, NO_SOCKET, Protocol};
use crate::entities::machine::{Machine, SessionId, Step};
use crate::entities::sm_queue::Detached;

/// How long stanzas wait in a partition that knows no connection. It covers a
/// failover of the holder.
const QUERY_TIME_MAX: Duration = Duration::from_secs(10);

impl Component {
    pub(super) fn handle_partition_message(
        &mut self,
        message: PartitionMessage,
        step: &mut Step<'_, Self>,
    ) {
        match message {
            PartitionMessage::Opened(holder, socket, name) => {
                if self.connections.iter().all(|it| it.socket != socket) {
                    let sid = self.add(
                        socket,
                        ComponentConnection {
                            name,
                            requests: Requests::default(),
                        },
                        step,
                    );
                    self.commit(Change::HeldBy(sid, holder), step);
                    self.replace_lost(step);
                }
            }
            PartitionMessage::Closed(socket) => {
                self.handle_lost_sockets(|lost| lost == socket, false, step)
            }
            PartitionMessage::Query(partition) => {
                for opened in self.connections.iter().filter_map(|it| self.opened(it.sid)) {
                    self.tell(partition, opened, step);
                }
            }
            PartitionMessage::Relay(socket, origin, stanza) => {
                let found = self
                    .connections
                    .iter()
                    .find(|it| it.socket == socket && it.has_socket());
                let Some(sid) = found.map(|it| it.sid) else {
                    return self.tell(origin.partition, PartitionMessage::Closed(socket), step);
                };
                self.send_on(sid, stanza, step);
                self.commit(Change::Relayed(sid, origin), step);
            }
            PartitionMessage::Acked(origin) => {
                self.commit(Change::Acked(origin.sid, origin.number), step)
            }
        }
    }

    /// The announcement of a connection, if this partition has its socket.
    pub(super) fn opened(&self, sid: SessionId) -> Option<PartitionMessage> {
        let connection = self.connection(sid).filter(|it| it.has_socket())?;
        Some(PartitionMessage::Opened(
            self.partition,
            connection.socket,
            connection.state.name.clone(),
        ))
    }

    /// Tells the other partitions that a socket of this partition ends.
    pub(super) fn announce_loss(&self, sid: SessionId, step: &mut Step<'_, Self>) {
        if let Some(connection) = self.connection(sid).filter(|it| it.has_socket()) {
            self.tell_others(&PartitionMessage::Closed(connection.socket), step);
        }
    }

    /// Asks the other partitions for connections, if there are others. Returns a queue in which
    /// stanzas wait meanwhile.
    ///
    /// A partition knows no connection if it is new, has lost both its copies, or a stanza has
    /// overtaken the announcement.
    pub(super) fn query_connections(&mut self, step: &mut Step<'_, Self>) -> Option<SessionId> {
        if self.partitions(step) == 1 {
            return None;
        }
        self.tell_others(&PartitionMessage::Query(self.partition), step);
        let sid = self.add(NO_SOCKET, ComponentConnection::new(step.random), step);
        let until = step.now.after(QUERY_TIME_MAX);
        self.commit(Change::Detached(sid, Detached { until, sent: 0 }), step);
        Some(sid)
    }

    /// Sends the waiting stanzas of a lost connection, after another connection was added.
    pub(super) fn replace_lost(&mut self, step: &mut Step<'_, Self>) {
        for sid in self.sids(|it| !it.queue.is_attached()) {
            let waiting = self.unconfirmed(sid);
            self.commit(Change::Removed(sid), step);
            for stanza in waiting {
                ComponentConnection::send(self, stanza, step);
            }
        }
    }
}
