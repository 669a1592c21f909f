//! Polls the nodes and counts their work. The work of clients and of the store
//! itself is not counted.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fault::FaultTargets;
use crate::nodes::Nodes;

/// The length of a window. It covers the delayed work of an operation, such as acknowledgements and
/// their replication.
pub(super) const WINDOW: Duration = Duration::from_secs(6);

/// Numbers by their names: `allocations`, `frames`, `link bytes`, `queries`, `reads`, `rows`,
/// `writes` and, under callgrind, `instructions`. Only `reads` includes the queries of combined
/// requests.
pub type Counts = BTreeMap<String, u64>;

/// The counters that the process provides.
#[derive(Clone)]
pub struct Instruments {
    /// Returns the number of allocations and reallocations of the process so far.
    pub allocations: fn() -> usize,
    /// The output file of callgrind, if the process runs under it with the options of
    /// `make bench-counts`.
    pub callgrind: Option<PathBuf>,
}

/// The counters of one cluster.
pub(super) struct Meter {
    scene: FaultTargets,
    metrics: PrometheusHandle,
    callgrind: Option<PathBuf>,
    allocations: Rc<Cell<usize>>,
}

impl Meter {
    /// Starts the task that polls the nodes. They must run already, and no other
    /// task may poll them.
    pub(super) fn start(
        scene: &FaultTargets,
        metrics: PrometheusHandle,
        instruments: Instruments,
    ) -> Self {
        let allocations = Rc::new(Cell::new(0));
        let nodes = scene.nodes.clone();
        let sum = allocations.clone();
        tokio::task::spawn_local(poll_fn(move |cx| {
            let before = (instruments.allocations)();
            poll_nodes(&nodes, cx);
            sum.set(sum.get() + (instruments.allocations)() - before);
            Poll::<()>::Pending
        }));
        Self {
            scene: scene.clone(),
            metrics,
            callgrind: instruments.callgrind,
            allocations,
        }
    }

    /// Runs the operation once in each window, with the number of the window. Returns the
    /// median of each count.
    pub(super) async fn median(
        &self,
        name: &str,
        windows: usize,
        operation: impl AsyncFn(usize),
    ) -> Counts {
        self.median_with_pauses(name, windows, Duration::ZERO, operation)
            .await
    }

    /// As [`Meter::median`], with a pause before each window.
    pub(super) async fn median_with_pauses(
        &self,
        name: &str,
        windows: usize,
        pause: Duration,
        operation: impl AsyncFn(usize),
    ) -> Counts {
        let mut samples: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        let profile = format!("{name}-{}", self.scene.nodes.count());
        self.instructions(&profile);
        for window in 0..windows {
            if !pause.is_zero() {
                sleep(pause).await;
                self.instructions(&profile);
            }

            let before = self.totals();
            let end = Instant::now() + WINDOW;
            operation(window).await;
            sleep_until(end).await;
            let instructions = self
                .instructions(&profile)
                .map(|count| ("instructions".to_owned(), count));
            for (name, count) in subtract(&self.totals(), &before)
                .into_iter()
                .chain(instructions)
            {
                samples.entry(name).or_default().push(count);
            }
        }
        samples
            .into_iter()
            .map(|(name, mut all)| (name, *all.select_nth_unstable(windows / 2).1))
            .collect()
    }

    /// The counts since the start, without instructions.
    pub(super) fn totals(&self) -> Counts {
        let text = self.metrics.render();
        let sent = |name: &str| {
            let series = format!("{name}{{direction=\"out\"}} ");
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix(&series)?.parse().ok());
            value.unwrap_or_default()
        };
        let counts = [
            ("allocations", self.allocations.get() as u64),
            ("frames", sent("muster_link_messages_total")),
            ("link bytes", sent("muster_link_bytes_total")),
            ("queries", self.scene.store.queries() as u64),
            ("reads", self.scene.store.reads() as u64),
            ("rows", self.scene.store.rows() as u64),
            ("writes", self.scene.store.batches() as u64),
        ];
        counts.map(|(name, count)| (name.to_owned(), count)).into()
    }

    /// The instructions since the last call, under callgrind. Their profile replaces the
    /// file with this name.
    fn instructions(&self, profile: &str) -> Option<u64> {
        let output = self.callgrind.as_deref()?;
        let file = output.with_file_name(profile);
        std::fs::rename(dump_profile(output), &file).expect("callgrind has written a profile");
        let text = std::fs::read_to_string(file).expect("the profile is text");
        let total = text
            .lines()
            .find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
        Some(total.expect("the profile has a total"))
    }
}

/// The difference of each count. It is zero if the second count is higher.
pub(super) fn subtract(counts: &Counts, other: &Counts) -> Counts {
    counts
        .iter()
        .map(|(name, count)| (name.clone(), count.saturating_sub(other[name])))
        .collect()
}

/// callgrind counts only within this function. `make bench-counts` names it.
#[inline(never)]
fn poll_nodes(nodes: &Nodes, cx: &mut Context<'_>) {
    nodes.poll(cx);
}

/// callgrind writes a numbered profile when this function is called. `make bench-counts` names it.
/// Returns the path of the profile.
#[inline(never)]
fn dump_profile(output: &Path) -> PathBuf {
    static DUMPS: AtomicUsize = AtomicUsize::new(1);
    output.with_extension(DUMPS.fetch_add(1, Ordering::Relaxed).to_string())
}
