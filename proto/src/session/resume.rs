//! Stream management (XEP-0198): the events of managed clients, lost connections, and resumption.

use super::managed::{self, Detached, Ended, Managed, Queued, SmEvent};
use super::under_way::Came;
use super::{Change, Session};
use crate::hooks::Event;
use crate::machine::{Env, Machine, Out, Resumption, SocketId, Timestamp, ToSocket};
use crate::options::RemoteKind;
use crate::stanza::{Facts, Kind, Stanza};
use crate::stream::error::{StreamCondition, StreamError};

/// Time limits from this one on, in seconds, are extended by a random time of up to a tenth. So sessions that are lost
/// together do not end together.
const LONG_SECONDS: u64 = 60;
/// The maximum extension, in milliseconds.
const MORE_MILLIS_MAX: u64 = 60_000;
/// The extension for a session whose stanzas are not stored yet: six hours.
const UNSTORED_MILLIS_MAX: u64 = 6 * 3_600_000;

impl Session {
    /// Handles an event of a managed client in the order of its stanzas.
    pub(super) fn word(
        &mut self,
        sid: u64,
        socket: SocketId,
        word: SmEvent,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        let Some(resource) = self.resource(sid).filter(|resource| resource.socket == socket) else { return };
        match (&resource.managed, word) {
            (_, SmEvent::Active(is_active)) => {
                self.tell_features(Some(sid), &Event::ClientState(is_active), env, out);
            }
            (None, SmEvent::Written(id)) => self.written(sid, id, out),
            // The stream lets a client request management once. If the session is managed already, the answer was lost
            // with a node.
            (_, SmEvent::Enable { resume, max }) => {
                let answer = self.enable(sid, resume, max, env, out);
                answer.into_iter().for_each(|answer| out.socket(socket, answer));
            }
            (Some(managed), word) if managed.is_attached() => self.managed_word(sid, word, env, out),
            // Late events of an abandoned connection: the client repeats them when it resumes.
            (Some(_) | None, _) => {}
        }
    }

    fn managed_word(&mut self, sid: u64, word: SmEvent, env: &Env<'_>, out: &mut Out<Self>) {
        match word {
            SmEvent::Stanza(number, stanza) => {
                if self.is_next(sid, number, out) {
                    self.client(sid, stanza, env, out);
                }
            }
            SmEvent::Answered(number, answer) => {
                if let (true, Some(answer)) = (self.is_next(sid, number, out), answer) {
                    match env.options.remote(self.address.domain().as_str()) {
                        // Another server may read no stanzas on the connection that it has opened.
                        Some(RemoteKind::Server) => self.send_out(answer, env, out),
                        _ => self.deliver(sid, answer, env, out),
                    }
                }
            }
            SmEvent::Acked(h) => self.acked(sid, h, env, out),
            SmEvent::AckRequested(number) => {
                let Some((socket, heard)) =
                    self.managed(sid).map(|(socket, managed)| (socket, managed.heard))
                else {
                    return;
                };
                out.socket(socket, ToSocket::Ack(heard));
                if is_ahead(number, self.came(sid, heard).last) {
                    // The former request for a repetition may have been lost.
                    self.ask_again(sid, out);
                }
            }
            SmEvent::Enable { .. } | SmEvent::Active(_) | SmEvent::Written(_) => {}
        }
    }

    /// Whether this is the next stanza. A repeated stanza is not handled again. After a gap no stanza is handled, and
    /// the connection must repeat the missing ones. A stanza counts as handled when all its effects are safe.
    fn is_next(&mut self, sid: u64, number: u32, out: &mut Out<Self>) -> bool {
        let Some((_, managed)) = self.managed(sid) else { return false };
        let next = self.came(sid, managed.heard).last.wrapping_add(1);
        if number == next {
            // The stanza is noted before it is handled: if it causes a panic, it is not repeated.
            self.note_came(Came { sid, last: number, asked: false });
        } else if is_ahead(number, next) && !self.came(sid, managed.heard).asked {
            self.ask_again(sid, out);
        }
        number == next
    }

    /// Requests missing stanzas again from the connection of a client.
    fn ask_again(&mut self, sid: u64, out: &mut Out<Self>) {
        let Some((socket, managed)) = self.managed(sid) else { return };
        let came = self.came(sid, managed.heard);
        out.socket(socket, ToSocket::Repeat(came.last.wrapping_add(1)));
        self.note_came(Came { asked: true, ..came });
    }

    fn note_came(&mut self, came: Came) {
        let all = &mut self.under_way.came;
        all.retain(|known| known.sid != came.sid);
        all.push(came);
    }

    /// The received stanzas after this number of handled ones.
    fn came(&self, sid: u64, heard: u32) -> Came {
        let came = self.under_way.came.iter().find(|came| came.sid == sid).copied();
        came.filter(|came| !is_ahead(heard, came.last)).unwrap_or(Came { sid, last: heard, asked: false })
    }

    /// All effects of the client's stanzas up to that number are safe, so they count as handled.
    pub fn count(&mut self, sid: u64, number: u32, out: &mut Out<Self>) {
        let heard = self.managed(sid).map(|(_, managed)| managed.heard);
        let Some(came) = heard.map(|heard| self.came(sid, heard)) else {
            return self.under_way.came.retain(|known| known.sid != sid);
        };
        // A late event of an abandoned connection does not count.
        if heard.is_some_and(|heard| is_ahead(number, heard)) && !is_ahead(number, came.last) {
            self.commit(Change::InboundHandled(sid, number), out);
        }
        if came.last == number && !came.asked {
            self.under_way.came.retain(|known| known.sid != sid);
        }
    }

    /// The owner of the account has died. The connection continues with this owner, and gets the stanzas that it has
    /// not written yet.
    pub(super) fn reattach(&mut self, sid: u64, socket: SocketId, wrote: Option<u32>, out: &mut Out<Self>) {
        let resource = self.resource(sid).filter(|resource| resource.socket == socket);
        let managed = resource.map(|resource| resource.managed.as_deref());
        match (managed, wrote) {
            (Some(Some(managed)), Some(wrote)) if managed.is_attached() && managed.handled(wrote).is_ok() => {
                let first = managed.acked();
                self.say_again(sid, socket, first, wrote, |queued| queued.stanza.clone(), out);
            }
            (Some(None), None) => {}
            // The client has requested management, and the answer is on its way.
            (Some(Some(managed)), None) if managed.is_attached() => {}
            _ => {
                let why = "the node that held this session is gone; please reconnect";
                let why = StreamError::because(StreamCondition::SystemShutdown, why);
                out.socket(socket, ToSocket::Interrupt(why));
            }
        }
    }

    /// The queued stanzas of a client, without those that the connection has written up to `wrote`.
    pub(super) fn say_again(
        &self,
        sid: u64,
        socket: SocketId,
        first: u32,
        wrote: u32,
        stanza: impl Fn(&Queued) -> Stanza,
        out: &mut Out<Self>,
    ) {
        let Some((_, managed)) = self.managed(sid) else { return };
        let mut number = first;
        for queued in &managed.queue {
            number = number.wrapping_add(1);
            if is_ahead(number, wrote) {
                out.socket(socket, ToSocket::SmStanza(number, stanza(queued)));
            }
        }
    }

    /// Starts management of a client's stream, unless it is managed already. Returns the answer for the connection.
    pub(super) fn enable(
        &mut self,
        sid: u64,
        resume: bool,
        max: Option<u32>,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) -> Option<ToSocket> {
        if let Some(managed) = &self.resource(sid)?.managed {
            return Some(enabled(sid, managed));
        }
        let limit = u32::try_from(env.options.limits.resume_seconds_max).unwrap_or(u32::MAX);
        // Anonymous users cannot resume, because they get another address with each log-in.
        let seconds_max = if resume && !self.anonymous { max.unwrap_or(limit).min(limit) } else { 0 };
        let managed = Managed { nonce: env.random, seconds_max, ..Managed::default() };
        let answer = enabled(sid, &managed);
        self.commit(Change::Managed(sid, managed), out);
        Some(answer)
    }

    fn acked(&mut self, sid: u64, h: u32, env: &Env<'_>, out: &mut Out<Self>) {
        let Some((socket, managed)) = self.managed(sid) else { return };
        match managed.handled(h) {
            Ok(0) => {}
            Ok(_) => {
                let confirmed = self.offline.confirmed;
                self.commit(Change::Acked(sid, h), out);
                self.go_on_delivering(confirmed, out);
            }
            Err(managed::TooHigh) => {
                out.socket(socket, ToSocket::End(StreamError::handled_too_high(h, managed.sent)));
                self.close(sid, env, out);
            }
        }
    }

    /// A connection has logged in and requests to resume a session (§5).
    pub(super) fn resume(&mut self, socket: SocketId, id: &str, h: u32, env: &Env<'_>, out: &mut Out<Self>) {
        self.expire_all(env, out);
        let found = managed::read_id(id).and_then(|(sid, nonce)| {
            let resource = self.resource(sid)?;
            let managed = resource.managed.as_ref()?;
            (managed.nonce == nonce && managed.is_resumable()).then_some((resource, managed))
        });
        let Some((resource, managed)) = found else {
            let known =
                |(sid, nonce)| self.ended.iter().find(|ended| (ended.sid, ended.nonce) == (sid, nonce));
            let h = managed::read_id(id).and_then(known).map(|ended| ended.heard);
            return out.socket(socket, ToSocket::NotResumed(h));
        };
        let (sid, bytes) = (resource.sid, managed.bytes);
        if !self.may_replay(bytes, env) {
            let why = "your session was resumed too often; please wait some seconds";
            let why = StreamError::because(StreamCondition::ResourceConstraint, why);
            return out.socket(socket, ToSocket::End(why));
        }
        let Some((resource, managed)) =
            self.resource(sid).and_then(|resource| Some((resource, resource.managed.as_ref()?)))
        else {
            return;
        };
        if resource.socket != socket && managed.is_attached() {
            let why = StreamError::because(StreamCondition::Conflict, "resumed by another connection");
            out.socket(resource.socket, ToSocket::End(why));
        }
        if managed.handled(h).is_err() {
            out.socket(socket, ToSocket::End(StreamError::handled_too_high(h, managed.sent)));
            return self.close(sid, env, out);
        }
        let confirmed = self.offline.confirmed;
        self.commit(Change::Attached(sid, socket, h), out);
        self.replay(sid, env, out);
        self.go_on_delivering(confirmed, out);
        self.tell_features(Some(sid), &Event::Resumed, env, out);
    }

    /// Confirms the resumption, and then sends all unacknowledged stanzas in order.
    fn replay(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let Some(resource) = self.resource(sid) else { return };
        let (socket, Some(managed)) = (resource.socket, &resource.managed) else { return };
        let sent = managed.acked();
        let resumption =
            Resumption { sid, jid: resource.jid.clone(), heard: managed.heard, sent, bytes: managed.bytes };
        out.socket(socket, ToSocket::Resumed(Box::new(resumption)));
        let domain = self.address.domain().as_str();
        let late = |queued: &Queued| stamped(queued.stanza.clone(), domain, queued.at);
        self.say_again(sid, socket, sent, sent, late, out);
        tracing::debug!(sid, h = managed.heard, again = managed.queue.len(), now = env.now.0, "resumed");
    }

    /// A connection is closed.
    pub(super) fn closed(&mut self, socket: SocketId, resumable: bool, env: &Env<'_>, out: &mut Out<Self>) {
        let Some(resource) = self.resources.iter().find(|resource| resource.socket == socket) else { return };
        let sid = resource.sid;
        match resource.managed.as_ref().map(|managed| managed.is_attached()) {
            Some(false) => {} // known, or replaced
            Some(true) if self.address.node().is_none() => self.remote_lost(sid, env, out),
            Some(true) if resumable => self.lost(sid, env, out),
            Some(true) | None => self.close(sid, env, out),
        }
    }

    /// All connections of that node are lost.
    pub(super) fn node_lost(&mut self, node: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let lost = self.resources.iter().filter(|resource| resource.socket.node == node);
        for socket in lost.map(|resource| resource.socket).collect::<Vec<_>>() {
            self.closed(socket, true, env, out);
        }
    }

    /// A client has lost its connection and can resume for a limited time.
    fn lost(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let Some((_, managed)) = self.managed(sid) else { return };
        if !managed.is_resumable() {
            return self.close(sid, env, out);
        }
        let seconds = u64::from(managed.seconds_max);
        let more = if seconds < LONG_SECONDS { 0 } else { env.random % MORE_MILLIS_MAX.min(seconds * 100) };
        let until = Timestamp(env.now.0 + seconds * 1_000 + more);
        self.commit(Change::Detached(sid, Detached { until, sent: managed.sent }), out);
        self.tell_features(Some(sid), &Event::Detached, env, out);
    }

    /// The time limit of a client has passed, or its queue has exceeded its limit.
    pub(super) fn expire(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let Some((socket, managed)) = self.managed(sid) else { return };
        if managed.is_attached() {
            let why =
                StreamError::because(StreamCondition::PolicyViolation, "too many unacknowledged stanzas");
            out.socket(socket, ToSocket::End(why));
        }
        if self.address.node().is_none() {
            return self.give_up_remote(sid, env, out);
        }
        if managed.is_resumable() {
            let until = Timestamp(env.now.0 + env.options.limits.resume_seconds_max * 1_000);
            let (nonce, heard) = (managed.nonce, managed.heard);
            self.commit(Change::Ended(Ended { sid, nonce, heard, until }), out);
        }
        self.close(sid, env, out);
    }

    /// Ends sessions whose time limit has passed, and removes old entries of ended ones.
    pub(super) fn expire_all(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        self.expire_requests(env, out);
        for sid in self.due(|until| until <= env.now) {
            self.expire(sid, env, out);
        }
        if self.ended.iter().any(|ended| ended.until <= env.now) {
            self.commit(Change::EndedForgotten(env.now), out);
        }
        self.forget_charges(env);
    }

    /// The time of the next timer.
    pub fn next_timer(&self) -> Option<Timestamp> {
        let detached = self.detached().map(|(_, detached)| detached.until);
        let requests = self.under_way.requests.next_timeout();
        let features = self.resources.iter().filter_map(|resource| resource.features.next_timer());
        let features = features.chain(self.features.next_timer());
        let ended = self.ended.iter().map(|ended| ended.until);
        let budgets = self.charged_until().into_iter().chain(self.under_way.unstored.due());
        detached
            .chain(ended)
            .chain(requests)
            .chain(features)
            .chain(budgets)
            .chain(self.under_way.delivery.timer())
            .min()
    }

    /// Ends the disconnected session that would expire first, so that another client can bind a resource.
    pub(super) fn make_room(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        let first = self.detached().min_by_key(|(_, detached)| detached.until).map(|(sid, _)| sid);
        if let Some(sid) = first {
            self.expire(sid, env, out);
        }
    }

    fn due(&self, is_due: impl Fn(Timestamp) -> bool) -> Vec<u64> {
        self.detached().filter(|(_, detached)| is_due(detached.until)).map(|(sid, _)| sid).collect()
    }

    /// The sessions without a connection. One whose stanzas wait for the store ends later, because its client would send
    /// them again in a new session.
    fn detached(&self) -> impl Iterator<Item = (u64, Detached)> {
        self.resources.iter().filter_map(|resource| {
            let managed = resource.managed.as_ref()?;
            let mut detached = managed.detached?;
            if self.address.node().is_some() && self.came(resource.sid, managed.heard).last != managed.heard {
                detached.until.0 += UNSTORED_MILLIS_MAX;
            }
            Some((resource.sid, detached))
        })
    }

    fn managed(&self, sid: u64) -> Option<(SocketId, &Managed)> {
        let resource = self.resource(sid)?;
        Some((resource.socket, resource.managed.as_deref()?))
    }
}

/// The answer to a client whose stream is now managed.
fn enabled(sid: u64, managed: &Managed) -> ToSocket {
    let id = managed.is_resumable().then(|| managed::id(sid, managed.nonce));
    ToSocket::Enabled { id, max: managed.seconds_max }
}

/// Whether a number is higher than another; numbers wrap at 2^32.
pub fn is_ahead(number: u32, of: u32) -> bool {
    number != of && number.wrapping_sub(of) <= u32::MAX / 2
}

/// Adds the original time to a delayed message (XEP-0203 §2), unless it has one.
pub(super) fn stamped(mut stanza: Stanza, domain: &str, at: Timestamp) -> Stanza {
    if matches!(stanza.kind, Kind::Message(_)) && !stanza.facts.contains(Facts::DELAY) {
        stanza.push(&super::offline::delay(domain, at, None));
    }
    stanza
}
