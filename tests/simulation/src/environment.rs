//! The environment of a node: its clocks, random numbers, links and gossip.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::simulation::{BoxedFuture, CpuUsage, Environment, Pipe};
use muster_cluster::{Epoch, GossipReport, NodeId, Slot};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::commits::Commits;
use crate::cpu::{Cpu, Work};
use crate::external::SERVER_PORT;
use crate::network::{HostId, Network, OUTSIDE, Port};
use crate::rng::Rng;
use crate::sites::links::{SITE_PORT, Uplink};

/// The start of wall clocks: a day in 2026, in seconds since 1970.
const DAY: u64 = 1_790_000_000;
/// A node counts as dead when its gossip has not been renewed for this time.
const BEAT_TIME_MAX: Duration = Duration::from_millis(1_500);

thread_local! {
    /// The time that the wall clocks of this history have skipped.
    static SKIPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The part of it that the cluster time has skipped, too.
    static SKIPPED_CLUSTER_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// Chooses the values that replace time limits. `None`: the limits have their real values.
    static LIMITS_SEED: Cell<Option<u64>> = const { Cell::new(None) };
    /// Whether nodes skip sequence numbers, so that the windows of receivers overflow often.
    static SKIPS_NUMBERS: Cell<bool> = const { Cell::new(true) };
    /// The errors of single wall clocks, in seconds.
    static ERRORS: RefCell<BTreeMap<HostId, i64>> = const { RefCell::new(BTreeMap::new()) };
    /// The messages between nodes, if this history counts them.
    static RECEIVED: RefCell<Option<MessageKinds>> = const { RefCell::new(None) };
}

/// The number and the bytes of messages between nodes, by the name of their variant.
pub type MessageKinds = BTreeMap<&'static str, (usize, usize)>;

/// The messages that nodes have received since the last call. The first call starts the count.
#[cfg(test)]
pub fn take_received() -> MessageKinds {
    RECEIVED
        .replace(Some(MessageKinds::new()))
        .unwrap_or_default()
}

/// Advances all wall clocks. Stored data ages, and timers keep their delays.
pub fn skip(time: Duration) {
    SKIPPED.set(SKIPPED.get() + time);
}

/// Advances all wall clocks and the cluster time, so that the deadlines of entities pass. Running
/// timers keep their delays.
pub fn skip_with_deadlines(time: Duration) {
    skip(time);
    SKIPPED_CLUSTER_TIME.set(SKIPPED_CLUSTER_TIME.get() + time);
}

/// Sets the wall clock of a machine wrong by this number of seconds. Zero corrects the clock.
pub fn set_clock_error(place: HostId, seconds: i64) {
    ERRORS.with_borrow_mut(|errors| errors.insert(place, seconds));
}

/// Shortens the time limits of all nodes, each by a factor that depends on this seed.
/// `None` restores them.
pub fn shorten_time_limits(seed: Option<u64>) {
    LIMITS_SEED.set(seed);
}

/// Nodes number their messages as real ones do. Skipped numbers take memory at their receivers,
/// which would distort a measurement.
pub fn skip_no_numbers() {
    SKIPS_NUMBERS.set(false);
}

/// Resets the clocks and the time limits for a new history on this thread.
pub fn begin() {
    SKIPPED.set(Duration::ZERO);
    SKIPPED_CLUSTER_TIME.set(Duration::ZERO);
    ERRORS.with_borrow_mut(BTreeMap::clear);
    LIMITS_SEED.set(None);
    SKIPS_NUMBERS.set(true);
    RECEIVED.set(None);
}

/// An inaccurate clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    since: Instant,
    /// The speed, in thousandths.
    rate: u64,
    /// The difference between its wall clock and the true time.
    ahead: Duration,
}

impl Clock {
    /// A clock that starts at this instant.
    pub fn new(since: Instant, rate: u64, ahead: Duration) -> Self {
        Self { since, rate, ahead }
    }

    fn at(&self, now: Instant) -> Duration {
        let micros = u64::try_from((now - self.since).as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(micros * self.rate / 1_000) + Duration::from_secs(1_000)
    }
}

/// The gossip that one node has about another.
#[derive(Clone)]
struct Element {
    facts: GossipReport,
    beat: u64,
    at: Instant,
}

/// The gossip of all nodes.
#[derive(Clone, Default)]
pub struct GossipBoard(Arc<Mutex<BTreeMap<HostId, BTreeMap<HostId, Element>>>>);

impl GossipBoard {
    /// A node sends its own facts and everything it knows to all nodes that it reaches.
    fn tell(
        &self,
        from: HostId,
        mine: GossipReport,
        network: &Network,
    ) -> Vec<(HostId, GossipReport)> {
        let mut all = self.0.lock();
        let now = Instant::now();
        let own = all.entry(from).or_default();
        let beat = own.get(&from).map_or(1, |received| received.beat + 1);
        own.insert(
            from,
            Element {
                facts: mine,
                beat,
                at: now,
            },
        );
        let known = own.clone();
        for (place, other) in all.iter_mut().filter(|(place, _)| **place != from) {
            if network.passes(from, *place) {
                for (of, received) in &known {
                    if other
                        .get(of)
                        .is_none_or(|before| before.beat < received.beat)
                    {
                        other.insert(
                            *of,
                            Element {
                                at: now,
                                ..received.clone()
                            },
                        );
                    }
                }
            }
        }
        let alive = |received: Element| {
            let alive = now.saturating_duration_since(received.at) < BEAT_TIME_MAX;
            GossipReport {
                alive,
                ..received.facts
            }
        };
        known
            .into_iter()
            .map(|(of, received)| (of, alive(received)))
            .collect()
    }
}

/// The environment of one node.
pub struct NodeEnvironment {
    /// The node.
    pub place: HostId,
    /// The version of its records.
    pub version: u8,
    /// Its clocks.
    pub clock: Clock,
    /// Its processor.
    pub cpu: Cpu,
    /// Its random numbers.
    pub rng: Mutex<Rng>,
    /// The network.
    pub network: Network,
    /// The gossip of all nodes.
    pub gossip_board: GossipBoard,
    /// The commits of all nodes.
    pub commits: Commits,
    /// The writers of each slot in the store of this node.
    pub writers: Commits,
    /// The way to other sites, if the cluster is a site.
    pub uplink: Option<Uplink>,
}

/// The name of a node.
pub fn name(place: HostId) -> NodeId {
    NodeId::new(&format!("n{place}")).expect("short and simple")
}

/// The address for links to a node.
pub fn address(place: HostId) -> SocketAddr {
    let last = u8::try_from(place + 1).expect("few nodes");
    SocketAddr::from(([10, 0, 0, last], 5))
}

fn place(address: SocketAddr) -> HostId {
    match address.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]) - 1,
        std::net::IpAddr::V6(_) => OUTSIDE,
    }
}

impl Environment for NodeEnvironment {
    fn address(&self) -> SocketAddr {
        address(self.place)
    }

    fn now(&self) -> Duration {
        self.clock.at(self.cpu.now())
    }

    fn wall_clock(&self) -> Duration {
        let error = ERRORS.with_borrow(|errors| errors.get(&self.place).copied().unwrap_or(0));
        Duration::from_secs(DAY.saturating_add_signed(error))
            + SKIPPED.get()
            + self.clock.ahead
            + self.now()
    }

    fn cpu_usage(&self) -> CpuUsage {
        self.cpu.usage()
    }

    fn skipped_time(&self) -> Duration {
        SKIPPED_CLUSTER_TIME.get()
    }

    fn sequence_step(&self) -> u32 {
        if SKIPS_NUMBERS.get() {
            *self.rng.lock().pick(&[1, 1, 30, 100])
        } else {
            1
        }
    }

    fn time_limit(&self, limit: Duration) -> Duration {
        let Some(seed) = LIMITS_SEED.get() else {
            return limit;
        };
        limit / *Rng::new(seed ^ limit.as_millis() as u64).pick(&[1, 4, 20, 1_000])
    }

    fn random(&self) -> u64 {
        self.rng.lock().draw()
    }

    fn dial(&self, to: SocketAddr) -> BoxedFuture<io::Result<Box<dyn Pipe>>> {
        let network = self.network.clone();
        let from = self.place;
        let uplink = self.uplink.clone();
        Box::pin(async move {
            let end = match (to.port(), uplink) {
                (SERVER_PORT, _) => network.dial(from, OUTSIDE, Port::Servers).await?,
                (SITE_PORT, Some(uplink)) => uplink.dial(from, to).await?,
                _ => network.dial(from, place(to), Port::Links).await?,
            };
            Ok(Box::new(end) as Box<dyn Pipe>)
        })
    }

    fn accept(&self) -> BoxedFuture<Box<dyn Pipe>> {
        let network = self.network.clone();
        let at = self.place;
        Box::pin(async move { Box::new(network.accept(at, Port::Links).await) as Box<dyn Pipe> })
    }

    fn commits(&self, kind: &'static str, address: &str, epoch: Epoch) {
        self.commits.note(kind, address, self.place, epoch);
    }

    fn adopts(&self, kind: &'static str, address: &str) {
        self.commits.note_handover(kind, address, self.place);
        self.writers.note_handover(
            "slot",
            &Slot::of(address.as_bytes()).to_string(),
            self.place,
        );
    }

    fn counts_messages(&self) -> bool {
        RECEIVED.with_borrow(Option::is_some) || self.cpu.is_limited()
    }

    fn receives(&self, kind: &'static str, bytes: usize) {
        self.cpu.spend(Work::Message);
        RECEIVED.with_borrow_mut(|kinds| {
            let Some(kinds) = kinds else { return };
            let sum = kinds.entry(kind).or_default();
            *sum = (sum.0 + 1, sum.1 + bytes);
        });
    }

    fn gossip(&self, mine: GossipReport) -> Vec<(NodeId, GossipReport)> {
        let known = self.gossip_board.tell(self.place, mine, &self.network);
        known
            .into_iter()
            .map(|(of, facts)| (name(of), facts))
            .collect()
    }
}
