//! The interface of traffic: clients log in and out, send stanzas, and record results.

use std::time::Duration;

use memchr::memmem::find;
use muster_testbed::body::{MessageTemplate, StampReader};
use muster_testbed::client::{ClientId, Clients};

use super::session::{Session, SessionState};
use crate::history::{
    ClientCommand, History, Kind, Message, MessageId, ReceivedMessage, SessionId, SharedHistory,
    Violation,
};
use crate::invariants::POISON_CONTAINED;

/// The access of traffic to all clients and to the history during one call.
pub(crate) struct TrafficContext<'a> {
    pub(crate) clients: &'a mut Clients,
    pub(super) sessions: &'a mut [Session],
    pub(crate) shared_history: &'a SharedHistory,
    pub(super) reader: &'a StampReader,
    /// The time since the start of the run.
    pub(crate) now: Duration,
    /// Whether new messages may be composed.
    pub(crate) composing: bool,
}

impl TrafficContext<'_> {
    /// Locks the history.
    pub(crate) fn history(&self) -> std::sync::MutexGuard<'_, History> {
        self.shared_history.write()
    }

    /// The address of a client.
    pub(crate) fn bare(&self, id: ClientId) -> String {
        self.clients.settings().accounts.bare(id)
    }

    /// The address of a client with its resource.
    pub(crate) fn full(&self, id: ClientId) -> String {
        self.clients.settings().accounts.full(id)
    }

    /// Whether a client is online.
    pub(crate) fn is_online(&self, id: ClientId) -> bool {
        self.sessions[id].is_online()
    }

    /// How many stanzas of a client the server has not acknowledged.
    pub(crate) fn in_flight(&self, id: ClientId) -> usize {
        self.sessions[id].unacked()
    }

    /// The client's current session, which may be waiting for resumption.
    pub(crate) fn session_id(&self, id: ClientId) -> Option<SessionId> {
        self.sessions[id].id
    }

    /// The node that a client is at.
    pub(crate) fn node(&self, id: ClientId) -> usize {
        self.sessions[id].node
    }

    /// Makes a client connect.
    pub(crate) fn open(&mut self, id: ClientId) {
        if self.sessions[id].state == SessionState::Closed {
            self.sessions[id].state = SessionState::Disconnected { next: self.now };
        }
    }

    /// Closes a client's session gracefully.
    pub(crate) fn close(&mut self, id: ClientId) {
        if let Some(session_id) = self.sessions[id].id {
            self.history().sessions[session_id].to = Some(self.now);
        }
        self.clients.close(id);
        self.sessions[id].end();
    }

    /// Sends a stanza, now or as soon as the client is connected.
    pub(crate) fn send(&mut self, id: ClientId, stanza: impl Into<Vec<u8>>) {
        self.push(id, stanza.into(), None);
    }

    /// Creates a message, records it in the history, and sends it.
    pub(crate) fn compose(
        &mut self,
        kind: Kind,
        id: ClientId,
        to: usize,
        template: &mut MessageTemplate,
    ) {
        let message = self.history().messages.len();
        let stanza = template.write(self.now, message as u64).to_vec();
        self.history().messages.push(Message {
            kind,
            from: id,
            to,
            composed_at: self.now,
            written: None,
            acked_at: None,
            arrived_at: None,
            refused_at: None,
        });
        self.push(id, stanza, Some(message));
    }

    fn push(&mut self, id: ClientId, stanza: Vec<u8>, message: Option<MessageId>) {
        self.sessions[id].push(stanza, message);
        if self.sessions[id].is_online() {
            self.write(id);
        }
    }

    /// Writes the queued stanzas of a client.
    pub(super) fn write(&mut self, id: ClientId) {
        let session_id = self.sessions[id].id;
        let mut history = self.shared_history.write();
        for (stanza, message) in self.sessions[id].write() {
            self.clients.send(id, stanza);
            if let (Some(message), Some(session_id)) = (message, session_id) {
                history.messages[message]
                    .written
                    .get_or_insert((session_id, self.now));
            }
        }
    }

    /// Records a received message or error. Returns the id if it is a delivered
    /// message of this run.
    pub(crate) fn receive(&mut self, id: ClientId, stanza: &[u8]) -> Option<MessageId> {
        let session = self.sessions[id].id?;
        let refused = muster_testbed::client::attribute(stanza, "type").as_deref() == Some("error");
        let message = if refused {
            muster_testbed::client::attribute(stanza, "id")?
                .strip_prefix('m')?
                .parse()
                .ok()?
        } else {
            usize::try_from(self.reader.read(stanza)?.1).ok()?
        };
        let at = self.now;
        let mut history = self.shared_history.write();
        let found = history.messages.get_mut(message)?;
        if refused {
            found.refused_at.get_or_insert(at);
            if find(stanza, b"do not send it again").is_some() {
                let what = format!("the honest message {message} is in quarantine");
                history.violations.push(Violation {
                    at,
                    invariant: POISON_CONTAINED,
                    what,
                });
            }
            return None;
        }
        found.arrived_at.get_or_insert(at);
        let archive_id = find(stanza, b"<stanza-id")
            .and_then(|at| muster_testbed::client::attribute(&stanza[at..], "id"));
        history
            .archive_ids
            .extend(archive_id.map(|id| (message, id)));
        history.receipts.push(ReceivedMessage {
            message,
            session,
            at,
        });
        Some(message)
    }

    /// Whether a fault has begun and was not removed yet, and clients may act.
    pub(crate) fn is_fault_active(&self) -> bool {
        self.composing
            && self
                .history()
                .incidents
                .last()
                .is_some_and(|it| !it.steps.is_empty() && it.healed.is_none())
    }

    /// Whether a fault has given this command. Only one call returns true.
    pub(crate) fn take_command(&self, command: ClientCommand) -> bool {
        self.history()
            .overload
            .as_mut()
            .is_some_and(|it| it.take_command(command))
    }

    /// Tells the faults whether the clients of a kind of traffic have a wrong picture
    /// of each other now.
    pub(crate) fn report_discrepancy(&self, traffic: &'static str, discrepancy: Option<String>) {
        if let Some(sites) = &mut self.history().sites {
            sites.discrepancies.insert(traffic, discrepancy);
        }
    }

    /// Records a violation of an invariant.
    pub(crate) fn record_violation(&self, invariant: &'static str, what: String) {
        self.history().violations.push(Violation {
            at: self.now,
            invariant,
            what,
        });
    }
}
