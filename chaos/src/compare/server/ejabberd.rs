//! Starts Debian's ejabberd with a private configuration and database: no shapers, the features that Muster has, and kernel poll. The
//! Erlang node has no name, so it does not conflict with an installed ejabberd.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use rusqlite::Connection;

use super::super::{DOMAIN, certificate};
use super::{Kind, RELAY, RELAY_SECRET, Server, ServerHandle, conference, free_ports, spawn, version, write};
use crate::measure::Processes;

/// Debian's tables for SQLite.
const SCHEMA: &str = "/usr/share/ejabberd/sql/lite.sql";

pub(super) fn start(kind: Kind, directory: &Path) -> anyhow::Result<Server> {
    let [plain, direct, component] = free_ports()?;
    let (public, key) = certificate::make(DOMAIN)?;
    let (pem, config, database) =
        (directory.join("both.pem"), directory.join("ejabberd.yml"), directory.join("database"));
    write(&pem, &format!("{public}{key}"))?;
    std::fs::create_dir_all(&database)?;
    let ports = [plain, direct, component].map(|address| address.port());
    write(&config, &(configuration(&pem, ports) + &archive(kind, directory)?))?;
    let mut command = Command::new("erl");
    command
        .args(["+K", "true", "+P", "250000", "-noinput", "-mnesia", "dir"])
        .arg(format!("\"{}\"", database.display()))
        .args(["-s", "ejabberd"])
        .env("ERL_LIBS", libraries())
        .env("ERL_MAX_PORTS", "32000")
        .env("HOME", directory)
        .env("EJABBERD_CONFIG_PATH", &config)
        .env("EJABBERD_LOG_PATH", directory.join("ejabberd.log"));
    let child = spawn(command, directory)?;
    Ok(Server {
        kind,
        version: format!("ejabberd {}", version("dpkg-query", &["-W", "-f", "${Version}", "ejabberd"])),
        component: Some((component, RELAY_SECRET.into())),
        plain: vec![plain],
        direct: vec![direct],
        websockets: vec![],
        processes: Processes::new(vec![child.id()]),
        stop: ServerHandle::Child(child),
    })
}

fn configuration(pem: &Path, [plain, direct, component]: [u16; 3]) -> String {
    format!(
        r#"loglevel: warning
hosts: ["{DOMAIN}"]
certfiles: ["{pem}"]
auth_method: internal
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
      mam: false
      max_users: 2000
  mod_offline: {{}}
  mod_ping: {{}}
  mod_private: {{}}
  mod_register:
    access: all
  mod_roster: {{}}
  mod_stream_mgmt: {{}}
  mod_time: {{}}
  mod_vcard: {{}}
  mod_version: {{}}
"#,
        pem = pem.display(),
        conference = conference(),
    )
}

/// Creates the database for message archives, and returns their settings. The list of modules comes last in the file.
fn archive(kind: Kind, directory: &Path) -> anyhow::Result<String> {
    if kind != Kind::EjabberdMam {
        return Ok(String::new());
    }
    let database = directory.join("archive.db");
    if !database.exists() {
        let schema = std::fs::read_to_string(SCHEMA).with_context(|| format!("{SCHEMA} cannot be read"))?;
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
