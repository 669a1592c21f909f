//! A login storm: a fixed number of concurrent logins. Each connection closes as soon as its
//! resource is bound.

use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::Latency;

use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(20);
const FAILED_MAX: u64 = 1_000;

/// Logs in the same accounts repeatedly.
pub struct LoginStorm {
    parameters: LoadParameters,
    window: Option<Window>,
    began: Vec<Duration>,
    close: Vec<ClientId>,
    /// Disconnected clients, in the order in which they may log in again.
    waiting: std::collections::VecDeque<ClientId>,
    in_flight: usize,
    latency: Latency,
    done: u64,
    resumed_tls: f64,
    failed: u64,
    why: Option<String>,
}

impl LoginStorm {
    /// Logs in with `count` accounts.
    #[must_use]
    pub fn new(parameters: LoadParameters, count: usize) -> Self {
        Self {
            parameters,
            window: None,
            began: vec![Duration::ZERO; count],
            close: Vec::new(),
            waiting: (0..count).collect(),
            in_flight: 0,
            latency: Latency::default(),
            done: 0,
            resumed_tls: 0.0,
            failed: 0,
            why: None,
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report {
            load: "login".into(),
            clients: self.began.len(),
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.done);
        }
        report.latency_ms = Some(self.latency.percentiles());
        report.tls_resumed = (self.resumed_tls > 0.0).then_some(self.resumed_tls);
        report.failed = self.failed;
        report.why = self.why.clone();
        report
    }
}

impl Load for LoginStorm {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.latency
                .add(clients.now().saturating_sub(self.began[id]));
            self.done += 1;
        }
        self.close.push(id);
    }

    fn stanza(&mut self, _: ClientId, _: &[u8], _: &mut Clients) {}

    fn lost(&mut self, id: ClientId, why: &Loss, _: &mut Clients) {
        self.failed += 1;
        self.why.get_or_insert_with(|| why.text.clone());
        self.in_flight = self.in_flight.saturating_sub(1);
        self.waiting.push_back(id);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        for id in self.close.drain(..) {
            clients.close(id);
            self.in_flight = self.in_flight.saturating_sub(1);
            self.waiting.push_back(id);
        }
        let window = self
            .window
            .get_or_insert_with(|| Window::after(now, &self.parameters));
        window.tick(now);
        if window.is_over() || self.failed > FAILED_MAX {
            self.resumed_tls = clients.resumed_tls();
            window.close(now);
            return None;
        }
        while self.in_flight < self.parameters.concurrency
            && let Some(id) = self.waiting.pop_front()
        {
            self.began[id] = now;
            self.in_flight += 1;
            clients.open(id);
        }
        Some(TICK)
    }
}
