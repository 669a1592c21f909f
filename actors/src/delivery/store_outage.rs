//! The states of the write queues of all nodes.
//!
//! During an outage of the store, messages are delivered but stay unconfirmed. Nodes report the
//! states of their queues to each other, so that no node assumes that these messages are lost.
//!
//! During an outage a socket may *read ahead* beyond its window (`connection/unacked_events.rs`),
//! so that its client can go on sending.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use muster_cluster::Incarnation;
use muster_cluster::map::HashMap;
use muster_proto::write_queue::QueueState;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How long the report of another node is valid. A node repeats its report twice a second.
const REPORT_TIME_MAX: Duration = Duration::from_secs(3);
/// An outage counts as recent for as long as it has lasted, but at most for five minutes.
const RECENT_TICKS_MAX: u64 = 600;
/// The bytes that the clients of this node's accounts can send beyond their windows
/// during one outage.
const READ_AHEAD_BYTES_MAX: usize = 512 << 20;
/// The share of one account or remote domain. From half of either limit on, its
/// messages are refused.
const ACCOUNT_BYTES_MAX: usize = 24 << 20;

/// The state of an outage of the store.
#[derive(Default)]
pub struct StoreOutage {
    /// The nodes whose queue is not normal, with the time of their last report.
    reports: Mutex<HashMap<Incarnation, (QueueState, Instant)>>,
    has_reports: AtomicBool,
    /// Counts up during an outage and down afterwards.
    ticks: AtomicU64,
    read_ahead_bytes: AtomicUsize,
    /// The store has lost writes, and this node has not begun to reload its entities.
    pub(crate) needs_reload: AtomicBool,
    /// This process has found such a loss.
    pub(crate) has_found_loss: AtomicBool,
}

impl StoreOutage {
    pub(crate) fn reports(&self) -> MutexGuard<'_, HashMap<Incarnation, (QueueState, Instant)>> {
        self.reports.lock()
    }

    /// Records the state of a node's queue. Returns whether the queue was not normal before.
    ///
    /// It also drops the expired reports of all nodes. This node reports its own state twice a
    /// second, so an outage ends even if the node that reported it has died.
    pub fn report(&self, node: Incarnation, state: QueueState) -> bool {
        let mut reports = self.reports();
        let before = reports.insert(node, (state, Instant::now()));
        reports.retain(|_, (state, at)| {
            *state != QueueState::Normal && at.elapsed() < REPORT_TIME_MAX
        });

        self.has_reports
            .store(!reports.is_empty(), Ordering::Relaxed);
        before.is_some()
    }

    /// Whether writes wait for the store on any node.
    pub fn is_ongoing(&self) -> bool {
        self.has_reports.load(Ordering::Relaxed)
    }

    /// Whether a failover could still repeat the messages of an outage.
    pub fn is_recent(&self) -> bool {
        self.ticks.load(Ordering::Relaxed) > 0
    }

    /// Reserves memory for inputs beyond the window of a socket. The account holds `account_bytes`
    /// in all. Returns `false` at a limit.
    /// The bytes are not given back one by one: `tick` resets their total after the outage.
    pub fn read_ahead(&self, account_bytes: usize, bytes: usize) -> bool {
        account_bytes < ACCOUNT_BYTES_MAX
            && self.read_ahead_bytes.fetch_add(bytes, Ordering::Relaxed) < READ_AHEAD_BYTES_MAX
    }

    /// Whether an account that holds this memory for unacknowledged inputs may
    /// send no more messages.
    pub fn is_share_spent(&self, account_bytes: usize) -> bool {
        account_bytes >= ACCOUNT_BYTES_MAX / 2
            || self.read_ahead_bytes.load(Ordering::Relaxed) >= READ_AHEAD_BYTES_MAX / 2
    }

    /// Counts half a second of an outage, or of the time after it.
    pub fn tick(&self) {
        let ticks = self.ticks.load(Ordering::Relaxed);
        if self.is_ongoing() {
            self.ticks
                .store(RECENT_TICKS_MAX.min(ticks + 1), Ordering::Relaxed);
        } else {
            self.ticks.store(ticks.saturating_sub(1), Ordering::Relaxed);
            self.read_ahead_bytes.store(0, Ordering::Relaxed);
        }
    }
}
