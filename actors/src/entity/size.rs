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
use serde::Serialize;
use tokio::time::Instant;

use super::{Input, input};
use crate::context::NodeContext;
use crate::delivery::tracker::{DeliveryTracker, TrackerDelta};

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
pub(super) struct SnapshotSize(Option<Measurement>);

/// The last measurement.
struct Measurement {
    at: Instant,
    bytes: usize,
    /// The estimated growth since then, in bytes.
    growth: usize,
    /// Since when the entity is at a limit.
    full_since: Option<Instant>,
}

impl Measurement {
    fn is_outdated(&self, eighth: usize) -> bool {
        self.bytes + self.growth > FULL_EIGHTHS * eighth
            && (self.growth > eighth / 2 || self.at.elapsed() >= MEASURE_INTERVAL)
    }
}

impl SnapshotSize {
    /// Adds a step to the estimate.
    pub(super) fn count_growth<C: Serialize>(
        &mut self,
        context: &NodeContext,
        changes: &[C],
        delta: &TrackerDelta,
    ) {
        if context.membership.is_alone() {
            self.0 = None;
        } else if let Some(last) = &mut self.0 {
            last.growth += GROWTH_FACTOR * encoded_len(&changes) + encoded_len(delta);
        }
    }

    /// Calls `measure` if necessary. Returns whether the next input must wait. After `WAIT_MAX` the
    /// inputs continue, and [`Self::is_too_large_for`] decides which are refused.
    pub(super) fn must_wait(
        &mut self,
        context: &NodeContext,
        tracker: &DeliveryTracker,
        measure: &dyn Fn() -> usize,
    ) -> bool {
        let Some(eighth) = eighth_bytes(context) else {
            return false;
        };

        let last = match &mut self.0 {
            Some(last) if !last.is_outdated(eighth) => last,
            outdated => {
                let full_since = outdated.as_ref().and_then(|it| it.full_since);
                outdated.insert(Measurement {
                    bytes: measure(),
                    at: Instant::now(),
                    growth: 0,
                    full_since,
                })
            }
        };

        let is_full = last.bytes > FULL_EIGHTHS * eighth
            || tracker.pending_receivers() > PENDING_RECEIVERS_MAX;
        last.full_since = is_full.then(|| last.full_since.unwrap_or_else(Instant::now));
        // `grace` is the additional time that the removal of a dead node can take. It is zero
        // unless a node has lacked processor time lately.
        last.full_since
            .is_some_and(|since| since.elapsed() < WAIT_MAX + context.grace())
    }

    /// Whether the entity is too large for this input.
    ///
    /// It uses the last result of [`Self::must_wait`]. At either limit, each groupchat message is
    /// too much. Other stanzas depend only on the measured bytes.
    pub(super) fn is_too_large_for(&self, input: &Input, context: &NodeContext) -> bool {
        let Some(full) = self.0.as_ref().filter(|it| it.full_since.is_some()) else {
            return false;
        };
        let (Some(stanza), Some(eighth)) = (input::stanza(input), eighth_bytes(context)) else {
            return false;
        };

        let eighths = if matches!(stanza.kind, Kind::Iq(_)) {
            REQUESTS_EIGHTHS
        } else {
            FULL_EIGHTHS
        };
        input::is_groupchat(input) || full.bytes > eighths * eighth
    }
}

/// One eighth of the largest message of a link, in bytes. `None`: no other node needs a snapshot.
fn eighth_bytes(context: &NodeContext) -> Option<usize> {
    let cluster = context
        .cluster()
        .filter(|_| !context.membership.is_alone())?;
    Some(cluster.message_bytes_max() / 8)
}
