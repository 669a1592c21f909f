//! Logs in many clients, a few at a time.

use std::collections::VecDeque;
use std::time::Duration;

use muster_testbed::client::{ClientId, Clients};

/// How long all logins together may take without any progress.
const STALL_MAX: Duration = Duration::from_secs(60);
/// The number of failed logins that ends a run.
const FAILED_MAX: u64 = 1_000;

/// The logins of a run.
pub(super) struct RampUp {
    total: usize,
    begun: bool,
    waiting: VecDeque<ClientId>,
    concurrency: usize,
    in_flight: usize,
    progress_at: Duration,
    pub(super) ready: usize,
    pub(super) failed: u64,
    pub(super) why: Option<String>,
}

impl RampUp {
    pub(super) fn new(total: usize, concurrency: usize) -> Self {
        Self::of(0..total, concurrency)
    }

    /// The logins of some of the clients.
    pub(super) fn of(clients: impl IntoIterator<Item = ClientId>, concurrency: usize) -> Self {
        let waiting: VecDeque<_> = clients.into_iter().collect();
        let concurrency = concurrency.max(1);
        Self {
            total: waiting.len(),
            begun: false,
            waiting,
            concurrency,
            in_flight: 0,
            progress_at: Duration::ZERO,
            ready: 0,
            failed: 0,
            why: None,
        }
    }

    /// Whether the first login has started.
    pub(super) fn has_begun(&self) -> bool {
        self.begun
    }

    /// Starts logins up to the concurrency limit.
    pub(super) fn tick(&mut self, clients: &mut Clients) {
        if !std::mem::replace(&mut self.begun, true) {
            self.progress_at = clients.now();
        }
        while self.in_flight < self.concurrency
            && let Some(id) = self.waiting.pop_front()
        {
            self.in_flight += 1;
            clients.open(id);
        }
    }

    pub(super) fn ready(&mut self, now: Duration) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.ready += 1;
        self.progress_at = now;
    }

    /// A client could not log in, or lost its connection afterwards.
    pub(super) fn lost(&mut self, why: &str) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.failed += 1;
        self.why.get_or_insert_with(|| why.to_owned());
    }

    /// Whether every client has been tried, with success or not.
    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }

    /// Whether too many logins have failed, or the logins make no progress.
    pub(super) fn has_failed(&self, now: Duration) -> bool {
        self.failed > FAILED_MAX.min(self.total as u64 / 10)
            || (!self.is_done() && now.saturating_sub(self.progress_at) > STALL_MAX)
    }
}
