//! `muster up` starts a development cluster on this machine, and `muster down` stops it.

mod accounts;
mod certificates;
mod components;
mod demo;
pub(crate) mod files;
mod ldap;
mod nodes;
mod plan;
mod report;
mod server;
mod sites;
mod stores;

use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::{Args, ValueEnum};
use muster_demo::{processes, shell};
use tokio::signal::unix::{SignalKind, signal};

use nodes::Nodes;
use plan::Plan;
pub use server::{DemoUser, Pem, Response, Server};

/// The `[storage]` section for one file that all nodes share.
const SQLITE: &str = "[storage]\npath = \"../muster.db\"\n";

/// Start a cluster for development.
#[derive(Args)]
pub struct Up {
    /// The number of nodes, for each site
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// The number of sites, with delays between them. Site s adds 1000s to every port
    #[arg(long, default_value_t = 1, conflicts_with = "prepare")]
    sites: u16,
    /// The store for accounts and messages
    #[arg(long, value_enum, default_value_t = Store::Sqlite)]
    store: Store,
    /// Keep romeo and juliet in a private company directory, in which they share a group
    #[arg(long, value_enum, value_name = "KIND", conflicts_with = "prepare")]
    directory: Option<Directory>,
    /// The domain of the accounts
    #[arg(long, default_value = "localhost")]
    domain: String,
    /// The directory for certificates, configuration and data; it is kept and reused
    #[arg(long, default_value = "var/up")]
    dir: PathBuf,
    /// One more listener per node, without TLS
    #[arg(long)]
    plaintext: bool,
    /// Turn off the limits on connections, failed logins and registrations: for load tests
    #[arg(long)]
    no_rate_limits: bool,
    /// Components that may connect: "gateway bot" allows gateway.DOMAIN and bot.DOMAIN.
    /// DIR/components has their secrets
    #[arg(long, value_name = "NAMES")]
    components: Vec<String>,
    /// Other servers that are reached without DNS: "other.example=127.0.0.1:6229"
    #[arg(long, value_name = "DOMAIN=HOST:PORT")]
    peers: Vec<String>,
    /// A TOML file with any settings for all nodes. They replace those of this command. Paths in it
    /// should be absolute
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
    /// Leave the accounts empty: romeo and juliet get no contact and no room
    #[arg(long)]
    no_demo: bool,
    /// Return when all nodes are ready; `muster down` stops them
    #[arg(long)]
    detach: bool,
    /// Write certificates, keys and configuration files, and start nothing
    #[arg(long, conflicts_with = "detach")]
    prepare: bool,
    /// The first client port. Node k uses this port + 10k, and its other ports
    /// are derived from that
    #[arg(long, default_value_t = 5222)]
    port: u16,
}

/// Stop a cluster that was started with --detach.
#[derive(Args)]
pub struct Down {
    /// The directory of the cluster
    #[arg(long, default_value = "var/up")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Store {
    /// One file that all nodes share
    Sqlite,
    /// A private redis-server
    Redis,
    /// A private PostgreSQL server
    Postgres,
}

#[derive(Clone, Copy, ValueEnum)]
enum Directory {
    /// A private OpenLDAP server
    Ldap,
}

/// Starts, reports, and waits for Ctrl-C.
///
/// # Errors
/// The options are invalid, a cluster runs in the directory already, or a port is in use. Or the
/// start has failed or was interrupted, or the running cluster has failed.
pub fn up(server: &dyn Server, up: &Up) -> Result<()> {
    let plans = Plan::all(up)?;
    let plan = &plans[0];
    if let Some(running) = processes::any_running(&plan.root) {
        bail!(
            "a cluster runs in {} already (process {running}). Stop it with `{} down --dir {0}`, or start another one in \
             another directory on other ports: DIR=var/other{} (--dir, --port)",
            plan.root.display(),
            shell::quote(&shell::program()),
            plan.free_port()
                .map(|port| format!(" PORT={port}"))
                .unwrap_or_default()
        );
    }
    plans.iter().try_for_each(Plan::check_ports)?;
    if up.prepare {
        return prepare(server, up, plan);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        // Signals are caught from here on, so all started processes are stopped
        // whatever happens later.
        let mut term = signal(SignalKind::terminate())?;
        let mut int = signal(SignalKind::interrupt())?;
        // The terminal was closed.
        let mut hup = signal(SignalKind::hangup())?;
        let mut nodes = Nodes::default();
        let started = tokio::select! {
            started = start(server, up, &plans, &mut nodes) => started,
            _ = term.recv() => Err(anyhow!("stopped")),
            _ = int.recv() => Err(anyhow!("stopped")),
            _ = hup.recv() => Err(anyhow!("stopped")),
        };
        if let Err(failure) = started {
            stop(plan, &mut nodes).await;
            return Err(failure);
        }
        if up.detach {
            say!(
                "Stop it with: {} down --dir {}",
                shell::quote(&shell::program()),
                shell::quote(&plan.root)
            );
            report::print_link(plan);
            return Ok(());
        }
        say!("Ctrl-C stops all nodes.");
        report::print_link(plan);
        let ended = tokio::select! {
            _ = term.recv() => Ok(()),
            _ = int.recv() => Ok(()),
            _ = hup.recv() => Ok(()),
            failure = nodes.watch(&plan.root) => Err(failure),
        };
        say!("stopping");
        stop(plan, &mut nodes).await;
        ended
    })
}

/// Ends every process of the cluster, including nodes that were started again by hand.
async fn stop(plan: &Plan, nodes: &mut Nodes) {
    processes::stop_all(&plan.root).await;
    nodes.reap();
}

/// Writes the certificates and configuration files, and starts nothing.
fn prepare(server: &dyn Server, up: &Up, plan: &Plan) -> Result<()> {
    if up.store != Store::Sqlite {
        bail!("--prepare knows no address of a store but that of its own file: leave --store out",);
    }
    files::create_files(server, plan)?;
    for node in &plan.nodes {
        say!("{}", files::configure(plan, node, SQLITE)?.display());
    }
    Ok(())
}

async fn start(server: &dyn Server, up: &Up, plans: &[Plan], nodes: &mut Nodes) -> Result<()> {
    let first = &plans[0];
    plans
        .iter()
        .try_for_each(|plan| files::create_files(server, plan))?;
    let passwords = accounts::passwords(server, first)?;
    let mut storages = Vec::new();
    for plan in plans {
        storages.push(match up.store {
            Store::Sqlite => SQLITE.to_owned(),
            Store::Redis => stores::start_redis(plan, nodes).await?,
            Store::Postgres => stores::start_postgres(plan, nodes).await?,
        });
    }
    sites::start_network(plans, nodes)?;
    let slapd = ldap::create(first, &passwords)?;
    if let Some(slapd) = &slapd {
        ldap::start(slapd, first, &passwords, nodes).await?;
        // Only an empty cluster can join, and the synchronisation would create accounts at once.
        if sites::needs_join(plans) {
            let mut early = Nodes::default();
            start_nodes(server, plans, &storages, &passwords, &mut early).await?;
            processes::stop_nodes(&first.root).await;
            early.reap();
        }
        for storage in storages.iter_mut() {
            storage.push_str(&ldap::table(slapd, first));
        }
    }
    start_nodes(server, plans, &storages, &passwords, nodes).await?;
    if slapd.is_some() {
        sites::wait_for_directory(server, plans).await?;
    }
    accounts::create(server, plans, &passwords, !up.no_demo)?;
    report::print(server.api_prefix(), plans, &passwords.accounts);
    slapd.iter().for_each(ldap::print);
    Ok(())
}

/// Starts the nodes of each site with its `[storage]` section, and joins the sites.
async fn start_nodes(
    server: &dyn Server,
    plans: &[Plan],
    storages: &[String],
    passwords: &accounts::Passwords,
    nodes: &mut Nodes,
) -> Result<()> {
    for (plan, storage) in plans.iter().zip(storages) {
        let config = files::configure(plan, plan.first(), storage)?;
        let ids: Vec<_> = plan.nodes.iter().map(|node| node.id.as_str()).collect();
        server
            .prepare_store(&config, &ids, &ldap::demo_users(plan, passwords))
            .await?;
        nodes.start(server, plan, storage).await?;
    }
    for plan in plans {
        nodes.wait_until_ready(server, plan).await?;
    }
    sites::join(server, plans)?;
    sites::wait_for_links(server, plans, nodes).await?;
    // A node that has just become part of a site loads the homes first.
    for plan in plans.iter().filter(|plan| plan.has_sites()) {
        nodes.wait_until_ready(server, plan).await?;
    }
    Ok(())
}

/// Stops the processes that belong to the directory.
///
/// # Errors
/// The directory does not exist, or the runtime cannot be started.
pub fn down(down: &Down) -> Result<()> {
    let dir = std::path::absolute(&down.dir)?;
    if !dir.is_dir() {
        bail!(
            "{} does not exist: no cluster was started there",
            dir.display()
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let stopped = runtime.block_on(processes::stop_all(&dir));
    say!("{stopped} processes stopped");
    Ok(())
}
