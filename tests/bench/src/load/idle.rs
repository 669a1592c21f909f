//! Idle sessions: their cost in memory and in CPU time.

use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::Memory;

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(100);
/// Memory counts as settled when it has not fallen for this time.
const SETTLED: Duration = Duration::from_millis(2500);
const SETTLED_MAX: Duration = Duration::from_secs(15);
/// A decrease of fewer KiB is ignored.
const TOLERANCE_KIB: u64 = 64;

/// N sessions, available, silent.
pub struct Idle {
    parameters: LoadParameters,
    ramp_up: RampUp,
    before: MemorySettling,
    window: Option<Window>,
    after: MemorySettling,
}

/// Samples the memory of a server until it stops falling after a start or a burst of logins.
#[derive(Default)]
struct MemorySettling {
    begun: Option<Duration>,
    least: Memory,
    since: Duration,
}

impl MemorySettling {
    /// Adds a sample. Returns whether the memory has settled.
    fn sample(&mut self, now: Duration, memory: Memory) -> bool {
        let begun = *self.begun.get_or_insert(now);
        if now == begun || memory.rss_kib + TOLERANCE_KIB < self.least.rss_kib {
            (self.least, self.since) = (memory, now);
        }
        now >= self.since + SETTLED || now >= begun + SETTLED_MAX
    }
}

impl Idle {
    /// Holds `count` sessions.
    #[must_use]
    pub fn new(parameters: LoadParameters, count: usize) -> Self {
        let ramp_up = RampUp::new(count, parameters.concurrency);
        Self {
            parameters,
            ramp_up,
            before: MemorySettling::default(),
            window: None,
            after: MemorySettling::default(),
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report {
            load: "idle".into(),
            clients: self.ramp_up.ready,
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.ramp_up.ready as u64);
            report.per_second = 0.0;
        }
        report.memory = self.after.least;
        let sessions = self.ramp_up.ready.max(1) as f64;
        let each = |after: u64, before: u64| (after as f64 - before as f64) / sessions;
        report.rss_kib_per_session =
            Some(each(self.after.least.rss_kib, self.before.least.rss_kib));
        report.pss_kib_per_session =
            Some(each(self.after.least.pss_kib, self.before.least.pss_kib));
        report.before = Some(self.before.least);
        report.failed = self.ramp_up.failed;
        report.why = self.ramp_up.why.clone();
        report
    }
}

impl Load for Idle {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        clients.send(id, b"<presence/>");
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, _: ClientId, _: &[u8], _: &mut Clients) {}

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        if !self.ramp_up.has_begun() && !self.before.sample(now, self.parameters.server.memory()) {
            return Some(TICK);
        }
        self.ramp_up.tick(clients);
        if self.ramp_up.has_failed(now) {
            return None;
        }
        // Reading the memory of a server delays it, so this ends before the measurement begins.
        if self.ramp_up.is_done()
            && (self.window.is_some() || self.after.sample(now, self.parameters.server.memory()))
        {
            let window = self
                .window
                .get_or_insert_with(|| Window::after(now, &self.parameters));
            window.tick(now);
            if window.is_over() {
                return None;
            }
        }
        Some(TICK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_what_is_left_when_nothing_is_given_back_any_more() {
        let mut settling = MemorySettling::default();
        let mut look = |ms: u64, rss_kib| {
            let memory = Memory {
                rss_kib,
                pss_kib: 0,
            };
            (
                settling.sample(Duration::from_millis(ms), memory),
                settling.least.rss_kib,
            )
        };
        assert_eq!(look(1_000, 22_000), (false, 22_000));
        assert_eq!(look(3_000, 20_000), (false, 20_000), "it gives back");
        assert_eq!(
            look(4_000, 20_100),
            (false, 20_000),
            "the first look was long ago, the last gift was not"
        );
        assert_eq!(
            look(5_500, 19_990),
            (true, 20_000),
            "that little is nothing"
        );
        let mut settling = MemorySettling::default();
        let gives = |n: u64| Memory {
            rss_kib: 100_000 - 1_000 * n,
            pss_kib: 0,
        };
        let ends = (0..).find(|n| settling.sample(Duration::from_secs(*n), gives(*n)));
        assert_eq!(ends, Some(15), "who gives back for ever is not waited for");
    }
}
