//! Clusters that are joined as sites, with the commands that an operator uses.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::status::SiteStatus;
use super::{Store, Testbed, TestbedConfig, Wan};
use crate::interrupt;

/// The names of the sites. The first one is the primary site.
pub const SITE_NAMES: [&str; 3] = ["london", "boston", "tokyo"];
/// The time limit for a new site to be known at all sites.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);
/// Under load an outbox is never empty. It has no backlog if its oldest entry is younger than this.
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// The settings of a cluster that is a site.
#[derive(Clone, Debug)]
pub struct SiteConfig {
    /// Its position in [`SITE_NAMES`].
    pub index: usize,
    /// The secret that all sites share.
    pub secret_file: PathBuf,
    /// The name of each other site, and the proxy that leads there.
    pub peers: Vec<(&'static str, SocketAddr)>,
}

/// The round trip between two sites: 80 ms between the first two, and 150 ms to the third.
#[must_use]
pub fn round_trip(one: usize, other: usize) -> Duration {
    Duration::from_millis(if one.max(other) == 1 { 80 } else { 150 })
}

impl TestbedConfig {
    /// The configuration of one site, in a directory below that of this configuration.
    ///
    /// # Errors
    /// The shared secret cannot be written.
    pub fn for_site(&self, index: usize, wan: &Wan) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&self.directory)?;
        let secret_file = std::fs::canonicalize(&self.directory)?.join("auth.secret");
        if !secret_file.exists() {
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&secret_file)?;
            file.write_all(
                data_encoding::HEXLOWER
                    .encode(&rand::random::<[u8; 32]>())
                    .as_bytes(),
            )?;
        }
        let others = (0..wan.sites()).filter(|other| *other != index);
        let peers = others
            .map(|other| (SITE_NAMES[other], wan.proxy(index, other)))
            .collect();
        let site = Some(SiteConfig {
            index,
            secret_file,
            peers,
        });
        Ok(Self {
            directory: self.directory.join(SITE_NAMES[index]),
            site,
            ..self.clone()
        })
    }

    /// The same configuration for a single node on SQLite.
    #[must_use]
    pub fn single_node(self) -> Self {
        Self {
            nodes: 1,
            spare: 0,
            store: Store::Sqlite,
            ..self
        }
    }
}

/// Makes the first running cluster the primary site, joins the others, and waits
/// until all links are up.
///
/// # Errors
/// A command fails, or a link does not come up.
pub fn join_sites(testbeds: &[Testbed], wan: &Wan) -> anyhow::Result<()> {
    let primary = &testbeds[0].nodes[0];
    for (index, testbed) in testbeds.iter().enumerate() {
        let listeners: Vec<_> = (0..testbed.nodes.len())
            .map(|node| testbed.layout.site(node))
            .collect();
        let addresses: Vec<_> = listeners
            .iter()
            .map(|address| format!("--address={address}"))
            .collect();
        wan.set_nodes(index, listeners);
        let mut words = vec![
            "site",
            if index == 0 { "init" } else { "add" },
            SITE_NAMES[index],
        ];
        words.extend(
            addresses
                .iter()
                .take(testbed.config.nodes)
                .map(String::as_str),
        );
        let output = primary.run(&words)?;
        if index > 0 {
            let token = output
                .lines()
                .last()
                .context("`muster site add` printed no token")?;
            testbed.nodes[0].run(&["site", "join", token.trim()])?;
        }
    }
    wait_until_linked(testbeds, JOIN_TIME_MAX)
}

/// Waits until [`why_not_linked`] finds no reason.
///
/// # Errors
/// The time limit has passed.
pub fn wait_until_linked(testbeds: &[Testbed], time_max: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + time_max;
    let all = testbeds.iter().collect::<Vec<_>>();
    while let Some(why) = why_not_linked(&all, IN_FLIGHT).or_else(|| why_registries_differ(&all)) {
        if Instant::now() > deadline {
            bail!(
                "the sites are not linked after {} s: {why}",
                time_max.as_secs()
            );
        }
        interrupt::sleep(Duration::from_millis(100))?;
    }
    Ok(())
}

/// Why not every running node has a link without a backlog to every other site, if that is so. A
/// busy machine needs a longer `in_flight`.
#[must_use]
pub fn why_not_linked(testbeds: &[&Testbed], in_flight: Duration) -> Option<String> {
    let mut nodes = testbeds
        .iter()
        .flat_map(|site| site.running().into_iter().map(move |node| (site, node)));
    nodes.find_map(|(site, node)| {
        let name = site.node_name(node);
        let sites = match site.nodes[node].observer.sites() {
            Ok(sites) if sites.len() == testbeds.len() => sites,
            Ok(sites) => return Some(format!("{name} knows {} sites", sites.len())),
            Err(error) => return Some(format!("{name} does not answer: {error}")),
        };
        sites.iter().filter(|peer| !peer.is_me).find_map(|peer| {
            if peer.link.as_deref() != Some("up") {
                return Some(format!(
                    "{name} has no link to {}: {:?} {:?}",
                    peer.name, peer.link, peer.reason
                ));
            }
            let entries = peer.backlog_entries.unwrap_or(u64::MAX);
            let is_old = peer
                .oldest_entry_seconds
                .is_none_or(|age| age > IN_FLIGHT.max(in_flight).as_secs_f64());
            (entries > 0 && is_old).then(|| {
                format!(
                    "{name} has a backlog for {}: {:?} entries",
                    peer.name, peer.backlog_entries
                )
            })
        })
    })
}

/// Why the home registries of the sites differ, if they do. It compares the numbers of accounts and
/// rooms of each home.
#[must_use]
pub fn why_registries_differ(testbeds: &[&Testbed]) -> Option<String> {
    let counts = |site: &SiteStatus| (site.name.clone(), site.accounts, site.rooms);
    let mut first: Option<(String, Vec<_>)> = None;
    for testbed in testbeds {
        for node in testbed.running() {
            let name = testbed.node_name(node);
            let Ok(sites) = testbed.nodes[node].observer.sites() else {
                return Some(format!("{name} does not answer"));
            };
            let own: Vec<_> = sites.iter().map(counts).collect();
            let (other, theirs) = first.get_or_insert_with(|| (name.clone(), own.clone()));
            if *theirs != own {
                return Some(format!(
                    "{name} counts the accounts and rooms {own:?}, and {other} {theirs:?}"
                ));
            }
        }
    }
    None
}
