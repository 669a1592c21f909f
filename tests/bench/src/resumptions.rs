//! `muster-bench resumptions`: the CPU time that a cluster spends on a client that resumes its
//! session at another node.
//!
//! Each client uses STARTTLS and SCRAM-SHA-1, and resumes once (XEP-0198 §5). Its session is
//! passive then, as that of an idle phone.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use muster_dev::postgres::Postgres;
use muster_testbed::client::{
    Accounts, ClientId, ClientSettings, Clients, Engine, Load, Loss, Mechanism, Purpose,
    ResumeState, Security, Targets,
};
use muster_testbed::interrupt;
use muster_testbed::measure::Processes;

use crate::certificate::{self, KeyKind};
use crate::nodes::Nodes;

const DOMAIN: &str = "localhost";
const NODES: u16 = 3;
/// The time after the logins in which the sessions become passive.
const QUIET_TIME: Duration = Duration::from_secs(8);
/// The time after the last resumption in which the nodes finish their deferred work.
const DEFERRED_TIME: Duration = Duration::from_secs(1);
/// A round fails if no client completes for this time.
const STALL_MAX: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(20);

/// The options of `muster-bench resumptions`.
#[derive(clap::Args)]
pub struct Options {
    /// The server
    #[arg(long, default_value = "target/release/muster")]
    muster: PathBuf,
    /// Clients of each case
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Clients that connect at the same time
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    concurrency: u16,
    /// The keys of the certificates
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "p256,rsa3072"
    )]
    keys: Vec<KeyKind>,
}

/// Prints a table with one row for each key, without and with TLS session tickets.
///
/// # Errors
/// The cluster does not start, or a client cannot resume its session.
pub fn run(options: &Options) -> anyhow::Result<()> {
    interrupt::catch()?;
    println!(
        "| key | tickets | TLS resumed | CPU µs of the nodes | CPU µs of PostgreSQL |\n|---|---|---:|---:|---:|"
    );
    options
        .keys
        .iter()
        .try_for_each(|key| measure(options, *key))
}

fn measure(options: &Options, key: KeyKind) -> anyhow::Result<()> {
    let count = usize::from(options.clients);
    let directory = tempfile::tempdir()?;
    let mut database = Postgres::temporary()?;
    database.start_empty("")?;
    let (chain, private) = certificate::make(DOMAIN, key)?;
    // Only its owner can read a temporary file, as the server demands for a key.
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, chain + &private)?;
    let url = database.url();
    let path = file.path().to_string_lossy();
    let settings = [
        ("MUSTER_STORAGE__KIND", "postgres"),
        ("MUSTER_STORAGE__URL", &url),
        ("MUSTER_TLS__CERTIFICATE", &path),
        ("MUSTER_TLS__KEY", &path),
        ("MUSTER_NODE__THREADS", "1"),
    ];
    let nodes = Nodes::start_with(
        &options.muster,
        directory.path(),
        NODES,
        DOMAIN,
        &settings,
        &["--no-demo"],
    )?;
    Nodes::import(
        &options.muster,
        directory.path(),
        &client_settings(Security::Starttls).accounts,
        count,
    )?;
    let processes = [nodes.pids.clone(), database.pid().into_iter().collect()].map(Processes::new);
    for (security, tickets) in [
        (Security::Starttls, "no"),
        (Security::StarttlsTickets, "yes"),
    ] {
        let mut engine = Engine::new(
            &Targets::of(&nodes.starttls),
            client_settings(security),
            count,
        )?;
        Round::play(&mut engine, options, 0, QUIET_TIME)?;
        let before = processes.each_ref().map(Processes::cpu);
        let resumed = Round::play(&mut engine, options, 1, DEFERRED_TIME)?;
        let [of_nodes, of_database] = [0, 1].map(|it| {
            (processes[it].cpu().saturating_sub(before[it]) / u32::from(options.clients))
                .as_micros()
        });
        println!(
            "| {key:?} | {tickets} | {:.0} % | {of_nodes} | {of_database} |",
            100.0 * resumed
        );
        engine.close();
    }
    Ok(())
}

fn client_settings(security: Security) -> ClientSettings {
    let domain = DOMAIN.into();
    let password = "bench-password".into();
    let resource = "bench".into();
    ClientSettings {
        accounts: Accounts {
            domain,
            password,
            resource,
            first: 0,
            remote: Default::default(),
        },
        security,
        mechanism: Mechanism::ScramSha1,
        managed: true,
        resumes: true,
        ack_request_interval: 5,
        purpose: Purpose::Session,
        pipelines: false,
    }
}

/// Each client connects once: with hop 0 it logs in, and with hop 1 it resumes at another node.
#[derive(Default)]
struct Round {
    hop: usize,
    concurrency: usize,
    /// The time for which the round continues after the last client is ready.
    rest: Duration,
    started: usize,
    ready: usize,
    progress_at: Option<Duration>,
    /// The share of the engine's handshakes that resumed a TLS session.
    resumed_tls: f64,
    error: Option<String>,
}

impl Round {
    /// Returns the share of the clients that resumed their TLS session.
    fn play(
        engine: &mut Engine,
        options: &Options,
        hop: usize,
        rest: Duration,
    ) -> anyhow::Result<f64> {
        let mut round = Self {
            hop,
            concurrency: options.concurrency.into(),
            rest,
            ..Self::default()
        };
        engine.run(&mut round)?;
        ensure!(
            round.error.is_none(),
            "a client failed: {}",
            round.error.unwrap_or_default()
        );
        // The handshakes of the first round had no tickets.
        Ok(round.resumed_tls * (hop + 1) as f64)
    }
}

impl Load for Round {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        if self.hop == 0 {
            clients.send(id, b"<presence/>");
        } else if clients.login_result(id).resumed.is_none() {
            self.error = Some("its session was not resumed".into());
        }
        (self.ready, self.progress_at) = (self.ready + 1, Some(clients.now()));
    }

    fn stanza(&mut self, _: ClientId, _: &[u8], _: &mut Clients) {}

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.error = Some(why.text.clone());
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        while self.started < clients.count().min(self.ready + self.concurrency) {
            let id = self.started;
            let previd = clients.login_result(id).id.clone();
            let session = previd.map(|previd| ResumeState {
                previd,
                h: clients.received(id),
            });
            clients.open_at(id, clients.target(id, self.hop), session);
            self.started += 1;
        }
        self.resumed_tls = clients.resumed_tls();
        let now = clients.now();
        let quiet = now - *self.progress_at.get_or_insert(now);
        if quiet > STALL_MAX {
            self.error = Some("no client completes".into());
        }
        let is_over = self.error.is_some() || self.ready == clients.count() && quiet >= self.rest;
        (!is_over).then_some(TICK)
    }
}
