//! Sizing: the CPU time of each part of the busiest hour, without a quota.
//!
//! The users send messages at about their real rate, and log in or resume one at a time. So
//! accounts are as idle between two stanzas as in real life, and the nodes can combine little work.
//! A busier cluster needs less time for each unit.

use std::time::{Duration, Instant};

use muster_testbed::phones::population::phone;
use muster_testbed::phones::stanzas;

use super::{
    Ledger, Meters, POLL_TIME_MAX, RealUse, Report, Schedule, drive, send_any, send_chat,
    send_to_room,
};

/// The chat messages, room messages and presence changes of a user in the busiest
/// hour: 20, 5 and 5.
pub const STANZAS_PER_HOUR: f64 = 30.0;
/// The time in which the delayed work of the preparation ends.
const SETTLE_TIME: Duration = Duration::from_secs(35);
const IDLE_TIME: Duration = Duration::from_secs(15);
/// A few users send faster than in real life. Otherwise the variation of the idle work
/// would hide their own.
const RATE_MIN: f64 = 15.0;
const TALK_SECONDS: f64 = 20.0;
/// The measured logins, and the measured resumptions.
const CONNECTIONS: usize = 100;

/// The position of the messages and presence changes in [`Report::phases`].
pub const TALK: usize = 0;
/// The position of the resumptions.
pub const RESUMPTIONS: usize = 1;
/// The position of the logins.
pub const LOGINS: usize = 2;

/// The CPU time of the nodes and of their database, in seconds.
#[derive(Clone, Copy, Default)]
struct CpuTime {
    nodes: f64,
    database: f64,
}

impl CpuTime {
    fn read(meters: &Meters<'_>) -> Self {
        Self {
            nodes: meters.server.cpu().as_secs_f64(),
            database: meters.database.cpu().as_secs_f64(),
        }
    }
}

impl RealUse<'_> {
    /// Brings all devices online, and measures their stanzas, resumptions and logins. The figures
    /// omit the work of the idle server, which [`Report::server_cores`] of the whole run shows.
    ///
    /// # Errors
    /// The run was interrupted. Failures of the server are in the report.
    pub fn sizing(mut self, meters: &Meters<'_>) -> anyhow::Result<Report> {
        let users = self.devices.population.users;
        let before = meters.server.memory();
        self.log_in()?;
        self.fill_archives()?;
        self.wait(SETTLE_TIME)?;

        let at_rest = self.cost("idle", meters, CpuTime::default(), |load| {
            load.wait(IDLE_TIME).map(|()| 1)
        })?;
        let idle = CpuTime {
            nodes: at_rest.server_cpu_us / 1e6 / at_rest.seconds,
            database: at_rest.database_cpu_us.unwrap_or_default() / 1e6 / at_rest.seconds,
        };

        let rate = (users as f64 * STANZAS_PER_HOUR / 3_600.0).max(RATE_MIN);
        let count = (rate * TALK_SECONDS).ceil() as usize;
        self.devices.ledger = Ledger::default();
        let talk = self.cost("talk", meters, idle, |load| {
            load.send(count, Schedule::PerSecond(rate), send_any)
                .map(|()| count)
        })?;
        let resumptions = self.cost("resumptions", meters, idle, |load| {
            load.reconnect(Reconnection::Resume)
        })?;

        // A login reads the same messages again from the archives, so the deliveries
        // are checked before.
        self.play_on_phones(stanzas::wake)?;
        self.wait_until_quiet()?;
        let faults = self.devices.ledger.faults();
        let logins = self.cost("logins", meters, idle, |load| {
            load.reconnect(Reconnection::LogIn)
        })?;

        let report = self.finish("sizing", vec![talk, resumptions, logins], faults, meters);
        Ok(Report {
            before: Some(before),
            server_cores: idle.nodes,
            ..report
        })
    }

    /// Gives most archives a full page.
    fn fill_archives(&mut self) -> anyhow::Result<()> {
        let users = self.devices.population.users;
        self.send(4 * users, Schedule::InFlight(CONNECTIONS), send_chat)?;
        self.send(6 * users, Schedule::InFlight(CONNECTIONS), send_to_room)?;
        self.play_on_phones(stanzas::wake)
    }

    /// The clients only answer the server for this time.
    fn wait(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.wait_until_quiet()?;
        }
        Ok(())
    }

    /// Devices connect again, one at a time. Returns their number.
    fn reconnect(&mut self, how: Reconnection) -> anyhow::Result<usize> {
        let population = self.devices.population;
        let count = CONNECTIONS.min(population.users);
        let mut numbers = 0..count;
        drive(
            &mut self.engine,
            &mut self.devices,
            |devices, clients, _| {
                if devices.running == 0 {
                    let number = numbers.next()?;
                    let first = phone(number * population.users / count);
                    match how {
                        Reconnection::Resume => {
                            devices.resume(first, stanzas::wake(population, first), clients)
                        }
                        Reconnection::LogIn => {
                            // Phones alternate with desktops.
                            let device = first + number % 2;
                            devices.restart(device, stanzas::login(population, device), clients);
                        }
                    }
                }
                Some(POLL_TIME_MAX)
            },
        )?;

        anyhow::ensure!(self.devices.status.ended == 0, "a session was not resumed");
        Ok(count)
    }

    /// The CPU time for each unit of `work`, which returns their number. `idle` is the CPU time for
    /// a second without work. Here, [`Report::server_cpu_us`] omits the database.
    fn cost(
        &mut self,
        name: &str,
        meters: &Meters<'_>,
        idle: CpuTime,
        work: impl FnOnce(&mut Self) -> anyhow::Result<usize>,
    ) -> anyhow::Result<Report> {
        let links_before = (meters.link_bytes)();
        let started_at = Instant::now();
        let before = CpuTime::read(meters);
        let units = work(self)?;
        self.wait_until_quiet()?;
        let after = CpuTime::read(meters);
        let seconds = started_at.elapsed().as_secs_f64();

        let micros = |used: f64, idle: f64| (used - idle * seconds).max(0.0) * 1e6 / units as f64;
        let link_bytes = (meters.link_bytes)().zip(links_before);
        Ok(Report {
            load: name.into(),
            seconds,
            units: units as u64,
            per_second: units as f64 / seconds,
            server_cpu_us: micros(after.nodes - before.nodes, idle.nodes),
            database_cpu_us: (!meters.database.is_empty())
                .then(|| micros(after.database - before.database, idle.database)),
            link_bytes: link_bytes.map(|(after, before)| (after - before) / units as f64),
            memory: meters.server.memory(),
            ..Report::default()
        })
    }
}

/// How a device returns after the end of its connection.
#[derive(Clone, Copy)]
enum Reconnection {
    /// A phone resumes its session, and gets the presence that was held back.
    Resume,
    /// A device ends its session, and logs in completely.
    LogIn,
}
