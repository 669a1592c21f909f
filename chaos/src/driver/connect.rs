//! Sessions log in, lose their connection, and resume at another node.

use muster_kit::protocol::xml;
use muster_testbed::client::{ClientId, Clients, Loss, LossCause};
use rand::RngExt;

use super::session::SessionState;
use super::{ASK_EVERY, TrafficDriver};
use crate::history::{
    ClientCommand, ClientCounts, Disconnection, FailedResumption, SessionRecord, Violation,
    second_of,
};
use crate::invariants::record_failed_login;

/// The interval at which a run with overload prints the numbers of its clients.
const PRINT_EVERY_SECONDS: usize = 10;

impl TrafficDriver {
    /// Handles a completed login, which has resumed a session or bound a new one.
    pub(super) fn on_login(&mut self, id: ClientId, clients: &mut Clients) {
        let now = self.shared_history.now();
        let login_result = clients.login_result(id).clone();
        if let Some(counts) = self
            .shared_history
            .write()
            .overload
            .as_mut()
            .and_then(|it| it.seconds.last_mut())
        {
            counts.logins += 1;
        }
        let session = &mut self.sessions[id];
        let lost_at = session.lost_at.take();
        let tried = std::mem::take(&mut session.tried);
        (session.state, session.asked_at, session.last_ask) = (SessionState::Online, None, now);
        if let Some(h) = login_result.resumed {
            let session_id = session.id;
            let left = session.previous_node;
            let found = session.node;
            if let (Some(session_id), Some(from)) = (session_id, lost_at) {
                let Loss { cause, text: why } = session.last_loss.clone();
                let absence = Disconnection {
                    life: session_id,
                    from,
                    to: now,
                    left,
                    cause,
                    why,
                    tried,
                    found,
                    h,
                };
                self.shared_history.write().disconnections.push(absence);
            }
            self.handled(id, h);
            self.sessions[id].resend();
        } else {
            if let (Some(session_id), Some(why)) = (session.id, login_result.refused) {
                let left = session.previous_node;
                let node = session.node;
                let lost = lost_at.map(|at| (at, session.last_loss.text.clone()));
                let mut history = self.shared_history.write();
                history.failed_resumptions.push(FailedResumption {
                    life: session_id,
                    at: now,
                    left,
                    lost,
                    node,
                    why,
                });
                history.sessions[session_id].to = Some(now);
            }
            let mut history = self.shared_history.write();
            let session_id = history.sessions.len();
            history.sessions.push(SessionRecord {
                client: id,
                from: now,
                to: None,
                room: None,
            });
            drop(history);
            self.sessions[id].begin(session_id, login_result.id);
            self.with(self.owner[id], clients, |traffic, context| {
                traffic.bound(id, context)
            });
            for message in &login_result.early_messages {
                self.with(self.owner[id], clients, |traffic, context| {
                    traffic.on_stanza(id, message, context)
                });
            }
        }
        self.with(self.owner[id], clients, |_, context| context.write(id));
    }

    /// Handles an acknowledgement of the server.
    pub(super) fn handled(&mut self, id: ClientId, h: u32) {
        let now = self.shared_history.now();
        let mut history = self.shared_history.write();
        match self.sessions[id].handled(h) {
            Ok(messages) => messages.into_iter().for_each(|message| {
                history.messages[message].acked_at.get_or_insert(now);
            }),
            Err(wrong) => {
                let what = format!("client {id}: {wrong}");
                history.violations.push(Violation {
                    at: now,
                    invariant: "h-is-exact",
                    what,
                });
            }
        }
    }

    /// Handles a lost connection.
    pub(super) fn on_disconnect(&mut self, id: ClientId, why: &Loss) {
        let now = self.shared_history.now();
        let session = &mut self.sessions[id];
        if session.state == SessionState::Closed {
            return;
        }
        if session.is_online() {
            session.lost_at = Some(now);
            session.last_loss.clone_from(why);
            session.previous_node = session.node;
        } else if let SessionState::LoggingIn { since } = session.state {
            let took = (now - since).as_secs_f64();
            let node = self.shared_history.write().node_name(session.node);
            session.tried.push(format!("{node} for {took:.2} s: {why}"));
            if self.has_wrong_passwords {
                record_failed_login(&mut self.shared_history.write(), id, since, &node, why);
            }
        }
        if why.cause == LossCause::HandledCountTooHigh {
            let what = format!("client {id}: {why}");
            self.shared_history.write().violations.push(Violation {
                at: now,
                invariant: "h-is-exact",
                what,
            });
        }
        let pause = self
            .habits
            .pause(self.sessions[id].tried.len(), why.cause, &mut self.rng);
        let session = &mut self.sessions[id];
        session.state = SessionState::Disconnected { next: now + pause };
        session.asked_at = None;
    }

    /// Requests acknowledgements, drops connections that time out, and reconnects to other nodes.
    pub(super) fn maintain_connections(&mut self, clients: &mut Clients) {
        let now = self.shared_history.now();
        for id in 0..self.sessions.len() {
            let session = &mut self.sessions[id];
            match session.state {
                SessionState::Closed => {}
                SessionState::Online => {
                    if session
                        .asked_at
                        .is_some_and(|asked| self.habits.gives_up(asked, session.heard_at, now))
                    {
                        clients.drop_connection(id);
                        self.on_disconnect(id, &Loss::other("no answer"));
                        continue;
                    }
                    let pause = if session.has_unacked() {
                        ASK_EVERY
                    } else {
                        self.habits.idle_interval()
                    };
                    if session.asked_at.is_none() && now > session.last_ask + pause {
                        (session.asked_at, session.last_ask) = (Some(now), now);
                        clients.send_raw(id, xml::ACK_REQUEST.as_bytes());
                    }
                }
                SessionState::LoggingIn { since }
                    if self.habits.gives_up(since, session.heard_at, now) =>
                {
                    clients.drop_connection(id);
                    self.on_disconnect(id, &Loss::other("no answer to a log-in"));
                }
                SessionState::LoggingIn { .. } => {}
                SessionState::Disconnected { next } if now >= next => {
                    let node = self.another_node(id);
                    let session = &mut self.sessions[id];
                    let ticket = session.resume_state(clients.received(id));
                    (session.node, session.state) = (node, SessionState::LoggingIn { since: now });
                    clients.open_at(id, node, ticket);
                }
                SessionState::Disconnected { .. } => {}
            }
        }
    }

    /// In a run with overload: counts the clients once a second, and drops all connections when a
    /// fault commands it.
    pub(super) fn follow_overload(&mut self, clients: &mut Clients) {
        let mut history = self.shared_history.write();
        let Some(overload) = &mut history.overload else {
            return;
        };
        let second = second_of(self.shared_history.now());
        if overload.seconds.len() <= second {
            let mut counts = ClientCounts {
                online: vec![0; clients.addresses().len()],
                ..ClientCounts::default()
            };
            for session in &self.sessions {
                match session.state {
                    SessionState::Closed => {}
                    SessionState::Online => counts.online[session.node] += 1,
                    SessionState::Disconnected { .. } | SessionState::LoggingIn { .. } => {
                        counts.waiting += 1
                    }
                }
            }
            if second.is_multiple_of(PRINT_EVERY_SECONDS) {
                eprintln!(
                    "{second:5}     online {:?}, waiting {}",
                    counts.online, counts.waiting
                );
            }
            overload.seconds.resize(second + 1, counts);
        }
        if overload.take_command(ClientCommand::Reconnect) {
            drop(history);
            for id in 0..self.sessions.len() {
                clients.drop_connection(id);
                self.on_disconnect(id, &Loss::other("the client has lost its network"));
            }
        }
    }

    /// A random node other than the client's last one.
    fn another_node(&mut self, id: ClientId) -> usize {
        let first = self.targets[id].start;
        let nodes = self.targets[id].len();
        let last = self.sessions[id].node.saturating_sub(first);
        if self.sessions[id].id.is_none() && self.sessions[id].lost_at.is_none() {
            return first + (id + self.rng.random_range(0..nodes)) % nodes;
        }
        let step = self.rng.random_range(1..nodes.max(2));
        first + (last + step) % nodes
    }
}
