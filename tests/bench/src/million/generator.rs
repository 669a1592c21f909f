//! One of the processes that hold the sessions. It reads commands from standard input, and reports its state on
//! standard output once a second.

use std::io::{BufRead, Write as _};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use muster_testbed::client::{
    ClientSettings, Engine, Mechanism, PairPlacement, Purpose, Security, SourceAddresses, Targets,
};
use muster_testbed::measure::{Processes, SequenceErrors};
use serde::{Deserialize, Serialize};

use crate::load::{HeldSessions, LoadParameters, Phase, Status};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const MESSAGE_BYTES: usize = 260;
const ASK_EVERY: u32 = 5;

/// The sessions of a process.
#[derive(Args, Clone, Debug)]
pub struct Generator {
    /// Addresses of the nodes
    #[arg(long, value_delimiter = ',')]
    target: Vec<SocketAddr>,
    /// The number of the first account
    #[arg(long)]
    first: usize,
    /// Sessions
    #[arg(long)]
    clients: usize,
    /// Messages in a second
    #[arg(long)]
    rate: f64,
    /// Logins at the same time
    #[arg(long)]
    concurrency: usize,
}

/// The periodic report of a load generator.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GeneratorReport {
    pub(super) status: Status,
    /// Figures that only the last report has.
    pub(super) last: Option<FinalFigures>,
}

/// Figures that are known at the end.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FinalFigures {
    pub(super) faults: SequenceErrors,
    pub(super) latency: Vec<(u64, u64)>,
    pub(super) away: Vec<(u64, u64)>,
}

impl Generator {
    /// The command line that starts this generator in another process.
    pub(super) fn arguments(&self) -> Vec<String> {
        let targets: Vec<String> = self.target.iter().map(ToString::to_string).collect();
        let pairs = [
            ("--target", targets.join(",")),
            ("--first", self.first.to_string()),
            ("--clients", self.clients.to_string()),
            ("--rate", self.rate.to_string()),
            ("--concurrency", self.concurrency.to_string()),
        ];
        pairs.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect()
    }

    pub(super) fn new(
        target: Vec<SocketAddr>,
        first: usize,
        clients: usize,
        rate: f64,
        concurrency: usize,
    ) -> Self {
        Self { target, first, clients, rate, concurrency }
    }

    fn parameters(&self) -> LoadParameters {
        LoadParameters {
            settings: ClientSettings {
                accounts: super::accounts(self.first),
                security: Security::Plain,
                mechanism: Mechanism::ScramSha1,
                managed: true,
                resumes: true,
                ack_request_interval: ASK_EVERY,
                purpose: Purpose::Session,
                pipelines: true,
            },
            server: Processes::default(),
            warm_up_seconds: 0.0,
            seconds: 0.0,
            concurrency: self.concurrency,
        }
    }

    /// Follows the commands on standard input until it is closed.
    ///
    /// # Errors The engine cannot be created, or standard output cannot be written.
    pub fn run(&self) -> anyhow::Result<()> {
        let phase = Arc::new(Mutex::new(Phase::Hold));
        listen(phase.clone());
        let mut next = Duration::ZERO;
        let controller = move |now: Duration, status: &Status| {
            let phase = phase.lock().map_or(Phase::End, |phase| *phase);
            if now < next {
                return phase;
            }
            next = now + REPORT_INTERVAL;
            match print_report(&GeneratorReport { status: status.clone(), last: None }) {
                Ok(()) => phase,
                Err(_) => Phase::End,
            }
        };
        let parameters = self.parameters();
        let targets = Targets {
            addresses: self.target.clone(),
            sources: SourceAddresses::Many,
            placement: PairPlacement::Apart,
        };
        let mut hold =
            HeldSessions::new(&parameters, self.clients, self.rate, MESSAGE_BYTES, Box::new(controller));
        Engine::new(&targets, parameters.settings.clone(), self.clients)?.run(&mut hold)?;
        let last = FinalFigures {
            faults: hold.faults(),
            latency: hold.latency().recorded(),
            away: hold.resume_latency().recorded(),
        };
        print_report(&GeneratorReport { status: hold.status().clone(), last: Some(last) })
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
