//! Creates accounts by in-band registration (XEP-0077), for servers that have no import.

use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, Load, Loss};

use super::ramp_up::RampUp;
use super::{LoadParameters, Report};

/// Makes accounts, one connection each.
pub struct Register {
    ramp_up: RampUp,
    close: Vec<ClientId>,
}

impl Register {
    /// Makes the accounts 0 to `count`.
    #[must_use]
    pub fn new(parameters: &LoadParameters, count: usize) -> Self {
        Self {
            ramp_up: RampUp::new(count, parameters.concurrency),
            close: Vec::new(),
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        Report {
            load: "register".into(),
            clients: self.ramp_up.ready,
            units: self.ramp_up.ready as u64,
            failed: self.ramp_up.failed,
            why: self.ramp_up.why.clone(),
            ..Report::default()
        }
    }
}

impl Load for Register {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        self.ramp_up.ready(clients.now());
        self.close.push(id);
    }

    fn stanza(&mut self, _: ClientId, _: &[u8], _: &mut Clients) {}

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        for id in self.close.drain(..) {
            clients.close(id);
        }
        self.ramp_up.tick(clients);
        let over = self.ramp_up.is_done() || self.ramp_up.has_failed(clients.now());
        (!over).then_some(Duration::from_secs(1))
    }
}
