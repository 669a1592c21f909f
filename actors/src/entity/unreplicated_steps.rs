//! Keeps the order between the stanzas of replicated steps and those of steps without changes (RFC 6120 §10.1).
//!
//! A successor repeats the pending effects of its replica at once. It gets the input of a step without changes only later, from its sender.
//! So an archived message would overtake an earlier chat state, or a room's message an earlier private one.
//!
//! The owner therefore remembers the stanzas of such a step until its input is safe. If a replicated step sends a stanza meanwhile,
//! they become pending effects before it. They keep the key of their input, so their receivers drop the sender's repetition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::Context;
use muster_cluster::reached;
use muster_proto::machine::{ClusterTime, Effect};

use super::{EntityActor, EntityKind};
use crate::delivery::completion::{CompletionState, DeliveryContext, IdempotencyKey};
use crate::delivery::exactly_once;
use crate::delivery::tracker::{Item, PendingEffects};
use crate::runtime::mailbox::later;

/// An entity without steps looks at this interval for inputs that have become safe, while the replica has their stanzas.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The steps without changes whose stanzas can still be on their way. The windows of their senders bound them.
#[derive(Default)]
pub(super) struct UnreplicatedSteps {
    /// The steps that only this node knows, oldest first.
    local: VecDeque<LocalStep>,
    /// The steps that have become pending effects, oldest first. Each has its number in the tracker, and its input.
    pending: VecDeque<(u32, Arc<CompletionState>)>,
    has_timer: bool,
}

struct LocalStep {
    key: IdempotencyKey,
    items: Vec<Item>,
    input: Arc<CompletionState>,
}

impl UnreplicatedSteps {
    /// Whether a stanza of these steps can still be on its way.
    pub(super) fn has_open_input(&self) -> bool {
        self.local.iter().any(|step| step.input.is_open())
    }

    /// Remembers a step without changes, if later stanzas must not overtake its own.
    pub(super) fn add<M: EntityKind>(&mut self, delivery: &DeliveryContext, effects: &[Effect<M>]) {
        let Some(key) = exactly_once::ordered_key(delivery, effects) else { return };
        let Some(input) = delivery.completion.state() else { return };

        // One slow receiver must not keep the later steps in memory.
        if self.local.len() == self.local.capacity() {
            self.local.retain(|step| step.input.is_open());
        }
        self.local.push_back(LocalStep { key, items: Item::routed(effects), input });
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Turns the stanzas of the open steps into pending effects, and returns these. Called before a replicated step that sends a stanza.
    pub(super) fn replicate_open_steps(
        &mut self,
        now: ClusterTime,
        ctx: &mut Context<Self>,
    ) -> Vec<PendingEffects> {
        let mut added = Vec::new();
        for step in self.unreplicated.local.drain(..).filter(|step| step.input.is_open()) {
            reached!("unreplicated-stanza-becomes-pending");
            let pending = self.tracker.add_routed(step.items, step.key, now);
            self.unreplicated.pending.push_back((pending.number, step.input));
            added.push(pending);
        }

        self.check_open_steps_later(ctx);
        added
    }

    /// Forgets the oldest steps, as far as their inputs are no longer open.
    pub(super) fn remove_finished_steps(&mut self, ctx: &mut Context<Self>) {
        while self.unreplicated.local.pop_front_if(|step| !step.input.is_open()).is_some() {}
        while let Some((number, _)) = self.unreplicated.pending.pop_front_if(|(_, input)| !input.is_open()) {
            self.on_effects_safe(number, ctx);
        }

        if self.unreplicated.local.is_empty() && self.unreplicated.pending.is_empty() {
            self.unreplicated.local.shrink_to_fit();
            self.unreplicated.pending.shrink_to_fit();
        }
    }

    fn check_open_steps_later(&mut self, ctx: &mut Context<Self>) {
        if self.unreplicated.pending.is_empty() || self.unreplicated.has_timer {
            return;
        }

        self.unreplicated.has_timer = true;
        later(ctx, CHECK_INTERVAL, |owner: &mut Self, ctx| {
            owner.unreplicated.has_timer = false;
            owner.after_step(ctx);
            owner.check_open_steps_later(ctx);
        });
    }
}
