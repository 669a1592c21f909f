//! Keeps the idempotency keys of an entity through a [maintenance], so that a repeated input has
//! the outcome of its first attempt. The entity has no machine during a maintenance.
//!
//! The keys are always in a replica or in the store, so the owner can die at any moment:
//!
//! 1. The entity stores its keys before it revokes its replicas. The write is fenced.
//! 2. An entity with the mark drops the inputs that these keys name. It adds a record of each
//!    refusal before it sends the error.
//! 3. After the maintenance, each load gives the keys to the tracker. The first load after their
//!    retention removes them.
//!
//! The keys are a field among the states of the address, so they cost no query. No
//! machine sees that field.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_backoff::Backoff;
use muster_cluster::{Incarnation, simulation};
use muster_proto::hooks::FEATURES;
use muster_proto::machine::Input;
use muster_proto::maintenance::{self, KEYS_FIELD};
use muster_proto::stanza::{Kind, StanzaError};
use muster_proto::store::{Codec, Reply, Write};

use super::idle::NeededKeys;
use super::{EntityActor, EntityKind};
use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::delivery::key_source::KeySource;
use crate::delivery::refusal;
use crate::delivery::tracker::{DeliveryTracker, StoredKeys, TrackerTime};
use crate::runtime::sabotage;
use crate::storage::Retry;

// queue: Idempotency keys of an entity that ends for a maintenance | one write for each entity | – | {RETRY} | The entity keeps its replica, and the maintenance waits.

/// The pauses before a rejected write of keys is repeated.
const RETRY: Backoff = Backoff::millis(250, 10_000);

/// Whether the tracker knows an input that `owner` has handled. That entity has ended at rest, so
/// the messages that it passed on are safe.
pub(super) fn is_handled(
    tracker: &DeliveryTracker,
    owner: Incarnation,
    input: &Input,
    key: IdempotencyKey,
) -> bool {
    let is_message =
        matches!(input, Input::Stanza(stanza) if matches!(stanza.kind, Kind::Message(_)));
    // The key of a stanza that a step passed on without a change is recorded with the name of the
    // owner, as `Received`. Other owners normally ignore such a record.
    tracker.contains(key)
        || is_message && tracker.contains(key.derive(KeySource::Received { owner }))
}

/// The key that records the refusal of a message or a change in a maintenance. `None`: a
/// repetition may be accepted.
pub(super) fn refusal_key(input: &Input, key: IdempotencyKey) -> Option<IdempotencyKey> {
    let Input::Stanza(stanza) = input else {
        return None;
    };
    refusal::is_final(stanza).then(|| key.derive(KeySource::RefusedInMaintenance))
}

/// The write that replaces the stored keys.
pub(super) fn keys_write(address: &BareJid, keys: &StoredKeys) -> Write {
    FEATURES.with(Codec::JSON).set(address, KEYS_FIELD, keys)
}

impl<M: EntityKind> EntityActor<M> {
    /// Removes the field with the keys from the stored states, and returns the keys
    /// that have not expired.
    /// Called for each load. If no key is left, the field is removed from the store too.
    pub(super) fn take_stored_keys(&self, states: &mut Reply) -> Option<StoredKeys> {
        let Reply::Map(fields) = states else {
            return None;
        };

        let index = fields.iter().position(|(name, _)| name == KEYS_FIELD)?;
        let (_, json) = fields.remove(index);

        let mut keys = serde_json::from_slice::<StoredKeys>(&json).ok();
        match &mut keys {
            Some(keys) => keys.expire(self.context.tracker_time(), self.context.clocks().date),
            None => _ = FEATURES.report_damage(self.address.as_str(), KEYS_FIELD),
        }

        let keys = keys.filter(|keys| !keys.is_empty());
        if keys.is_none() {
            // After a failure, the next load tries again.
            drop(self.write(
                vec![FEATURES.remove(&self.address, KEYS_FIELD)],
                Retry::UntilTimeout,
            ));
        }
        keys.filter(|_| !sabotage::is_on(sabotage::MAINTENANCE_FORGETS_KEYS))
    }

    /// Gives the stored keys to the tracker. The maintenance is over, and the entity is about
    /// to get its machine.
    pub(super) fn restore_keys(&mut self, keys: StoredKeys) {
        self.duplicates.restore_keys(keys, &mut self.tracker);
        self.keys = NeededKeys::of(&self.tracker, self.context.now());
    }

    /// Repeats this write of keys until the store accepts it, and then continues the eviction.
    pub(super) fn store_keys(&self, write: Write, failures: u32, ctx: &mut Context<Self>) {
        let written = self.write(vec![write.clone()], Retry::UntilWritten { held_bytes: 0 });

        ctx.spawn(written.into_actor(self).map(move |written, owner, ctx| {
            if written.is_ok() {
                return owner.revoke_for_eviction(ctx);
            }
            let pause = RETRY.pause(failures, simulation::random());
            ctx.run_later(pause, move |owner, ctx| {
                owner.store_keys(write, failures.saturating_add(1), ctx)
            });
        }));
    }

    /// Whether this entity, or its predecessor before a maintenance, has handled an input.
    pub(super) fn has_handled(&self, input: &Input, key: IdempotencyKey) -> bool {
        is_handled(&self.tracker, self.context.membership.me(), input, key)
            || self
                .duplicates
                .was_handled_before_maintenance(input, key, &self.tracker)
    }

    /// Repeats the error, if a maintenance or this node has refused the first attempt of this
    /// input. Otherwise returns `false`.
    ///
    /// The first error can be lost with its node. Both have the same key, so the sender gets one.
    pub(super) fn refuses_again(
        &self,
        input: &Input,
        key: IdempotencyKey,
        delivery: &DeliveryContext,
        time: TrackerTime,
    ) -> bool {
        let (Input::Stanza(stanza), Some(refusal)) = (input, refusal_key(input, key)) else {
            return false;
        };
        let error = if self.tracker.contains_at(refusal, time) {
            Some(maintenance::refusal())
        } else {
            let condition = self.context.deliveries.refusals.find(key, time);
            condition.map(StanzaError::from)
        };
        let Some(error) = error.filter(|_| !self.has_handled(input, key)) else {
            return false;
        };

        self.context.route_error(stanza, error, delivery);
        true
    }
}
