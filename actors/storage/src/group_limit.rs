//! Adapts the size of a group of requests to the speed of the store.
//!
//! A large group is cheap for each request, but all other requests wait for its end. So a group
//! should take about a target time.

use std::time::Duration;

/// The limit for a store that is fast enough.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size at which the next group ends.
pub(super) struct GroupLimit {
    target: Duration,
    bytes: usize,
    /// The last group, if it has lowered the limit by exceeding the target.
    too_slow: Option<SlowGroup>,
}

/// A group that took longer than the target.
struct SlowGroup {
    bytes: usize,
    time: Duration,
}

impl GroupLimit {
    /// A limit for groups that should take at most `target`.
    pub(super) fn new(target: Duration) -> Self {
        Self {
            target,
            bytes: BYTES_MAX,
            too_slow: None,
        }
    }

    /// The limit in bytes. It is at least 1, so a group has at least one request.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.clamp(1, BYTES_MAX)
    }

    /// Adapts the limit after the store has executed a group of `bytes` in `time`.
    pub(super) fn record_success(&mut self, bytes: usize, time: Duration) {
        // The size that would take exactly the target time at the measured speed.
        let possible = (bytes as f64 * self.target.div_duration_f64(time)) as usize;

        self.bytes = match self.too_slow.take() {
            // The time of a small group is mostly that of its round trip.
            _ if time < self.target / 4 => self.bytes.max(possible),
            _ if time <= self.target => possible,
            // A smaller group was hardly faster. With slow commits, only large
            // groups make progress.
            Some(before) if time > before.time * 3 / 4 => 2 * before.bytes,
            _ => {
                self.too_slow = Some(SlowGroup { bytes, time });
                possible.min(bytes / 2)
            }
        };
    }

    /// Lowers the limit to a quarter of the size of a group that has failed.
    pub(super) fn record_failure(&mut self, bytes: usize) {
        self.bytes = bytes / 4;
        self.too_slow = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_secs(2);

    /// The sizes of 20 full groups, for a store with these costs of a commit and of a byte.
    fn sizes(limit: &mut GroupLimit, commit_ms: u64, byte_us: u64) -> Vec<usize> {
        let group = |_| {
            let bytes = limit.bytes().clamp(100, 1_000_000);
            limit.record_success(
                bytes,
                Duration::from_micros(1_000 * commit_ms + byte_us * bytes as u64),
            );
            bytes
        };
        (0..20).map(group).collect()
    }

    #[test]
    fn the_limit_follows_the_speed_of_the_store() {
        let mut limit = GroupLimit::new(TARGET);
        let slow = sizes(&mut limit, 100, 100);
        assert!(
            slow[1..]
                .iter()
                .all(|bytes| (9_000..=20_000).contains(bytes)),
            "{slow:?}"
        );
        assert_eq!(sizes(&mut limit, 1, 0)[1], 1_000_000);
    }

    #[test]
    fn slow_commits_get_large_groups_also_after_failures() {
        let mut limit = GroupLimit::new(TARGET);
        for _ in 0..20 {
            limit.record_failure(limit.bytes());
        }
        assert_eq!(limit.bytes(), 1);
        sizes(&mut limit, 3_000, 0);
        let later = sizes(&mut limit, 3_000, 0);
        assert!(
            later[10..].iter().all(|bytes| *bytes >= 500_000),
            "{later:?}"
        );
    }
}
