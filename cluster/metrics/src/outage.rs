//! Decides when a repeated failure is logged: one warning when an outage begins, and one
//! line when it ends.
//!
//! The caller writes both lines, so they have its target and its fields.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// The most warnings in one [`PERIOD`] about a service that fails and recovers repeatedly.
const WARNINGS_MAX: u32 = 3;
const PERIOD: Duration = Duration::from_secs(60);

/// Identifies a service that can fail.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Service {
    kind: &'static str,
    /// The name of the service among those of its kind.
    name: String,
}

/// The services that fail, or have failed within the last period. A process has one
/// log, and so one table.
fn services() -> MutexGuard<'static, BTreeMap<Service, State>> {
    static SERVICES: Mutex<BTreeMap<Service, State>> = Mutex::new(BTreeMap::new());
    SERVICES.lock()
}

struct State {
    /// The number of observers whose last attempt has failed.
    failing: usize,
    since: Instant,
    is_logged: bool,
    period_end: Instant,
    /// The number of warnings in this period.
    warnings: u32,
}

/// One observer of a service, such as one of the connections to a database.
///
/// An outage begins with the first failure of any observer, and ends when no
/// observer fails any more.
#[derive(Debug, Default)]
pub struct Outage {
    service: Service,
    is_failing: AtomicBool,
}

impl Outage {
    /// An observer of the service with this kind and name. Neither appears in the log.
    pub fn of(kind: &'static str, name: impl Into<String>) -> Self {
        Self {
            service: Service {
                kind,
                name: name.into(),
            },
            is_failing: AtomicBool::new(false),
        }
    }

    /// Whether any service of this kind has an outage.
    pub fn affects(kind: &str) -> bool {
        services()
            .iter()
            .any(|(service, state)| service.kind == kind && state.failing > 0)
    }

    /// Whether the last attempt of this observer has failed.
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Whether the last attempt of another observer has failed.
    pub fn is_seen_by_others(&self) -> bool {
        services()
            .get(&self.service)
            .is_some_and(|state| state.failing > usize::from(self.is_failing()))
    }

    /// Records a failure. Returns whether the caller must log the warning.
    pub fn begins(&self) -> bool {
        self.begins_at(Instant::now())
    }

    fn begins_at(&self, now: Instant) -> bool {
        let mut services = services();
        let new = State {
            failing: 0,
            since: now,
            is_logged: false,
            period_end: now,
            warnings: 0,
        };
        let state = services.entry(self.service.clone()).or_insert(new);

        if state.failing == 0 {
            state.since = now;
            state.is_logged = false;
        }
        if state.period_end <= now {
            state.period_end = now + PERIOD;
            state.warnings = 0;
        }

        state.failing += usize::from(!self.is_failing.swap(true, Ordering::Relaxed));

        let is_due = !state.is_logged && state.warnings < WARNINGS_MAX;
        if is_due {
            state.is_logged = true;
            state.warnings += 1;
        }
        is_due
    }

    /// Records a success. Returns the seconds of the outage, if the caller must log its end. It
    /// locks only after a failure.
    pub fn ends(&self) -> Option<u64> {
        if !self.is_failing() {
            return None;
        }

        let mut services = services();
        let now = Instant::now();
        let was_failing = self.is_failing.swap(false, Ordering::Relaxed);

        services.retain(|_, state| state.failing > 0 || state.period_end > now);

        let state = services.get_mut(&self.service).filter(|_| was_failing)?;
        state.failing -= 1;
        (state.failing == 0 && state.is_logged).then(|| now.duration_since(state.since).as_secs())
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.ends();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_observers_of_a_service_share_one_warning_and_one_end() {
        let [first, second, dropped, other] =
            ["a", "a", "a", "b"].map(|name| Outage::of("shared", name));
        let warnings = [&first, &first, &second, &dropped, &other].map(Outage::begins);
        assert_eq!(warnings, [true, false, false, false, true]);
        assert!(
            Outage::affects("shared") && first.is_seen_by_others() && !other.is_seen_by_others()
        );
        drop(dropped);
        let ends = [&first, &second, &second, &other].map(|it| it.ends().is_some());
        assert_eq!(ends, [false, true, false, true]);
        assert!(!Outage::affects("shared"));
    }

    #[test]
    fn an_unsteady_service_causes_few_lines_and_its_lasting_outage_is_logged() {
        let outage = Outage::of("unsteady", "");
        let now = Instant::now() + 60 * PERIOD;
        for round in 0..100 {
            assert_eq!(
                [outage.begins_at(now), outage.ends().is_some()],
                [round < WARNINGS_MAX; 2]
            );
        }
        assert_eq!(
            [0, 1, 2].map(|periods| outage.begins_at(now + periods * PERIOD)),
            [false, true, false]
        );
    }
}
