//! Rate limits that features keep for a domain. They are not replicated, so a new owner starts
//! with full budgets.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::machine::ClusterTime;

/// Token buckets by name. Their machine stays in memory until all of them are full again.
#[derive(Clone, Debug, Default)]
pub struct Budgets {
    buckets: BTreeMap<&'static str, TokenBucket>,
    /// The time at which all budgets have recovered.
    pub(crate) full_at: Option<ClusterTime>,
}

impl Budgets {
    /// Takes one token from the bucket of this name, if it has one.
    pub fn take(&mut self, name: &'static str, rate: &Rate, now: ClusterTime) -> bool {
        let bucket = self.buckets.entry(name).or_default();
        let is_taken = bucket.take(1, rate, Duration::from_millis(now.0));
        let full_at = bucket.full_at();
        self.keep_until(full_at);
        is_taken
    }

    /// Keeps the machine in memory until this time since 1970.
    pub(crate) fn keep_until(&mut self, full_at: Duration) {
        let until = ClusterTime(
            u64::try_from(full_at.as_millis())
                .unwrap_or(u64::MAX)
                .saturating_add(1),
        );
        self.full_at = self.full_at.max(Some(until));
    }
}
