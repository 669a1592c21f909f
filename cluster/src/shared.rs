//! State that the cluster's thread shares with the [`Cluster`](crate::Cluster) handle.
//!
//! `remotes` are the links to peers, and `reports` are their entries in gossip.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster_time::ClusterClock;
use crate::gossip::NodeReports;
use crate::health::{FitnessMeter, Health};
use crate::link::{Closures, Remotes};
use crate::share_steps::ShareSteps;
use crate::tls::Tls;
use crate::{
    Config, Conflict, Incarnation, LinkStatus, Liveness, Load, MemberStatus, NodeId, RoutingTable,
    StartError, State, Status, clock, incarnation_now,
};

/// The cluster's thread writes this state; all threads read it.
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) incarnation: AtomicU64,
    /// When this process counts as started.
    pub(crate) started: Incarnation,
    /// The cluster's name. Empty without a network.
    pub(crate) cluster: String,
    pub(crate) message_bytes_max: usize,
    pub(crate) table: ArcSwap<RoutingTable>,
    pub(crate) watch: watch::Sender<Arc<RoutingTable>>,
    pub(crate) liveness: watch::Sender<Liveness>,
    /// The reason for [`Liveness::Refused`].
    pub(crate) conflict: OnceLock<Conflict>,
    pub(crate) remotes: Arc<Remotes>,
    pub(crate) closures: Closures,
    pub(crate) tls: Arc<ArcSwap<Option<Tls>>>,
    pub(crate) reports: ArcSwap<NodeReports>,
    pub(crate) load: Mutex<Load>,
    pub(crate) meter: Mutex<FitnessMeter>,
    pub(crate) health: Mutex<Health>,
    pub(crate) steps: Mutex<ShareSteps>,
    pub(crate) ready: AtomicBool,
    pub(crate) is_register_up: AtomicBool,
    /// The time until which this node may act as an owner, in microseconds of [`crate::clock`]. The
    /// highest number means no limit.
    pub(crate) lease: AtomicU64,
    pub(crate) time: Arc<ClusterClock>,
    /// The number of links that this node lacks, for gossip.
    pub(crate) missing: AtomicU16,
    /// See [`crate::Cluster::grace`].
    pub(crate) grace_until: Mutex<Duration>,
}

impl Shared {
    /// # Errors
    /// The certificates cannot be used.
    pub(crate) fn new(config: &Config) -> Result<Shared, StartError> {
        let tls = config
            .network
            .as_ref()
            .map(|n| Tls::new(&n.tls, &config.node, &n.cluster_id))
            .transpose()?;
        let incarnation = config.incarnation.unwrap_or_else(incarnation_now);
        let nothing = Arc::new(RoutingTable::default());

        Ok(Shared {
            node: config.node.clone(),
            incarnation: AtomicU64::new(incarnation.0),
            started: config.started.unwrap_or(incarnation),
            cluster: config
                .network
                .as_ref()
                .map(|n| n.cluster_id.clone())
                .unwrap_or_default(),
            message_bytes_max: config.limits.message_bytes_max,
            table: ArcSwap::new(nothing.clone()),
            watch: watch::Sender::new(nothing),
            liveness: watch::Sender::new(Liveness::Member),
            conflict: OnceLock::new(),
            remotes: Arc::default(),
            closures: Closures::default(),
            tls: Arc::new(ArcSwap::from_pointee(tls)),
            reports: ArcSwap::default(),
            load: Mutex::default(),
            meter: Mutex::default(),
            health: Mutex::default(),
            steps: Mutex::new(ShareSteps::new(config.limits.handover_step_entities)),
            ready: AtomicBool::new(false),
            is_register_up: AtomicBool::new(false),
            // A single node has an unlimited lease.
            lease: AtomicU64::new(if config.network.is_none() {
                u64::MAX
            } else {
                0
            }),
            time: Arc::new(ClusterClock::new(clock::now())),
            missing: AtomicU16::new(0),
            grace_until: Mutex::default(),
        })
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    /// Whether the lease holds now. The call costs one atomic load on a single node, and a clock
    /// reading in a cluster.
    pub(crate) fn holds_lease(&self) -> bool {
        let until = self.lease.load(Ordering::Acquire);
        until == u64::MAX || clock::now().as_micros() < u128::from(until)
    }

    /// Publishes the end of the lease. A node with a valid lease may also use the cluster time.
    pub(crate) fn set_lease(&self, until: Duration) {
        if until > clock::now() {
            // Marks this node's cluster time as set. Pings of peers can then only move it forward.
            self.time.confirm();
        }
        let until = u64::try_from(until.as_micros()).unwrap_or(u64::MAX);
        self.lease.store(until, Ordering::Release);
    }

    /// Combines the view, the links and gossip into one entry for each member. Operators see the
    /// result, and the node uses it to compare its health with that of its peers.
    pub(crate) fn status(&self) -> Status {
        let table = self.table.load();
        let remotes = self.remotes.load();
        let facts = self.reports.load();
        let incarnation = self.incarnation();

        let members = table.view().members.iter().map(|member| {
            let remote = remotes.get(&member.incarnation);
            MemberStatus {
                member: member.clone(),
                link: match remote {
                    _ if member.incarnation == incarnation => LinkStatus::Own,
                    Some(remote) if remote.is_up() => LinkStatus::Up,
                    _ if member.state == State::Down => LinkStatus::Idle,
                    _ => LinkStatus::Lost,
                },
                // Stalled: the peer answers, but its link is closed because it passes no messages
                // or no large packets.
                is_link_stalled: remote.is_some_and(|r| r.is_stalled()),
                is_incompatible: remote.is_some_and(|r| r.is_incompatible()),
                rtt: remote.filter(|r| r.is_up()).and_then(|r| r.rtt()),
                outbox_bytes: remote.map(|r| r.outbox.bytes()).unwrap_or_default(),
                gossip: facts.get(&member.node).cloned(),
            }
        });

        Status {
            epoch: table.epoch(),
            me: self.node.clone(),
            incarnation,
            register: self.is_register_up.load(Ordering::Relaxed),
            members: members.collect(),
        }
    }
}

/// The addresses at which other nodes reach this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address of gossip (UDP).
    pub gossip: SocketAddr,
    /// The address of links (TCP).
    pub link: SocketAddr,
}
