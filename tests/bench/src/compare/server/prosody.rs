//! Prosody as Debian has it, with a configuration and a directory of its own: no limits,
//! the features that Muster has, and `nagle = false`, without which small rooms stall on
//! delayed acknowledgements.

use std::path::Path;
use std::process::Command;

use muster_testbed::measure::Processes;

use super::super::DOMAIN;
use super::{
    Kind, RELAY, RELAY_SECRET, Server, ServerHandle, conference, free_ports, spawn, version, write,
};
use crate::certificate::{self, KeyKind};

/// The further modules for real use. Archives are on by default.
const REAL_USE_MODULES: &str =
    r#""blocklist", "bookmarks", "csi_simple", "mam", "pep", "vcard4", "vcard_legacy""#;
/// The generational garbage collector of Lua 5.4, which is meant for a large heap.
const REAL_USE_SETTINGS: &str = r#"gc = { mode = "generational" }"#;

pub(super) fn start(kind: Kind, directory: &Path) -> anyhow::Result<Server> {
    let [plain, direct, component] = free_ports()?;
    let (public, key) = certificate::make(DOMAIN, KeyKind::P256)?;
    write(&directory.join("server.crt"), &public)?;
    write(&directory.join("server.key"), &key)?;
    let data = directory.join("data");
    std::fs::create_dir_all(&data)?;
    let (modules, settings, room_modules) = match kind {
        Kind::ProsodyMam => (r#""vcard", "mam""#, archive(directory), ""),
        Kind::ProsodyFiles => (REAL_USE_MODULES, REAL_USE_SETTINGS.into(), r#""muc_mam""#),
        _ => (r#""vcard""#, String::new(), ""),
    };
    let text = format!(
        r#"run_as_root = true
data_path = "{data}"
pidfile = "{directory}/prosody.pid"
log = {{ warn = "{directory}/prosody.log" }}
interfaces = {{ "127.0.0.1" }}
c2s_ports = {{ {plain} }}
component_ports = {{ {component} }}
c2s_direct_tls_ports = {{ {direct} }}
c2s_require_encryption = false
allow_unencrypted_plain_auth = true
authentication = "internal_hashed"
default_storage = "internal"
allow_registration = true
network_settings = {{ nagle = false }}
ssl = {{ certificate = "{directory}/server.crt", key = "{directory}/server.key" }}
modules_enabled = {{
  "roster", "saslauth", "tls", "disco", "carbons", "private", "smacks", "time", "version", "ping",
  "register", "posix", {modules}
}}
{settings}
modules_disabled = {{ "s2s" }}
VirtualHost "{DOMAIN}"
Component "{conference}" "muc"
  modules_enabled = {{ {room_modules} }}
Component "{RELAY}"
  component_secret = "{RELAY_SECRET}"
"#,
        data = data.display(),
        directory = directory.display(),
        plain = plain.port(),
        component = component.port(),
        direct = direct.port(),
        conference = conference(),
    );
    let config = directory.join("prosody.cfg.lua");
    write(&config, &text)?;
    let mut command = Command::new("prosody");
    command.args(["-F", "--config"]).arg(&config);
    let child = spawn(command, directory)?;
    Ok(Server {
        kind,
        version: format!(
            "Prosody {}",
            version("dpkg-query", &["-W", "-f", "${Version}", "prosody"])
        ),
        component: Some((component, RELAY_SECRET.into())),
        plain: vec![plain],
        starttls: vec![plain],
        direct: vec![direct],
        websockets: vec![],
        processes: Processes::new(vec![child.0.id()]),
        stop: ServerHandle::Children(vec![child]),
        database: None,
    })
}

/// The settings for message archives.
fn archive(directory: &Path) -> String {
    format!(
        r#"storage = {{ archive = "sql" }}
sql = {{ driver = "SQLite3", database = "{}" }}
default_archive_policy = true
archive_expires_after = "never"
max_archive_query_results = 100"#,
        directory.join("archive.db").display()
    )
}
