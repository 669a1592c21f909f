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
use muster_proto::machine::{Input, SessionId};
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{Kind, Stanza};

use super::archive_lookup::searchable;
use super::resumptions::ExpectedRepetitions;
use super::stored_keys::is_handled;
use super::unacked_inputs::UnackedInputs;
use super::{EntityActor, EntityKind};
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::delivery::key_source::KeySource;
use crate::delivery::refusal;
use crate::delivery::tracker::{DeliveryTracker, SOURCES_MAX, StoredKeys, seconds};

/// The state for repeated inputs, besides the tracker. Most entities never get such an input.
#[derive(Default)]
pub(super) struct Duplicates(Option<Box<Repetitions>>);

#[derive(Default)]
struct Repetitions {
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

/// A repeated input of a client.
struct RepeatedEvent {
    sid: SessionId,
    /// The number of the last pending effects that it waits for.
    last_effects: u32,
    completion: Completion,
}

/// Recognises repetitions that the tracker alone would miss.
impl Duplicates {
    /// Gives [stored keys](super::stored_keys) to the tracker.
    pub(super) fn restore_keys(&mut self, keys: StoredKeys, tracker: &mut DeliveryTracker) {
        self.0.get_or_insert_default().former_owner = Some(keys.owner);
        tracker.restore_keys(keys);
    }

    /// Whether the node that has stored the keys has passed this message on. A key that the tracker
    /// has in its plain form gives `false`, because the usual check for duplicates finds it.
    pub(super) fn was_handled_before_maintenance(
        &self,
        input: &Input,
        key: IdempotencyKey,
        tracker: &DeliveryTracker,
    ) -> bool {
        let owner = self.0.as_ref().and_then(|it| it.former_owner);
        owner.is_some_and(|owner| !tracker.contains(key) && is_handled(tracker, owner, input, key))
    }

    /// Whether only a [search of the archive](super::archive_lookup) can tell if an account has
    /// handled this input.
    pub(super) fn is_uncertain(&self, key: IdempotencyKey, tracker: &DeliveryTracker) -> bool {
        // Stored keys verify no source, because a lost entity can have handled later inputs.
        let is_unverified = |it: &Repetitions| {
            it.former_owner.is_some() || it.unverified_sources.contains(&key.source)
        };

        tracker.is_before_records(key)
            && (tracker.may_have_missed(key)
                || self.0.as_deref().is_some_and(is_unverified) && !tracker.contains(key))
    }

    /// The tracker of an account is about to record this input. Notes whether later repetitions of
    /// its source need a search.
    ///
    /// A searchable message gets here only if it counts as new, so the later messages of its
    /// source are new too. That does not hold if a rule `asks` a filter, because they can have
    /// overtaken it.
    pub(super) fn verify_source(
        &mut self,
        input: &Input,
        key: IdempotencyKey,
        tracker: &DeliveryTracker,
        asks: bool,
    ) {
        if !tracker.is_before_records(key) {
            return;
        }

        if !asks && searchable(input).is_some() {
            if let Some(known) = &mut self.0 {
                known.unverified_sources.remove(&key.source);
            }
        } else if tracker.may_have_missed(key) {
            let sources = &mut self.0.get_or_insert_default().unverified_sources;
            if sources.len() >= SOURCES_MAX {
                sources.pop_first();
            }
            sources.insert(key.source);
        }
    }

    /// Notes that this owner repeats those pending effects with the key of their input.
    pub(super) fn note_inherited(&mut self, number: u32) {
        self.0.get_or_insert_default().last_inherited = Some(number);
    }

    /// The key of an input, with a watermark that passes no pending effects of its source.
    /// Only the effects of a former owner matter, because this owner keeps their inputs unsafe.
    pub(super) fn limit_watermark(
        &self,
        key: IdempotencyKey,
        tracker: &DeliveryTracker,
    ) -> IdempotencyKey {
        let last_inherited = self.0.as_ref().and_then(|it| it.last_inherited);
        last_inherited.map_or(key, |last| tracker.limit_watermark(key, last))
    }

    /// Notes that the clients of an account may now repeat the stanzas that a dead owner has not
    /// confirmed.
    pub(super) fn note_repeating_clients(
        &mut self,
        context: &NodeContext,
        tracker: &DeliveryTracker,
    ) {
        if tracker.failovers() > 0 {
            let known = self.0.get_or_insert_default();
            known.repeating_since = Some(seconds(context.now()));
        }
    }

    /// Whether a dead owner can have passed this stanza of a client on without a record. After the
    /// retention of keys, no receiver could recognise the repetition.
    pub(super) fn may_be_repeated(&self, stanza: &Stanza, context: &NodeContext) -> bool {
        let since = self.0.as_ref().and_then(|it| it.repeating_since);
        since.is_some_and(|since| {
            matches!(stanza.kind, Kind::Message(_))
                && !context.tracker_time().remaining(since).is_zero()
        })
    }
}

/// Checks the repetitions after a [resumption](super::resumptions).
impl Duplicates {
    /// Records the stanzas that the count of a resumption omits. Forgets those of ended sessions.
    /// Called after a resumption that had to wait for unsafe inputs.
    pub(super) fn expect_repetitions(
        &mut self,
        unacked: &UnackedInputs<Input>,
        has_connection: &dyn Fn(SessionId) -> bool,
    ) {
        let sessions = &mut self.0.get_or_insert_default().after_resumption;
        for (sid, number, digest) in unacked.stanzas() {
            let new = || ExpectedRepetitions::starting_at(number);
            sessions.entry(sid).or_insert_with(new).add(number, digest);
        }

        sessions.retain(|sid, _| has_connection(*sid));
    }

    pub(super) fn expected_repetitions(&self, sid: SessionId) -> Option<&ExpectedRepetitions> {
        self.0.as_ref()?.after_resumption.get(&sid)
    }

    /// The session has accepted the stanza of that number. A later one than all expected
    /// repetitions ends the check.
    pub(super) fn finish_repetitions(&mut self, sid: SessionId, number: u32) {
        if self
            .expected_repetitions(sid)
            .is_some_and(|it| it.end_before(number))
            && let Some(known) = &mut self.0
        {
            known.after_resumption.remove(&sid);
        }
    }
}

/// Delays the confirmation of repeated inputs.
impl Duplicates {
    /// Keeps a repeated input of a client unsafe until all effects that are pending now are safe.
    pub(super) fn await_first_attempt(
        &mut self,
        sid: SessionId,
        completion: &Completion,
        tracker: &DeliveryTracker,
    ) {
        let Some(last_effects) = tracker.all_pending().next_back().map(|it| it.number) else {
            return;
        };
        reached!("repeated-client-event-waits-for-effects");

        // Inputs are acknowledged in order, so the first one holds back the others.
        let events = &mut self.0.get_or_insert_default().for_effects;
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
    pub(super) fn settle_repeated(&mut self, tracker: &DeliveryTracker) {
        let Some(known) = &mut self.0 else {
            return;
        };

        let oldest = tracker.all_pending().next().map(|pending| pending.number);
        // The numbers wrap around. `is_ahead(a, b)` says that `a` is later than `b`.
        let is_safe = |event: &mut RepeatedEvent| {
            oldest.is_none_or(|oldest| is_ahead(oldest, event.last_effects))
        };

        while let Some(event) = known.for_effects.pop_front_if(is_safe) {
            event.completion.settle();
        }
    }

    /// Keeps a skipped input until the entity has no continuations.
    fn await_continuations(&mut self, delivery: DeliveryContext) {
        self.0
            .get_or_insert_default()
            .for_continuations
            .push(delivery);
    }

    /// Removes the inputs that have waited for continuations.
    fn take_after_continuations(&mut self) -> Vec<DeliveryContext> {
        let known = self.0.as_mut();
        known.map_or_else(Vec::new, |it| std::mem::take(&mut it.for_continuations))
    }
}

impl<M: EntityKind> EntityActor<M> {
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
            self.duplicates.await_continuations(delivery);
        }
    }

    /// Confirms the duplicates that have waited for continuations. Call it when none is left.
    pub(super) fn confirm_duplicates(&mut self, ctx: &mut Context<Self>) {
        debug_assert!(
            self.continuations.is_empty(),
            "a duplicate is confirmed only after all continuations"
        );

        for delivery in self.duplicates.take_after_continuations() {
            self.confirm_duplicate(delivery, ctx);
        }
    }
}
