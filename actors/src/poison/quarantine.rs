//! Finds the inputs that were being handled at several deaths. Nodes share their crash logs
//! through the store.
//!
//! A *death* is the end of any node without a drain. For a while after it, the quarantine is
//! *recording*: each thread records the [fingerprint](crate::poison::Fingerprint) of the input that
//! it is handling. A *crash* lists the fingerprints that a process had recorded when it failed or
//! hung. An input that two recent crashes list is refused as poison.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use muster_cluster::{RoutingTable, State};
use muster_proto::machine::Timestamp;
use muster_proto::store::{CLUSTER, StoreError, table};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Fingerprint;
use super::crash_log::{Crash, CrashLog, memory_kills};
use crate::runtime::clock::now;
use crate::storage::{Batch, Storage};

table! {
    /// The recent crashes of all nodes, by their ids.
    CRASHES: Map<str, Crash> = "crashes", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// An input is refused after this number of processes has died while handling it. One such death
/// can be a coincidence.
const CRASHES_MAX: usize = 2;
/// How long a death counts.
pub(super) const RETENTION: Duration = Duration::from_secs(3_600);
/// How long inputs are recorded after a single death. After a second one they are recorded for
/// [`RETENTION`].
const RECORDING_TIME: Duration = Duration::from_secs(60);
/// Deaths that follow each other within this time can be a cascade.
const CASCADE_TIME: Duration = Duration::from_secs(2);
/// The failover of such a death waits for this time, in which the dead node can restart and
/// publish its crash.
const CASCADE_PAUSE: Duration = Duration::from_secs(3);
/// The interval at which the recorded inputs are saved. A step needs longer to exhaust
/// the memory of a node.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_millis(25);
/// The timeout for one exchange with the store.
const STORE_TIME_MAX: Duration = Duration::from_secs(2);

/// The inputs that this node refuses. Without a recent death, an input costs one atomic load.
#[derive(Default)]
pub struct Quarantine {
    is_recording: AtomicBool,
    recording_began: Notify,
    log: OnceLock<CrashLog>,
    refused: ArcSwap<HashSet<Fingerprint>>,
    deaths: Mutex<CrashHistory>,
}

#[derive(Default)]
struct CrashHistory {
    last: Option<Timestamp>,
    recording_until: Timestamp,
    /// When the last failover began.
    failover: Option<Instant>,
    /// Crashes of all nodes during which inputs were being handled, by id.
    crashes: BTreeMap<String, Crash>,
}

/// An input is recorded as being handled until this is dropped. Then the record has the
/// enclosing input again.
pub struct InProgress<'a> {
    log: &'a CrashLog,
    enclosing: Option<Fingerprint>,
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.log.record(self.enclosing);
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.since(at) < RETENTION && at.since(now) < RETENTION
}

impl Quarantine {
    /// Interval between queries for the crashes of other nodes, while inputs are recorded.
    pub const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

    /// Opens the crash log in the node's data directory. Without one, the node still refuses the
    /// inputs that other nodes have found.
    pub fn open(&self, directory: &Path) {
        // `memory_kills` is the kernel's count of kills for lack of memory. By it, the log tells
        // whether the previous process was killed for that reason.
        match CrashLog::open(directory, now(), memory_kills()) {
            Ok(log) => {
                let log = self.log.get_or_init(|| log);
                for crash in log.crashes.lock().iter() {
                    self.note_death(crash.at);
                }
            }
            Err(error) => {
                tracing::error!(folder = %directory.display(), %error, "this node cannot record which messages cause a crash");
            }
        }
    }

    /// Records that the process ends cleanly.
    pub fn close(&self) {
        if let Some(log) = self.log.get() {
            log.close();
        }
    }

    /// Begins to record inputs if a member has died between two tables. A member that has
    /// drained does not count.
    ///
    /// Returns the pause before the new table is applied. Without it, poison would end many nodes
    /// before the first has restarted.
    ///
    /// A node whose crash log could not be opened neither records nor pauses. A death does not
    /// activate its quarantine, so it would not query the store for new crashes during a
    /// pause. It queries after it has applied a view, and can therefore receive the poison
    /// before it knows it.
    pub fn note_table(&self, old: &RoutingTable, new: &RoutingTable) -> Option<Duration> {
        let mut were_up = old
            .view()
            .members
            .iter()
            .filter(|member| member.state == State::Up);
        let has_died = were_up.any(|member| {
            new.member_of(member.incarnation)
                .is_none_or(|it| it.state == State::Down)
        });
        if !has_died || self.log.get().is_none() {
            return None;
        }

        self.note_death(now());

        let failover = &mut self.deaths.lock().failover;
        let pause = failover
            .filter(|at| at.elapsed() < CASCADE_TIME)
            .map(|_| CASCADE_PAUSE);
        *failover = Some(Instant::now() + pause.unwrap_or_default());
        pause
    }

    /// Begins to record inputs after a death at this time. A repeated death makes the
    /// recording last longer.
    fn note_death(&self, at: Timestamp) {
        let mut deaths = self.deaths.lock();
        let is_repeated = deaths
            .last
            .replace(at)
            .is_some_and(|last| is_recent(last, at));
        let recording_time = if is_repeated {
            RETENTION
        } else {
            RECORDING_TIME
        };
        deaths.recording_until = at.after(recording_time);

        self.is_recording.store(true, Ordering::Relaxed);
        self.recording_began.notify_one();
    }

    /// Saves the recorded inputs after each death. The future never completes.
    pub async fn save_inputs(&self) {
        loop {
            while let Some(log) = self.log.get().filter(|_| self.is_recording()) {
                sleep(SAVE_INTERVAL).await;
                log.save();
            }
            self.recording_began.notified().await;
        }
    }

    /// Whether inputs need fingerprints now.
    pub fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    /// Computes a fingerprint if inputs need them now.
    pub fn fingerprint(&self, compute: impl FnOnce() -> Fingerprint) -> Option<Fingerprint> {
        self.is_recording().then(compute)
    }

    /// Whether the input must be refused.
    pub fn contains(&self, input: Option<Fingerprint>) -> bool {
        input.is_some_and(|input| self.refused.load().contains(&input))
    }

    /// Records that this thread handles the input.
    pub fn record(&self, input: Option<Fingerprint>) -> Option<InProgress<'_>> {
        let log = input.and_then(|_| self.log.get())?;
        let enclosing = log.record(input);
        Some(InProgress { log, enclosing })
    }

    /// Exchanges crashes with the store, and decides which inputs are refused. The node's own
    /// crashes count without the store, too. A task calls this after each view, and periodically
    /// while the quarantine is recording.
    ///
    /// # Errors
    /// The store has failed or has not answered, so the crashes of other nodes can be missing.
    pub async fn refresh(&self, storage: &dyn Storage, now: Timestamp) -> Result<(), StoreError> {
        // This adds a crash for each step that hangs in this process.
        if let Some(log) = self.log.get() {
            log.check(now, memory_kills());
        }
        let exchanged = tokio::time::timeout(STORE_TIME_MAX, self.exchange(storage, now)).await;

        let mut deaths = self.deaths.lock();
        deaths
            .crashes
            .extend(self.own_crashes(now).map(|crash| (crash.id.clone(), crash)));
        deaths.crashes.retain(|_, crash| is_recent(crash.at, now));

        let mut counts: HashMap<Fingerprint, usize> = HashMap::new();
        for crash in deaths.crashes.values() {
            // Several threads of one process can handle copies of one message.
            for input in crash.inputs.iter().collect::<HashSet<_>>() {
                *counts.entry(*input).or_default() += 1;
            }
        }
        counts.retain(|_, count| *count >= CRASHES_MAX);

        // `is_pending`: the deadline is in the future, and not so far that it must come
        // from a wrong clock.
        self.is_recording.store(
            deaths.recording_until.is_pending(now, RETENTION) || !counts.is_empty(),
            Ordering::Relaxed,
        );
        self.refused.store(Arc::new(counts.into_keys().collect()));

        exchanged.unwrap_or_else(|_| Err(StoreError::Unavailable("it does not answer".into())))
    }

    /// Reads the crashes of all nodes, adds missing ones of this node, and removes old ones.
    async fn exchange(&self, storage: &dyn Storage, now: Timestamp) -> Result<(), StoreError> {
        let fields = CRASHES.raw().all(CLUSTER).read(storage).await?;
        let missing = self
            .own_crashes(now)
            .filter(|crash| fields.iter().all(|(id, _)| *id != crash.id));
        let mut writes: Vec<_> = missing
            .map(|crash| CRASHES.set(CLUSTER, &crash.id, &crash))
            .collect();

        for (id, json) in fields {
            // A damaged record decodes to `None`. It is removed from the store, like an old one.
            match CRASHES.decode_value(CLUSTER, &id, json)? {
                Some(crash) if is_recent(crash.at, now) => {
                    drop(self.deaths.lock().crashes.insert(id, crash))
                }
                _ => writes.push(CRASHES.remove(CLUSTER, &id)),
            }
        }

        if writes.is_empty() {
            Ok(())
        } else {
            storage.write(Batch::unfenced(writes)).await
        }
    }

    /// The recent crashes in this node's log that blame an input.
    fn own_crashes(&self, now: Timestamp) -> impl Iterator<Item = Crash> {
        let all = self
            .log
            .get()
            .into_iter()
            .flat_map(|log| log.crashes.lock().clone());
        all.filter(move |crash| !crash.inputs.is_empty() && is_recent(crash.at, now))
    }
}
