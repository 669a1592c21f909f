//! The directory of a development cluster: authorities, certificates, keys and
//! configuration of each node.

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Result, anyhow};
use toml::{Table, Value};

use super::plan::{NodePlan, Plan};
use super::server::Server;
use super::{certificates, components, sites};
use crate::random_secret;

/// Makes directories, certificates and keys.
pub(super) fn create_files(server: &dyn Server, plan: &Plan) -> Result<()> {
    for directory in plan.nodes.iter().map(|node| node.directory.join("data")) {
        std::fs::create_dir_all(&directory)
            .map_err(|error| anyhow!("{}: {error}", directory.display()))?;
    }
    certificates::create(server, plan)?;
    components::create(plan)?;
    let of_sites = plan.has_sites().then(|| plan.root.join("auth.secret"));
    for key in of_sites
        .into_iter()
        .chain([plan.dir.join("cluster.key")])
        .filter(|key| !key.is_file())
    {
        write_secret(&key, random_secret().as_bytes())?;
    }
    Ok(())
}

/// Writes a file that only this user can read.
pub(crate) fn write_secret(path: &Path, content: &[u8]) -> Result<()> {
    write(path, content, 0o600)
}

/// Writes a file that everybody can read.
pub(super) fn write_public(path: &Path, content: &[u8]) -> Result<()> {
    write(path, content, 0o644)
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    // The mode applies only to a new file, so an existing file is removed first.
    let _ = std::fs::remove_file(path);
    let opened = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    opened
        .and_then(|mut file| file.write_all(content))
        .map_err(|error| anyhow!("{} cannot be written: {error}", path.display()))
}

/// Writes a node's configuration and returns its path. `storage` has the tables of the store and of
/// the LDAP directory.
pub(super) fn configure(plan: &Plan, node: &NodePlan, storage: &str) -> Result<std::path::PathBuf> {
    let seeds: Vec<_> = plan
        .nodes
        .iter()
        .map(|node| format!("\"{}\"", node.gossip))
        .collect();
    let domain = &plan.domain;
    let rate_limited = plan.rate_limited;
    let mut text = format!(
        "# Written by `muster up` at each start: changes are lost. muster.toml at the root of the sources shows every key.\n\
         [node]\nid = \"{}\"\ndata = \"data\"\ndrain_seconds_max = 10\n\n\
         [[domain]]\nname = \"{domain}\"\nadmins = [\"admin@{domain}\"]\n\
         invitations = \"users\"\nweb_url = \"http://localhost:{}\"\n",
        node.id,
        node.http.port()
    );
    if !rate_limited {
        // Load tests use short passwords.
        text.push_str("password_chars_min = 1\n");
    }
    for name in &plan.components {
        let _ = write!(
            text,
            "\n[[component]]\nname = \"{name}\"\nsecret_file = \"{}/{}\"\n",
            plan.path_to_root(),
            components::file(name)
        );
    }
    for (name, address) in &plan.peers {
        let _ = write!(
            text,
            "\n[[peer]]\nname = \"{name}\"\naddress = \"{address}\"\n"
        );
    }
    let mut listener = |kind: &str, address, more: &str| {
        let _ = write!(
            text,
            "\n[[listener]]\nkind = \"{kind}\"\naddress = \"{address}\"\n{more}"
        );
    };
    listener(
        "client",
        node.starttls,
        &format!("tls = \"starttls\"\nrate_limited = {rate_limited}\n"),
    );
    listener(
        "client",
        node.direct,
        &format!("tls = \"direct\"\nrate_limited = {rate_limited}\n"),
    );
    if plan.plaintext {
        listener(
            "client",
            node.plain,
            &format!("tls = \"none\"\nrate_limited = {rate_limited}\n"),
        );
    }
    listener(
        "component",
        node.component,
        &format!("rate_limited = {rate_limited}\n"),
    );
    listener(
        "server",
        node.server,
        &format!("rate_limited = {rate_limited}\n"),
    );
    listener(
        "http",
        node.http,
        &format!(
            "rate_limited = {rate_limited}\n{}",
            http_settings(plan, node)
        ),
    );
    listener("upload", plan.upload, "");
    listener("link", node.link, "");
    listener("gossip", node.gossip, "");
    let _ = write!(
        text,
        "\n[upload]\nstore = \"directory\"\ndirectory = \"../files\"\nurl = \"https://localhost:{}\"\n\n\
         [admin]\nadmins = [\"admin@{domain}\"]\ncluster_directory = \"..\"\n\n\
         [tls]\ncertificate = \"../server.pem\"\nkey = \"../server.key\"\n\n\
         [cluster]\nname = \"{domain}\"\nkey_file = \"../cluster.key\"\nca = \"../cluster-ca.pem\"\n\
         ca_key = \"../cluster-ca.key\"\ncertificate = \"link.pem\"\nkey = \"link.key\"\nseeds = [{}]\n\n{storage}\n{}",
        plan.upload.port(),
        seeds.join(", "),
        sites::settings(plan, node.site),
    );
    let path = node.directory.join("muster.toml");
    write_public(
        &path,
        with_settings(&text, &plan.settings, domain)?.as_bytes(),
    )?;
    Ok(path)
}

/// Adds the operator's settings to a configuration. The text keeps its form unless both
/// have the same table.
fn with_settings(text: &str, settings: &str, domain: &str) -> Result<String> {
    let appended = format!("{text}\n{settings}");
    let is_first = |entry: &&Value| {
        entry
            .get("name")
            .is_none_or(|name| name.as_str() == Some(domain))
    };
    let has_one_first = |all: Table| {
        all["domain"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(is_first)
            .count()
            == 1
    };
    // Keys before the first header would become part of the last table.
    let first = settings
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'));
    if first.is_none_or(|line| line.starts_with('[')) && appended.parse().is_ok_and(has_one_first) {
        return Ok(appended);
    }
    let mut all = Value::Table(text.parse()?);
    merge(
        "",
        &mut all,
        Value::Table(
            settings
                .parse()
                .map_err(|error| anyhow!("--settings: {error}"))?,
        ),
    );
    Ok(format!(
        "{}\n{}",
        text.lines().next().unwrap_or_default(),
        toml::to_string(&all)?
    ))
}

/// Merges tables by their keys, and entries by their names. A domain without a
/// name is the first one.
fn merge(key: &str, old: &mut Value, new: Value) {
    match (old, new) {
        (Value::Table(old), Value::Table(new)) => {
            for (key, value) in new {
                merge(&key, old.entry(&key).or_insert(false.into()), value);
            }
        }
        (Value::Array(old), new @ Value::Table(_)) => {
            let is_same = |entry: &&mut Value| {
                new.get("name")
                    .map_or(key == "domain", |name| entry.get("name") == Some(name))
            };
            match old.iter_mut().find(is_same) {
                Some(entry) => merge(key, entry, new),
                None => old.push(new),
            }
        }
        (old @ Value::Array(_), Value::Array(new)) if new.iter().any(Value::is_table) => {
            for entry in new {
                merge(key, old, entry);
            }
        }
        (old, new) => *old = new,
    }
}

/// The services of a node's HTTP listener, and the other nodes. A browser can know those by
/// name or by address.
fn http_settings(plan: &Plan, node: &NodePlan) -> String {
    let others = || {
        plan.nodes
            .iter()
            .filter(|other| other.id != node.id)
            .map(|other| other.http)
    };
    let websockets: Vec<_> = others()
        .map(|http| format!("ws://localhost:{}/xmpp-websocket", http.port()))
        .collect();
    let origins: Vec<_> = others().map(|http| format!("http://{http}")).collect();
    let serves = [
        "chat",
        "websocket",
        "bosh",
        "manual",
        "admin",
        "dashboard",
        "metrics",
        "health",
    ];
    format!("serves = {serves:?}\nwebsockets = {websockets:?}\norigins = {origins:?}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_can_repeat_any_table() {
        let own = "# head\n[[domain]]\nname = 'a'\n[admin]\nadmins = ['x']\nviewers = ['x']\n";
        let expected =
            "domain = [{ name = 'a', search = true }]\nadmin = { admins = ['y'], viewers = ['x'] }";
        for domain in [
            "domain.",
            "[domain]\n",
            "[[domain]]\n",
            "[[domain]]\nname = 'a'\n",
        ] {
            let merged = with_settings(
                own,
                &format!("{domain}search = true\n[admin]\nadmins = ['y']"),
                "a",
            );
            assert_eq!(merged.unwrap().parse::<Table>(), expected.parse());
        }
    }
}
