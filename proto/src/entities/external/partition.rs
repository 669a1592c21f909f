//! The partitions of an external domain. Each is an entity with a slot of its own, so a busy
//! domain uses many nodes.
//!
//! The bare address of a sender selects the partition, which keeps the order of that sender's
//! stanzas. Each socket belongs to one partition. The number of partitions is a setting, because
//! the peer must accept several connections. All limits of the domain apply to each partition, so
//! the partitions of another server exchange only answers to pings.

use std::time::Duration;

use super::{ExternalDomain, Protocol};
use crate::entities::machine::{ClusterTime, Effect, Env, Order, Step};
pub use crate::model::order::{Origin, PartitionMessage};
use crate::model::partition::count;
pub use crate::model::partition::{PARTITIONS_MAX, address, entity_for, number, of_socket};

/// A partition is busy if it sends and receives this number of stanzas within
/// [`BUSY_PERIOD`]: 5,000 a second.
const BUSY_STANZAS: u32 = 300_000;
const BUSY_PERIOD: Duration = Duration::from_secs(60);

/// Notices that a domain needs more partitions.
#[derive(Clone, Default)]
pub(super) struct LoadMeter {
    stanzas: u32,
    /// The cluster time at which the count restarts.
    until: ClusterTime,
}

impl LoadMeter {
    /// Counts a stanza. Returns true once in each period in which the partition is busy.
    pub(super) fn count(&mut self, now: ClusterTime) -> bool {
        if now >= self.until {
            *self = Self {
                stanzas: 0,
                until: now.after(BUSY_PERIOD),
            };
        }
        self.stanzas = self.stanzas.saturating_add(1);
        self.stanzas == BUSY_STANZAS
    }
}

impl<P: Protocol> ExternalDomain<P> {
    /// The number of partitions of this domain.
    pub(crate) fn partitions(&self, env: &Env<'_>) -> u8 {
        count(&self.address, env.options)
    }

    /// Sends a message to another partition. Messages between two partitions keep their order.
    pub(crate) fn tell(&self, partition: u8, message: PartitionMessage, step: &mut Step<'_, Self>) {
        let order = Order::Partition(Box::new(message));
        step.out
            .effects
            .push(Effect::Order(address(&self.address, partition), order));
    }

    /// Sends a message to all other partitions.
    pub(crate) fn tell_others(&self, message: &PartitionMessage, step: &mut Step<'_, Self>) {
        for other in (0..self.partitions(step)).filter(|other| *other != self.partition) {
            self.tell(other, message.clone(), step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::millis;

    #[test]
    fn a_busy_partition_is_reported_once_a_minute() {
        let reports = |per_milli: u64| {
            let mut meter = LoadMeter::default();
            (0..2 * millis(BUSY_PERIOD) * per_milli)
                .filter(|it| meter.count(ClusterTime(it / per_milli)))
                .count()
        };
        assert_eq!([4, 5, 11].map(reports), [0, 2, 2]);
    }
}
