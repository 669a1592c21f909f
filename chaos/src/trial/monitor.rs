//! Observes every node several times a second. Each node has its own thread, so a suspended node
//! delays no other observation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_testbed::{Metrics, StatusClient, Testbed};

use crate::history::{NodeSample, Sample, SharedHistory};

const EVERY: Duration = Duration::from_millis(250);
/// A run with sites has more nodes, and observes each less often.
const EVERY_WITH_SITES: Duration = Duration::from_millis(500);
/// A node with a CPU quota pays for each observation from that quota.
const EVERY_WITH_QUOTAS: Duration = Duration::from_secs(1);
/// Metrics are read once in this number of samples.
const METRICS_EVERY: u32 = 4;

type LatestSamples = Arc<Mutex<Vec<Option<NodeSample>>>>;

/// The threads that sample the nodes. Dropping it ends them.
pub(super) struct Monitor {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Monitor {
    pub(super) fn begin(testbed: &Testbed, shared_history: SharedHistory) -> anyhow::Result<Self> {
        let over = Arc::<AtomicBool>::default();
        let last: LatestSamples = Arc::new(Mutex::new(vec![None; testbed.nodes.len()]));
        let every = match (&testbed.config.site, testbed.config.is_measured) {
            (Some(_), _) => EVERY_WITH_SITES,
            (None, true) => EVERY_WITH_QUOTAS,
            (None, false) => EVERY,
        };
        let mut threads = Vec::new();
        for (number, observer) in testbed.observers().into_iter().enumerate() {
            let over = over.clone();
            let last = last.clone();
            let history = shared_history.clone();
            threads.push(thread("look", move || {
                let mut looks = 0u32;
                let mut metrics = None;
                while !over.load(Ordering::Relaxed) {
                    // Metrics cost more than the rest, and change slower.
                    if looks.is_multiple_of(METRICS_EVERY) {
                        metrics = observer.pid().and_then(|_| observer.metrics().ok());
                    }
                    looks += 1;
                    let seen = sample(&observer, metrics.as_ref(), &history);
                    last.lock().expect("the lock is not poisoned")[number] = seen;
                    std::thread::sleep(every);
                }
            })?);
        }
        let ended = over.clone();
        threads.push(thread("samples", move || {
            while !ended.load(Ordering::Relaxed) {
                let nodes = last.lock().expect("the lock is not poisoned").clone();
                let sample = Sample {
                    at: shared_history.now(),
                    nodes,
                };
                shared_history.write().samples.push(sample);
                std::thread::sleep(every);
            }
        })?);
        Ok(Self { over, threads })
    }
}

fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(work)
}

fn sample(
    observer: &StatusClient,
    metrics: Option<&Metrics>,
    history: &SharedHistory,
) -> Option<NodeSample> {
    let pid = observer.pid()?;
    let restores = history.write().restores.len();
    let status = observer.status().ok()?;
    // No process runs during a restore. So the status and the count belong together if the same
    // process still runs.
    if observer.pid() != Some(pid) {
        return None;
    }

    let metric = |name| metrics.and_then(|all| all.sum(name)).map(|sum| sum as u64);
    Some(NodeSample {
        pid,
        restores,
        ready: observer.readiness().is_ok(),
        epoch: status.epoch,
        view_epoch: status.view_epoch,
        moving: status.slots_arriving + status.slots_leaving,
        members: status.nodes.into_iter().map(|seen| seen.member).collect(),
        under_replicated: metric("muster_under_replicated_slots"),
        backlog: metric("muster_site_backlog_entries").unwrap_or_default(),
        rss_kib: resident_kib(pid).unwrap_or_default(),
    })
}

/// Resident memory of one process (proc(5), `/proc/pid/statm`, in pages).
fn resident_kib(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = text.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64 / 1024)
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
