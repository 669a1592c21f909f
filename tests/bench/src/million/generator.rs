//! One of the processes that hold the sessions. It reads commands from standard input, and reports
//! its state on standard output once a second.

use std::io::{BufRead, Write as _};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use muster_testbed::client::{
    Accounts, ClientSettings, Engine, Mechanism, PairPlacement, Purpose, Security, SourceAddresses,
    Targets,
};
use muster_testbed::measure::Processes;
use muster_testbed::phones::population::{Contacts, GROUP_USERS, MEMBERS};
use serde::{Deserialize, Serialize};

use crate::load::{FinalFigures, HeldSessions, LoadParameters, Phase, Population, RealUse, Status};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const MESSAGE_BYTES: usize = 260;
const ASK_EVERY: u32 = 5;

/// The sessions of a process.
#[derive(Serialize, Deserialize)]
pub struct Generator {
    pub(super) users: Users,
    pub(super) targets: Vec<SocketAddr>,
    pub(super) placement: PairPlacement,
    /// The number of the first account.
    pub(super) first: usize,
    pub(super) clients: usize,
    /// Messages in a second.
    pub(super) rate: f64,
    /// Logins at the same time.
    pub(super) concurrency: usize,
}

/// The accounts and the behaviour of all clients.
#[derive(Args, Clone, Serialize, Deserialize)]
pub(super) struct Users {
    /// Each user has two sessions, 50 contacts, five rooms and OMEMO keys
    #[arg(long)]
    pub(super) phones: bool,
    /// The contacts of these users. With offline contacts, each user needs three accounts
    #[arg(long, value_enum, requires = "phones", default_value_t = Contacts::MostlyOffline)]
    contacts: Contacts,
    /// An earlier run with the same sessions has created the contacts, rooms and keys
    #[arg(long, requires = "phones", requires = "target")]
    pub(super) prepared: bool,
    /// The domain of the accounts
    #[arg(long, default_value = "localhost")]
    pub(super) domain: String,
    /// The service for rooms; conference.DOMAIN if not given
    #[arg(long)]
    conference: Option<String>,
    /// The password of all accounts
    #[arg(long, default_value = "bench-password")]
    password: String,
    /// How the connections are protected. Certificates are not verified
    #[arg(long, value_enum, default_value_t = Security::Plain)]
    pub(super) security: Security,
    /// Send the steps of a bare login without waiting for their answers
    #[arg(long)]
    pipelined: bool,
}

impl Users {
    /// The accounts from this number on.
    pub(super) fn accounts(&self, first: usize) -> Accounts {
        let domain = self.domain.clone();
        let password = self.password.clone();
        Accounts {
            domain,
            password,
            resource: "bench".into(),
            first,
            ..Accounts::default()
        }
    }

    /// The users who have this number of sessions, from the account `first` on.
    pub(super) fn population(&self, first: usize, sessions: usize) -> anyhow::Result<Population> {
        Population::new(
            self.accounts(first),
            self.conference(),
            sessions / 2,
            self.contacts,
        )
    }

    /// One group of users with sleeping phones, from the account `first` on.
    pub(super) fn sleepers(&self, first: usize) -> anyhow::Result<Population> {
        Population::new(
            self.accounts(first),
            self.conference(),
            MEMBERS,
            Contacts::Online,
        )
    }

    fn conference(&self) -> String {
        self.conference
            .clone()
            .unwrap_or_else(|| format!("conference.{}", self.domain))
    }

    /// The number of accounts for this number of sessions, with the offline contacts.
    pub(super) fn accounts_for(&self, sessions: usize) -> usize {
        if self.phones {
            sessions / 2 * self.contacts.accounts_per_user()
        } else {
            sessions
        }
    }

    /// The sessions of one group of users, or of one pair. Each generator has a multiple of them.
    pub(super) fn group_sessions(&self, sessions: usize) -> usize {
        if self.phones {
            sessions.min(2 * GROUP_USERS)
        } else {
            2
        }
    }
}

/// The periodic report of a load generator.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GeneratorReport {
    pub(super) status: Status,
    /// Figures that only the last report has.
    pub(super) last: Option<FinalFigures>,
}

impl Generator {
    fn parameters(&self) -> LoadParameters {
        LoadParameters {
            settings: ClientSettings {
                accounts: self.users.accounts(self.first),
                security: self.users.security,
                mechanism: Mechanism::ScramSha1,
                managed: true,
                resumes: true,
                ack_request_interval: ASK_EVERY,
                purpose: Purpose::Session,
                pipelines: self.users.pipelined,
            },
            server: Processes::default(),
            warm_up_seconds: 0.0,
            seconds: 0.0,
            concurrency: self.concurrency,
        }
    }

    /// Reads a generator from the first line of standard input, and follows the phases in the
    /// further lines. All lines are JSON.
    ///
    /// # Errors
    /// The first line is invalid, the users cannot be prepared, or standard output
    /// cannot be written.
    pub fn serve() -> anyhow::Result<()> {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        serde_json::from_str::<Self>(&line)?.run()
    }

    fn run(&self) -> anyhow::Result<()> {
        let phase = Arc::new(Mutex::new(Phase::Hold));
        listen(phase.clone());
        let mut next = Duration::ZERO;
        let controller = move |now: Duration, status: &Status| {
            let phase = phase.lock().map_or(Phase::End, |phase| *phase);
            if now < next {
                return phase;
            }
            next = now + REPORT_INTERVAL;
            let status = Status {
                is_talking: matches!(phase, Phase::Talk | Phase::Calibrate(_)),
                ..status.clone()
            };
            match print_report(&GeneratorReport { status, last: None }) {
                Ok(()) => phase,
                Err(_) => Phase::End,
            }
        };
        let parameters = self.parameters();
        let targets = Targets {
            addresses: self.targets.clone(),
            sources: SourceAddresses::Many,
            placement: self.placement,
        };
        if self.users.phones {
            let population = self.users.population(self.first, self.clients)?;
            let load = RealUse::with(&population, targets, self.users.security, self.concurrency)?;
            let (status, last) = load.hold(self.users.prepared, self.rate, Box::new(controller))?;
            return print_report(&GeneratorReport {
                status,
                last: Some(last),
            });
        }
        let mut hold = HeldSessions::new(
            &parameters,
            self.clients,
            self.rate,
            MESSAGE_BYTES,
            Box::new(controller),
        );
        Engine::new(&targets, parameters.settings.clone(), self.clients)?.run(&mut hold)?;
        let last = FinalFigures {
            faults: hold.faults(),
            latency: hold.latency().recorded(),
            away: hold.resume_latency().recorded(),
        };
        print_report(&GeneratorReport {
            status: hold.status().clone(),
            last: Some(last),
        })
    }
}

/// Follows standard input in a thread of its own.
fn listen(phase: Arc<Mutex<Phase>>) {
    std::thread::spawn(move || {
        let set = |to| {
            if let Ok(mut phase) = phase.lock() {
                *phase = to;
            }
        };
        for line in std::io::stdin().lock().lines() {
            match line.ok().and_then(|line| serde_json::from_str(&line).ok()) {
                Some(to) => set(to),
                None => break,
            }
        }
        // The controlling process has ended.
        set(Phase::End);
    });
}

fn print_report(report: &GeneratorReport) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(report)?;
    line.push(b'\n');
    let mut out = std::io::stdout().lock();
    out.write_all(&line)?;
    Ok(out.flush()?)
}
