//! A private redis-server on a free loopback port, with its data in the cluster's directory.

use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};

use super::files::{free_address, write_secret};
use super::nodes::Nodes;
use super::plan::Plan;
use crate::random_secret;

/// The timeout for the start of the server, which loads its data first.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// Starts the server, and returns the `[storage]` section of the nodes.
pub(super) async fn start(plan: &Plan, nodes: &mut Nodes) -> Result<String> {
    let directory = plan.dir.join("redis");
    std::fs::create_dir_all(&directory).map_err(|error| anyhow!("{}: {error}", directory.display()))?;
    let password = random_secret();
    write_secret(&directory.join("password"), password.as_bytes())?;
    let address = free_address()?;
    let settings = format!(
        "bind 127.0.0.1\nport {}\nrequirepass {password}\ndir \"{}\"\nappendonly yes\nappendfsync everysec\nsave \"\"\n\
         maxmemory-policy noeviction\ndaemonize no\n",
        address.port(),
        directory.display()
    );
    let file = directory.join("redis.conf");
    write_secret(&file, settings.as_bytes())?;
    let mut command = Command::new("redis-server");
    command.arg(&file).current_dir(&directory);
    nodes.spawn("redis-server", &directory, command).map_err(|failure| {
        anyhow!("{failure} (is redis-server installed? `make up STORE=redis` installs it)")
    })?;
    let deadline = Instant::now() + START_TIME_MAX;
    while TcpStream::connect(address).is_err() {
        nodes.check()?;
        if Instant::now() > deadline {
            bail!("redis-server does not answer on {address}; see {}", directory.join("log").display());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(format!(
        "[storage]\nkind = \"redis\"\naddresses = [\"{address}\"]\npassword_file = \"../redis/password\"\n"
    ))
}
