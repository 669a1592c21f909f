//! The measured logins. Devices end their sessions and log in again, one at a time.
//!
//! In a large service, two logins rarely share an offline contact within seconds. So the logins
//! come in *waves*, whose users share no contact. Before each wave, a pause lets the server remove
//! the offline accounts from its memory.

use std::time::Duration;

use muster_testbed::measure::Latency;
use muster_testbed::phones::population::{Population, phone};
use muster_testbed::phones::stanzas;

use super::cost::Usage;
use super::{Meters, POLL_TIME_MAX, RealUse, Report, drive};

const LOGINS_MAX: usize = 100;
const WAVES_MAX: usize = 8;
/// The first part of the pause. Muster keeps an unused account in memory for ten seconds.
const UNLOAD_TIME: Duration = Duration::from_secs(10);
/// The run fails if offline accounts are still in memory after so many such times.
const UNLOAD_WAITS_MAX: usize = 6;
/// The second part of the pause, in which the idle server is measured.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// The time after a wave that counts for its cost, because the server delays some work.
const TAIL_TIME: Duration = Duration::from_secs(2);

/// The users of each wave. Without offline contacts, one wave suffices.
fn waves(population: &Population) -> Vec<Vec<usize>> {
    let users = population.users;
    if population.persons() == users {
        let count = LOGINS_MAX.min(users);
        return vec![(0..count).map(|number| number * users / count).collect()];
    }

    let size = population.strangers(0).len().min(LOGINS_MAX);
    (0..WAVES_MAX.min(LOGINS_MAX / size))
        .map(|turn| population.strangers(turn)[..size].to_vec())
        .collect()
}

impl RealUse<'_> {
    /// The cost of a login. All devices must be online. With `wakes_phones`, the cost includes the
    /// delivery of the stanzas that were held back for phones.
    pub(super) fn measure_logins(
        &mut self,
        meters: &Meters<'_>,
        wakes_phones: bool,
    ) -> anyhow::Result<Report> {
        let mut used = Usage::default();
        let mut idle = Usage::default();
        let mut count = 0;
        self.devices.script_times = Latency::default();
        self.wait(TAIL_TIME)?;

        for users in waves(self.devices.population) {
            self.wait_until_unloaded(meters)?;
            idle.add(self.idle_usage(meters, IDLE_TIME)?, 1.0);
            let wave = self.usage(meters, |load| {
                load.log_in_in_turn(&users, count)?;
                load.wait(TAIL_TIME)
            })?;
            used.add(wave, 1.0);
            count += users.len();
        }
        let latency_ms = Some(self.devices.script_times.percentiles());

        if wakes_phones {
            let waking = self.usage(meters, |load| {
                load.play_on_phones(stanzas::wake)?;
                load.wait_until_quiet()
            })?;
            used.add(waking, 1.0);
        }

        Ok(Report {
            latency_ms,
            ..used.report("login", count, idle, meters)
        })
    }

    /// Waits until the server has only the online users in memory, as far as it tells. Without
    /// offline contacts, no login reads another account from the store.
    fn wait_until_unloaded(&mut self, meters: &Meters<'_>) -> anyhow::Result<()> {
        let users = self.devices.population.users;
        if self.devices.population.persons() == users {
            return Ok(());
        }

        for _ in 0..UNLOAD_WAITS_MAX {
            self.wait(UNLOAD_TIME)?;
            if (meters.loaded_accounts)().is_none_or(|loaded| loaded <= users as f64) {
                return Ok(());
            }
        }
        anyhow::bail!("the server keeps offline accounts in memory")
    }

    /// One device of each user logs in again. `earlier` is the number of such logins so far.
    fn log_in_in_turn(&mut self, users: &[usize], earlier: usize) -> anyhow::Result<()> {
        // Phones alternate with desktops.
        let mut waiting = (earlier..)
            .zip(users)
            .map(|(number, user)| phone(*user) + number % 2);
        drive(
            &mut self.engine,
            &mut self.devices,
            |devices, clients, _| {
                if devices.running == 0 {
                    let device = waiting.next()?;
                    devices.restart(device, stanzas::login(devices.population, device), clients);
                }
                Some(POLL_TIME_MAX)
            },
        )
    }
}
