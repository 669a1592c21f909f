//! A cluster of Muster on this machine, started with `muster up` in a directory of its own, and
//! stopped when it is dropped.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use muster_testbed::client::{Accounts, scram_keys};

/// Node k has its STARTTLS port at the first port + 10k. The unencrypted port is one lower, the
/// TLS port one higher.
const PORTS_PER_NODE: u16 = 10;
/// Where a node listens for components, counted from its first port.
const COMPONENT: u16 = 4;
/// All other ports of a node lie within this distance.
const PORTS: u16 = 60;
/// The number of iterations that Muster itself uses.
const SCRAM_ROUNDS: u32 = 10_000;

/// The nodes that run.
pub(crate) struct Nodes {
    program: PathBuf,
    directory: PathBuf,
    /// Where clients connect in the clear.
    pub(crate) plain: Vec<SocketAddr>,
    /// Where they connect with STARTTLS.
    pub(crate) starttls: Vec<SocketAddr>,
    /// Where they connect with TLS.
    pub(crate) direct: Vec<SocketAddr>,
    /// Where they connect over WebSockets.
    pub(crate) websockets: Vec<SocketAddr>,
    /// Where components connect to the first node.
    pub(crate) component: SocketAddr,
    /// Their processes.
    pub(crate) pids: Vec<u32>,
}

impl Nodes {
    /// The first ports of two clusters with one node each.
    pub(crate) fn free_ports_for_two() -> anyhow::Result<(u16, u16)> {
        let first = free_range(PORTS / PORTS_PER_NODE + 3)?;
        Ok((first, first + PORTS + 2 * PORTS_PER_NODE))
    }

    /// Starts `count` nodes with these settings and these arguments for `muster up`, and waits
    /// until they are ready. `--port` and its value may only be the first two.
    pub(crate) fn start_with(
        program: &Path,
        directory: &Path,
        count: u16,
        domain: &str,
        settings: &[(&str, &str)],
        arguments: &[&str],
    ) -> anyhow::Result<Self> {
        let (port, arguments) = match arguments {
            ["--port", port, rest @ ..] => (port.parse()?, rest),
            _ => (free_range(count)?, arguments),
        };
        let mut up = Command::new(program);
        up.args([
            "up",
            "--plaintext",
            "--no-rate-limits",
            "--detach",
            "--domain",
            domain,
        ])
        .args(["--nodes", &count.to_string()])
        .args(["--port", &port.to_string(), "--dir"])
        .arg(directory)
        .args(arguments)
        .envs(settings.iter().copied())
        .stdout(Stdio::null());
        let at = |offset: i32| {
            let address = move |node: u16| {
                let port = i32::from(port + node * PORTS_PER_NODE) + offset;
                SocketAddr::from((Ipv4Addr::LOCALHOST, u16::try_from(port).unwrap_or_default()))
            };
            (0..count).map(address).collect()
        };
        let mut nodes = Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            plain: at(-1),
            starttls: at(0),
            direct: at(1),
            websockets: at(58),
            component: SocketAddr::from((Ipv4Addr::LOCALHOST, port + COMPONENT)),
            pids: Vec::new(),
        };
        // On failure `nodes` is dropped, which stops the nodes that did start.
        if !up
            .status()
            .with_context(|| format!("{} cannot be run", program.display()))?
            .success()
        {
            bail!("`muster up` failed");
        }
        for node in 0..count {
            let pid = std::fs::read_to_string(directory.join(format!("node-{node}")).join("pid"))?;
            nodes.pids.push(pid.trim().parse()?);
        }
        Ok(nodes)
    }

    /// The secret of the only component.
    pub(crate) fn component_secret(&self) -> anyhow::Result<String> {
        let text = std::fs::read_to_string(self.directory.join("components"))?;
        Ok(text
            .split_whitespace()
            .nth(1)
            .context("no secret for the component")?
            .to_owned())
    }

    /// Starts the next node, whose files `muster up --prepare` has written.
    /// Returns its HTTP address.
    pub(crate) fn add(&mut self, settings: &[(&str, &str)]) -> anyhow::Result<SocketAddr> {
        let directory = self.directory.join(format!("node-{}", self.pids.len()));
        let mut serve = Command::new(&self.program);
        serve
            .args(["serve", "--config"])
            .arg(directory.join("muster.toml"))
            .envs(settings.iter().copied());
        self.pids
            .push(muster_demo::processes::spawn(&directory, serve)?.id());
        let last = self.websockets.last().context("there is no node")?;
        Ok(SocketAddr::new(last.ip(), last.port() + PORTS_PER_NODE))
    }

    /// Imports accounts: through the first node if it runs, otherwise directly into the store.
    pub(crate) fn import(
        program: &Path,
        directory: &Path,
        accounts: &Accounts,
        count: usize,
    ) -> anyhow::Result<()> {
        let file = directory.join("bench-accounts");
        accounts.write(&file, count, &scram_keys(&accounts.password, SCRAM_ROUNDS)?)?;
        let mut import = Command::new(program);
        import
            .args(["user", "import"])
            .arg(&file)
            .arg("--config")
            .arg(directory.join("node-0/muster.toml"));
        if !import.stdout(Stdio::null()).status()?.success() {
            bail!("`muster user import` failed");
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let mut down = Command::new(&self.program);
        let down = down
            .arg("down")
            .arg("--dir")
            .arg(&self.directory)
            .stdout(Stdio::null())
            .status();
        if let Err(error) = down {
            eprintln!("muster could not be stopped: {error}");
        }
    }
}

/// The start of a free range of ports for this number of nodes.
pub(crate) fn free_range(nodes: u16) -> anyhow::Result<u16> {
    let free = |first: u16| {
        let mut ports = first - 1..first + nodes * PORTS_PER_NODE + PORTS;
        ports.all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
    };
    (11_000u16..30_000)
        .step_by(200)
        .find(|first| free(*first))
        .context("no range of ports is free")
}
