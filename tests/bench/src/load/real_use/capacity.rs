//! Capacity: the messages and the logins that a cluster completes in a second while each node has
//! the same CPU quota and the same load.

use std::time::{Duration, Instant};

use muster_testbed::Quota;
use muster_testbed::phones::population::{desktop, phone};
use muster_testbed::phones::stanzas;

use super::{Meters, POLL_TIME_MAX, RealUse, Report, drive, send_any};

/// The part of one core that each node gets. Nine nodes, their database and the load
/// generator fit on two cores.
pub const SHARE: f64 = 0.1;
/// The users for each node. Fewer users could not have 50 contacts each.
pub const USERS_PER_NODE: usize = 60;
/// The messages in flight for each node.
const MESSAGES_PER_NODE: usize = 90;
/// After this time a phase begins no further unit. It ends when all units are complete.
const PHASE_TIME: Duration = Duration::from_secs(30);
/// The rate of messages counts from this time until [`PHASE_TIME`]. Before and after, the
/// queues fill and empty.
const WARM_UP: Duration = Duration::from_secs(8);

/// The position of the messages in [`Report::phases`].
pub const MESSAGES: usize = 0;
/// The position of the logins.
pub const LOGINS: usize = 1;

impl RealUse<'_> {
    /// Creates only the rooms of [`RealUse::prepare`].
    ///
    /// # Errors
    /// The server refuses a request or does not answer.
    pub fn create_rooms(&mut self) -> anyhow::Result<()> {
        self.play_on_phones(stanzas::create_rooms)?;
        self.log_out()
    }

    /// Brings all devices online, and measures their messages. `nodes` has the process of each
    /// node. `with_logins` measures logins too, which need all data of [`RealUse::prepare`].
    ///
    /// In each phase, [`Report::server_cores`] omits the database, so it shows whether the
    /// quotas were the limit.
    ///
    /// # Errors
    /// A quota cannot be set, the store cannot be read, or the run was interrupted. Failures of the
    /// server are in the report.
    pub fn capacity(
        mut self,
        meters: &Meters<'_>,
        nodes: &[u32],
        with_logins: bool,
    ) -> anyhow::Result<Report> {
        let users = self.devices.population.users;
        self.devices.has_capabilities = false;
        self.play(
            (0..users).map(phone).chain((0..users).map(desktop)),
            stanzas::short_login,
        )?;
        self.wait_until_quiet()?;
        let mut per_second = 0.0;
        let messages = self.limited("messages", meters, nodes, |load| {
            load.saturate(&mut per_second)
        })?;
        // A login reads the same messages again from the archives.
        let faults = self.devices.ledger.faults();
        let latency = self.devices.ledger.latency();
        let mut phases = vec![Report {
            per_second,
            latency_ms: Some(latency),
            ..messages
        }];
        if with_logins {
            phases.push(self.limited("logins", meters, nodes, Self::log_in_again)?);
        }
        Ok(self.finish("capacity", phases, faults, meters))
    }

    /// Measures a phase. The quotas apply only to `work`, which returns its number of units.
    fn limited(
        &mut self,
        name: &str,
        meters: &Meters<'_>,
        nodes: &[u32],
        work: impl FnOnce(&mut Self) -> anyhow::Result<usize>,
    ) -> anyhow::Result<Report> {
        let quota = |node: &u32| {
            let quota = Quota::new()?;
            quota.add(*node).map(|()| quota)
        };
        let quotas = nodes
            .iter()
            .map(quota)
            .collect::<anyhow::Result<Vec<_>>>()?;
        let set = |share| quotas.iter().try_for_each(|quota| quota.set(share));
        let mut used = Duration::ZERO;
        let report = self.measure(name, meters, |load| {
            set(Some(SHARE))?;
            let before = meters.server.cpu();
            let units = work(load)?;
            used = meters.server.cpu().saturating_sub(before);
            set(None).map(|()| units)
        })?;
        Ok(Report {
            server_cores: used.as_secs_f64() / report.seconds,
            ..report
        })
    }

    /// Keeps the same number of messages in flight, and sets their steady rate. Returns the number
    /// of chat messages and room messages.
    fn saturate(&mut self, per_second: &mut f64) -> anyhow::Result<usize> {
        let Self {
            engine,
            devices,
            rng,
            sent,
            nodes,
            ..
        } = self;
        let began = Instant::now();
        let mut completed = [0; 2];
        drive(engine, devices, |devices, clients, _| {
            for (count, until) in completed.iter_mut().zip([WARM_UP, PHASE_TIME]) {
                if began.elapsed() < until {
                    *count = devices.ledger.messages() - devices.ledger.in_flight;
                }
            }
            while devices.ledger.in_flight < MESSAGES_PER_NODE * *nodes
                && began.elapsed() < PHASE_TIME
            {
                send_any(devices, rng, *sent, clients.now(), clients);
                *sent += 1;
            }
            (devices.ledger.in_flight > 0).then_some(POLL_TIME_MAX)
        })?;
        *per_second = (completed[1] - completed[0]) as f64 / (PHASE_TIME - WARM_UP).as_secs_f64();
        Ok(self.devices.ledger.messages())
    }

    /// One device after another ends its session and logs in completely. Returns
    /// the number of logins.
    fn log_in_again(&mut self) -> anyhow::Result<usize> {
        let Self {
            engine,
            devices,
            concurrency,
            ..
        } = self;
        let end = Instant::now() + PHASE_TIME;
        let users = devices.population.users;
        let mut begun = 0;
        drive(engine, devices, |devices, clients, _| {
            while devices.running < *concurrency && begun < users && Instant::now() < end {
                // Successive devices use different nodes, and phones alternate with desktops.
                devices.restart(begun, stanzas::login(devices.population, begun), clients);
                begun += 1;
            }
            (devices.running > 0).then_some(POLL_TIME_MAX)
        })?;
        Ok(begun)
    }
}
