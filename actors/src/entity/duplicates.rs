//! Confirms a repeated input only when its first attempt is safe.
//!
//! The entity does not know which work belongs to that attempt. So the repetition waits for all
//! work that is open when it arrives.
//!
//! That work consists of [continuations](crate::delivery::completion) and of [pending
//! effects](crate::delivery::tracker).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use actix::Context;
use muster_cluster::{Incarnation, reached};
use muster_proto::machine::SessionId;
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{Kind, Stanza};

use super::resumptions::ExpectedRepetitions;
use super::{EntityActor, EntityKind};
use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::delivery::key_source::KeySource;
use crate::delivery::refusal;
use crate::delivery::tracker::{SOURCES_MAX, seconds};

/// The repeated inputs that are not confirmed yet. Most entities never have one.
#[derive(Default)]
pub(super) struct Duplicates(Option<Box<Waiting>>);

#[derive(Default)]
struct Waiting {
    for_continuations: Vec<DeliveryContext>,
    for_effects: VecDeque<RepeatedEvent>,
    /// The sources whose repetitions still need a [search of the archive](super::archive_lookup).
    unverified_sources: BTreeSet<u64>,
    /// The number of the last pending effects that a former owner has left with the
    /// key of their input.
    last_inherited: Option<u32>,
    after_resumption: BTreeMap<SessionId, ExpectedRepetitions>,
    /// The node whose [stored keys](super::stored_keys) this entity has loaded.
    former_owner: Option<Incarnation>,
    /// The second of cluster time at which clients last had a reason to repeat their stanzas.
    repeating_since: Option<u32>,
}

impl Duplicates {
    pub(super) fn expected_repetitions(&mut self) -> &mut BTreeMap<SessionId, ExpectedRepetitions> {
        &mut self.0.get_or_insert_default().after_resumption
    }

    pub(super) fn expected_repetitions_of(&self, sid: SessionId) -> Option<&ExpectedRepetitions> {
        self.0.as_ref()?.after_resumption.get(&sid)
    }

    pub(super) fn set_last_inherited(&mut self, number: u32) {
        self.0.get_or_insert_default().last_inherited = Some(number);
    }

    pub(super) fn former_owner(&self) -> Option<Incarnation> {
        self.0.as_ref()?.former_owner
    }

    pub(super) fn set_former_owner(&mut self, owner: Incarnation) {
        self.0.get_or_insert_default().former_owner = Some(owner);
    }

    /// Stored keys verify no source, because a lost entity can have handled later inputs.
    pub(super) fn is_unverified(&self, source: u64) -> bool {
        self.0
            .as_ref()
            .is_some_and(|it| it.former_owner.is_some() || it.unverified_sources.contains(&source))
    }

    pub(super) fn set_unverified(&mut self, source: u64) {
        let sources = &mut self.0.get_or_insert_default().unverified_sources;
        if sources.len() >= SOURCES_MAX {
            sources.pop_first();
        }
        sources.insert(source);
    }

    pub(super) fn set_verified(&mut self, source: u64) {
        if let Some(waiting) = &mut self.0 {
            waiting.unverified_sources.remove(&source);
        }
    }
}

/// A repeated input of a client.
struct RepeatedEvent {
    sid: SessionId,
    /// The number of the last pending effects that it waits for.
    last_effects: u32,
    completion: Completion,
}

impl<M: EntityKind> EntityActor<M> {
    /// The key of an input, with a watermark that passes no pending effects of its source.
    /// Only the effects of a former owner matter, because this owner keeps their inputs unsafe.
    pub(super) fn limit_watermark(&self, key: IdempotencyKey) -> IdempotencyKey {
        let last_inherited = self
            .duplicates
            .0
            .as_ref()
            .and_then(|waiting| waiting.last_inherited);
        last_inherited.map_or(key, |last| self.tracker.limit_watermark(key, last))
    }

    /// Notes that clients may now repeat the stanzas that a dead owner has not confirmed.
    pub(super) fn note_repeating_clients(&mut self) {
        if M::IS_ACCOUNT && self.tracker.failovers() > 0 {
            let waiting = self.duplicates.0.get_or_insert_default();
            waiting.repeating_since = Some(seconds(self.context.now()));
        }
    }

    /// Whether a dead owner can have passed this stanza of a client on without a record. After the
    /// retention of keys, no receiver could recognise the repetition.
    pub(super) fn may_be_repeated(&self, stanza: &Stanza) -> bool {
        let since = self.duplicates.0.as_ref().and_then(|it| it.repeating_since);
        since.is_some_and(|since| {
            matches!(stanza.kind, Kind::Message(_))
                && !self.context.tracker_time().remaining(since).is_zero()
        })
    }

    /// Whether this entity has got the error of a node for an earlier attempt to route the stanza.
    /// `source` names the stanza among the effects of `delivery`.
    pub(super) fn was_refused(
        &self,
        stanza: &Stanza,
        delivery: &DeliveryContext,
        source: KeySource,
    ) -> bool {
        let is_known = |key: IdempotencyKey| {
            let error = refusal::error_key(key.derive(source));
            self.tracker.contains_at(error, self.context.tracker_time())
        };
        refusal::is_repetition(delivery)
            && delivery.replies == 0
            && refusal::is_final(stanza)
            && delivery.key.is_some_and(is_known)
    }

    /// Keeps a repeated input of a client unsafe until all effects that are pending now are safe.
    pub(super) fn await_first_attempt(&mut self, sid: SessionId, completion: &Completion) {
        let Some(last_effects) = self.tracker.all_pending().next_back().map(|it| it.number) else {
            return;
        };
        reached!("repeated-client-event-waits-for-effects");

        // Inputs are acknowledged in order, so the first one holds back the others.
        let events = &mut self.duplicates.0.get_or_insert_default().for_effects;
        if events
            .back()
            .is_none_or(|last| last.sid != sid || last.last_effects != last_effects)
        {
            events.push_back(RepeatedEvent {
                sid,
                last_effects,
                completion: completion.clone(),
            });
        }
    }

    /// Confirms the repeated inputs of clients whose awaited effects are all safe now.
    /// Called whenever pending effects have left the tracker.
    pub(super) fn settle_repeated(&mut self) {
        let Some(waiting) = &mut self.duplicates.0 else {
            return;
        };

        let oldest = self
            .tracker
            .all_pending()
            .next()
            .map(|pending| pending.number);
        // The numbers wrap around. `is_ahead(a, b)` says that `a` is later than `b`.
        let is_safe = |event: &mut RepeatedEvent| {
            oldest.is_none_or(|oldest| is_ahead(oldest, event.last_effects))
        };

        while let Some(event) = waiting.for_effects.pop_front_if(is_safe) {
            event.completion.settle();
        }
    }

    /// Confirms a skipped input after all continuations, commits and writes.
    pub(super) fn confirm_duplicate(&mut self, delivery: DeliveryContext, ctx: &mut Context<Self>) {
        // The first attempt can be among the changes that were not sent to the backup node yet.
        self.flush_changes();

        if self.continuations.is_empty() {
            // An empty write passes the commit pipeline and the queue of writes.
            self.step(ctx, delivery, |_, step| {
                step.persist_then(vec![], |_, _| {})
            });
        } else {
            reached!("duplicate-waits-for-query");
            self.duplicates
                .0
                .get_or_insert_default()
                .for_continuations
                .push(delivery);
        }
    }

    /// Confirms the duplicates that have waited for continuations. Call it when none is left.
    pub(super) fn confirm_duplicates(&mut self, ctx: &mut Context<Self>) {
        let Some(waiting) = &mut self.duplicates.0 else {
            return;
        };

        for delivery in std::mem::take(&mut waiting.for_continuations) {
            self.confirm_duplicate(delivery, ctx);
        }
    }
}
