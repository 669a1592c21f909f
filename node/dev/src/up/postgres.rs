//! A private PostgreSQL server on a free loopback port, with its data in the cluster's directory.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};

use super::files::{free_address, write_secret};
use super::nodes::Nodes;
use super::plan::Plan;
use crate::random_secret;

/// How long the server may take to accept connections.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// Starts the server, and returns the `[storage]` section of the nodes.
pub(super) async fn start(plan: &Plan, nodes: &mut Nodes) -> Result<String> {
    let directory = plan.dir.join("postgres");
    let data = directory.join("data");
    std::fs::create_dir_all(&directory).map_err(|error| anyhow!("{}: {error}", directory.display()))?;
    let password = directory.join("password");
    if !data.join("PG_VERSION").is_file() {
        write_secret(&password, random_secret().as_bytes())?;
        create(&directory, &data, &password)?;
    }
    let address = free_address()?;
    let mut command = program("postgres")?;
    command.arg("-D").arg(&data).args(["-h", "127.0.0.1", "-p", &address.port().to_string(), "-k", ""]);
    command.current_dir(&data);
    nodes.spawn("postgres", &directory, command)?;
    let deadline = Instant::now() + START_TIME_MAX;
    while TcpStream::connect(address).is_err() {
        nodes.check()?;
        if Instant::now() > deadline {
            let log = directory.join("log");
            bail!("PostgreSQL does not answer on {address}; see {}", log.display());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(format!(
        "[storage]\nkind = \"postgres\"\nurl = \"postgres://muster@{address}/postgres\"\n\
         password_file = \"../postgres/password\"\n"
    ))
}

/// Creates the data directory with the user `muster`.
fn create(folder: &Path, data: &Path, password: &Path) -> Result<()> {
    if is_root() {
        let owned = Command::new("chown").arg("-R").arg("postgres").arg(folder).status();
        if !owned.is_ok_and(|status| status.success()) {
            bail!("the system has no user postgres; install the package postgresql");
        }
    }
    let mut command = program("initdb")?;
    command.arg("-D").arg(data).arg("--pwfile").arg(password);
    command.args(["-U", "muster", "-A", "scram-sha-256", "--locale=C", "-E", "UTF8"]).current_dir(folder);
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let hint = match is_root() {
        true => {
            ". PostgreSQL does not run as root, and its user postgres may not be able to read this directory: choose \
                 another one, for example DIR=/var/tmp/muster"
        }
        false => "",
    };
    let text = String::from_utf8_lossy(&output.stderr);
    Err(anyhow!("{} cannot be created: {}{hint}", data.display(), text.trim()))
}

fn is_root() -> bool {
    rustix::process::getuid().is_root()
}

/// A program of the newest installed version. Debian keeps them out of the search path. Root runs it as the user `postgres`.
fn program(name: &str) -> Result<Command> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let paths = versions.map(|version| version.path().join("bin").join(name)).filter(|path| path.is_file());
    let on_path = || Command::new(name).arg("--version").output().is_ok().then(|| PathBuf::from(name));
    let path = paths.max().or_else(on_path).ok_or_else(|| {
        anyhow!("PostgreSQL is not installed; `make up STORE=postgres` installs it on Debian")
    })?;
    if !is_root() {
        return Ok(Command::new(path));
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]).arg(path);
    Ok(command)
}
