//! The database server of a development cluster. Each function returns the `[storage]`
//! section of the nodes.

use anyhow::{Result, anyhow};

use super::files::write_secret;
use super::nodes::Nodes;
use super::plan::Plan;
use crate::postgres::{CONNECTIONS_MAX, Postgres};
use crate::random_secret;
use crate::redis::Redis;

const ROOT_ADVICE: &str = ". PostgreSQL does not run as root, and its user postgres may not be able to read this directory: \
                           choose another one, for example DIR=/var/tmp/muster";

pub(super) async fn start_postgres(plan: &Plan, nodes: &mut Nodes) -> Result<String> {
    let directory = plan.dir.join("postgres");
    let server = Postgres::at(&directory)?;
    let mut command = server.command()?;
    command.args(["-c", &format!("max_connections={CONNECTIONS_MAX}")]);
    if !server.data().join("PG_VERSION").is_file() {
        write_secret(&directory.join("password"), random_secret().as_bytes())?;
        let advice = if rustix::process::getuid().is_root() {
            ROOT_ADVICE
        } else {
            ""
        };
        server
            .create(&["-A", "scram-sha-256", "--pwfile=password"])
            .map_err(|error| anyhow!("{error}{advice}"))?;
    }
    nodes.spawn("postgres", &directory, command)?;
    nodes
        .wait_until_listening(server.address, &directory)
        .await?;
    let url = server.url();
    Ok(format!(
        "[storage]\nkind = \"postgres\"\nurl = \"{url}\"\npassword_file = \"../postgres/password\"\n"
    ))
}

pub(super) async fn start_redis(plan: &Plan, nodes: &mut Nodes) -> Result<String> {
    let directory = plan.dir.join("redis");
    let password = random_secret();
    let server = Redis::at(&directory, &format!("requirepass {password}"))?;
    write_secret(&directory.join("password"), password.as_bytes())?;
    nodes
        .spawn("redis-server", &directory, server.command())
        .map_err(|error| {
            anyhow!("{error} (is redis-server installed? `make up STORE=redis` installs it)")
        })?;
    let address = server.address;
    nodes.wait_until_listening(address, &directory).await?;
    Ok(format!(
        "[storage]\nkind = \"redis\"\naddresses = [\"{address}\"]\npassword_file = \"../redis/password\"\n"
    ))
}
