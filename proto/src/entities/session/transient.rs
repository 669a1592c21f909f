//! The state of a session that is not replicated, and the end of each step: it counts pending
//! queries and delivers answers to the account's clients.

use super::Session;
use super::budget::Budget;
use super::closing::RepetitionPeriod;
use super::daily_quota::UnstoredUsage;
use super::offline_delivery::OfflineDelivery;
use super::pacing::Windows;
use super::shared_groups::GroupProgress;
use super::stored_copies::CopyTimer;
use super::unacked::Queuing;
use crate::entities::hooks::{Requests, Transient};
use crate::entities::machine::{ClusterTime, Effect, SessionId, Step, Then, Timestamp};
use crate::model::archive;
use crate::stanza::Stanza;

/// Operations in progress. They are not part of the account's state, so replicas do not have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransientState {
    /// The number of open queries to the store.
    pending_queries: usize,
    /// The time in which connections may repeat the stanzas that a former owner has not confirmed.
    pub(super) repetitions: RepetitionPeriod,
    /// The remaining budget of the account for messages.
    pub(crate) budget: Budget,
    /// The usage of the daily quota that is not stored yet.
    pub(super) unstored: UnstoredUsage,
    /// The delivery of stored messages.
    pub(super) delivery: OfflineDelivery,
    /// The time at which unacknowledged messages get their stored copies.
    pub(super) copy_timer: CopyTimer,
    /// The open probes, joins and queries of clients.
    pub(super) windows: Windows,
    /// The progress in following the shared groups.
    pub(super) groups: GroupProgress,
    /// The additions of the current step to the queues of managed clients.
    pub(super) queuing: Queuing,
    /// Whether the machine comes from the store and has not finished its first input. The load
    /// began after that input was sent.
    pub(super) is_just_loaded: bool,
    /// The state of features that is not replicated.
    features: Transient,
    /// Unanswered requests of the server.
    pub(super) requests: Requests<Session>,
    /// The last number of an upload, in microseconds since 1970.
    upload_last: u64,
}

impl TransientState {
    /// The state of a machine that comes from the store.
    pub(super) fn just_loaded() -> Self {
        Self {
            is_just_loaded: true,
            ..Self::default()
        }
    }

    /// Whether no operation keeps an account without clients in memory.
    pub(super) fn is_idle(&self) -> bool {
        self.pending_queries == 0
            && self.requests.next_timeout().is_none()
            && self.unstored.due().is_none()
            && self.groups.next_timer().is_none()
            && self.budget.reserve_timer().is_none()
    }

    /// The earliest timer of all parts.
    pub(super) fn next_timer(&self) -> Option<ClusterTime> {
        let timers = [
            self.requests.next_timeout(),
            self.unstored.due(),
            self.delivery.timer(),
            self.copy_timer.due(),
            self.windows.next_timer(),
            self.groups.next_timer(),
            self.budget.reserve_timer(),
        ];
        timers.into_iter().flatten().min()
    }
}

impl PartialEq for TransientState {
    /// All values are equal, so that operations in progress make no difference
    /// between two sessions.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Session {
    /// The state of features that is not replicated.
    pub fn transient(&mut self) -> &mut Transient {
        &mut self.transient.features
    }

    /// As [`Self::transient`], for reading.
    pub fn transient_ref(&self) -> &Transient {
        &self.transient.features
    }

    /// A number for an upload that is higher than those before.
    pub fn next_upload(&mut self, now: Timestamp) -> u64 {
        self.transient.upload_last = archive::next_id(self.transient.upload_last, now);
        self.transient.upload_last
    }

    /// Takes out the state that a snapshot lacks, and returns a closure that puts it into a session
    /// which was restored from a snapshot. Returns `None` while probes wait for a shared group, or
    /// while the roster has yet to follow changed groups.
    ///
    /// The entity calls this when it becomes passive, that is, when it keeps only a
    /// compressed snapshot.
    pub fn take_transient(&mut self) -> Option<impl FnOnce(&mut Self) + use<>> {
        if self.transient.groups.next_timer().is_some() {
            return None;
        }

        // The next step reads the shared contacts again.
        let transient = TransientState {
            groups: GroupProgress::default(),
            ..std::mem::take(&mut self.transient)
        };

        Some(move |session: &mut Self| session.transient = transient)
    }

    /// Ends a step whose effects start at index `first`: charges broadcasts, delivers local answers
    /// and counts pending queries.
    ///
    /// A *query* here is any effect with a continuation. The entity does not end
    /// while one is pending.
    pub(super) fn finish_step(&mut self, first: usize, step: &mut Step<'_, Self>) {
        // Offline messages that are still in memory are delivered, and sessions whose queue of
        // unacknowledged stanzas has overflowed in this step end.
        self.deliver_unwritten(step);
        self.end_overflowing(step);
        self.return_stored_wrappers(step);
        self.catch_up(step);
        self.release_rooms(step);
        self.charge_fanout(&step.out.effects[first..], step);

        let is_plain = |effect: &Effect<Self>| match effect {
            Effect::Route(stanza) => self.sid_of_answered(stanza).is_none(),
            Effect::Fanout { .. } | Effect::Socket(..) | Effect::Order(..) | Effect::Connect(_) => {
                true
            }
            Effect::Persist(_, then) => then.is_none(),
            Effect::Query(..) | Effect::Store(..) | Effect::Ask(..) => false,
        };
        // Most steps have no effect that the loop below would change.
        if step.out.effects[first..].iter().all(is_plain) {
            return;
        }

        for effect in step.out.effects.split_off(first) {
            let effect = match effect {
                Effect::Route(stanza) => match self.sid_of_answered(&stanza) {
                    Some(sid) => {
                        self.deliver(sid, stanza, step);
                        continue;
                    }
                    None => Effect::Route(stanza),
                },
                Effect::Query(query, then) => Effect::Query(query, self.counted(then)),
                Effect::Store(writes, then) => Effect::Store(writes, self.counted(then)),
                Effect::Persist(writes, then) => {
                    Effect::Persist(writes, then.map(|then| self.counted(then)))
                }
                Effect::Ask(ask, then) => Effect::Ask(ask, self.counted(then)),
                effect @ (Effect::Fanout { .. }
                | Effect::Socket(..)
                | Effect::Order(..)
                | Effect::Connect(_)) => effect,
            };
            step.out.effects.push(effect);
        }

        // The answers that the loop has delivered can have overflowed a queue too.
        self.end_overflowing(step);
    }

    /// An answer to a client of this account is delivered directly. So it stays in order
    /// with roster pushes.
    fn sid_of_answered(&self, stanza: &Stanza) -> Option<SessionId> {
        self.resources
            .sid_of(stanza.to.as_ref().filter(|_| stanza.is_answer()))
    }

    /// Counts a query until it is answered, and ends the step that the answer causes.
    fn counted<A: 'static>(&mut self, then: Then<Self, A>) -> Then<Self, A> {
        self.transient.pending_queries += 1;
        Box::new(move |session, answer, step| {
            session.transient.pending_queries = session.transient.pending_queries.saturating_sub(1);

            let first = step.out.effects.len();
            then(session, answer, step);
            session.finish_step(first, step);
            if session.transient.pending_queries == 0 {
                session.transient.delivery.forget_removed();
            }
        })
    }
}
