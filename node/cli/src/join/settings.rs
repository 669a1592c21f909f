//! Derives the configuration of a new node from that of a running one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use muster_config::{WrittenSettings, host_name};
use muster_fleet::join::Offer;
use serde_json::json;

use super::Join;
use crate::first_node::{FILES, listen_address};
use crate::init::data_directory;
use crate::{Failure, to_failure};

/// The name of the configuration file.
pub(super) const FILE: &str = "muster.toml";
/// The keys that describe one machine, and that a new node does not inherit.
const OWN_KEYS: [&str; 6] = [
    "node.zone",
    "node.roles",
    "node.weight",
    "node.threads",
    "admin.cluster_directory",
    "cluster.members_file",
];

/// The facts about this machine.
pub(super) struct Machine<'a> {
    pub(super) options: &'a Join,
    /// The absolute directory of the configuration.
    pub(super) directory: PathBuf,
    pub(super) advertise: IpAddr,
    /// Whether the answering node runs on this machine.
    pub(super) has_other_node: bool,
}

/// The configuration of the new node.
pub(super) struct NodeSettings {
    pub(super) settings: WrittenSettings,
    /// The names of copied files, each with its path on the answering node.
    pub(super) copies: BTreeMap<String, String>,
}

impl NodeSettings {
    pub(super) fn new(
        mut settings: WrittenSettings,
        offer: &Offer,
        machine: &Machine<'_>,
    ) -> Result<Self, Failure> {
        let options = machine.options;
        let given = |key| {
            options
                .set
                .iter()
                .rev()
                .find(|(name, _)| name == key)
                .and_then(|(_, value)| value.as_str())
        };
        let data = given("node.data").unwrap_or(data_directory(&machine.directory));
        for key in OWN_KEYS {
            drop(settings.remove(key));
        }
        settings.set("node.id", options.name.clone().unwrap_or_else(host_name));
        settings.set("node.data", data);
        if let Some(zone) = &options.zone {
            settings.set("node.zone", zone.as_str());
        }
        if !options.roles.is_empty() {
            settings.set("node.roles", json!(options.roles));
        }
        if machine.has_other_node && settings.value("admin.socket").is_some() {
            settings.set("admin.socket", format!("{data}/admin.socket"));
        }
        settings.set("cluster.advertise", machine.advertise.to_string());
        settings.set("cluster.seeds", json!(offer.seeds));
        for (key, file) in FILES {
            settings.set(&format!("cluster.{key}"), format!("{data}/{file}"));
        }
        let mut copies = BTreeMap::new();
        for (key, source) in settings
            .files()
            .into_iter()
            .filter(|(key, _)| !options.sets(key))
        {
            settings.set(&key, copy_name(&mut copies, source));
        }
        let mut node = Self { settings, copies };
        node.move_listeners(machine)?;
        for (key, value) in &options.set {
            if !node.settings.set(key, value.clone()) {
                return Err(to_failure(format!(
                    "--set {key}: write SECTION.KEY, or LIST.INDEX.KEY for an existing entry"
                )));
            }
        }
        Ok(node)
    }

    /// Replaces the addresses of the other machine by that of this one, and adds the
    /// offset to all ports.
    fn move_listeners(&mut self, machine: &Machine<'_>) -> Result<(), Failure> {
        for (index, (kind, address)) in self.listeners().into_iter().enumerate() {
            let is_own = !address.ip().is_loopback() && !machine.has_other_node
                || ["link", "gossip"].contains(&&*kind);
            let ip = if is_own && !address.ip().is_unspecified() {
                listen_address(machine.advertise)
            } else {
                address.ip()
            };
            let port = address.port().checked_add(machine.options.port_offset);
            let port = port.ok_or_else(|| {
                to_failure(format!(
                    "--port-offset moves port {} above 65535",
                    address.port()
                ))
            })?;
            self.settings.set(
                &format!("listener.{index}.address"),
                SocketAddr::new(ip, port).to_string(),
            );
        }
        Ok(())
    }

    /// The kind and the address of each listener.
    pub(super) fn listeners(&self) -> Vec<(String, SocketAddr)> {
        let listener = |index: usize| {
            let text = |key: &str| self.settings.text(&format!("listener.{index}.{key}"));
            Some((
                text("kind").unwrap_or("client").to_owned(),
                text("address")?.parse().ok()?,
            ))
        };
        (0..).map_while(listener).collect()
    }

    pub(super) fn name(&self) -> &str {
        self.settings.text("node.id").unwrap_or_default()
    }

    pub(super) fn data(&self, machine: &Machine<'_>) -> PathBuf {
        machine
            .directory
            .join(self.settings.text("node.data").unwrap_or_default())
    }

    /// The text of the configuration file.
    pub(super) fn text(&self, source: &str) -> Result<String, Failure> {
        let keys = self.settings.to_toml().map_err(to_failure)?;
        Ok(format!(
            "# Written by `muster join`, from the settings of {source}. `muster check` finds errors.\n\
             # This file has the keys of this node. `muster config` shows and changes those of the cluster.\n\n{keys}"
        ))
    }
}

/// The name of the copy of a file: its own name, with a number in front if another
/// file has that name.
fn copy_name(copies: &mut BTreeMap<String, String>, source: String) -> String {
    let own = Path::new(&source)
        .file_name()
        .unwrap_or("file".as_ref())
        .to_string_lossy()
        .into_owned();
    let is_free = |name: &String| {
        ![FILE, "data"].contains(&name.as_str())
            && copies.get(name).is_none_or(|other| *other == source)
    };
    let name = std::iter::once(own.clone())
        .chain((2..).map(|number| format!("{number}-{own}")))
        .find(is_free)
        .unwrap_or_default();
    copies.insert(name.clone(), source);
    name
}
