//! The number of logins in progress that a node allows. This module is pure: times are arguments.
//!
//! It works like the congestion window of TCP. Each admission adds or removes half a permit, so the window changes by at most
//! a factor of two in the time of one login. That time includes the round trips of the clients, however slow their networks are.
//!
//! | other work waits | logins use their share of the thread | the window |
//! |---|---|---|
//! | no | | grows: logins get the time that online users leave |
//! | yes | no | grows: online users cannot starve logins |
//! | yes | yes | shrinks: logins cannot starve online users |

use std::thread::ThreadId;
use std::time::Duration;

/// The permits for each thread when no connections wait.
const PERMITS_INITIAL: usize = 16;
/// The most permits for each thread. They suffice for 4,000 logins a second that take two seconds each.
const PERMITS_MAX: usize = 8192;
/// Other work waits if a new task waits for this time. It is half the delay at which the pacer slows the reads of online users.
const THREAD_DELAY_MAX: Duration = Duration::from_millis(25);
/// Other work also waits if any node reports this delay.
const CLUSTER_DELAY_MAX: Duration = Duration::from_millis(250);
/// The part of a thread's time that logins always get. Owners, backup nodes and the store add work that is not measured.
const SHARE: f64 = 0.25;
/// The time over which the use of a thread is averaged.
const AVERAGED_OVER: Duration = Duration::from_millis(500);

/// The window, and the time that logins have used.
pub(super) struct Window {
    halves: usize,
    threads: usize,
    /// The threads of actors and of HTTP listeners that have worked on logins.
    usage: Vec<(ThreadId, Usage)>,
    /// The longest delay of online users' work on any node.
    pub(super) cluster_delay: Duration,
}

/// A moving average of the part of the time that a thread spends on logins.
#[derive(Default)]
struct Usage {
    share: f64,
    at: Duration,
}

impl Window {
    pub(super) fn new(threads: usize) -> Self {
        let threads = threads.max(1);
        Self {
            halves: 2 * PERMITS_INITIAL * threads,
            threads,
            usage: Vec::new(),
            cluster_delay: Duration::ZERO,
        }
    }

    pub(super) fn permits(&self) -> usize {
        self.halves / 2
    }

    /// Counts time that this thread has spent on a login.
    pub(super) fn charge(&mut self, spent: Duration, now: Duration) {
        self.usage(now).share += spent.div_duration_f64(AVERAGED_OVER);
    }

    /// Adapts the window at an admission. `delay` is the queueing delay of this thread, and `held` counts the permits in use.
    pub(super) fn adapt(&mut self, delay: Duration, held: usize, now: Duration) {
        let is_busy = delay > THREAD_DELAY_MAX || self.cluster_delay > CLUSTER_DELAY_MAX;
        let halves = if is_busy && self.usage(now).share > SHARE { self.halves - 1 } else { self.halves + 1 };
        // A window that is not used would later admit a burst.
        let permits_max = (2 * held).clamp(PERMITS_INITIAL * self.threads, PERMITS_MAX * self.threads);
        self.halves = halves.clamp(2 * self.threads, 2 * permits_max);
    }

    /// A login has waited too long for the store or an owner. The window shrinks if that happens to over half of the logins.
    /// So one slow node does not stop the logins of the other nodes' accounts.
    pub(super) fn note_slow_answer(&mut self) {
        self.halves = self.halves.saturating_sub(2).max(2 * PERMITS_INITIAL * self.threads).min(self.halves);
    }

    fn usage(&mut self, now: Duration) -> &mut Usage {
        let thread = std::thread::current().id();
        let index = self.usage.iter().position(|(it, _)| *it == thread).unwrap_or_else(|| {
            self.usage.push((thread, Usage::default()));
            self.usage.len() - 1
        });
        let usage = &mut self.usage[index].1;
        usage.share *= (-now.saturating_sub(usage.at).div_duration_f64(AVERAGED_OVER)).exp();
        usage.at = usage.at.max(now);
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// The permits after 1,000 admissions into a full window, while logins use this percentage of the time.
    fn permits(thread_delay: Duration, cluster_delay: Duration, percent: u32) -> usize {
        let mut window = Window { cluster_delay, ..Window::new(1) };
        for step in 0..2_000 {
            let now = MILLISECOND * step;
            window.charge(MILLISECOND * percent / 100, now);
            if step >= 1_000 {
                window.adapt(thread_delay, window.permits(), now);
            }
        }
        window.permits()
    }

    #[test]
    fn the_window_shrinks_only_if_others_wait_and_logins_exceed_their_share() {
        let (none, long) = (Duration::ZERO, Duration::from_secs(1));
        for (thread_delay, cluster_delay, percent, expected) in
            [(none, none, 100, 516), (long, long, 20, 516), (long, none, 35, 1), (none, long, 35, 1)]
        {
            assert_eq!(permits(thread_delay, cluster_delay, percent), expected, "{thread_delay:?} {percent}");
        }
    }

    #[test]
    fn an_unused_window_and_slow_answers_return_to_the_initial_size() {
        let large = || Window { halves: 2_000, ..Window::new(2) };
        let mut window = large();
        window.adapt(Duration::ZERO, 3, Duration::ZERO);
        assert_eq!(window.permits(), 2 * PERMITS_INITIAL);
        let mut window = large();
        (0..2_000).for_each(|_| window.note_slow_answer());
        assert_eq!(window.permits(), 2 * PERMITS_INITIAL);
    }
}
