//! The admitted logins that wait for this server: for the store, a password hash, the rate of
//! sessions, or an owner. This module is pure: times are arguments.
//!
//! They form a *backlog* if their number exceeds the logins that have completed in the last six
//! seconds. By Little's law, a further login would then wait longer than that. Its client might
//! leave first, and its handshake would be wasted.

use std::collections::hash_map::Entry;
use std::time::Duration;

use muster_cluster::map::HashMap;

/// The longest intended wait of an admitted login.
const WAIT_TARGET: Duration = Duration::from_secs(6);
/// The further logins that may wait for each thread. They let a node begin after a quiet time.
const WAITING_MIN: usize = 16;

/// The wait of one login.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    /// Equal for the logins of one account.
    pub(super) key: u64,
    /// The login waits for a password hash.
    pub(super) is_for_hash: bool,
}

/// The waiting logins, and the completed ones.
#[derive(Default)]
pub(super) struct Backlog {
    /// The number of waiting logins for each key. The logins of one account have one key, so they
    /// cannot form a backlog.
    waiting: HashMap<u64, usize>,
    /// The number of those logins that wait for a password hash.
    awaiting_hashes: usize,
    /// The completed logins. Each one decays with the time constant [`WAIT_TARGET`].
    completed: f64,
}

impl Backlog {
    /// The number of keys that have a waiting login.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether too many logins wait at a node with this number of threads.
    pub(super) fn is_too_long(&self, threads: usize) -> bool {
        self.len() > WAITING_MIN * threads + self.completed as usize
    }

    /// The expected wait for a password hash. A few slow logins on a quiet node do not count.
    pub(super) fn expected_hash_wait(&self, threads: usize) -> Duration {
        let always_allowed = WAITING_MIN * threads;
        let waiting = self.awaiting_hashes.saturating_sub(always_allowed);
        WAIT_TARGET.mul_f64(waiting as f64 / (always_allowed as f64 + self.completed))
    }

    pub(super) fn begin_wait(&mut self, wait: Wait) {
        self.awaiting_hashes += usize::from(wait.is_for_hash);
        *self.waiting.entry(wait.key).or_default() += 1;
    }

    pub(super) fn end_wait(&mut self, wait: Wait) {
        self.awaiting_hashes -= usize::from(wait.is_for_hash);
        if let Entry::Occupied(mut entry) = self.waiting.entry(wait.key) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }

    /// A login has got its session.
    pub(super) fn count_completion(&mut self) {
        self.completed += 1.0;
    }

    /// Lets the count of completed logins decay for the time that has passed.
    pub(super) fn advance(&mut self, passed: Duration) {
        self.completed *= (-passed.div_duration_f64(WAIT_TARGET)).exp();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(key: u64) -> Wait {
        Wait {
            key,
            is_for_hash: false,
        }
    }

    #[test]
    fn the_limit_follows_the_rate_of_completed_logins() {
        for (per_second, limit) in [(0, 16), (100, 615)] {
            let mut backlog = Backlog::default();
            for _ in 0..60 * per_second {
                backlog.count_completion();
                backlog.advance(Duration::from_secs(1) / per_second);
            }

            for key in 0..limit {
                backlog.begin_wait(wait(key));
            }
            assert!(!backlog.is_too_long(1));

            backlog.begin_wait(wait(limit));
            assert!(backlog.is_too_long(1));
        }
    }

    #[test]
    fn the_logins_of_one_account_count_once() {
        let mut backlog = Backlog::default();

        for _ in 0..1_000 {
            backlog.begin_wait(wait(7));
        }
        assert_eq!(backlog.len(), 1);

        for _ in 0..1_000 {
            backlog.end_wait(wait(7));
        }
        assert_eq!(backlog.len(), 0);
    }
}
