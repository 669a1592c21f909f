//! Stores the [attempts](muster_proto::site::attempts) of an inbox.

use std::io;

use muster_cluster::{State, simulation};
use muster_proto::site::attempts::{Attempt, Attempts};
use muster_proto::site::entry::Content;
use muster_proto::site::inbox::Received;
use muster_proto::stanza::{Condition, ErrorType, Kind, MessageType, StanzaError};

use super::InboxTask;

impl InboxTask {
    /// Stores the attempt to deliver a message to a room. Returns the error for its sender if the
    /// message must not be routed.
    pub(super) async fn begin_attempt(
        &self,
        entry: &Received,
        attempts: &mut Attempts,
    ) -> io::Result<Option<StanzaError>> {
        if entry.is_replay || !self.is_message_to_room(&entry.content) {
            return Ok(None);
        }

        let membership = &self.inboxes.membership;
        if attempts.is_in_doubt(entry.cursor, |node| membership.is_dead(node)) {
            let text =
                "The server of this room has failed. Your message may not have reached everybody.";
            return Ok(Some(
                Condition::InternalServerError
                    .text(text)
                    .of_type(ErrorType::Wait),
            ));
        }

        if attempts.covers(entry.cursor) {
            return Ok(None);
        }

        let table = membership.table();
        let up = table
            .view()
            .members
            .iter()
            .filter(|member| member.state == State::Up);
        let nodes = up.map(|member| member.incarnation).collect();
        let writes = {
            let inbox = self.handle.inbox.lock();
            let last = inbox.end_of_attempt(entry.cursor);
            attempts.add(
                Attempt { last, nodes },
                inbox.cursors(),
                simulation::random(),
            )
        };

        self.write_all(writes).await?;
        Ok(None)
    }

    fn is_message_to_room(&self, content: &Content) -> bool {
        let Content::Stanza(stanza) = content else {
            return false;
        };
        matches!(stanza.kind, Kind::Message(kind) if kind != MessageType::Error)
            && stanza.to.as_ref().is_some_and(|to| {
                let options = self.inboxes.options.load();
                options.conference(to.domain().as_str()).is_some()
            })
    }
}
