//! Stream management (XEP-0198): the events of managed clients, lost connections, and resumption.
//!
//! The session of a managed client is *attached* while it has a connection, and *detached* while it
//! waits for a resumption. `h` is the XEP-0198 count of handled stanzas. A *guest* is an anonymous
//! user.
//!
//! A client's stanza is first *received*. It counts as *handled* only when its effects are safe.
//! The connections stay open when a failover gives the account another owner node.

use std::time::Duration;

use super::closing::Closing;
use super::stream_management::{self, ExpiredResource, GUEST_SEPARATOR};
use super::{Change, Resources, Session, pacing};
use crate::entities::hooks::{Event, FeatureChange, Responder};
use crate::entities::machine::{
    ClusterTime, Incarnation, Machine, SessionId, SmEvent, SocketId, Step, Timestamp, ToSocket,
    millis,
};
use crate::entities::sm_queue::{self, AckTooHigh, Detached, SmQueue, UnackedStanza};
use crate::model::sasl::device_passwords::{ID_START, id_of};
use crate::stanza::{Facts, Kind, Stanza};
use crate::xml::stream::{StreamCondition, StreamError};

/// Timeouts of at least this length get up to 10 % jitter, so that sessions lost together do
/// not expire together.
const JITTER_FROM: Duration = Duration::from_secs(60);
/// The maximum jitter.
const JITTER_MAX: Duration = Duration::from_secs(60);
/// The time in which a guest can resume. It is short, because anybody can leave
/// such sessions behind.
const GUEST_SECONDS_MAX: u32 = 120;
/// The extension for a session whose stanzas are not stored yet.
const UNSTORED_TIME_MAX: Duration = Duration::from_secs(6 * 60 * 60);

impl Resources {
    /// The sessions without a connection. A session whose stanzas wait for the store expires later,
    /// because its client would send them again in a new session.
    fn detached(&self) -> impl Iterator<Item = (SessionId, Detached)> {
        self.iter().filter_map(|resource| {
            let managed = resource.managed.as_ref()?;
            let mut detached = managed.detached?;
            if managed.has_pending_inbound() {
                detached.until = detached.until.after(UNSTORED_TIME_MAX);
            }
            Some((resource.sid, detached))
        })
    }
}

impl Session {
    /// Handles an event of a managed client in the order of its stanzas.
    pub(super) fn handle_sm_event(
        &mut self,
        sid: SessionId,
        socket: SocketId,
        event: SmEvent,
        step: &mut Step<'_, Self>,
    ) {
        // An event of a connection that no longer has the session is ignored.
        let Some(resource) = self
            .resources
            .get(sid)
            .filter(|resource| resource.socket == socket)
        else {
            return;
        };

        match (&resource.managed, event) {
            (_, SmEvent::Active(is_active)) => {
                self.notify_features(Some(sid), &Event::ClientState(is_active), step);
                if is_active {
                    // If a failover has lost presence that was held back for the inactive client,
                    // its contacts are probed again.
                    self.refresh_presence(sid, step);
                }
            }
            // The client has gone, but its connection waits until its last stanzas are safe. The
            // mark keeps new messages away from this session (`closing.rs`).
            (None, SmEvent::Closing) => {
                self.commit(
                    Change::ClientFeature(sid, FeatureChange::new::<Closing>(&true)),
                    step,
                );
            }
            // A connection reports that it has written everything up to a `ReportWritten`. The id
            // tells who has asked: flow control, the backlog of another site, or offline delivery.
            (_, SmEvent::Written(pacing::REPORT_ID)) => self.transient.windows.written(sid),
            (_, SmEvent::Written(super::backlog::REPORT_ID)) => self.backlog_written(sid),
            (None, SmEvent::Written(id)) => self.on_written(sid, id, step),
            // The stream lets a client request management once. If the session is managed already,
            // the answer was lost with a node.
            (_, SmEvent::Enable { resume, max }) => {
                let answer = self.enable(sid, resume, max, step);
                if let Some(answer) = answer {
                    step.socket(socket, answer);
                }
            }
            (Some(managed), event) if managed.is_attached() => {
                self.handle_managed_event(sid, event, step)
            }
            // Late events of an abandoned connection: the client repeats them when it resumes.
            (Some(_) | None, _) => {}
        }
    }

    /// Handles a stanza, an acknowledgement, or a request for one, from a connected managed client.
    fn handle_managed_event(&mut self, sid: SessionId, event: SmEvent, step: &mut Step<'_, Self>) {
        let Some((socket, managed)) = self.resources.managed_mut(sid) else {
            return;
        };

        match event {
            SmEvent::Stanza(number, stanza) => {
                // `accept` passes only the next stanza in order. After a failover, the connection
                // can repeat stanzas.
                if managed.accept(number, socket, step) {
                    self.on_client_stanza(sid, stanza, step);
                }
            }
            // The connection has handled this stanza itself. It still counts, and its answer goes
            // through the queue like any stanza.
            SmEvent::Answered(number, answer) => {
                if managed.accept(number, socket, step)
                    && let Some(answer) = answer
                {
                    self.deliver(sid, answer, step);
                }
            }
            SmEvent::Acked(h) => self.acked(sid, h, step),
            // The answer has the number of handled stanzas. If the connection has read stanzas that
            // never arrived here, it is asked to repeat them.
            SmEvent::AckRequested(number) => managed.acknowledge(number, socket, step),
            SmEvent::Enable { .. }
            | SmEvent::Active(_)
            | SmEvent::Written(_)
            | SmEvent::Closing => {}
        }
    }

    /// Counts the client's stanzas up to `number` as handled. The caller has seen that all
    /// their effects are safe.
    pub fn mark_handled(&mut self, sid: SessionId, number: u32, step: &mut Step<'_, Self>) {
        if self
            .resources
            .managed(sid)
            .is_some_and(|(_, managed)| managed.can_count(number))
        {
            self.commit(Change::InboundHandled(sid, number), step);
        }
    }

    /// The owner of the account has died. The connection continues with this owner, and gets the
    /// stanzas that it has not written yet.
    ///
    /// `last_written` is the number of the last stanza that it has written, and `None` if its
    /// stream is not managed yet. The connection is closed if this owner's state does not fit it.
    /// Its client can then still resume a managed session.
    pub(super) fn reattach(
        &mut self,
        sid: SessionId,
        socket: SocketId,
        last_written: Option<u32>,
        step: &mut Step<'_, Self>,
    ) {
        let resource = self
            .resources
            .get(sid)
            .filter(|resource| resource.socket == socket);

        let continues = resource.is_some_and(|resource| match &resource.managed {
            Some(managed) => managed.reattach(last_written, socket, step),
            None => last_written.is_none(),
        });

        if !continues {
            step.socket(socket, sm_queue::interruption());
        }
    }

    /// Starts management of a client's stream, unless it is managed already. Returns the answer
    /// for the connection.
    pub(super) fn enable(
        &mut self,
        sid: SessionId,
        resume: bool,
        max: Option<u32>,
        step: &mut Step<'_, Self>,
    ) -> Option<ToSocket> {
        if let Some(managed) = &self.resources.get(sid)?.managed {
            return Some(self.enabled(sid, managed, step));
        }

        let limit = u32::try_from(step.options.limits.resume_seconds_max).unwrap_or(u32::MAX);
        let limit = if self.anonymous {
            limit.min(GUEST_SECONDS_MAX)
        } else {
            limit
        };
        let resume_seconds_max = if resume {
            max.unwrap_or(limit).min(limit)
        } else {
            0
        };

        let managed = SmQueue {
            nonce: step.random,
            resume_seconds_max,
            ..SmQueue::default()
        };

        let answer = self.enabled(sid, &managed, step);
        self.commit(Change::Managed(sid, managed), step);
        Some(answer)
    }

    /// The answer to a client whose stream is now managed.
    fn enabled(&self, sid: SessionId, managed: &SmQueue, step: &Step<'_, Self>) -> ToSocket {
        let id = managed
            .is_resumable()
            .then(|| stream_management::resumption_id(sid, managed.nonce));
        // A guest cannot log in again as the same user, so its id is signed and serves
        // as its credential.
        let id = id.map(|id| {
            if self.anonymous {
                stream_management::guest_id(&id, &self.address, &step.options.sasl_secret.current())
            } else {
                id
            }
        });

        ToSocket::Enabled {
            id,
            max: managed.resume_seconds_max,
        }
    }

    /// Handles a client's acknowledgement of the stanzas up to `h`. An `h` above the number of sent
    /// stanzas ends the session.
    fn acked(&mut self, sid: SessionId, h: u32, step: &mut Step<'_, Self>) {
        let Some((socket, managed)) = self.resources.managed(sid) else {
            return;
        };

        match managed.newly_acked(h) {
            Ok(0) => {}
            Ok(count) => {
                // If there is a replica, the entity must know whether the backup node needs this
                // acknowledgement at once. It does if a deadline of a feature can depend on it, for
                // example that of a push notification. The bytes count towards the changes that the
                // backup node lacks.
                if !step.out.is_unrecorded {
                    step.out.acked_bytes = managed
                        .queue
                        .iter()
                        .take(count)
                        .map(|it| it.stanza.bytes())
                        .sum();
                    step.out.may_lose_ack = managed.may_lose_ack(count)
                        && self
                            .resources
                            .get(sid)
                            .is_some_and(|client| client.features.next_timer().is_none());
                }

                let confirmed = self.offline.confirmed();
                self.commit(Change::Acked(sid, h), step);
                self.remove_copies(step);
                // The acknowledgement can confirm offline messages, so that the
                // next page can follow.
                self.continue_delivery(confirmed, step);
            }
            Err(AckTooHigh) => {
                step.socket(
                    socket,
                    ToSocket::End(StreamError::handled_too_high(h, managed.sent)),
                );
                self.close(sid, step);
            }
        }
    }

    /// A connection has logged in and requests to resume a session (§5).
    pub(super) fn resume(&mut self, socket: SocketId, id: &str, h: u32, step: &mut Step<'_, Self>) {
        self.expire_all(step);

        let found = stream_management::parse_resumption_id(id).and_then(|(sid, nonce)| {
            let resource = self.resources.get(sid)?;
            let managed = resource.managed.as_ref()?;
            // A guest or a restricted login must not gain the rights of another credential. A
            // login with a device password is restricted. Its connection appends the id of that
            // password, from `ID_START` on, to the resumption id. The session's resource must
            // contain the same id.
            let has_credential = if id.contains(GUEST_SEPARATOR) {
                self.anonymous
            } else {
                id.rfind(ID_START)
                    .is_none_or(|at| id_of(&resource.jid) == Some(&id[at..]))
            };
            (managed.nonce == nonce && managed.is_resumable() && has_credential)
                .then_some((resource, managed))
        });
        let Some((resource, managed)) = found else {
            // If the session has expired recently, the refusal tells the client how many of its
            // stanzas were handled.
            return step.socket(socket, ToSocket::NotResumed(self.expired.handled(id)));
        };

        // The client has acknowledged more since it sent this request. The old `h` would give new
        // stanzas numbers that it has counted.
        if sm_queue::is_ahead(managed.acked(), h) {
            // The session's own connection repeats its request after a failover, and has
            // an answer already.
            if resource.socket != socket {
                step.socket(socket, ToSocket::NotResumed(Some(managed.inbound_handled)));
            }
            return;
        }

        let sid = resource.sid;
        let bytes = managed.bytes;

        // Each resumption sends the whole queue again, so the account has a rate
        // limit for these bytes.
        if !self.transient.budget.may_replay(bytes, step) {
            let reason = "your session was resumed too often; please wait some seconds";
            let reason = StreamError::with_text(StreamCondition::ResourceConstraint, reason);
            return step.socket(socket, ToSocket::End(reason));
        }

        let Some((resource, managed)) = self
            .resources
            .get(sid)
            .and_then(|resource| Some((resource, resource.managed.as_ref()?)))
        else {
            return;
        };

        if resource.socket != socket && managed.is_attached() {
            let reason =
                StreamError::with_text(StreamCondition::Conflict, "resumed by another connection");
            step.socket(resource.socket, ToSocket::End(reason));
        }

        // No connection has written the stanzas that were queued after the detachment. A client
        // that counts them has seen newer state than this session has, and its count would
        // remove them undelivered.
        let written = managed
            .detached
            .map_or(managed.sent, |detached| detached.sent);
        if managed.newly_acked(h).is_err() || sm_queue::is_ahead(h, written) {
            step.socket(
                socket,
                ToSocket::End(StreamError::handled_too_high(h, written)),
            );
            return self.close(sid, step);
        }

        let confirmed = self.offline.confirmed();
        self.commit(Change::Attached(sid, socket, h), step);
        self.withdraw_answers_to_outsider(sid, step);
        // Queued stanzas that features now withhold, such as those of a blocked sender, are removed
        // before the rest is sent.
        self.remove_withheld(sid, step);
        self.remove_copies(step);
        self.replay(sid, step);
        self.continue_delivery(confirmed, step);
        self.notify_features(Some(sid), &Event::Resumed, step);
        // If a failover has lost presence that was held back for the client, its
        // contacts are probed again.
        self.refresh_presence(sid, step);
    }

    /// Confirms the resumption, and then sends all unacknowledged stanzas in order.
    fn replay(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(resource) = self.resources.get(sid) else {
            return;
        };
        let (socket, Some(managed)) = (resource.socket, &resource.managed) else {
            return;
        };

        let domain = self.address.domain().as_str();
        let clocks = step.clocks();
        let late = |queued: &UnackedStanza| {
            with_delay(queued.stanza.clone(), domain, clocks.date_of(queued.at))
        };

        managed.replay(sid, resource.jid.clone(), socket, late, step);
        tracing::debug!(
            sid = sid.0,
            h = managed.inbound_handled,
            again = managed.queue.len(),
            now = step.now.0,
            "resumed"
        );
    }

    /// Handles a closed connection. A managed session waits for its client if `resumable` is set.
    /// Any other session ends.
    pub(super) fn closed(&mut self, socket: SocketId, resumable: bool, step: &mut Step<'_, Self>) {
        let Some(resource) = self.resources.on_socket(socket) else {
            return;
        };

        let sid = resource.sid;
        match resource
            .managed
            .as_ref()
            .map(|managed| managed.is_attached())
        {
            Some(false) => {} // the session is detached already
            Some(true) if resumable => self.detach(sid, step),
            Some(true) | None => self.close(sid, step),
        }
    }

    /// Treats each connection of a dead node as closed, so that its client can resume elsewhere.
    pub(super) fn node_lost(&mut self, node: Incarnation, step: &mut Step<'_, Self>) {
        let lost = self
            .resources
            .iter()
            .filter(|resource| resource.socket.node == node);
        for socket in lost.map(|resource| resource.socket).collect::<Vec<_>>() {
            self.closed(socket, true, step);
        }
    }

    /// A client has lost its connection and can resume for a limited time.
    ///
    /// A session whose client has not asked for resumption ends at once.
    fn detach(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some((_, managed)) = self.resources.managed(sid) else {
            return;
        };
        if !managed.is_resumable() {
            return self.close(sid, step);
        }

        let timeout = Duration::from_secs(managed.resume_seconds_max.into());
        let jitter = if timeout < JITTER_FROM {
            Duration::ZERO
        } else {
            Duration::from_millis(step.random % millis(JITTER_MAX.min(timeout / 10)))
        };
        let detached = Detached {
            until: step.now.after(timeout + jitter),
            sent: managed.sent,
        };

        self.commit(Change::Detached(sid, detached), step);
        self.withdraw_answers_to_outsider(sid, step);
        self.store_copies(Duration::ZERO, step);
        self.notify_features(Some(sid), &Event::Detached, step);
    }

    /// Ends a session whose timeout has passed, or whose queue has exceeded its limit.
    pub(super) fn expire(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some((socket, managed)) = self.resources.managed(sid) else {
            return;
        };

        if managed.is_attached() {
            step.socket(socket, sm_queue::overflow());
        }

        self.record_expiry(sid, step);
        self.close(sid, step);
    }

    /// Keeps the count of handled stanzas of a session that ends. A client that tries to resume
    /// gets it, and repeats only the rest.
    pub(super) fn record_expiry(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some((_, managed)) = self.resources.managed(sid) else {
            return;
        };

        if managed.is_resumable() {
            let until = step
                .now
                .after(Duration::from_secs(step.options.limits.resume_seconds_max));
            let nonce = managed.nonce;
            let handled = managed.inbound_handled;
            self.commit(
                Change::Expired(ExpiredResource {
                    sid,
                    nonce,
                    handled,
                    until,
                }),
                step,
            );
        }
    }

    /// Ends sessions whose time limit has passed, and removes old entries of ended ones.
    pub(super) fn expire_all(&mut self, step: &mut Step<'_, Self>) {
        // Requests that the server has sent for the account time out here, too.
        self.expire_requests(step);

        let due = self
            .resources
            .detached()
            .filter(|(_, detached)| detached.until <= step.now);
        for sid in due.map(|(sid, _)| sid).collect::<Vec<_>>() {
            self.expire(sid, step);
        }

        if self.expired.next_timer().is_some_and(|at| at <= step.now) {
            self.commit(Change::ExpiredPruned(step.now), step);
        }
    }

    /// The time of the next timer.
    pub fn next_timer(&self) -> Option<ClusterTime> {
        let detached = self
            .resources
            .detached()
            .map(|(_, detached)| detached.until);
        let features = self
            .resources
            .iter()
            .filter_map(|resource| resource.features.next_timer());

        let timers = [
            detached.min(),
            self.expired.next_timer(),
            features.min(),
            self.features.next_timer(),
            self.transient.next_timer(),
        ];
        timers.into_iter().flatten().min()
    }
}

/// Adds the original time to a delayed message (XEP-0203 §2), unless it has one.
pub(super) fn with_delay(mut stanza: Stanza, domain: &str, at: Timestamp) -> Stanza {
    if matches!(stanza.kind, Kind::Message(_)) && !stanza.facts.contains(Facts::DELAY) {
        stanza.push(&super::offline::delay(domain, at, None));
    }

    stanza
}
