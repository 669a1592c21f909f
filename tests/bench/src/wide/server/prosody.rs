//! Prosody with its default store, whose files are written directly.

use std::fmt::Write as _;
use std::process::Command;

use data_encoding::HEXLOWER;

use super::Server;
use crate::certificate::{self, KeyKind};
use crate::compare::server::{ChildProcess, RELAY_SECRET, spawn, version, write};
use crate::wide::data::{AVATAR_ID, AVATAR_NODE, ITERATIONS, Keys, SALT, User};

/// A module that connects to the other server on the loopback address, without DNS.
const MOD_REMOTE: &str = r#"local resolver = require "prosody.net.resolvers.manual"
module:hook("s2sout-pre-connect", function (event)
  event.resolver = resolver.new({ { "tcp4", "127.0.0.1", module:get_option_number("remote_port"), {} } })
end)
"#;

pub(super) fn start(server: &mut Server) -> anyhow::Result<ChildProcess> {
    let directory = server.directory.clone();
    let config = directory.join("prosody.cfg.lua");
    if !config.exists() {
        let (public, key) = certificate::make(server.host.domain, KeyKind::P256)?;
        std::fs::create_dir(directory.join("data"))?;
        write(&directory.join("server.crt"), &public)?;
        write(&directory.join("server.key"), &key)?;
        write(&directory.join("mod_remote.lua"), MOD_REMOTE)?;
        write(&directory.join("groups"), "")?;
        write(&config, &configuration(server))?;
    }

    server.version = version("dpkg-query", &["-W", "-f", "Prosody ${Version}", "prosody"]);
    server.component.1 = RELAY_SECRET.into();
    let mut command = Command::new("prosody");
    command.args(["-F", "--config"]).arg(&config);
    spawn(command, &directory)
}

fn configuration(server: &Server) -> String {
    let ports = server.host.ports;
    format!(
        r#"run_as_root = true
data_path = "{directory}/data"
plugin_paths = {{ "{directory}" }}
pidfile = "{directory}/prosody.pid"
log = {{ error = "{directory}/prosody.log" }}
gc = {{ mode = "generational" }}
network_settings = {{ nagle = false }}
interfaces = {{ "127.0.0.1" }}
http_interfaces = {{ "127.0.0.1" }}
component_interfaces = {{ "127.0.0.1" }}
c2s_ports = {{ {plain} }}
c2s_direct_tls_ports = {{ {direct} }}
s2s_ports = {{ {s2s} }}
component_ports = {{ {component} }}
http_ports = {{ {http} }}
https_ports = {{ {upload} }}
remote_port = {remote}
ssl = {{ certificate = "{directory}/server.crt", key = "{directory}/server.key" }}
https_ssl = {{ certificate = "{directory}/server.crt", key = "{directory}/server.key" }}
http_default_host = "{domain}"
c2s_require_encryption = false
allow_unencrypted_plain_auth = true
s2s_secure_auth = false
authentication = "internal_hashed"
groups_file = "{directory}/groups"
archive_expires_after = "never"
muc_log_expires_after = "never"
storage_archive_item_limit = 10000000
pubsub_max_items = 1000000
modules_enabled = {{
  "blocklist", "bookmarks", "bosh", "carbons", "csi_simple", "dialback", "disco", "groups", "mam",
  "pep", "ping", "private", "remote", "roster", "saslauth", "smacks", "tls", "vcard4",
  "vcard_legacy", "websocket"
}}
VirtualHost "{domain}"
Component "conference.{domain}" "muc"
  modules_enabled = {{ "muc_mam" }}
  muc_room_cache_size = 1000000
Component "pubsub.{domain}" "pubsub"
  add_permissions = {{ ["prosody:registered"] = {{ "pubsub:create-node" }} }}
Component "upload.{domain}" "http_file_share"
  http_host = "{domain}"
  http_file_share_size_limit = 2000000000
Component "relay.{domain}"
  component_secret = "{RELAY_SECRET}"
"#,
        domain = server.host.domain,
        directory = server.directory.display(),
        remote = server.remote.ports.server(),
        plain = ports.plain(),
        direct = ports.direct(),
        s2s = ports.server(),
        component = ports.component(),
        upload = ports.upload(),
        http = ports.http(),
    )
}

pub(super) fn seed(server: &Server, users: &[User]) -> anyhow::Result<()> {
    let account = account(&Keys::sha1()?);
    let root = server.directory.join("data").join(server.host.domain);

    for user in users {
        let put = |store: &str, extension: &str, text: &str| {
            let directory = root.join(encoded(store));
            std::fs::create_dir_all(&directory)?;
            let name = format!("{}.{extension}", encoded(user.name()));
            write(&directory.join(name), text)
        };

        put("accounts", "dat", &account)?;
        if !user.contacts.is_empty() {
            put("roster", "dat", &roster(user))?;
        }
        if !user.archive.is_empty() {
            put("archive", "list", &archive(user)?)?;
        }
        if user.has_avatar {
            put("pep", "dat", &avatar_node())?;
            put(&format!("pep_{AVATAR_NODE}"), "list", &avatar_item(user))?;
        }
    }
    Ok(())
}

/// Replaces the groups. Prosody reads their file only at its start.
pub(super) fn add_group(server: &mut Server, name: &str, members: &[String]) -> anyhow::Result<()> {
    let text = format!("[{name}]\n{}\n", members.join("\n"));
    write(&server.directory.join("groups"), &text)?;
    server.launch()
}

/// The name of a file. The names of accounts here have no underscore, which only stores keep.
fn encoded(name: &str) -> String {
    let encode = |it: char| match it {
        'a'..='z' | '0'..='9' | '_' => it.to_string(),
        _ => format!("%{:02x}", u32::from(it)),
    };
    name.chars().map(encode).collect()
}

fn account(keys: &Keys) -> String {
    format!(
        "return {{ iteration_count = {ITERATIONS}, salt = '{SALT}', stored_key = '{}', server_key = '{}' }};",
        HEXLOWER.encode(&keys.stored),
        HEXLOWER.encode(&keys.server)
    )
}

fn roster(user: &User) -> String {
    let item = |contact| format!("['{contact}'] = {{ subscription = 'both', groups = {{}} }},\n");
    let items: String = user.contacts.iter().map(item).collect();
    format!("return {{ [false] = {{ version = 1, pending = {{}} }},\n{items}}};")
}

fn archive(user: &User) -> anyhow::Result<String> {
    let mut list = String::new();
    for message in &user.archive {
        let id = message.id();
        let peer = &message.peer;
        writeln!(
            list,
            "item({{ {{ '{}', name = 'body', attr = {{}} }}, name = 'message', \
             attr = {{ from = '{peer}/phone', to = '{}', type = 'chat', id = 'm{id}' }}, \
             key = '{id}', when = {}, with = '{peer}' }});",
            message.body,
            user.address,
            message.time.as_second()
        )?;
    }
    Ok(list)
}

fn avatar_node() -> String {
    format!(
        "return {{ ['{AVATAR_NODE}'] = {{ name = '{AVATAR_NODE}', config = {{}}, \
         subscribers = {{}}, affiliations = {{}} }} }};"
    )
}

fn avatar_item(user: &User) -> String {
    let owner = &user.address;
    format!(
        "item({{ {{ {{ name = 'info', attr = {{ bytes = '12345', id = '{AVATAR_ID}', type = 'image/png' }} }}, \
         name = 'metadata', attr = {{ xmlns = '{AVATAR_NODE}' }} }}, name = 'item', \
         attr = {{ xmlns = 'http://jabber.org/protocol/pubsub', id = '{AVATAR_ID}', publisher = '{owner}' }}, \
         key = '{AVATAR_ID}', when = 1700000000, with = '{owner}' }});\n"
    )
}
