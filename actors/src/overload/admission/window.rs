//! The number of logins in progress that a node allows. This module is pure: times are arguments.
//!
//! It works like the congestion window of TCP. Each admission adds half a permit or removes one, so the window changes by a factor
//! of two in the time of one login. That time includes the round trips of the clients, however slow their networks are.
//!
//! The window grows while logins use less than their share of a thread's time, and shrinks otherwise:
//!
//! | state | share of logins |
//! |---|---|
//! | the thread has time | all that online users leave |
//! | tasks of the thread wait | a half |
//! | online users wait, on any node | a quarter |

use std::thread::ThreadId;
use std::time::Duration;

/// The permits for each thread when no connections wait. A larger burst of logins would delay the users of a busy node.
const PERMITS_INITIAL: usize = 4;
/// The same while the node uses less than half of its processor time.
const PERMITS_IDLE: usize = 16;
/// The most permits for each thread. They suffice for 4,000 logins a second that take two seconds each.
const PERMITS_MAX: usize = 8192;
/// Tasks wait if a new one waits for this time. It is half the delay at which the pacer slows the reads of online users.
const THREAD_DELAY_MAX: Duration = Duration::from_millis(25);
/// Online users wait if any node reports this delay.
const CLUSTER_DELAY_MAX: Duration = Duration::from_millis(150);
/// The part of a thread's time that logins always get.
const SHARE_MIN: f64 = 0.25;
/// The time over which the use of a thread is averaged.
const AVERAGED_OVER: Duration = Duration::from_millis(500);
/// After this time without an admission, the holders of the permits may be idle.
const STANDSTILL: Duration = Duration::from_millis(500);

/// The window, and the time that logins have used.
pub(super) struct Window {
    halves: usize,
    threads: usize,
    /// The permits when no connections wait.
    initial: usize,
    /// The threads of actors and of HTTP listeners that have worked on logins.
    usage: Vec<(ThreadId, Usage)>,
    do_users_wait: bool,
    adapted_at: Duration,
}

/// A moving average of the part of the time that a thread spends on logins.
#[derive(Default)]
struct Usage {
    share: f64,
    at: Duration,
}

impl Window {
    pub(super) fn new(threads: usize) -> Self {
        let (threads, initial) = (threads.max(1), PERMITS_IDLE * threads.max(1));
        let (usage, do_users_wait, adapted_at) = Default::default();
        Self { halves: 2 * initial, threads, initial, usage, do_users_wait, adapted_at }
    }

    pub(super) fn permits(&self) -> usize {
        self.halves / 2
    }

    /// Takes the utilization of the node, from 0 to 1, and the longest delay of online users' work on any node.
    /// `held` counts the permits in use.
    pub(super) fn set_load(&mut self, utilization: f64, cluster_delay: Duration, held: usize) {
        self.do_users_wait = cluster_delay > CLUSTER_DELAY_MAX;
        let is_idle = utilization < 0.5 && !self.do_users_wait;
        self.initial = self.threads * if is_idle { PERMITS_IDLE } else { PERMITS_INITIAL };
        self.resize(if is_idle { self.halves.max(2 * self.initial) } else { self.halves }, held);
    }

    /// Counts time that this thread has spent on a login.
    pub(super) fn charge(&mut self, spent: Duration, now: Duration) {
        self.usage(now).share += spent.div_duration_f64(AVERAGED_OVER);
    }

    /// Adapts the window at an admission. `delay` is the queueing delay of this thread.
    pub(super) fn adapt(&mut self, delay: Duration, held: usize, now: Duration) {
        let share = match () {
            () if self.do_users_wait => SHARE_MIN,
            () if delay > THREAD_DELAY_MAX => 2.0 * SHARE_MIN,
            () => f64::INFINITY,
        };
        let halves = if self.usage(now).share > share { self.halves - 2 } else { self.halves + 1 };
        self.resize(halves, held);
        self.adapted_at = now;
    }

    /// Connections wait, and the server keeps up with the admitted ones. Adds a permit if those neither end nor use their share.
    pub(super) fn note_waiting(&mut self, held: usize, now: Duration) {
        if now >= self.adapted_at + STANDSTILL && self.usage(now).share < SHARE_MIN {
            self.resize(self.halves + 2, held);
            self.adapted_at = now;
        }
    }

    /// A login has waited long for the store or an owner. The window shrinks if that happens to over half of the logins.
    /// So one slow node does not stop the logins of the other nodes' accounts.
    pub(super) fn note_slow_answer(&mut self) {
        self.halves = self.halves.saturating_sub(2).max(2 * self.threads);
    }

    fn resize(&mut self, halves: usize, held: usize) {
        // A window that is not used would later admit a burst.
        let permits_max = (2 * held).clamp(self.initial, PERMITS_MAX * self.threads);
        self.halves = halves.clamp(2 * self.threads, 2 * permits_max);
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
        let mut window = Window::new(1);
        window.set_load(1.0, cluster_delay, 8);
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
    fn the_window_shrinks_only_if_logins_exceed_their_share() {
        let (none, long) = (Duration::ZERO, Duration::from_secs(1));
        for (thread_delay, cluster_delay, percent, expected) in [
            (none, none, 100, 516),
            (long, none, 45, 516),
            (long, none, 70, 1),
            (long, long, 20, 516),
            (none, long, 35, 1),
        ] {
            assert_eq!(permits(thread_delay, cluster_delay, percent), expected, "{thread_delay:?} {percent}");
        }
    }

    #[test]
    fn an_unused_window_returns_to_its_initial_size() {
        for (utilization, halves, permits) in
            [(0.1, 2_000, PERMITS_IDLE), (0.1, 4, PERMITS_IDLE), (0.9, 2_000, PERMITS_INITIAL)]
        {
            let mut window = Window { halves, ..Window::new(2) };
            window.set_load(utilization, Duration::ZERO, 3);
            assert_eq!(window.permits(), 2 * permits);
        }
    }

    #[test]
    fn idle_holders_do_not_stop_admissions() {
        let mut window = Window::new(1);
        (0..100).for_each(|_| window.note_slow_answer());
        assert_eq!(window.permits(), 1);
        (1..=20).for_each(|step| window.note_waiting(window.permits(), STANDSTILL * step / 4));
        assert_eq!(window.permits(), 6);
    }
}
