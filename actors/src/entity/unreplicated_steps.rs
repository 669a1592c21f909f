//! Keeps the order between the stanzas of replicated steps and those of steps without
//! changes (RFC 6120 §10.1).
//!
//! A successor repeats the [pending effects](crate::delivery::tracker) of its replica at once. It
//! gets the input of a step without changes only later, from its sender. So an archived message
//! would overtake an earlier chat state, or a room's message an earlier private one.
//!
//! The owner therefore remembers the stanzas of such a step while its input is
//! [open](crate::delivery::completion::Completion). If a replicated step sends a stanza meanwhile,
//! they become pending effects before it. They keep the key of their input, so their receivers drop
//! the sender's repetition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::Context;
use muster_cluster::reached;
use muster_proto::machine::{ClusterTime, Effect};

use super::{EntityActor, EntityKind};
use crate::delivery::completion::{CompletionState, DeliveryContext, IdempotencyKey};
use crate::delivery::exactly_once;
use crate::delivery::tracker::{DeliveryTracker, Item, PendingEffects};
use crate::runtime::mailbox::later;

/// An entity without steps looks at this interval for inputs that have become safe, while the
/// replica has their stanzas.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The steps without changes whose stanzas can still be on their way. The windows of their
/// senders bound them.
#[derive(Default)]
pub(super) struct UnreplicatedSteps(Option<Box<OpenSteps>>);

#[derive(Default)]
struct OpenSteps {
    /// The steps that only this node knows, oldest first.
    local: VecDeque<LocalStep>,
    /// The steps that have become pending effects, oldest first. Each has its number in the
    /// tracker, and its input.
    pending: VecDeque<(u32, Arc<CompletionState>)>,
    has_timer: bool,
}

struct LocalStep {
    key: IdempotencyKey,
    items: Vec<Item>,
    input: Arc<CompletionState>,
}

impl UnreplicatedSteps {
    /// Whether a stanza that only this node knows can still be on its way.
    pub(super) fn has_open_input(&self) -> bool {
        self.0
            .iter()
            .flat_map(|steps| &steps.local)
            .any(|step| step.input.is_open())
    }

    /// Remembers a step without changes, if later stanzas must not overtake its own.
    pub(super) fn add<M: EntityKind>(&mut self, delivery: &DeliveryContext, effects: &[Effect<M>]) {
        // There is a key only if the input has an idempotency key, and the step passes on a stanza
        // of a client or an occupant.
        let Some(key) = exactly_once::ordered_key(delivery, effects) else {
            return;
        };
        let Some(input) = delivery.completion.state() else {
            return;
        };
        let local = &mut self.0.get_or_insert_default().local;

        // One slow receiver must not keep the later steps in memory.
        if local.len() == local.capacity() {
            local.retain(|step| step.input.is_open());
        }
        local.push_back(LocalStep {
            key,
            items: Item::routed(effects),
            input,
        });
    }

    /// Turns the stanzas of the open steps into pending effects, and returns these. Called before a
    /// replicated step that sends a stanza.
    pub(super) fn make_pending(
        &mut self,
        tracker: &mut DeliveryTracker,
        now: ClusterTime,
    ) -> Vec<PendingEffects> {
        let Some(steps) = &mut self.0 else {
            return Vec::new();
        };

        let mut added = Vec::new();
        for step in steps.local.drain(..).filter(|step| step.input.is_open()) {
            reached!("unreplicated-stanza-becomes-pending");
            let pending = tracker.add_routed(step.items, step.key, now);
            steps.pending.push_back((pending.number, step.input));
            added.push(pending);
        }
        added
    }

    /// Forgets the oldest steps, as far as their inputs are no longer open. Stops at a step that
    /// the tracker has, and returns its number. Called until there is none.
    fn pop_finished(&mut self) -> Option<u32> {
        let steps = self.0.as_mut()?;

        while steps
            .local
            .pop_front_if(|step| !step.input.is_open())
            .is_some()
        {}
        let finished = steps.pending.pop_front_if(|(_, input)| !input.is_open());

        if steps.local.is_empty() && steps.pending.is_empty() && !steps.has_timer {
            self.0 = None;
        }
        finished.map(|(number, _)| number)
    }

    /// Returns whether the caller must set the timer: the replica has stanzas of open steps, and no
    /// timer runs.
    fn start_timer(&mut self) -> bool {
        self.0.as_mut().is_some_and(|steps| {
            !steps.pending.is_empty() && !std::mem::replace(&mut steps.has_timer, true)
        })
    }

    fn end_timer(&mut self) {
        if let Some(steps) = &mut self.0 {
            steps.has_timer = false;
        }
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Forgets the oldest steps, as far as their inputs are no longer open.
    /// Called after each step.
    pub(super) fn remove_finished_steps(&mut self, ctx: &mut Context<Self>) {
        while let Some(number) = self.unreplicated.pop_finished() {
            // This removes the step from the tracker, and later from the replica.
            self.on_effects_safe(number, ctx);
        }
    }

    /// Starts the timer that looks for inputs that have become safe, if the replica has
    /// stanzas of open steps.
    pub(super) fn check_open_steps_later(&mut self, ctx: &mut Context<Self>) {
        if !self.unreplicated.start_timer() {
            return;
        }

        later(ctx, CHECK_INTERVAL, |owner: &mut Self, ctx| {
            owner.unreplicated.end_timer();
            // `after_step` calls `remove_finished_steps`.
            owner.after_step(ctx);
            owner.check_open_steps_later(ctx);
        });
    }
}
