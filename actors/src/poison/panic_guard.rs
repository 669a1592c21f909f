//! Supervision that survives a panic.
//!
//! actix's supervisor shares the future of the actor and ends with it. Here the panic of a step is
//! caught: committed changes stay, effects of the step are dropped, and the actor continues. An
//! address that panics too often is refused for a while.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use jid::Jid;
use muster_proto::secret::LiveSecret;
use parking_lot::Mutex;

use crate::runtime::redacted::Redacted;

/// After so many panics within [`WINDOW`] an address is refused.
const PANICS_MAX: usize = 5;
/// How long a panic counts.
const WINDOW: Duration = Duration::from_secs(60);
/// With so many addresses, those whose panics no longer count are forgotten.
const ADDRESSES_MAX: usize = 10_000;

/// Counts panics by address.
#[derive(Default)]
pub struct PanicGuard {
    panics: Mutex<HashMap<Box<str>, Vec<Instant>>>,
    /// The key that hides addresses in logs.
    secret: Option<LiveSecret<[u8; 32]>>,
}

/// A step panicked.
#[derive(Debug)]
pub struct Panicked;

impl PanicGuard {
    /// With a secret, log lines do not contain addresses.
    pub fn new(secret: Option<LiveSecret<[u8; 32]>>) -> Self {
        Self {
            secret,
            ..Self::default()
        }
    }

    fn redacted(&self, address: &str) -> Option<String> {
        let jid = Jid::new(address).ok()?;
        Some(
            Redacted {
                jid: &jid,
                secret: self.secret.clone(),
            }
            .to_string(),
        )
    }

    /// Runs one step of the entity at `address`.
    ///
    /// # Errors
    /// The step panicked. The panic was counted and logged.
    pub fn guard<T>(&self, address: &str, step: impl FnOnce() -> T) -> Result<T, Panicked> {
        catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
            let why = panic
                .downcast_ref::<&str>()
                .map(ToString::to_string)
                .or_else(|| panic.downcast_ref::<String>().cloned())
                .unwrap_or_default();

            crate::runtime::metrics::muster_panics_total().increment(1);
            tracing::error!(
                jid = self.redacted(address),
                why,
                "an input caused a panic; the account or room continues without it. Please report this bug"
            );
            self.record(address, Instant::now());
            Panicked
        })
    }

    /// Whether this address is refused because it panicked too often.
    pub fn is_over_budget(&self, address: &str) -> bool {
        let panics = self.panics.lock();
        if panics.is_empty() {
            return false;
        }

        panics.get(address).is_some_and(|times| {
            times.iter().filter(|at| at.elapsed() < WINDOW).count() >= PANICS_MAX
        })
    }

    /// Counts a panic of this address.
    fn record(&self, address: &str, now: Instant) {
        let mut panics = self.panics.lock();
        if panics.len() >= ADDRESSES_MAX {
            panics.retain(|_, times| times.last().is_some_and(|at| now - *at < WINDOW));
        }

        let times = panics.entry(address.into()).or_default();
        times.retain(|at| now - *at < WINDOW);
        times.push(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_caught_and_five_in_a_minute_are_too_many() {
        let panic_guard = PanicGuard::default();
        for _ in 0..PANICS_MAX {
            assert!(!panic_guard.is_over_budget("room@conference.example"));
            assert!(
                panic_guard
                    .guard("room@conference.example", || panic!("on purpose"))
                    .is_err()
            );
        }
        assert!(panic_guard.is_over_budget("room@conference.example"));
        assert!(!panic_guard.is_over_budget("other@conference.example"));
        assert_eq!(
            panic_guard.guard("other@conference.example", || 7).ok(),
            Some(7)
        );
    }
}
