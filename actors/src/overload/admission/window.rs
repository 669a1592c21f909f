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
//! | tasks of the thread wait | three quarters |
//! | online users wait, here or at the busier peers | a quarter |
//!
//! More permits help if logins wait for their clients. If new sessions wait for a busy cluster, their cost is still to come, so the window grows slowly.
//! On a slow node even one login at a time can exceed the share. Admissions then pause between the logins.

use std::thread::ThreadId;
use std::time::Duration;

/// The permits for each thread when no connections wait. A larger burst of logins would delay the users of a busy node.
const PERMITS_INITIAL: usize = 3;
/// The same while the node uses less than half of its processor time.
const PERMITS_IDLE: usize = 16;
/// The most permits for each thread. They suffice for 4,000 logins a second that take two seconds each.
const PERMITS_MAX: usize = 8192;
/// The permits that one admission adds.
const GROWTH: f64 = 0.5;
/// The same while a third of the permits belong to new sessions that wait for a busy cluster.
const GROWTH_SLOW: f64 = 0.125;
/// The part by which the window grows in each [`STANDSTILL`], while the logins at a busy cluster get under half of their share.
const GROWTH_STARVED: f64 = 0.25;
/// Tasks wait if a new one waits for this time. It is half the delay at which the pacer slows the reads of online users.
const THREAD_DELAY_MAX: Duration = Duration::from_millis(25);
/// Online users wait from this delay on.
pub(super) const CLUSTER_DELAY_MAX: Duration = Duration::from_millis(150);
/// The part of a thread's time that logins always get.
const SHARE_MIN: f64 = 0.25;
/// The time over which the work before a session is averaged.
const LOGINS_AVERAGED_OVER: Duration = Duration::from_millis(500);
/// The same for the first requests of sessions. Their cost comes in few large parts.
const SESSIONS_AVERAGED_OVER: Duration = Duration::from_secs(3);
/// The first requests of a session cause work in its entity, its rooms, and the entities and sockets of its contacts.
/// That work cannot be attributed, so the time of the socket counts with this factor. Both grow with the contacts and the rooms.
const SESSION_COST_FACTOR: f64 = 160.0;
/// The limit of that estimate, as a part of the time. A larger one would slow the logins long after its cause.
const SESSIONS_SHARE_MAX: f64 = 1.5;
/// An answer of the store or an owner is slow after the first time. The second applies while online users wait.
/// A resumption then passes about six busy threads, and fewer logins would not shorten that time.
const SLOW_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];
/// The longest pause between two admissions. A session can choose costly requests, and must not stop the logins.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this time without an admission, the holders of the permits may be idle.
const STANDSTILL: Duration = Duration::from_millis(500);

/// The window, and the time that logins have used.
pub(super) struct Window {
    permits: f64,
    threads: usize,
    /// The permits when no connections wait.
    initial: usize,
    /// The threads of actors and of HTTP listeners that have worked on logins.
    usage: Vec<(ThreadId, Usage)>,
    is_idle: bool,
    pub(super) do_users_wait: bool,
    admitted_at: Duration,
    adapted_at: Duration,
    /// The last growth by [`GROWTH_STARVED`].
    raised_at: Duration,
}

/// The permits in use.
#[derive(Clone, Copy, Default)]
pub(super) struct Held {
    pub(super) all: usize,
    /// Those whose logins wait for the store or an entity.
    pub(super) awaiting_server: usize,
    /// Those among them that have a new session.
    pub(super) sessions: usize,
}

impl Held {
    fn has_few_sessions(self) -> bool {
        3 * self.sessions < self.all.max(1)
    }
}

/// Moving averages of the part of the time that a thread spends on logins, and on the first requests of sessions.
#[derive(Default)]
struct Usage {
    logins: f64,
    sessions: f64,
    at: Duration,
}

impl Usage {
    fn share(&self) -> f64 {
        self.logins + self.sessions
    }

    /// The averages at a later time.
    fn at(&self, now: Duration) -> Self {
        let decay = |over| (-now.saturating_sub(self.at).div_duration_f64(over)).exp();
        Self {
            logins: self.logins * decay(LOGINS_AVERAGED_OVER),
            sessions: self.sessions * decay(SESSIONS_AVERAGED_OVER),
            at: self.at.max(now),
        }
    }
}

impl Window {
    pub(super) fn new(threads: usize) -> Self {
        let (threads, initial) = (threads.max(1), PERMITS_IDLE * threads.max(1));
        let (usage, do_users_wait, admitted_at, adapted_at, raised_at) = Default::default();
        Self {
            permits: initial as f64,
            threads,
            initial,
            usage,
            is_idle: true,
            do_users_wait,
            admitted_at,
            adapted_at,
            raised_at,
        }
    }

    pub(super) fn permits(&self) -> usize {
        self.permits as usize
    }

    /// Whether admissions pause, because online users wait and new sessions exceed their share.
    pub(super) fn is_paused(&self, now: Duration) -> bool {
        let sessions = || self.usage.iter().map(|(_, usage)| usage.at(now).sessions).sum::<f64>();
        self.do_users_wait
            && now < self.admitted_at + PAUSE_MAX
            && sessions() > SHARE_MIN * self.threads as f64
    }

    /// Takes the utilization of the node, from 0 to 1, and the delay of online users' work in the cluster.
    pub(super) fn set_load(&mut self, utilization: f64, cluster_delay: Duration, held: Held) {
        self.do_users_wait = cluster_delay > CLUSTER_DELAY_MAX;
        self.is_idle = utilization < 0.5 && !self.do_users_wait;
        self.initial = self.threads * if self.is_idle { PERMITS_IDLE } else { PERMITS_INITIAL };
        if self.is_idle {
            self.permits = self.permits.max(self.initial as f64);
        }
        self.resize(0.0, held);
    }

    /// Counts time that this thread has spent on a login, or on the first requests of its session.
    pub(super) fn charge(&mut self, spent: Duration, has_session: bool, now: Duration) {
        let usage = self.usage(now);
        match has_session {
            true => usage.sessions += SESSION_COST_FACTOR * spent.div_duration_f64(SESSIONS_AVERAGED_OVER),
            false => usage.logins += spent.div_duration_f64(LOGINS_AVERAGED_OVER),
        }
        usage.sessions = usage.sessions.min(SESSIONS_SHARE_MAX);
    }

    /// Adapts the window at an admission. `delay` is the queueing delay of this thread.
    pub(super) fn adapt(&mut self, delay: Duration, held: Held, now: Duration) {
        let share = match () {
            // The load of the node omits the threads of HTTP listeners, which serve users too.
            () if self.do_users_wait || delay > CLUSTER_DELAY_MAX => SHARE_MIN,
            () if delay > THREAD_DELAY_MAX => 1.0 - SHARE_MIN,
            () => f64::INFINITY,
        };
        let change = match () {
            () if self.usage(now).share() > share => -1.0,
            () => self.growth(held),
        };
        self.resize(change, held);
        (self.admitted_at, self.adapted_at) = (now, now);
    }

    /// Connections wait. Adds a permit if the admitted ones neither end, nor wait for the server, nor use their share.
    pub(super) fn note_waiting(&mut self, held: Held, now: Duration) {
        // A session can choose a request that takes long. Such sessions must not stop the logins while online users do not wait.
        let awaiting =
            held.awaiting_server.saturating_sub(if self.do_users_wait { 0 } else { held.sessions });
        let await_clients = 2 * awaiting <= held.all;
        let stands_still = now >= self.adapted_at + STANDSTILL && !self.is_paused(now);
        if stands_still && await_clients && self.usage(now).share() < SHARE_MIN {
            self.resize(1.0, held);
            self.adapted_at = now;
        }
        // A login at a busy cluster takes seconds, so admissions alone would need a minute to reach the share.
        let may_raise = self.do_users_wait && now >= self.raised_at + STANDSTILL && !self.is_paused(now);
        let is_starved = || self.usage.iter().all(|(_, it)| it.at(now).share() < SHARE_MIN / 2.0);
        if may_raise && held.has_few_sessions() && is_starved() {
            self.resize(self.permits * GROWTH_STARVED, held);
            self.raised_at = now;
        }
    }

    /// The time after which an answer of the store or an owner is slow.
    pub(super) fn slow_after(&self) -> Duration {
        SLOW_AFTER[usize::from(self.do_users_wait)]
    }

    /// A login has waited long for the store or an owner. The window shrinks if that happens to over half of the logins.
    /// So one slow node does not stop the logins of the other nodes' accounts.
    pub(super) fn note_slow_answer(&mut self, held: Held) {
        self.resize(-2.0 * self.growth(held), held);
    }

    fn growth(&self, held: Held) -> f64 {
        if self.is_idle || held.has_few_sessions() { GROWTH } else { GROWTH_SLOW }
    }

    fn resize(&mut self, change: f64, held: Held) {
        // A window that is not used would later admit a burst.
        let permits_max = (2 * held.all).clamp(self.initial, PERMITS_MAX * self.threads);
        self.permits = (self.permits + change).clamp(self.threads as f64, permits_max as f64);
    }

    fn usage(&mut self, now: Duration) -> &mut Usage {
        let thread = std::thread::current().id();
        let index = self.usage.iter().position(|(it, _)| *it == thread).unwrap_or_else(|| {
            self.usage.push((thread, Usage::default()));
            self.usage.len() - 1
        });
        let usage = &mut self.usage[index].1;
        *usage = usage.at(now);
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// All permits are in use, and this percentage belongs to sessions that wait for the server.
    fn full(window: &Window, percent: usize) -> Held {
        let sessions = window.permits() * percent / 100;
        Held { all: window.permits(), awaiting_server: sessions, sessions }
    }

    /// The permits after 1,000 admissions into a full window, while logins use this percentage of the time.
    fn permits(thread_delay: Duration, cluster_delay: Duration, percent: u32, awaiting: usize) -> usize {
        let mut window = Window::new(1);
        window.set_load(1.0, cluster_delay, full(&window, 0));
        for step in 0..2_000 {
            let now = MILLISECOND * step;
            window.charge(MILLISECOND * percent / 100, false, now);
            if step >= 1_000 {
                window.adapt(thread_delay, full(&window, awaiting), now);
            }
        }
        window.permits()
    }

    #[test]
    fn the_window_shrinks_only_if_logins_exceed_their_share() {
        let (none, short, long) = (Duration::ZERO, CLUSTER_DELAY_MAX, Duration::from_secs(1));
        for (thread_delay, cluster_delay, percent, awaiting, expected) in [
            (none, none, 100, 0, 516),
            (short, none, 70, 0, 516),
            (short, none, 95, 0, 1),
            (long, none, 35, 0, 1),
            (long, long, 20, 30, 516),
            (long, long, 20, 70, 141),
            (none, long, 35, 0, 1),
        ] {
            let found = permits(thread_delay, cluster_delay, percent, awaiting);
            assert_eq!(found, expected, "{thread_delay:?} {percent} {awaiting}");
        }
    }

    #[test]
    fn slow_resumptions_at_a_busy_cluster_reach_their_share_within_seconds() {
        // The percentage of the time that logins use, and of the permits that new sessions hold.
        for (percent, sessions, grows) in [(5, 0, true), (20, 0, false), (5, 100, false)] {
            let mut window = Window::new(1);
            window.set_load(1.0, Duration::from_secs(2), Held::default());
            for now in (0..8_000).map(|step| MILLISECOND * step) {
                window.charge(MILLISECOND * percent / 100, false, now);
                window
                    .note_waiting(Held { awaiting_server: window.permits(), ..full(&window, sessions) }, now);
            }
            assert_eq!(window.permits(), if grows { 85 } else { PERMITS_INITIAL });
        }
    }

    #[test]
    fn the_cost_of_a_session_counts_for_some_seconds() {
        let mut window = Window::new(1);
        window.charge(MILLISECOND * 12, true, Duration::ZERO);
        let shares = [2, 4].map(|seconds| window.usage(Duration::from_secs(seconds)).share() > SHARE_MIN);
        assert_eq!(shares, [true, false]);
    }

    #[test]
    fn admissions_pause_while_users_wait_and_sessions_exceed_their_share() {
        // The delay of users, the time of sockets and whether they have sessions. Then the seconds of the pause.
        for (delay, spent, has_session, seconds) in
            [(1_000, 12, true, 3), (1_000, 900, true, 5), (1_000, 900, false, 0), (0, 900, true, 0)]
        {
            let mut window = Window::new(1);
            window.set_load(1.0, MILLISECOND * delay, Held::default());
            window.charge(MILLISECOND * spent, has_session, Duration::ZERO);
            // The timer runs on a thread without sessions.
            let is_paused = |now: &Duration| {
                window.note_waiting(Held::default(), *now);
                window.is_paused(*now)
            };
            let count = || (0..20).map(Duration::from_secs).filter(is_paused).count();
            assert_eq!(std::thread::scope(|scope| scope.spawn(count).join().unwrap()), seconds);
        }
    }

    #[test]
    fn an_unused_window_returns_to_its_initial_size() {
        for (utilization, before, permits) in
            [(0.1, 1_000.0, PERMITS_IDLE), (0.1, 2.0, PERMITS_IDLE), (0.9, 1_000.0, PERMITS_INITIAL)]
        {
            let mut window = Window { permits: before, ..Window::new(2) };
            window.set_load(utilization, Duration::ZERO, Held { all: 3, ..Held::default() });
            assert_eq!(window.permits(), 2 * permits);
        }
    }

    #[test]
    fn idle_holders_cause_further_permits_and_so_do_sessions_while_no_user_waits() {
        for (delay, awaiting, permits) in [(1_000, 0, 6), (1_000, 100, 1), (0, 100, 6)] {
            let mut window = Window::new(1);
            window.set_load(0.9, MILLISECOND * delay, Held::default());
            // This excludes the growth by `GROWTH_STARVED`.
            window.raised_at = Duration::from_secs(3_600);
            (0..100).for_each(|_| window.note_slow_answer(Held::default()));
            (1..=20).for_each(|step| window.note_waiting(full(&window, awaiting), STANDSTILL * step / 4));
            assert_eq!(window.permits(), permits);
        }
    }
}
