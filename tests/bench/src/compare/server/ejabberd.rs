//! Starts Debian's ejabberd with a private configuration and database: no shapers, the features
//! that Muster has, and kernel poll. A single Erlang node has no name, and a cluster needs no port
//! mapper. So neither conflicts with an installed ejabberd.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use muster_dev::postgres::Postgres;
use muster_testbed::interrupt;
use muster_testbed::measure::Processes;
use muster_testbed::phones::population::phone;
use rusqlite::Connection;

use super::super::DOMAIN;
use super::{
    ChildProcess, Kind, READY_TIME_MAX, RELAY, RELAY_SECRET, Server, ServerHandle, conference,
    free_ports, spawn, version, write,
};
use crate::certificate::{self, KeyKind};
use crate::load::Population;

/// Debian's tables for SQLite and for PostgreSQL.
const SQLITE_SCHEMA: &str = "/usr/share/ejabberd/sql/lite.sql";
pub(crate) const POSTGRES_SCHEMA: &str = "/usr/share/ejabberd/sql/pg.sql";
/// One scheduler, because a node has at most one core. Idle schedulers sleep at once: by default
/// they spin, which counts as CPU time.
pub(crate) const SCHEDULERS: [&str; 8] = [
    "+S",
    "1",
    "+sbwt",
    "none",
    "+sbwtdcpu",
    "none",
    "+sbwtdio",
    "none",
];

/// The further modules for real use.
const REAL_USE_MODULES: &str = "  mod_blocking: {}
  mod_caps: {}
  mod_client_state: {}
  mod_last: {}
  mod_mam:
    default: always
    assume_mam_usage: true
  mod_privacy: {}
  mod_pubsub:
    plugins: [flat, pep]
  mod_vcard_xupdate: {}
";

/// Starts the nodes. Several nodes need a database.
pub(super) fn start(
    kind: Kind,
    directory: &Path,
    database: Option<&Postgres>,
    fresh: bool,
) -> anyhow::Result<Server> {
    let (public, key) = certificate::make(DOMAIN, KeyKind::P256)?;
    let pem = directory.join("both.pem");
    write(&pem, &format!("{public}{key}"))?;
    let more = match database {
        Some(database) => postgres(database, fresh)?,
        None => archive(kind, directory)?,
    };
    let [distribution] = free_ports()?;
    let mut children = Vec::new();
    let mut addresses = Vec::<[SocketAddr; 3]>::new();
    for number in 1..=kind.nodes() {
        let node = directory.join(format!("node-{number}"));
        let ports = free_ports()?;
        // With PostgreSQL, Mnesia has no lasting data. So each start forms a new cluster.
        if database.is_some() && node.exists() {
            std::fs::remove_dir_all(&node)?;
        }
        std::fs::create_dir_all(&node)?;
        write(
            &node.join("ejabberd.yml"),
            &(configuration(kind, &pem, ports.map(|address| address.port())) + &more),
        )?;
        let mut command = command(directory, &node);
        command.args(SCHEDULERS.iter().filter(|_| kind.is_for_real_use()));
        children.push(match kind.nodes() {
            1 => spawn(command, &node)?,
            _ => join(command, &node, number, distribution.port())?,
        });
        addresses.push(ports);
    }
    let all = |at: usize| addresses.iter().map(|ports| ports[at]).collect();
    Ok(Server {
        kind,
        version: format!(
            "ejabberd {}",
            version("dpkg-query", &["-W", "-f", "${Version}", "ejabberd"])
        ),
        component: addresses
            .first()
            .map(|ports| (ports[2], RELAY_SECRET.into())),
        plain: all(0),
        starttls: all(0),
        direct: all(1),
        websockets: vec![],
        processes: Processes::new(children.iter().map(|child| child.0.id()).collect()),
        stop: ServerHandle::Children(children),
        database: None,
    })
}

/// The command for the node with the directory `node`. All nodes read their cookie from `home`.
pub(crate) fn command(home: &Path, node: &Path) -> Command {
    let mut command = Command::new("erl");
    command
        .args(["+K", "true", "+P", "250000", "-noinput", "-mnesia", "dir"])
        .arg(format!("\"{}\"", node.join("database").display()))
        .args(["-s", "ejabberd"])
        .env("ERL_LIBS", libraries())
        .env("ERL_MAX_PORTS", "32000")
        .env("ERL_CRASH_DUMP", node.join("erl_crash.dump"))
        .env("HOME", home)
        .env("EJABBERD_CONFIG_PATH", node.join("ejabberd.yml"))
        .env("EJABBERD_LOG_PATH", node.join("ejabberd.log"));
    command
}

/// Starts node `number` of a cluster, counted from 1, and waits until the cluster has that many
/// nodes. Each node has its own loopback address, and all use `port` for their links.
fn join(mut command: Command, node: &Path, number: u8, port: u16) -> anyhow::Result<ChildProcess> {
    let marker = node.join("joined");
    let join = if number == 1 {
        ""
    } else {
        "ok = ejabberd_cluster:join('ejabberd@127.0.3.1'), "
    };
    let check = format!("{number} = length(ejabberd_cluster:get_nodes())");
    command
        .args([
            "-name",
            &format!("ejabberd@127.0.3.{number}"),
            "-start_epmd",
            "false",
        ])
        .args(["-erl_epmd_port", &port.to_string()])
        .args([
            "-kernel",
            "inet_dist_use_interface",
            &format!("{{127,0,3,{number}}}"),
        ])
        .args([
            "-eval",
            &format!(
                "{join}{check}, file:write_file(\"{}\", <<>>)",
                marker.display()
            ),
        ]);
    let mut child = spawn(command, node)?;
    // A node starts again when it joins.
    let deadline = Instant::now() + 2 * READY_TIME_MAX;
    while !marker.exists() {
        ensure!(
            child.0.try_wait()?.is_none() && Instant::now() < deadline,
            "a node does not join: see {}",
            node.display()
        );
        interrupt::sleep(Duration::from_millis(100))?;
    }
    Ok(child)
}

/// The common settings. The list of modules comes last, so further modules can follow.
fn configuration(kind: Kind, pem: &Path, [plain, direct, component]: [u16; 3]) -> String {
    let is_real_use = kind.is_for_real_use();
    format!(
        r#"loglevel: warning
hosts: ["{DOMAIN}"]
certfiles: ["{pem}"]
acme: {{auto: false}}
auth_password_format: scram
registration_timeout: infinity
listen:
  - port: {plain}
    ip: "127.0.0.1"
    module: ejabberd_c2s
    starttls: true
  - port: {direct}
    ip: "127.0.0.1"
    module: ejabberd_c2s
    tls: true
  - port: {component}
    ip: "127.0.0.1"
    module: ejabberd_service
    hosts:
      "{RELAY}":
        password: "{RELAY_SECRET}"
shaper: {{}}
modules:
  mod_adhoc: {{}}
  mod_carboncopy: {{}}
  mod_disco: {{}}
  mod_muc:
    host: "{conference}"
    max_users: 2000
    default_room_options:
      mam: {is_real_use}
      max_users: 2000
  mod_offline: {{}}
  mod_ping: {{}}
  mod_private: {{}}
  mod_register:
    access: all
  mod_roster:
    versioning: {is_real_use}
  mod_stream_mgmt: {{}}
  mod_time: {{}}
  mod_vcard: {{}}
  mod_version: {{}}
"#,
        pem = pem.display(),
        conference = conference(),
    )
}

/// Creates the tables in PostgreSQL, and returns the modules and settings for real use. All
/// lasting data is in SQL.
fn postgres(database: &Postgres, fresh: bool) -> anyhow::Result<String> {
    if fresh {
        database.query(&format!("\\i {POSTGRES_SCHEMA}"))?;
    }
    Ok(format!(
        "{REAL_USE_MODULES}auth_method: sql\ndefault_db: sql\nsql_type: pgsql\nsql_server: \"127.0.0.1\"\nsql_port: {}\n\
         sql_database: postgres\nsql_username: muster\n",
        database.address.port()
    ))
}

/// Inserts the rosters of users who have not logged in yet. The statement is written to a
/// file in `directory`.
pub(super) fn add_contacts(
    database: &Postgres,
    population: &Population,
    directory: &Path,
) -> anyhow::Result<()> {
    let file = directory.join("contacts.sql");
    let row = |user, contact| {
        format!(
            "('{}', '{}', '', 'B', false, 'N', '', 'N', '', 'item')",
            population.account(phone(user)).name,
            population.address(contact)
        )
    };
    let rows_of = |user| {
        population
            .contacts(user)
            .into_iter()
            .map(move |contact| row(user, contact))
    };
    let rows: Vec<_> = (0..population.persons()).flat_map(rows_of).collect();
    let columns =
        "username, jid, nick, subscription, approved, ask, askmessage, server, subscribe, type";
    write(
        &file,
        &format!(
            "INSERT INTO rosterusers ({columns}) VALUES {}; ANALYZE rosterusers;",
            rows.join(",")
        ),
    )?;
    database.query(&format!("\\i {}", file.display()))?;
    Ok(())
}

/// Creates the database for message archives, and returns their module and settings.
fn archive(kind: Kind, directory: &Path) -> anyhow::Result<String> {
    if kind != Kind::EjabberdMam {
        return Ok(String::new());
    }
    let database = directory.join("archive.db");
    if !database.exists() {
        let schema = std::fs::read_to_string(SQLITE_SCHEMA)
            .with_context(|| format!("{SQLITE_SCHEMA} cannot be read"))?;
        Connection::open(&database)?.execute_batch(&schema)?;
    }
    let database = database.display();
    Ok(format!(
        "  mod_mam:\n    db_type: sql\n    default: always\nsql_type: sqlite\nsql_database: \"{database}\"\n"
    ))
}

/// Where Debian keeps Erlang libraries that hold C code.
fn libraries() -> String {
    format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH)
}
