//! Limits the size of an entity that fans out. Its snapshot must fit into one message of a link, or
//! it would have no replica.
//!
//! At a limit the entity postpones its inputs, because pending effects usually end soon. Then it
//! refuses stanzas that add to it.
//!
//! The snapshot includes the [tracker](crate::delivery::tracker) with the pending effects.

use std::time::Duration;

use muster_cluster::encoded_len;
use muster_proto::stanza::Kind;
use tokio::time::Instant;

use super::{EntityActor, EntityKind, Input, State, input};
use crate::delivery::tracker::TrackerDelta;

/// The size at which messages and presence are refused, in eighths of the largest
/// message of a link.
const FULL_EIGHTHS: usize = 5;
/// The same for requests, with which moderators remove occupants. The rest is a reserve for the
/// last accepted step.
const REQUESTS_EIGHTHS: usize = 6;
/// The estimate counts each change so many times, because indexes repeat its addresses.
const GROWTH_FACTOR: usize = 3;
/// The unconfirmed deliveries of a room's messages. A new owner repeats all of them at once.
const PENDING_RECEIVERS_MAX: usize = 1_000_000;
/// Inputs wait so long at a limit, besides the grace of the cluster. A failover of
/// receivers takes less time.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A full entity is measured again after this time.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a snapshot. A measurement visits the whole state, so it happens only if the
/// estimate nears the limit.
#[derive(Default)]
pub(super) struct SnapshotSize {
    /// The time of the last measurement.
    measured_at: Option<Instant>,
    /// Its result, in bytes.
    bytes: usize,
    /// The estimated growth since then, in bytes.
    growth: usize,
    /// Since when the entity is at a limit.
    full_since: Option<Instant>,
}

impl<M: EntityKind> EntityActor<M> {
    /// One eighth of the largest message of a link, in bytes. `None`: no other
    /// node needs a snapshot.
    fn eighth_bytes(&self) -> Option<usize> {
        let cluster = self
            .context
            .cluster()
            .filter(|_| !self.context.membership.is_alone())?;
        Some(cluster.message_bytes_max() / 8)
    }

    /// Adds a step to the estimate.
    pub(super) fn count_growth(&mut self, changes: &[M::Change], delta: &TrackerDelta) {
        let size = &mut self.inbox.for_capacity.get_or_insert_default().size;
        if self.context.membership.is_alone() {
            *size = SnapshotSize::default()
        } else {
            size.growth += GROWTH_FACTOR * encoded_len(&changes) + encoded_len(delta)
        }
    }

    /// Measures the entity if necessary. Returns whether inputs must wait. `must_wait` asks this
    /// before an input. After `WAIT_MAX` the inputs continue, and `is_too_large_for` decides
    /// which are refused.
    pub(super) fn waits_at_size_limit(&mut self) -> bool {
        let (Some(eighth), State::Ready(machine)) = (self.eighth_bytes(), &self.state) else {
            return false;
        };

        let size = &mut self.inbox.for_capacity.get_or_insert_default().size;
        let max = FULL_EIGHTHS * eighth;
        let is_outdated =
            |at: Instant| size.growth > eighth / 2 || at.elapsed() >= MEASURE_INTERVAL;
        if size
            .measured_at
            .is_none_or(|at| size.bytes + size.growth > max && is_outdated(at))
        {
            size.bytes = encoded_len(&(machine, &self.tracker));
            size.measured_at = Some(Instant::now());
            size.growth = 0;
        }

        let is_full = size.bytes > max || self.tracker.pending_receivers() > PENDING_RECEIVERS_MAX;
        size.full_since = is_full.then(|| size.full_since.unwrap_or_else(Instant::now));
        // `grace` is the additional time that the removal of a dead node can take. It is zero
        // unless a node has lacked processor time lately.
        size.full_since
            .is_some_and(|since| since.elapsed() < WAIT_MAX + self.context.grace())
    }

    /// Whether the entity is too large for this input.
    ///
    /// It uses the last result of `waits_at_size_limit`. At either limit, each groupchat message is
    /// too much. Other stanzas depend only on the measured bytes.
    pub(super) fn is_too_large_for(&self, input: &Input) -> bool {
        let Some(full) = self
            .inbox
            .for_capacity
            .as_ref()
            .filter(|it| it.size.full_since.is_some())
        else {
            return false;
        };
        let (Some(stanza), Some(eighth)) = (input::stanza(input), self.eighth_bytes()) else {
            return false;
        };

        let eighths = if matches!(stanza.kind, Kind::Iq(_)) {
            REQUESTS_EIGHTHS
        } else {
            FULL_EIGHTHS
        };
        input::is_groupchat(input) || full.size.bytes > eighths * eighth
    }
}
