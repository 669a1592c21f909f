//! Gossip tells which other nodes exist, their load, and whether they seem alive. It proposes
//! changes and decides nothing. Only this file and its transport use chitchat.
//!
//! chitchat is a library that spreads each node's key-value pairs over UDP. `driver/gossiping.rs`
//! calls `publish` and `reports` four times a second.

mod encryption;
mod fanout;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use parking_lot::Mutex;
use tokio::net::UdpSocket;

pub(crate) use encryption::DatagramCipher;
use fanout::Fanout;

use crate::log_throttle::LogThrottle;
use crate::map::{HashMap, HashSet};
use crate::{Epoch, Fitness, GossipReport, Incarnation, Load, Member, NodeId};

/// How often a node gossips, each time with up to three others.
const INTERVAL: Duration = Duration::from_millis(250);
/// The phi value above which a node counts as dead: one to two seconds after its last heartbeat,
/// and more in large clusters.
const PHI_MAX: f64 = 8.0;
/// How long dead nodes are remembered.
const DEAD_NODE_RETENTION: Duration = Duration::from_secs(3600);

const ZONE: &str = "zone";
const ROLES: &str = "roles";
const LINK: &str = "link";
const VERSION: &str = "version";
const EPOCH: &str = "epoch";
const LOAD: &str = "load";
const MISSING: &str = "missing";
const FITNESS: &str = "fitness";
const REGISTER: &str = "register";

/// The gossip of one incarnation. Ends when dropped.
pub(crate) struct Gossip {
    handle: ChitchatHandle,
    fanout: Arc<Mutex<Fanout>>,
}

/// The parameters of gossip.
pub(crate) struct GossipConfig<'a> {
    /// This node.
    pub(crate) me: &'a Member,
    /// Its software's version.
    pub(crate) version: &'a str,
    /// The cluster's name.
    pub(crate) cluster: &'a str,
    /// The address at which others reach this node.
    pub(crate) advertise: SocketAddr,
    /// The socket, which was bound at the start of the process.
    pub(crate) socket: Arc<UdpSocket>,
    /// Encrypts and decrypts datagrams.
    pub(crate) cipher: DatagramCipher,
    /// Limits log lines about dropped datagrams.
    pub(crate) log_throttle: Arc<LogThrottle>,
}

/// The last report of each node, from its highest incarnation.
pub(crate) type NodeReports = HashMap<NodeId, GossipReport>;

impl Gossip {
    /// Begins to gossip with nodes that contact this one, or that it contacts.
    ///
    /// # Errors
    /// The transport failed to open.
    pub(crate) async fn start(setting: GossipConfig<'_>) -> std::io::Result<Gossip> {
        let me = setting.me;
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(me.node.as_str(), me.incarnation.0, setting.advertise),
            cluster_id: setting.cluster.to_owned(),
            gossip_interval: INTERVAL,
            listen_addr: setting.advertise,
            // chitchat would resolve their names only once a minute.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: PHI_MAX,
                // The default of five seconds would delay the first judgement of a new node.
                initial_interval: INTERVAL,
                dead_node_grace_period: DEAD_NODE_RETENTION,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: DEAD_NODE_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };

        let mut keys = vec![
            (ZONE.to_owned(), me.zone.clone()),
            (ROLES.to_owned(), me.roles.bits().to_string()),
            (VERSION.to_owned(), setting.version.to_owned()),
        ];
        keys.extend(me.link.map(|link| (LINK.to_owned(), link.to_string())));

        let transport =
            encryption::EncryptedSocket::new(setting.socket, setting.cipher, setting.log_throttle);
        let handle = spawn_chitchat(config, keys, &transport)
            .await
            .map_err(std::io::Error::other)?;

        Ok(Gossip {
            handle,
            fanout: transport.fanout,
        })
    }

    /// Adapts the number of exchanges to a cluster with so many members.
    pub(crate) fn set_members(&self, members: usize) {
        self.fanout.lock().members = members;
    }

    /// Contacts the node at that address now, unless a large cluster skips the exchange.
    pub(crate) fn contact(&self, address: SocketAddr) {
        // This fails only after gossip has ended.
        let _ = self.handle.gossip(address);
    }

    /// Reports this node's epoch, load, missing links and fitness to the others.
    ///
    /// `register` says whether this node reaches the view in the store. `fitness` says whether
    /// it can do its work.
    pub(crate) async fn publish(
        &self,
        epoch: Epoch,
        load: Load,
        missing: u16,
        register: bool,
        fitness: Fitness,
    ) {
        let fitness = serde_json::to_string(&fitness).expect("a fitness is a name");
        // The load changes all the time, so a large cluster publishes it less often.
        let is_load_due = self.fanout.lock().admits_load();

        self.handle
            .with_chitchat(|chitchat| {
                let state = chitchat.self_node_state();
                state.set(EPOCH, epoch);
                if is_load_due || state.get(LOAD).is_none() {
                    state.set(
                        LOAD,
                        serde_json::to_string(&load).expect("a load has only numbers and a name"),
                    );
                }
                state.set(MISSING, missing);
                state.set(REGISTER, register);
                state.set(FITNESS, &fitness);
            })
            .await;
    }

    /// The reports of all nodes, including this one.
    pub(crate) async fn reports(&self) -> NodeReports {
        self.handle
            .with_chitchat(|chitchat| {
                let mut facts = NodeReports::default();
                let alive: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
                for (id, state) in chitchat.node_states() {
                    let Ok(node) = NodeId::new(&id.node_id) else {
                        continue;
                    };
                    let incarnation = Incarnation(id.generation_id);
                    // Gossip still lists older incarnations of the same node.
                    if facts
                        .get(&node)
                        .is_none_or(|f: &GossipReport| f.incarnation < incarnation)
                    {
                        facts.insert(node, read(state, incarnation, alive.contains(id)));
                    }
                }
                facts
            })
            .await
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Parses the keys that a node has published. A missing or malformed key yields its default.
fn read(state: &NodeState, incarnation: Incarnation, alive: bool) -> GossipReport {
    GossipReport {
        alive,
        incarnation,
        version: state.get(VERSION).unwrap_or_default().to_owned(),
        epoch: state
            .get(EPOCH)
            .and_then(|e| e.parse().ok())
            .map(Epoch)
            .unwrap_or_default(),
        link: state.get(LINK).and_then(|l| l.parse().ok()),
        load: state
            .get(LOAD)
            .and_then(|l| serde_json::from_str(l).ok())
            .unwrap_or_default(),
        missing: state
            .get(MISSING)
            .and_then(|m| m.parse().ok())
            .unwrap_or_default(),
        register: state.get(REGISTER).and_then(|r| r.parse().ok()),
        fitness: state
            .get(FITNESS)
            .and_then(|f| serde_json::from_str(f).ok())
            .unwrap_or_default(),
    }
}
