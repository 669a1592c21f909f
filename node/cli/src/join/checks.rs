//! The checks that a machine passes before it uses up its token. Each problem names its fix.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::time::Duration;

use muster_actors::storage::{Config as Storage, Kind};
use muster_config::Config;
use muster_fleet::join::Offer;
use serde::Deserialize;

use super::settings::{FILE, Machine, NodeSettings};
use crate::first_node::store_servers;

/// The timeout for a connection to a server of the store.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

/// All problems that would keep the node from working on this machine.
pub(super) fn problems(node: &NodeSettings, offer: &Offer, machine: &Machine<'_>) -> Vec<String> {
    let mut problems = options(node, machine);
    problems.extend(ports(node));
    problems.extend(
        ["storage", "storage.archive"]
            .into_iter()
            .filter_map(|key| store(node, key, offer, machine)),
    );
    problems.extend(uploads(node, offer, machine));
    problems
}

/// The errors in the keys that the options have set. Other keys name files that do not exist yet.
fn options(node: &NodeSettings, machine: &Machine<'_>) -> Vec<String> {
    let parsed = Config::parse(
        &machine.directory.join(FILE),
        &node.text("").unwrap_or_default(),
        &[],
    );
    let is_given = |key: &str| {
        let is_section = |(name, _): &(String, _)| name.split('.').next() == Some(key);
        key.starts_with("node.")
            || machine.options.sets(key)
            || machine.options.set.iter().any(is_section)
    };
    let issues = parsed
        .err()
        .into_iter()
        .flat_map(|error| error.issues)
        .filter(|issue| is_given(&issue.key));
    issues
        .map(|issue| format!("{} ({})", issue.message, issue.fix))
        .collect()
}

fn ports(node: &NodeSettings) -> Option<String> {
    let is_used = |(kind, address): &(String, SocketAddr)| {
        let bound = if kind == "gossip" {
            UdpSocket::bind(address).map(drop)
        } else {
            TcpListener::bind(address).map(drop)
        };
        // The service may have a privilege for low ports that this process lacks.
        bound.is_err_and(|error| error.kind() != ErrorKind::PermissionDenied)
    };
    let used: Vec<_> = node
        .listeners()
        .into_iter()
        .filter(is_used)
        .map(|(_, address)| address.to_string())
        .collect();
    (!used.is_empty()).then(|| {
        format!(
            "these addresses are in use or do not exist: {}. Stop the program that uses them. For a second node on one \
             machine, add --port-offset 100",
            used.join(", ")
        )
    })
}

/// Checks the store of a section.
fn store(
    node: &NodeSettings,
    section: &str,
    offer: &Offer,
    machine: &Machine<'_>,
) -> Option<String> {
    let storage = match node.settings.value(section) {
        Some(keys) => Storage::deserialize(keys).ok()?,
        None => (section == "storage").then(Storage::default)?,
    };
    let other = &offer.node;
    let servers = store_servers(&storage);
    let addresses: Vec<_> = servers
        .iter()
        .filter_map(|server| server.to_socket_addrs().ok())
        .flatten()
        .collect();
    let key = format!(
        "{section}.{}",
        if storage.kind == Kind::Redis {
            "addresses"
        } else {
            "url"
        }
    );
    let is_local = servers.is_empty()
        || !addresses.is_empty() && addresses.iter().all(|at| at.ip().is_loopback());
    if matches!(storage.kind, Kind::Sqlite | Kind::Memory) {
        return (!machine.has_other_node).then(|| {
            format!(
                "[{section}] of {other} is SQLite, which only one machine can use. Several machines need PostgreSQL or \
                 Redis. `muster backup` and `muster restore` move the data: see docs/backup.md"
            )
        });
    }
    if is_local && !machine.has_other_node && !machine.options.sets(&key) {
        return Some(format!(
            "{key} of {other} names its own machine (a loopback address or a Unix socket). Let the store listen on an \
             address that all machines reach, and write that address into the configuration of {other}. If this machine \
             has another address for the same store, add --set {key}=VALUE"
        ));
    }
    let is_reached = addresses
        .iter()
        .any(|address| TcpStream::connect_timeout(address, CONNECT_TIME_MAX).is_ok());
    (!is_reached && !servers.is_empty()).then(|| {
        format!(
            "this machine does not reach the store at {}. Check DNS, the firewall, and the address on which the store listens",
            servers.join(", ")
        )
    })
}

/// Checks that both machines see the same directory of uploads.
fn uploads(node: &NodeSettings, offer: &Offer, machine: &Machine<'_>) -> Option<String> {
    let marker = offer
        .upload_marker
        .as_ref()
        .filter(|_| node.settings.text("upload.store") == Some("directory"))?;
    let directory = machine.directory.join(
        node.settings
            .text("upload.directory")
            .map(Path::new)
            .or(marker.parent())?,
    );
    (!directory.join(marker.file_name()?).exists()).then(|| {
        format!(
            "{other} keeps uploaded files in a directory that this machine does not see at {}, so downloads would fail. \
             Mount that directory here, and add --set upload.directory=DIR if its path differs. Or change [upload] of \
             {other} to S3: see docs/files.md",
            directory.display(),
            other = offer.node
        )
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;
    use crate::{Cli, Command};

    /// The configuration and the problems of another machine than that of the answering node.
    fn join(storage: serde_json::Value, options: &str) -> (String, String) {
        let words = ["muster", "join", "token", "--name=b"]
            .into_iter()
            .chain(options.split_whitespace());
        let Command::Join(options) = Cli::parse_from(words).command else {
            unreachable!()
        };
        let listener = |kind, address| json!({ "kind": kind, "address": address });
        let settings = json!({
            "node": { "id": "a", "zone": "east", "drain_delay_seconds": 5 },
            "storage": storage,
            "tls": { "certificate": "/a/tls.pem", "key": "/b/tls.pem" },
            "listener": [listener("client", "192.0.2.1:5222"), listener("http", "127.0.0.1:5280"), listener("link", "0.0.0.0:5270")],
        });
        let settings = serde_json::from_value(settings).unwrap();
        let offer = Offer {
            node: "a".into(),
            settings,
            seeds: Vec::new(),
            upload_marker: None,
        };
        let machine = Machine {
            options: &options,
            directory: "/etc/muster".into(),
            advertise: [127, 0, 0, 2].into(),
            has_other_node: false,
        };
        let node = NodeSettings::new(offer.settings.clone(), &offer, &machine).unwrap();
        (
            node.text("a").unwrap(),
            store(&node, "storage", &offer, &machine).unwrap_or_default(),
        )
    }

    #[test]
    fn a_node_inherits_no_address_zone_or_path() {
        let (text, _) = join(
            json!({}),
            "--roles=edge --port-offset=100 --set node.weight=0",
        );
        for expected in [
            "127.0.0.2:5322",
            "127.0.0.1:5380",
            "0.0.0.0:5370",
            "\"tls.pem\"",
            "\"2-tls.pem\"",
            "weight = 0",
            "[\"edge\"]",
            "seconds = 5",
            "/var/lib/muster/cluster/",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert!(!text.contains("east"), "{text}");
    }

    #[test]
    fn a_store_of_another_machine_is_refused_with_its_fix() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("postgres://muster@{}/muster", server.local_addr().unwrap());
        let postgres = json!({ "kind": "postgres", "url": url });
        let option = format!("--set storage.url={url}");
        assert!(join(json!({}), "").1.contains("is SQLite"));
        assert!(
            join(json!({ "kind": "redis" }), "")
                .1
                .contains("--set storage.addresses=")
        );
        assert!(
            join(postgres.clone(), "")
                .1
                .contains("names its own machine")
        );
        assert_eq!(join(postgres.clone(), &option).1, "");
        drop(server);
        assert!(
            join(postgres, &option)
                .1
                .contains("does not reach the store")
        );
    }
}
