//! Real use: users with a phone and a desktop, contacts, rooms, OMEMO keys and archives. All
//! devices log in, and some log in again. Then the users send chat messages and room messages, each
//! at a low rate and near saturation.

pub mod capacity;
mod cost;
mod devices;
mod ledger;
mod logins;
pub mod sizing;

use std::time::Duration;

use anyhow::bail;
use muster_testbed::client::{
    ClientId, ClientSettings, Clients, Engine, Load, Loss, Mechanism, Purpose, Security,
    SourceAddresses, Targets,
};
use muster_testbed::measure::{Processes, SequenceErrors, own_cpu};
pub use muster_testbed::phones::population::Population;
use muster_testbed::phones::population::{desktop, phone};
use muster_testbed::phones::stanzas::{self, Script};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{FinalFigures, Phase, PhaseController, Report, Status};
use devices::Devices;
use ledger::Ledger;

/// The devices that run a script at the same time, for each node. [`RealUse::run`]
/// has so many in all.
const CONCURRENCY: usize = 4;
/// The time without a stanza after which a phase is over. The server finishes deferred
/// writes in this time.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The time without a stanza after which the load stops waiting for an answer or a delivery.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_TIME_MAX: Duration = Duration::from_millis(100);

/// The position of each phase in [`Report::phases`].
pub mod phase {
    /// Logins, while all other devices are online.
    pub const LOGIN: usize = 0;
    /// 40 chat messages a second.
    pub const CHAT_LOW: usize = 1;
    /// As many chat messages in flight as there are users, for each node.
    pub const CHAT_HIGH: usize = 2;
    /// 20 room messages a second.
    pub const ROOM_LOW: usize = 3;
    /// As many room messages in flight as there are rooms, for each node.
    pub const ROOM_HIGH: usize = 4;
    /// 20 presence changes a second.
    pub const PRESENCE: usize = 5;
}

/// The counters of a store at one time.
#[derive(Clone, Copy, Debug)]
pub struct StoreUsage {
    /// The SQL statements so far, if the database counts them.
    pub statements: Option<u64>,
    /// The size of all data, in bytes.
    pub bytes: u64,
}

/// The sources of the figures.
pub struct Meters<'a> {
    /// The processes of the server.
    pub server: Processes,
    /// The processes of its database server, if it has one.
    pub database: Processes,
    /// Reads the counters of the store.
    pub store: &'a dyn Fn() -> anyhow::Result<StoreUsage>,
    /// Reads the bytes that the nodes have sent to each other, if the server counts them.
    pub link_bytes: &'a dyn Fn() -> Option<f64>,
    /// Reads the number of accounts in the server's memory, if the server counts them.
    pub loaded_accounts: &'a dyn Fn() -> Option<f64>,
}

/// The rule for when the next message is due.
#[derive(Clone, Copy)]
enum Schedule {
    PerSecond(f64),
    InFlight(usize),
}

/// Sends the message with this number, which was due at this time.
type SendMessage = fn(&mut Devices<'_>, &mut StdRng, usize, Duration, &mut Clients);

/// The clients of a population.
pub struct RealUse<'a> {
    engine: Engine,
    devices: Devices<'a>,
    rng: StdRng,
    /// The messages of all phases so far.
    sent: usize,
    concurrency: usize,
    nodes: usize,
}

impl<'a> RealUse<'a> {
    /// Creates disconnected devices. They use STARTTLS, SCRAM and resumable sessions, and each
    /// account has its own IP address.
    ///
    /// # Errors
    /// There is no target.
    pub fn new(
        population: &'a Population,
        targets: &[std::net::SocketAddr],
    ) -> anyhow::Result<Self> {
        Self::with(
            population,
            Targets::of(targets),
            Security::Starttls,
            CONCURRENCY * targets.len(),
        )
    }

    /// As [`RealUse::new`], with this transport. `concurrency` devices run a
    /// script at the same time.
    pub(crate) fn with(
        population: &'a Population,
        targets: Targets,
        security: Security,
        concurrency: usize,
    ) -> anyhow::Result<Self> {
        let settings = ClientSettings {
            accounts: population.accounts.clone(),
            security,
            mechanism: Mechanism::ScramSha1,
            managed: true,
            resumes: true,
            // The devices request an acknowledgement after each message themselves.
            ack_request_interval: u32::MAX,
            purpose: Purpose::Session,
            pipelines: false,
        };
        let targets = Targets {
            sources: SourceAddresses::PerAccount,
            ..targets
        };
        let engine = Engine::new(&targets, settings, 2 * population.persons())?;
        Ok(Self {
            engine,
            devices: Devices::new(population),
            rng: StdRng::seed_from_u64(1),
            sent: 0,
            concurrency,
            nodes: targets.addresses.len(),
        })
    }

    /// Gives the empty accounts their keys, avatars, rooms and contacts. Only here do the offline
    /// contacts connect.
    ///
    /// # Errors
    /// The server refuses a request or does not answer.
    pub fn prepare(&mut self) -> anyhow::Result<()> {
        self.play_for_all(stanzas::first_use)?;
        for round in 0..3 {
            self.play_for_all(|population, id| stanzas::subscriptions(population, id, round))?;
            self.wait_until_quiet()?;
        }
        self.log_out()
    }

    /// As [`RealUse::prepare`], for accounts that have their contacts already.
    pub(crate) fn prepare_without_contacts(&mut self) -> anyhow::Result<()> {
        self.play_for_all(stanzas::first_use)?;
        self.log_out()
    }

    /// Ends all sessions. Fails if a request has failed since they began.
    pub(crate) fn log_out(&mut self) -> anyhow::Result<()> {
        self.engine.close();
        let fresh = Devices::new(self.devices.population);
        let old = std::mem::replace(&mut self.devices, fresh);
        self.devices.controller = old.controller;
        match old.status.why.filter(|_| old.status.failed > 0) {
            Some(why) => bail!("{} requests failed: {why}", old.status.failed),
            None => Ok(()),
        }
    }

    /// Logs in, and follows the controller. The users send `rate` messages and presence changes in
    /// a second, and resume broken sessions.
    pub(crate) fn hold(
        mut self,
        is_prepared: bool,
        rate: f64,
        controller: PhaseController,
    ) -> anyhow::Result<(Status, FinalFigures)> {
        self.devices.controller = Some(controller);
        if !is_prepared {
            self.prepare()?;
        }
        self.log_in()?;
        self.devices.status.came = self.devices.status.clients;
        while self.devices.phase != Phase::End {
            if self.devices.phase == Phase::Talk {
                self.send(usize::MAX, Schedule::PerSecond(rate), send_any)?;
            }
            self.wait_until_quiet()?;
            if self.devices.phase == Phase::Hold
                && self.devices.status.delivered < self.devices.status.sent
            {
                self.play_on_phones(stanzas::wake)?;
            }
        }
        self.engine.close();
        let Devices {
            status,
            ledger,
            resume_latency,
            ..
        } = self.devices;
        let latency = ledger.latency.recorded();
        let away = resume_latency.recorded();
        Ok((
            status,
            FinalFigures {
                faults: ledger.faults(),
                latency,
                away,
            },
        ))
    }

    fn log_in(&mut self) -> anyhow::Result<()> {
        let users = self.devices.population.users;
        self.play(
            (0..users).map(phone).chain((0..users).map(desktop)),
            stanzas::login,
        )
    }

    /// Runs all phases on a newly started server with prepared accounts.
    ///
    /// # Errors
    /// The store cannot be read, or the run was interrupted. Failures of the server
    /// are in the report.
    pub fn run(mut self, meters: &Meters<'_>) -> anyhow::Result<Report> {
        let users = self.devices.population.users;
        let rooms = self.devices.population.rooms.len();
        let before = meters.server.memory();
        self.concurrency = CONCURRENCY;
        self.log_in()?;
        self.play_on_phones(stanzas::wake)?;
        let mut login = self.measure_logins(meters, true)?;
        login.server_cpu_us += login.database_cpu_us.unwrap_or_default();

        let mut phases = vec![login];
        let plans: [(_, _, _, SendMessage); 5] = [
            ("chat-low", 3 * users, Schedule::PerSecond(40.0), send_chat),
            (
                "chat-high",
                10 * users * self.nodes,
                Schedule::InFlight(users * self.nodes),
                send_chat,
            ),
            ("room-low", users, Schedule::PerSecond(20.0), send_to_room),
            (
                "room-high",
                5 * users * self.nodes,
                Schedule::InFlight(rooms * self.nodes),
                send_to_room,
            ),
            ("presence", users, Schedule::PerSecond(20.0), send_status),
        ];
        let mut faults = SequenceErrors::default();
        for (name, count, schedule, send) in plans {
            self.devices.ledger = Ledger::default();
            let phase = self.measure(name, meters, |load| {
                load.send(count, schedule, send).map(|()| count)
            })?;
            let found = self.devices.ledger.faults();
            let latency = self.devices.ledger.latency();
            faults.lost += found.lost;
            faults.doubled += found.doubled;
            faults.reordered += found.reordered;
            phases.push(Report {
                faults: Some(found),
                latency_ms: Some(latency),
                ..phase
            });
        }
        Ok(Report {
            before: Some(before),
            ..self.finish("real-use", phases, faults, meters)
        })
    }

    /// Ends all sessions, and returns the report of these phases.
    fn finish(
        mut self,
        name: &str,
        phases: Vec<Report>,
        faults: SequenceErrors,
        meters: &Meters<'_>,
    ) -> Report {
        self.engine.close();
        Report {
            load: name.into(),
            clients: 2 * self.devices.population.users,
            units: phases.iter().map(|phase| phase.units).sum(),
            faults: Some(faults),
            memory: meters.server.memory(),
            failed: self.devices.status.failed,
            why: self.devices.status.why,
            phases,
            ..Report::default()
        }
    }

    /// Measures a phase. Its cost includes the stanzas that were held back for phones, and the
    /// quiet time at its end. `work` returns its number of units.
    fn measure(
        &mut self,
        name: &str,
        meters: &Meters<'_>,
        work: impl FnOnce(&mut Self) -> anyhow::Result<usize>,
    ) -> anyhow::Result<Report> {
        let cpu = || [meters.server.cpu(), meters.database.cpu(), own_cpu()];
        // Reading the counters costs CPU time, so it happens outside of the measurement.
        let links_before = (meters.link_bytes)();
        let store_before = (meters.store)()?;
        let cpu_before = cpu();
        let received = self.devices.status.stanzas;
        let started_at = std::time::Instant::now();
        let units = work(self)?;
        let seconds = started_at.elapsed().as_secs_f64();
        self.play_on_phones(stanzas::wake)?;
        self.wait_until_quiet()?;
        let cpu_after = cpu();
        let all_seconds = started_at.elapsed().as_secs_f64();
        let store = (meters.store)()?;
        let [server, database, own] =
            [0, 1, 2].map(|at| cpu_after[at].saturating_sub(cpu_before[at]).as_secs_f64());
        let each = |total: f64| total / units as f64;
        let statements = store.statements.zip(store_before.statements);
        Ok(Report {
            load: name.into(),
            clients: 2 * self.devices.population.users,
            seconds,
            units: units as u64,
            per_second: units as f64 / seconds,
            server_cpu_us: each((server + database) * 1e6),
            database_cpu_us: (!meters.database.is_empty()).then(|| each(database * 1e6)),
            own_cpu_us: each(own * 1e6),
            server_cores: (server + database) / all_seconds,
            statements: statements.map(|(after, before)| each(after.saturating_sub(before) as f64)),
            stanzas: Some(each((self.devices.status.stanzas - received) as f64)),
            stored_bytes: Some(each(store.bytes.saturating_sub(store_before.bytes) as f64)),
            link_bytes: (meters.link_bytes)()
                .zip(links_before)
                .map(|(after, before)| each(after - before)),
            memory: meters.server.memory(),
            ..Report::default()
        })
    }

    /// Sends messages, and waits until the desktops have received them. A controller
    /// can end this earlier.
    fn send(&mut self, count: usize, schedule: Schedule, send: SendMessage) -> anyhow::Result<()> {
        let Self {
            engine,
            devices,
            rng,
            sent,
            ..
        } = self;
        let first = *sent;
        let mut started_at = None;
        drive(engine, devices, |devices, clients, _| {
            let now = clients.now();
            let started_at = *started_at.get_or_insert(now);
            if devices.controller.is_some() && devices.phase != Phase::Talk {
                return None;
            }
            while *sent - first < count {
                let due_at = match schedule {
                    Schedule::PerSecond(rate) => {
                        started_at + Duration::from_secs_f64((*sent - first) as f64 / rate)
                    }
                    Schedule::InFlight(most) if devices.ledger.in_flight < most => now,
                    Schedule::InFlight(_) => break,
                };
                if due_at > now {
                    return Some(due_at.saturating_sub(now));
                }
                send(devices, rng, *sent, due_at, clients);
                *sent += 1;
            }
            (devices.ledger.in_flight > 0).then_some(POLL_TIME_MAX)
        })
    }

    /// Runs a script on each of these devices, a few at a time.
    pub(crate) fn play(
        &mut self,
        mut waiting: impl Iterator<Item = ClientId>,
        script: impl Fn(&Population, ClientId) -> Script,
    ) -> anyhow::Result<()> {
        let concurrency = self.concurrency;
        drive(
            &mut self.engine,
            &mut self.devices,
            |devices, clients, _| {
                while devices.running < concurrency
                    && let Some(id) = waiting.next()
                {
                    devices.start(id, script(devices.population, id), clients);
                }
                (devices.running > 0).then_some(POLL_TIME_MAX)
            },
        )
    }

    pub(crate) fn play_on_phones(
        &mut self,
        script: impl Fn(&Population, ClientId) -> Script,
    ) -> anyhow::Result<()> {
        self.play((0..self.devices.population.users).map(phone), script)
    }

    /// Runs a script on the phones of the users and of their offline contacts.
    fn play_for_all(
        &mut self,
        script: impl Fn(&Population, ClientId) -> Script,
    ) -> anyhow::Result<()> {
        self.play((0..self.devices.population.persons()).map(phone), script)
    }

    /// The clients only answer the server for this time.
    fn wait(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = std::time::Instant::now() + time;
        drive(&mut self.engine, &mut self.devices, |_, _, _| {
            end.checked_duration_since(std::time::Instant::now())
        })
    }

    pub(crate) fn wait_until_quiet(&mut self) -> anyhow::Result<()> {
        drive(&mut self.engine, &mut self.devices, |devices, _, quiet| {
            QUIET_TIME
                .checked_sub(quiet)
                .filter(|_| devices.phase != Phase::Talk)
        })
    }
}

/// A random user types, and sends a message to a random contact who is online.
fn send_chat(
    devices: &mut Devices<'_>,
    rng: &mut StdRng,
    number: usize,
    due_at: Duration,
    clients: &mut Clients,
) {
    let population = devices.population;
    let sender = rng.random_range(0..population.users);
    let contacts = population.online_contacts(sender);
    let receiver = contacts[rng.random_range(0..contacts.len())];
    let to = population.address(receiver);
    devices.ledger.expect_chat(number, sender, receiver, due_at);
    devices.send(desktop(sender), &stanzas::typing(&to, number), clients);
    devices.send_message(desktop(sender), &stanzas::chat(&to, number), clients);
}

/// A random member sends a message to a random room.
fn send_to_room(
    devices: &mut Devices<'_>,
    rng: &mut StdRng,
    number: usize,
    due_at: Duration,
    clients: &mut Clients,
) {
    let population = devices.population;
    let room = rng.random_range(0..population.rooms.len());
    let members = &population.rooms[room];
    let sender = members[rng.random_range(0..members.len())];
    devices
        .ledger
        .expect_room(number, sender, room, members, due_at);
    devices.send_message(
        desktop(sender),
        &stanzas::groupchat(&population.room(room), number),
        clients,
    );
}

/// A random user changes the status of the desktop.
fn send_status(
    devices: &mut Devices<'_>,
    rng: &mut StdRng,
    number: usize,
    _: Duration,
    clients: &mut Clients,
) {
    let device = desktop(rng.random_range(0..devices.population.users));
    devices.send(
        device,
        &stanzas::status(devices.has_capabilities.then_some(device), number),
        clients,
    );
}

/// Four chat messages for each room message and presence change.
fn send_any(
    devices: &mut Devices<'_>,
    rng: &mut StdRng,
    number: usize,
    due_at: Duration,
    clients: &mut Clients,
) {
    let send: SendMessage = match number % 6 {
        0 => send_to_room,
        3 => send_status,
        _ => send_chat,
    };
    send(devices, rng, number, due_at, clients);
}

/// Polls until `step` returns `None` or the server stalls. `step` gets the time since the last
/// stanza, and returns the longest wait.
fn drive<'a>(
    engine: &mut Engine,
    devices: &mut Devices<'a>,
    step: impl FnMut(&mut Devices<'a>, &mut Clients, Duration) -> Option<Duration>,
) -> anyhow::Result<()> {
    engine.run(&mut Stage {
        devices,
        step,
        last_stanza_at: None,
    })
}

/// A part of a run as a load of the engine.
struct Stage<'s, 'a, F> {
    devices: &'s mut Devices<'a>,
    step: F,
    last_stanza_at: Option<Duration>,
}

impl<'a, F: FnMut(&mut Devices<'a>, &mut Clients, Duration) -> Option<Duration>> Load
    for Stage<'_, 'a, F>
{
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        self.devices.ready(id, clients);
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        self.last_stanza_at = Some(clients.now());
        self.devices.receive(id, stanza, clients);
    }

    fn lost(&mut self, id: ClientId, why: &Loss, clients: &mut Clients) {
        self.devices.lost(id, &why.text, clients.now());
    }

    fn handle_sm_element(&mut self, id: ClientId, element: &[u8], _: &mut Clients) {
        self.devices.handle_sm_element(id, element);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        self.devices.tick(clients);
        if self.devices.phase == Phase::End {
            return None;
        }
        let now = clients.now();
        let quiet = now.saturating_sub(*self.last_stanza_at.get_or_insert(now));
        if quiet > STALL_TIME_MAX {
            self.devices.abandon_scripts();
            self.devices.fail(&format!(
                "an answer or a delivery is missing after {} s",
                STALL_TIME_MAX.as_secs()
            ));
            return None;
        }
        (self.step)(self.devices, clients, quiet)
    }
}
