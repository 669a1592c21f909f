//! Sizing: the CPU time of each part of the busiest hour, without a quota.
//!
//! The users send messages at about their real rate, and log in or resume one at a time. So
//! accounts are as idle between two stanzas as in real life, and the nodes can combine little work.
//! A busier cluster needs less time for each unit.

use std::time::Duration;

use muster_testbed::measure::SequenceErrors;
use muster_testbed::phones::population::phone;
use muster_testbed::phones::stanzas;

use super::cost::Usage;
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
/// The time in which all nodes learn of the journal, and the delayed work of the logins ends.
const JOURNAL_TIME: Duration = Duration::from_secs(12);
/// The measured resumptions.
const CONNECTIONS: usize = 100;

/// The position of the messages and presence changes in [`Report::phases`].
pub const TALK: usize = 0;
/// The position of the resumptions.
pub const RESUMPTIONS: usize = 1;
/// The position of the logins.
pub const LOGINS: usize = 2;
/// The position of the messages and presence changes that a journal records.
pub const JOURNAL: usize = 3;

impl RealUse<'_> {
    /// Brings all devices online, and measures their stanzas, resumptions and logins. Then it calls
    /// `add_journal`, and measures the stanzas again. The figures omit the work of the idle server,
    /// which [`Report::server_cores`] of the whole run shows.
    ///
    /// # Errors
    /// The journal cannot be added, or the run was interrupted. Failures of the server are in the
    /// report.
    pub fn sizing(
        mut self,
        meters: &Meters<'_>,
        add_journal: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Report> {
        let before = meters.server.memory();
        self.log_in()?;
        self.fill_archives()?;
        self.wait(SETTLE_TIME)?;

        let idle = self.idle_usage(meters, IDLE_TIME)?;
        let talk = self.cost("talk", meters, idle, Self::talk)?;
        let resumptions = self.cost("resumptions", meters, idle, Self::resume_in_turn)?;
        // A login reads the same messages again from the archives, so the deliveries
        // are checked before.
        let mut faults = self.delivery_faults()?;
        let logins = self.measure_logins(meters, false)?;

        self.play_on_phones(stanzas::wake)?;
        add_journal()?;
        self.wait(JOURNAL_TIME)?;
        let idle_with_journal = self.idle_usage(meters, IDLE_TIME)?;
        let journal = self.cost("journal", meters, idle_with_journal, Self::talk)?;
        let later = self.delivery_faults()?;
        faults.lost += later.lost;
        faults.doubled += later.doubled;
        faults.reordered += later.reordered;

        let phases = vec![talk, resumptions, logins, journal];
        Ok(Report {
            before: Some(before),
            server_cores: idle.nodes / idle.seconds,
            ..self.finish("sizing", phases, faults, meters)
        })
    }

    /// Gives most archives a full page.
    fn fill_archives(&mut self) -> anyhow::Result<()> {
        let users = self.devices.population.users;
        self.send(4 * users, Schedule::InFlight(CONNECTIONS), send_chat)?;
        self.send(6 * users, Schedule::InFlight(CONNECTIONS), send_to_room)?;
        self.play_on_phones(stanzas::wake)
    }

    /// The users send the messages and presence changes of the busiest hour. Returns their number.
    fn talk(&mut self) -> anyhow::Result<usize> {
        let users = self.devices.population.users;
        let rate = (users as f64 * STANZAS_PER_HOUR / 3_600.0).max(RATE_MIN);
        let count = (rate * TALK_SECONDS).ceil() as usize;

        self.devices.ledger = Ledger::default();
        self.send(count, Schedule::PerSecond(rate), send_any)?;
        Ok(count)
    }

    /// The faults in the deliveries of the last [`RealUse::talk`].
    fn delivery_faults(&mut self) -> anyhow::Result<SequenceErrors> {
        self.play_on_phones(stanzas::wake)?;
        self.wait_until_quiet()?;
        Ok(self.devices.ledger.faults())
    }

    /// Phones resume their sessions one at a time, and get the presence that was held back. Returns
    /// their number.
    fn resume_in_turn(&mut self) -> anyhow::Result<usize> {
        let population = self.devices.population;
        let count = CONNECTIONS.min(population.users);
        let mut phones = (0..count).map(|number| phone(number * population.users / count));
        drive(
            &mut self.engine,
            &mut self.devices,
            |devices, clients, _| {
                if devices.running == 0 {
                    let phone = phones.next()?;
                    devices.resume(phone, stanzas::wake(population, phone), clients);
                }
                Some(POLL_TIME_MAX)
            },
        )?;

        anyhow::ensure!(self.devices.status.ended == 0, "a session was not resumed");
        Ok(count)
    }

    /// The cost of each unit of `work`, which returns their number.
    fn cost(
        &mut self,
        name: &str,
        meters: &Meters<'_>,
        idle: Usage,
        work: fn(&mut Self) -> anyhow::Result<usize>,
    ) -> anyhow::Result<Report> {
        let mut units = 0;
        let used = self.usage(meters, |load| {
            units = work(load)?;
            load.wait_until_quiet()
        })?;
        Ok(used.report(name, units, idle, meters))
    }
}
