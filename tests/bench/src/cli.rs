//! The command line of `muster-bench`.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, Parser, Subcommand};
use muster_bench::load::{
    Chat, Failover, Groups, Idle, LoadParameters, LoginStorm, Offline, Pace, Register, Report,
    Rooms,
};
use muster_bench::{baseline, compare, million, resumptions, site_bench, wide};
use muster_testbed::client::{
    Accounts, ClientSettings, Engine, Load, Mechanism, PairPlacement, Purpose, Security,
    SourceAddresses, Targets, scram_keys,
};
use muster_testbed::measure::{Cores, Processes};
use muster_testbed::phones::population::Contacts;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A larger number of clients on one machine is refused.
const CLIENTS_MAX: usize = 1_100_000;
const SECONDS_MAX: f64 = 3_600.0;
/// The iterations that Muster uses.
const SCRAM_ROUNDS: u32 = 10_000;

/// Measures XMPP servers: CPU time per unit of work, memory per session, latency, loss.
#[derive(Parser)]
#[command(name = "muster-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Log in repeatedly
    Login(ClientArgs),
    /// Hold sessions that do nothing
    Idle(ClientArgs),
    /// Send messages between pairs of clients
    Chat {
        #[command(flatten)]
        crowd: ClientArgs,
        #[command(flatten)]
        messages: MessageArgs,
        /// Messages in a second of all clients together, instead of a closed loop
        #[arg(long)]
        rate: Option<f64>,
        /// The target is the baseline relay (`floor`), which has no login
        #[arg(long)]
        bare: bool,
    },
    /// Send messages in rooms, each occupant in turn
    Room {
        #[command(flatten)]
        crowd: ClientArgs,
        #[command(flatten)]
        messages: MessageArgs,
        /// Rooms
        #[arg(long, default_value_t = 10)]
        rooms: usize,
        /// Occupants of each
        #[arg(long, default_value_t = 50)]
        occupants: usize,
        /// The service; conference.DOMAIN if not given
        #[arg(long)]
        conference: Option<String>,
    },
    /// Change presence in groups whose members are all contacts of each other
    Presence {
        #[command(flatten)]
        crowd: ClientArgs,
        /// Groups
        #[arg(long, default_value_t = 2)]
        groups: usize,
        /// Members of each
        #[arg(long, default_value_t = 50)]
        members: usize,
    },
    /// Send messages to offline accounts, then log them in
    Offline {
        #[command(flatten)]
        crowd: ClientArgs,
        /// Messages to each; servers keep 100 at least
        #[arg(long, default_value_t = 50)]
        each: u64,
        /// Bytes of a message
        #[arg(long, default_value_t = 260)]
        bytes: usize,
    },
    /// Hold sessions that exchange messages, kill a node, and measure their resumption
    Failover {
        #[command(flatten)]
        crowd: ClientArgs,
        /// Messages in a second of all clients together
        #[arg(long, default_value_t = 1000.0)]
        rate: f64,
        /// Bytes of a message
        #[arg(long, default_value_t = 260)]
        bytes: usize,
        /// The process that is killed with SIGKILL after the warm-up
        #[arg(long)]
        victim: Option<u32>,
    },
    /// Create accounts by in-band registration (XEP-0077)
    Register(ClientArgs),
    /// Write a file of accounts for `muster user import`
    Accounts {
        /// The number of accounts
        #[arg(long)]
        clients: usize,
        /// Also write the offline contacts that `run --phones` needs: two for each of them
        #[arg(long)]
        phones: bool,
        #[command(flatten)]
        who: AccountArgs,
        /// Write the password instead of derived keys; this makes the import slow
        #[arg(long)]
        passwords: bool,
        /// The file
        file: PathBuf,
    },
    /// Run the relay that all servers are compared with
    Floor {
        /// The listen address
        address: SocketAddr,
        /// The CPU core of the relay
        #[arg(long)]
        core: Option<usize>,
    },
    /// Hold bare sessions or phone-like users from one machine or several, and check
    /// that nothing is lost
    Run(million::Options),
    /// One of the processes that hold sessions for `run`
    #[command(hide = true)]
    Part,
    /// Start Muster, the floor and, if asked for, other servers, and measure them side by side
    Compare(compare::Options),
    /// Start three nodes, and measure the CPU time of a resumption at another node
    Resumptions(resumptions::Options),
    /// Start two sites with a delay between them, and measure latency, throughput and
    /// memory beside their aims
    Sites(site_bench::Options),
    /// Time each feature at a usual size and at ten times that size, also on other servers
    Wide(wide::Options),
}

#[derive(Args)]
struct AccountArgs {
    /// The domain of the accounts
    #[arg(long, default_value = "localhost")]
    domain: String,
    /// The password of all accounts
    #[arg(long, default_value = "bench-password")]
    password: String,
    /// The number of the first account
    #[arg(long, default_value_t = 0)]
    first: usize,
}

#[derive(Args)]
struct MessageArgs {
    /// Messages in progress for each client, or in each room
    #[arg(long, default_value_t = 1)]
    window: u32,
    /// Bytes of a message
    #[arg(long, default_value_t = 260)]
    bytes: usize,
}

#[derive(Args)]
struct ClientArgs {
    /// Addresses of the server, taken in turn
    #[arg(long, value_delimiter = ',', required = true)]
    target: Vec<SocketAddr>,
    /// How many clients
    #[arg(long, default_value_t = 100)]
    clients: usize,
    #[command(flatten)]
    who: AccountArgs,
    /// How the connections are protected
    #[arg(long, value_enum, default_value_t = Security::Plain)]
    security: Security,
    /// The SASL mechanism
    #[arg(long, value_enum, default_value_t = Mechanism::ScramSha1)]
    mechanism: Mechanism,
    /// With stream management and sessions that can be resumed
    #[arg(long)]
    managed: bool,
    /// The number of stanzas between requests for an acknowledgement
    #[arg(long, default_value_t = 5)]
    ask_every: u32,
    /// Logins at the same time
    #[arg(long, default_value_t = 50)]
    concurrency: usize,
    /// Processes of the server whose time and memory are measured, with their children
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Seconds before the measurement
    #[arg(long, default_value_t = 3.0)]
    warm_up: f64,
    /// Seconds of measurement
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Use many source addresses of 127.0.0.0/8
    #[arg(long)]
    spread: bool,
    /// Connect both clients of a pair to the same target
    #[arg(long)]
    together: bool,
    /// The CPU core of the load generator
    #[arg(long)]
    core: Option<usize>,
    /// A file that also receives the results
    #[arg(long)]
    json: Option<PathBuf>,
}

pub(super) fn run() -> anyhow::Result<()> {
    raise_open_files_limit()?;

    match Cli::parse().command {
        Command::Login(crowd) => measure_logins(&crowd),
        Command::Idle(crowd) => measure_idle_sessions(&crowd),
        Command::Register(crowd) => measure_registrations(&crowd),
        Command::Chat {
            crowd,
            messages,
            rate,
            bare,
        } => measure_chat(&crowd, &messages, rate, bare),
        Command::Room {
            crowd,
            messages,
            rooms,
            occupants,
            conference,
        } => measure_rooms(&crowd, &messages, rooms, occupants, conference),
        Command::Presence {
            crowd,
            groups,
            members,
        } => {
            let mut load = Groups::new(crowd.parameters()?, groups, members);
            crowd.measure(
                groups * members,
                Purpose::Session,
                &mut load,
                Groups::report,
            )
        }
        Command::Offline { crowd, each, bytes } => {
            let mut load = Offline::new(crowd.parameters()?, crowd.clients / 2, each, bytes);
            crowd.measure(crowd.clients, Purpose::Session, &mut load, Offline::report)
        }
        Command::Failover {
            crowd,
            rate,
            bytes,
            victim,
        } => measure_failover(&crowd, rate, bytes, victim),
        Command::Accounts {
            clients,
            phones,
            who,
            passwords,
            file,
        } => {
            let secret = if passwords {
                who.password.clone()
            } else {
                scram_keys(&who.password, SCRAM_ROUNDS)?
            };
            let contacts = if phones {
                Contacts::MostlyOffline
            } else {
                Contacts::Online
            };
            who.accounts()
                .write(&file, clients * contacts.accounts_per_user(), &secret)
        }
        Command::Floor { address, core } => serve_floor(address, core),
        Command::Run(options) => million::run(&options),
        Command::Part => million::Generator::serve(),
        Command::Compare(options) => compare::run(&options),
        Command::Resumptions(options) => resumptions::run(&options),
        Command::Sites(options) => site_bench::run(&options),
        Command::Wide(options) => wide::run(&options),
    }
}

/// Allows this process as many open files as the system permits. Each client needs one.
fn raise_open_files_limit() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    Ok(setrlimit(Resource::Nofile, limit)?)
}

fn measure_logins(crowd: &ClientArgs) -> anyhow::Result<()> {
    let mut storm = LoginStorm::new(crowd.parameters()?, crowd.clients);
    crowd.measure(
        crowd.clients,
        Purpose::Session,
        &mut storm,
        LoginStorm::report,
    )
}

fn measure_idle_sessions(crowd: &ClientArgs) -> anyhow::Result<()> {
    let mut idle = Idle::new(crowd.parameters()?, crowd.clients);
    crowd.measure(crowd.clients, Purpose::Session, &mut idle, Idle::report)
}

fn measure_registrations(crowd: &ClientArgs) -> anyhow::Result<()> {
    let mut register = Register::new(&crowd.parameters()?, crowd.clients);
    crowd.measure(
        crowd.clients,
        Purpose::Register,
        &mut register,
        Register::report,
    )
}

fn measure_chat(
    crowd: &ClientArgs,
    messages: &MessageArgs,
    rate: Option<f64>,
    bare: bool,
) -> anyhow::Result<()> {
    let pace = rate.map_or(Pace::Closed(messages.window), Pace::Open);
    let purpose = if bare {
        Purpose::Bare
    } else {
        Purpose::Session
    };

    let mut chat = Chat::new(crowd.parameters()?, crowd.clients, pace, messages.bytes);
    crowd.measure(crowd.clients, purpose, &mut chat, Chat::report)
}

fn measure_rooms(
    crowd: &ClientArgs,
    messages: &MessageArgs,
    rooms: usize,
    occupants: usize,
    conference: Option<String>,
) -> anyhow::Result<()> {
    let conference = conference.unwrap_or_else(|| format!("conference.{}", crowd.who.domain));

    let mut load = Rooms::new(
        crowd.parameters()?,
        &conference,
        rooms,
        occupants,
        messages.window,
        messages.bytes,
    );
    crowd.measure(
        rooms * occupants,
        Purpose::Session,
        &mut load,
        Rooms::report,
    )
}

fn measure_failover(
    crowd: &ClientArgs,
    rate: f64,
    bytes: usize,
    victim: Option<u32>,
) -> anyhow::Result<()> {
    let failover = Failover {
        clients: crowd.clients,
        rate,
        bytes,
        victim,
    };
    let mut parameters = crowd.parameters()?;
    parameters.settings.managed = true;
    parameters.settings.resumes = true;

    crowd.pin_to_core()?;
    crowd.print_report(&failover.run(&parameters, &crowd.targets())?)
}

/// Runs the relay that all servers are compared with.
fn serve_floor(address: SocketAddr, core: Option<usize>) -> anyhow::Result<()> {
    if let Some(core) = core {
        Cores::one(core).bind()?;
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    tokio::task::LocalSet::new().block_on(&runtime, baseline::serve(address))
}

impl AccountArgs {
    fn accounts(&self) -> Accounts {
        Accounts {
            domain: self.domain.clone(),
            password: self.password.clone(),
            resource: "bench".into(),
            first: self.first,
            remote: Default::default(),
        }
    }
}

impl ClientArgs {
    fn targets(&self) -> Targets {
        Targets {
            addresses: self.target.clone(),
            sources: if self.spread {
                SourceAddresses::Many
            } else {
                SourceAddresses::One
            },
            placement: if self.together {
                PairPlacement::Together
            } else {
                PairPlacement::Apart
            },
        }
    }

    fn settings(&self, purpose: Purpose) -> ClientSettings {
        ClientSettings {
            accounts: self.who.accounts(),
            security: self.security,
            mechanism: self.mechanism,
            managed: self.managed,
            resumes: self.managed,
            ack_request_interval: self.ask_every.max(1),
            purpose,
            pipelines: false,
        }
    }

    fn parameters(&self) -> anyhow::Result<LoadParameters> {
        if self.clients > CLIENTS_MAX || self.warm_up + self.seconds > SECONDS_MAX {
            bail!("at most {CLIENTS_MAX} clients and {SECONDS_MAX} seconds");
        }
        Ok(LoadParameters {
            settings: self.settings(Purpose::Session),
            server: Processes::new(self.pids.clone()),
            warm_up_seconds: self.warm_up,
            seconds: self.seconds,
            concurrency: self.concurrency,
        })
    }

    fn measure<L: Load>(
        &self,
        clients: usize,
        purpose: Purpose,
        load: &mut L,
        report: fn(&L) -> Report,
    ) -> anyhow::Result<()> {
        self.pin_to_core()?;
        let mut engine = Engine::new(&self.targets(), self.settings(purpose), clients)?;
        engine.run(load)?;
        engine.close();
        self.print_report(&report(load))
    }

    fn pin_to_core(&self) -> anyhow::Result<()> {
        self.core.map_or(Ok(()), |core| Cores::one(core).bind())
    }

    fn print_report(&self, report: &Report) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(report)?;
        if let Some(file) = &self.json {
            std::fs::write(file, &text)
                .with_context(|| format!("{} cannot be written", file.display()))?;
        }
        println!("{text}");
        if report.failed > 0 {
            bail!(
                "{} clients failed: {}",
                report.failed,
                report.why.as_deref().unwrap_or("see the report")
            );
        }
        Ok(())
    }
}
