//! ejabberd with all lasting data in PostgreSQL, which is filled with `COPY`.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context;

use super::{READY_TIME_MAX, Server};
use crate::certificate::{self, KeyKind};
use crate::compare::server::ejabberd::{POSTGRES_SCHEMA, SCHEDULERS, command};
use crate::compare::server::{ChildProcess, RELAY_SECRET, spawn, version, write};
use crate::wide::data::{AVATAR_ID, AVATAR_NODE, ITERATIONS, Keys, User, avatar};

pub(super) fn start(server: &mut Server) -> anyhow::Result<ChildProcess> {
    let directory = server.directory.clone();
    let pem = directory.join("both.pem");
    if !pem.exists() {
        let (public, key) = certificate::make(server.host.domain, KeyKind::P256)?;
        write(&pem, &format!("{public}{key}"))?;
        server
            .postgres()?
            .query(&format!("\\i {POSTGRES_SCHEMA}"))?;
    }
    write(
        &directory.join("ejabberd.yml"),
        &configuration(server, &pem)?,
    )?;

    server.version = version(
        "dpkg-query",
        &["-W", "-f", "ejabberd ${Version}", "ejabberd"],
    );
    server.component.1 = RELAY_SECRET.into();
    let marker = directory.join("started");
    let mark = format!("file:write_file(\"{}\", <<>>)", marker.display());
    let mut command = command(&directory, &directory);
    command.args(SCHEDULERS).args(["-eval", &mark]);
    let child = spawn(command, &directory)?;

    // ejabberd opens its ports before it has started its modules.
    muster_dev::retry(READY_TIME_MAX, || std::fs::remove_file(&marker))
        .with_context(|| format!("ejabberd does not start: see {}", directory.display()))?;
    Ok(child)
}

fn configuration(server: &Server, pem: &Path) -> anyhow::Result<String> {
    let ports = server.host.ports;
    Ok(format!(
        r#"loglevel: warning
hosts: ["{domain}"]
certfiles: ["{pem}"]
acme: {{auto: false}}
auth_method: sql
auth_password_format: scram
default_db: sql
sql_type: pgsql
sql_server: "127.0.0.1"
sql_port: {postgres}
sql_database: postgres
sql_username: muster
update_sql_schema: false
max_fsm_queue: 1000000
s2s_use_starttls: required
outgoing_s2s_port: {remote}
outgoing_s2s_families: [ipv4]
shaper: {{}}
shaper_rules:
  max_user_offline_messages: 1000000
listen:
  - {{ip: "127.0.0.1", port: {plain}, module: ejabberd_c2s, backlog: 128}}
  - {{ip: "127.0.0.1", port: {direct}, module: ejabberd_c2s, backlog: 128, tls: true}}
  - {{ip: "127.0.0.1", port: {s2s}, module: ejabberd_s2s_in}}
  - ip: "127.0.0.1"
    port: {component}
    module: ejabberd_service
    hosts: {{"relay.{domain}": {{password: "{RELAY_SECRET}"}}}}
  - ip: "127.0.0.1"
    port: {upload}
    module: ejabberd_http
    tls: true
    request_handlers: {{/upload: mod_http_upload}}
  - ip: "127.0.0.1"
    port: {http}
    module: ejabberd_http
    backlog: 128
    request_handlers: {{/xmpp-websocket: ejabberd_http_ws, /http-bind: mod_bosh}}
modules:
  mod_blocking: {{}}
  mod_bosh: {{}}
  mod_caps: {{}}
  mod_carboncopy: {{}}
  mod_client_state: {{}}
  mod_disco: {{}}
  mod_http_upload:
    put_url: "https://localhost:{upload}/upload"
    docroot: "{files}"
    access: all
    max_size: infinity
  mod_last: {{}}
  mod_mam: {{default: always, assume_mam_usage: true}}
  mod_muc:
    max_users: 2000
    max_user_conferences: 1000000
    max_rooms_discoitems: 1000000
    default_room_options: {{mam: true, max_users: 2000}}
  mod_offline: {{}}
  mod_ping: {{}}
  mod_privacy: {{}}
  mod_private: {{}}
  mod_pubsub:
    plugins: [flat, pep]
    max_items_node: 1000000
  mod_roster: {{versioning: true, store_current_id: true}}
  mod_s2s_dialback: {{}}
  mod_shared_roster: {{}}
  mod_stream_mgmt: {{}}
  mod_vcard: {{}}
  mod_vcard_xupdate: {{}}
"#,
        domain = server.host.domain,
        pem = pem.display(),
        files = server.directory.join("files").display(),
        postgres = server.postgres()?.address.port(),
        remote = server.remote.ports.server(),
        plain = ports.plain(),
        direct = ports.direct(),
        s2s = ports.server(),
        component = ports.component(),
        upload = ports.upload(),
        http = ports.http(),
    ))
}

pub(super) fn seed(server: &Server, users: &[User]) -> anyhow::Result<()> {
    let [salt, stored_key, server_key] = Keys::sha1()?.base64();
    let mut accounts = String::new();
    let mut contacts = String::new();
    let mut messages = String::new();
    let mut avatars = String::new();

    for user in users {
        let name = user.name();
        // The type 2 is SCRAM-SHA-1.
        writeln!(
            accounts,
            "{name}\t2\t{stored_key}\t{server_key}\t{salt}\t{ITERATIONS}"
        )?;
        for contact in &user.contacts {
            writeln!(contacts, "{name}\t{contact}\t\tB\tf\tN\t\tN\t\titem")?;
        }
        for message in &user.archive {
            writeln!(
                messages,
                "{name}\t{0}\t{1}/phone\t{1}\t{2}\t{3}\tchat\t\tm{0}",
                message.id(),
                message.peer,
                message.xml(user),
                message.body
            )?;
        }
        if user.has_avatar {
            writeln!(avatars, "{}", user.address)?;
        }
    }

    let script = format!(
        "COPY users (username, type, password, serverkey, salt, iterationcount) FROM stdin;
{accounts}\\.
COPY rosterusers (username, jid, nick, subscription, approved, ask, askmessage, server, subscribe, type) FROM stdin;
{contacts}\\.
COPY archive (username, timestamp, peer, bare_peer, xml, txt, kind, nick, origin_id) FROM stdin;
{messages}\\.
CREATE TEMPORARY TABLE owners (host text);
COPY owners FROM stdin;
{avatars}\\.
{}",
        insert_avatars()
    );
    execute(server, &script)
}

/// The statements that give an avatar to each account in the table `owners`.
fn insert_avatars() -> String {
    let nodes = "FROM pubsub_node JOIN owners USING (host)";
    format!(
        "INSERT INTO pubsub_node (host, node, plugin) SELECT host, '{AVATAR_NODE}', 'pep' FROM owners;
INSERT INTO pubsub_node_owner SELECT nodeid, host {nodes};
INSERT INTO pubsub_state (nodeid, jid, affiliation) SELECT nodeid, host, 'o' {nodes};
INSERT INTO pubsub_node_option SELECT nodeid, 'max_items', '1' {nodes};
INSERT INTO pubsub_item SELECT nodeid, '{AVATAR_ID}', host, '001700:000000:000000', '001700:000000:000000', $${}$$ {nodes};
",
        avatar(AVATAR_ID)
    )
}

pub(super) fn add_group(server: &Server, name: &str, members: &[String]) -> anyhow::Result<()> {
    let rows: String = members.iter().map(|it| format!("{it}\t{name}\n")).collect();
    let script = format!(
        "INSERT INTO sr_group (name, opts) VALUES ('{name}', '[{{displayed_groups,[<<\"{name}\">>]}}]');
COPY sr_user (jid, grp) FROM stdin;
{rows}\\.
ANALYZE sr_user;
"
    );
    execute(server, &script)
}

fn execute(server: &Server, script: &str) -> anyhow::Result<()> {
    // The user of PostgreSQL must be able to read the file.
    let postgres = server.postgres()?;
    let file = postgres.data().with_file_name("seed.sql");
    write(&file, &format!("\\set ON_ERROR_STOP on\n{script}"))?;
    postgres.query(&format!("\\i {}", file.display())).map(drop)
}
