//! Sessions log in, lose their connection, and resume at another node.

use std::time::Duration;

use rand::Rng;

use super::session::{SessionState, WrongCount};
use super::{ASK_EVERY, ASK_IDLE, PATIENCE, TrafficDriver};
use crate::client::{ClientId, Clients};
use crate::history::{Disconnection, FailedResumption, SessionRecord, Violation};

/// The pause after a failed attempt, in milliseconds.
const PAUSE: std::ops::Range<u64> = 50..250;

impl TrafficDriver {
    /// Handles a completed login, which has resumed a session or bound a new one.
    pub(super) fn enter(&mut self, id: ClientId, clients: &mut Clients) {
        let (now, login_result) = (self.shared_history.now(), clients.login_result(id).clone());
        let session = &mut self.sessions[id];
        let (lost_at, tried) = (session.lost_at.take(), std::mem::take(&mut session.tried));
        (session.place, session.asked_at, session.last_ask) = (SessionState::In, None, now);
        if let Some(h) = login_result.resumed {
            let (life, left, found) = (session.life, session.left, session.node);
            if let (Some(life), Some(from)) = (life, lost_at) {
                let why = session.lost_for.clone();
                let absence = Disconnection { life, from, to: now, left, why, tried, found, h };
                self.shared_history.write().absences.push(absence);
            }
            self.handled(id, h);
            self.sessions[id].resend();
        } else {
            if let (Some(life), Some(why)) = (session.life, login_result.refused) {
                let (left, node) = (session.left, session.node);
                let lost = lost_at.map(|at| (at, session.lost_for.clone()));
                let mut history = self.shared_history.write();
                history.refusals.push(FailedResumption { life, at: now, left, lost, node, why });
                history.lives[life].to = Some(now);
            }
            let mut history = self.shared_history.write();
            let life = history.lives.len();
            history.lives.push(SessionRecord { client: id, from: now, to: None, room: None });
            drop(history);
            self.sessions[id].begin(life, login_result.id);
            self.with(self.owner[id], clients, |traffic, stage| traffic.bound(id, stage));
        }
        self.with(self.owner[id], clients, |_, stage| stage.write(id));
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
                let what = match wrong {
                    WrongCount::Falls { from, to } => format!("client {id}: h fell from {from} to {to}"),
                    WrongCount::Exceeds { sent, h } => {
                        format!("client {id}: h is {h}, but only {sent} stanzas were sent")
                    }
                };
                history.complaints.push(Violation { at: now, about: "h-is-exact", what });
            }
        }
    }

    /// Handles a lost connection.
    pub(super) fn lose(&mut self, id: ClientId, why: &str) {
        let now = self.shared_history.now();
        let session = &mut self.sessions[id];
        if session.place == SessionState::Closed {
            return;
        }
        if session.is_in() {
            session.lost_at = Some(now);
            why.clone_into(&mut session.lost_for);
            session.left = session.node;
        } else if let SessionState::Entering { since } = session.place {
            let took = (now - since).as_secs_f64();
            session.tried.push(format!("node-{} for {took:.2} s: {why}", session.node));
        }
        if why.contains("handled-count-too-high") {
            let what = format!("client {id}: {why}");
            self.shared_history.write().complaints.push(Violation { at: now, about: "h-is-exact", what });
        }
        let pause = Duration::from_millis(self.chance.random_range(PAUSE));
        let session = &mut self.sessions[id];
        session.place = SessionState::Away { next: now + pause };
        session.asked_at = None;
    }

    /// Requests acknowledgements, drops connections that time out, and reconnects to other nodes.
    pub(super) fn keep_in_touch(&mut self, clients: &mut Clients) {
        let now = self.shared_history.now();
        for id in 0..self.sessions.len() {
            let session = &mut self.sessions[id];
            match session.place {
                SessionState::Closed => {}
                SessionState::In => {
                    if session.asked_at.is_some_and(|asked| now > asked + PATIENCE) {
                        clients.cut(id);
                        self.lose(id, "no answer");
                        continue;
                    }
                    let pause = if session.is_owed() { ASK_EVERY } else { ASK_IDLE };
                    if session.asked_at.is_none() && now > session.last_ask + pause {
                        (session.asked_at, session.last_ask) = (Some(now), now);
                        clients.say(id, b"<r xmlns='urn:xmpp:sm:3'/>");
                    }
                }
                SessionState::Entering { since } if now > since + PATIENCE => {
                    clients.cut(id);
                    self.lose(id, "no answer to a log-in");
                }
                SessionState::Entering { .. } => {}
                SessionState::Away { next } if now >= next => {
                    let node = self.another_node(id);
                    let session = &mut self.sessions[id];
                    let ticket = session.ticket(clients.taken(id));
                    (session.node, session.place) = (node, SessionState::Entering { since: now });
                    clients.open_at(id, node, ticket);
                }
                SessionState::Away { .. } => {}
            }
        }
    }

    /// A random node other than the client's last one.
    fn another_node(&mut self, id: ClientId) -> usize {
        let first = if self.far().contains(&id) { self.far_first } else { 0 };
        let last = self.sessions[id].node.saturating_sub(first);
        if self.sessions[id].life.is_none() && self.sessions[id].lost_at.is_none() {
            return first + (id + self.chance.random_range(0..self.nodes)) % self.nodes;
        }
        let step = self.chance.random_range(1..self.nodes.max(2));
        first + (last + step) % self.nodes
    }
}
