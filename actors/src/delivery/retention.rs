//! The *retention*: the time for which a receiver remembers a silent source of inputs.
//!
//! A client can repeat its stanzas for as long as it can resume. A fault delays repetitions, so its
//! duration is added. The sender can be on any node, so the fault of any member counts.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};

use muster_cluster::{GossipReport, LinkStatus, MemberStatus};
use parking_lot::Mutex;

/// The shortest retention, in seconds. A node repeats an unconfirmed message at least
/// twice in this time.
pub const RETENTION_SECONDS_MIN: u32 = 660;
/// Covers the failover, and the minute of jitter by which a session can outlast its limit.
const RESUMPTION_SECONDS: u64 = 90;
/// A longer time between two updates shows that the process was paused.
const UPDATE_SECONDS_MAX: u32 = 2;

/// The retention without faults, for that value of `limits.resume_seconds_max`.
pub fn key_retention_seconds(resume_seconds_max: u64) -> u32 {
    let for_clients = resume_seconds_max.saturating_add(RESUMPTION_SECONDS);
    u32::try_from(for_clients)
        .unwrap_or(u32::MAX)
        .max(RETENTION_SECONDS_MIN)
}

/// Whether this member can have messages that it or its successor will repeat after a fault.
///
/// That holds while it is silent, lacks a link, or waits for slots. A silent member stays in the
/// view for as long as the store fails.
pub fn delays_repetitions(status: &MemberStatus) -> bool {
    // `missing` counts the links to other members that the member lacks, and `arriving` the slots
    // that are moving to it. A report of another incarnation is from another run of that node.
    let has_fault = |report: &GossipReport| {
        report.alive
            && report.incarnation == status.member.incarnation
            && (report.missing > 0 || report.load.arriving > 0)
    };

    status.member.is_active()
        && (status.link == LinkStatus::Lost || status.gossip.as_ref().is_some_and(has_fault))
}

/// The retention of idempotency keys on one node.
#[derive(Default)]
pub struct KeyRetention {
    seconds: AtomicU32,
    history: Mutex<History>,
}

/// All times are seconds of the cluster time.
#[derive(Default)]
struct History {
    last_update: Option<u32>,
    /// The highest setting so far. A session keeps the value with which it has begun.
    resume_seconds_max: u64,
    /// The periods of the faults within the retention, oldest first.
    faults: VecDeque<std::ops::Range<u32>>,
}

impl KeyRetention {
    /// The retention in seconds.
    pub fn seconds(&self) -> u32 {
        self.seconds
            .load(Ordering::Relaxed)
            .max(RETENTION_SECONDS_MIN)
    }

    /// Called at least once a second. `has_fault`: messages can be waiting for the store, a lease,
    /// a handover or a member.
    ///
    /// It sets the retention to its base value plus the duration of each fault that has
    /// ended within the retention. A pause of this process counts as a fault. `now` is the
    /// cluster time in seconds.
    pub fn update(&self, now: u32, resume_seconds_max: u64, has_fault: bool) {
        let mut history = self.history.lock();
        history.resume_seconds_max = history.resume_seconds_max.max(resume_seconds_max);

        let last = history.last_update.replace(now).unwrap_or(now);
        if last < now && (has_fault || now - last > UPDATE_SECONDS_MAX) {
            let ongoing = history.faults.pop_back_if(|fault| fault.end == last);
            history
                .faults
                .push_back(ongoing.map_or(last, |fault| fault.start)..now);
        }

        let mut seconds = key_retention_seconds(history.resume_seconds_max);
        for fault in history.faults.iter().rev() {
            if now.saturating_sub(fault.end) < seconds {
                seconds = seconds.saturating_add(fault.end - fault.start);
            }
        }

        history
            .faults
            .retain(|fault| now.saturating_sub(fault.end) < seconds);
        self.seconds.store(seconds, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_outlast_the_longest_resumption() {
        let retention = KeyRetention::default();
        for (setting, expected) in [
            (10, 660),
            (86_400, 86_490),
            (10, 86_490),
            (u64::MAX, u32::MAX),
        ] {
            retention.update(0, setting, false);
            assert_eq!(retention.seconds(), expected);
        }
    }

    #[test]
    fn the_time_of_a_fault_or_a_pause_does_not_count() {
        for step in [1, 3_600] {
            let retention = KeyRetention::default();
            for now in (0..=3_600).step_by(step) {
                retention.update(now, 10, step == 1);
            }

            for now in 3_601..4_300 {
                retention.update(now, 10, false);
                assert_eq!(retention.seconds(), if now < 4_260 { 4_260 } else { 660 });
            }
        }
    }
}
