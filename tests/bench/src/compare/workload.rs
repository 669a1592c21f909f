//! Runs one case once on one server.

use anyhow::Context;
use muster_testbed::client::{ClientSettings, Engine, Mechanism, Purpose, Targets};

use super::case::{Case, Workload};
use super::server::{Kind, RELAY, Server, ServerEnvironment, archives, conference};
use crate::load::{
    Archive, ArchiveQuery, Chat, Failover, Groups, Idle, LoadParameters, LoginStorm, Meters,
    Offline, Pace, RealUse, Relay, Report, Rooms,
};

/// Bytes of a message.
const MESSAGE_BYTES: usize = 260;
/// Bytes of a message where archives are measured.
const ARCHIVED_BYTES: usize = 450;
/// Messages that a client has missed before it catches up.
const MISSED: u32 = 2_000;
/// Stanzas after which a client asks for an acknowledgement.
const ASK_EVERY: u32 = 5;
const CONCURRENCY: usize = 20;
/// How long messages flow before a node is killed and after it.
const FAILOVER_SECONDS: f64 = 8.0;

impl Case {
    /// Runs it once.
    pub(super) fn run(
        &self,
        server: &Server,
        testbed: &ServerEnvironment,
        idle: usize,
        seconds: f64,
    ) -> anyhow::Result<Report> {
        let store = || server.store_usage(testbed);
        if matches!(
            self.work,
            Workload::RealUse | Workload::Sizing | Workload::Capacity
        ) {
            let meters = Meters {
                server: server.processes.clone(),
                database: server.database_processes(),
                store: &store,
                link_bytes: &|| server.link_bytes(),
                loaded_accounts: &|| server.loaded_accounts(),
            };
            let load = RealUse::new(&testbed.population, server.targets(self.security))?;
            return match self.work {
                Workload::Capacity => {
                    load.capacity(&meters, &server.pids(), server.kind.is_muster())
                }
                Workload::Sizing => load.sizing(&meters, || server.add_journal(testbed)),
                _ => load.run(&meters),
            };
        }
        let settings = ClientSettings {
            accounts: server.accounts(testbed),
            security: self.security,
            mechanism: Mechanism::ScramSha1,
            managed: self.managed,
            resumes: self.managed,
            ack_request_interval: ASK_EVERY,
            purpose: if server.kind == Kind::Floor {
                Purpose::Bare
            } else {
                Purpose::Session
            },
            pipelines: false,
        };
        let parameters = LoadParameters {
            settings: settings.clone(),
            server: server.processes.clone(),
            warm_up_seconds: (seconds / 3.0).max(0.7),
            seconds,
            concurrency: CONCURRENCY,
        };
        let targets = Targets::of(server.targets(self.security));
        if let Workload::Failover { clients, rate } = self.work {
            let parameters = LoadParameters {
                seconds: FAILOVER_SECONDS,
                concurrency: clients,
                ..parameters
            };
            let victim = server.pids().last().copied();
            return Failover {
                clients,
                rate,
                bytes: MESSAGE_BYTES,
                victim,
            }
            .run(&parameters, &targets);
        }
        if let Workload::Conversation { clients } | Workload::CatchUp { clients } = self.work {
            let settings = ClientSettings {
                accounts: testbed.history.readers.clone(),
                ..settings
            };
            let mut engine = Engine::new(&targets, settings, clients)?;
            let mut load = Archive::new(parameters, clients, self.reading(testbed)?);
            engine.run(&mut load)?;
            engine.close();
            return Ok(load.report());
        }
        let mut engine = Engine::new(&targets, settings, self.accounts(idle))?;
        let report = self.load(&mut engine, server, parameters, idle, &|| {
            store().ok().map(|usage| usage.bytes)
        });
        engine.close();
        report
    }

    fn reading(&self, testbed: &ServerEnvironment) -> anyhow::Result<ArchiveQuery> {
        if matches!(self.work, Workload::CatchUp { .. }) {
            let start = testbed.history.before_newest(MISSED)?;
            return Ok(ArchiveQuery::Since {
                start,
                page: 100,
                messages: MISSED,
            });
        }
        let contacts = (0..archives::CONTACTS)
            .map(|number| testbed.history.contact(number))
            .collect();
        Ok(ArchiveQuery::Conversation {
            contacts,
            messages: 50,
        })
    }

    fn load(
        &self,
        engine: &mut Engine,
        server: &Server,
        parameters: LoadParameters,
        idle: usize,
        stored: &dyn Fn() -> Option<u64>,
    ) -> anyhow::Result<Report> {
        Ok(match self.work {
            Workload::Archived { clients } => {
                let before = stored();
                let mut load = Chat::new(parameters, clients, Pace::Closed(1), ARCHIVED_BYTES);
                engine.run(&mut load)?;
                let bytes = before
                    .zip(stored())
                    .map(|(before, after)| after.saturating_sub(before) as f64);
                let entries = (2 * load.arrived()).max(1) as f64;
                Report {
                    stored_bytes: bytes.map(|bytes| bytes / entries),
                    ..load.report()
                }
            }
            Workload::Chat { clients } => {
                let mut load = Chat::new(parameters, clients, Pace::Closed(1), MESSAGE_BYTES);
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Relay { clients } => {
                let (address, secret) = server
                    .component
                    .as_ref()
                    .context("this server has no component")?;
                let relay = Relay::connect(*address, RELAY, secret, &parameters.settings.accounts)?;
                let chat = Chat::new(parameters, clients, Pace::Closed(1), MESSAGE_BYTES);
                let mut load = chat.through(RELAY, MESSAGE_BYTES);
                engine.run(&mut load)?;
                drop(relay);
                load.report()
            }
            Workload::Rate { clients, rate } => {
                let mut load = Chat::new(parameters, clients, Pace::Open(rate), MESSAGE_BYTES);
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Room { rooms, occupants } => {
                let mut load = Rooms::new(
                    parameters,
                    &conference(),
                    rooms,
                    occupants,
                    1,
                    MESSAGE_BYTES,
                );
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Presence { groups, members } => {
                let mut load = Groups::new(parameters, groups, members);
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Login { clients } => {
                let mut load = LoginStorm::new(parameters, clients);
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Offline { pairs, each } => {
                let mut load = Offline::new(parameters, pairs, each, MESSAGE_BYTES);
                engine.run(&mut load)?;
                load.report()
            }
            Workload::Idle
            | Workload::RealUse
            | Workload::Sizing
            | Workload::Capacity
            | Workload::Failover { .. }
            | Workload::Conversation { .. }
            | Workload::CatchUp { .. } => {
                let mut load = Idle::new(parameters, idle);
                engine.run(&mut load)?;
                load.report()
            }
        })
    }
}
