//! Counts the work of the nodes for one login, full login, chat message, room message and presence.
//! See `docs/performance.md`.
//!
//! Each operation runs alone in a window of virtual time. Its count is the median of several
//! windows, less the median of idle windows.

mod events;
pub mod memory;
mod meter;
mod phones;
mod rules;
mod users;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use muster_actors::storage;
use muster_cluster::Limits;
use muster_testbed::phones::population::{Contacts, MEMBERS};
use tokio::time::sleep;

use self::meter::Meter;
pub use self::meter::{Counts, Instruments};
use self::phones::Devices;
use self::users::Users;
use crate::fault::FaultTargets;
use crate::nodes::{NodeConfig, Nodes};
use crate::runner;
use crate::store::Store;

/// The number of windows for each operation.
const WINDOWS: usize = 7;
/// The time in which the work of the preparation ends. It is longer than an idle
/// entity stays in memory.
const SETTLE: Duration = Duration::from_secs(30);
/// After this time, an account without clients has left memory together with its idempotency keys.
const UNLOADED: Duration = Duration::from_secs(720);

/// The counts of one operation.
pub struct Measurement {
    /// The work that the operation has caused.
    pub counts: Counts,
    /// The work of idle nodes in one window. It was subtracted, and it varies a
    /// little between windows.
    pub idle: Counts,
}

/// Runs all operations on one node and on three. Returns their counts by the name of the case, such
/// as `3 nodes, login`.
///
/// # Panics
/// A node panics, an operation does not reach its receivers, or a file of callgrind cannot be read.
pub fn measure(seed: u64, instruments: &Instruments) -> BTreeMap<String, Measurement> {
    let cases = |(nodes, label)| {
        let operations =
            on_cluster(seed, nodes, instruments.clone(), measure_operations).into_iter();
        operations.map(move |(operation, counts)| (format!("{label}, {operation}"), counts))
    };
    // A message costs least on one node, so the rules have their largest share there.
    let with_rules = on_cluster(seed, 1, instruments.clone(), rules::measure);
    let full_logins = [
        ("3 nodes, full login", Contacts::Online),
        (
            "3 nodes, full login, offline contacts",
            Contacts::MostlyOffline,
        ),
    ]
    .map(|(case, contacts)| {
        let login = move |scene, meter| measure_full_login(scene, meter, contacts);
        (
            case.to_owned(),
            on_cluster(seed, 3, instruments.clone(), login),
        )
    });

    let mut all: BTreeMap<_, _> = [(1, "1 node"), (3, "3 nodes")]
        .into_iter()
        .flat_map(cases)
        .collect();
    all.extend(with_rules);
    all.extend(events::measure(seed, instruments));
    all.extend(full_logins);
    all
}

/// A desktop ends its session and logs in again. It has five rooms of 20 users, six archives, and
/// contacts with keys and avatars: 18 online, or 16 online and 34 offline.
async fn measure_full_login(scene: FaultTargets, meter: Meter, contacts: Contacts) -> Measurement {
    let devices = Rc::new(Devices::prepare(scene, 0, MEMBERS, contacts).await);
    if contacts == Contacts::MostlyOffline {
        sleep(UNLOADED).await;
    }
    devices.log_in().await;
    devices.fill_archives(WINDOWS).await;
    sleep(2 * SETTLE).await;

    let idle = meter.median("idle-full", WINDOWS, async |_| ()).await;
    let connected = RefCell::new(Vec::new());
    let log_in = async |user| {
        let client = devices.log_in_again(user).await;
        connected.borrow_mut().push(client);
    };
    let counts = match contacts {
        Contacts::Online => meter.median("full-login", WINDOWS, log_in).await,
        // The offline accounts leave memory between the logins.
        Contacts::MostlyOffline => {
            meter
                .median_with_pauses("offline-contacts", WINDOWS, SETTLE, log_in)
                .await
        }
    };
    Measurement {
        counts: meter::subtract(&counts, &idle),
        idle,
    }
}

async fn measure_operations(scene: FaultTargets, meter: Meter) -> Vec<(&'static str, Measurement)> {
    let users = Users::start(&scene, WINDOWS).await;
    sleep(SETTLE).await;
    let idle = meter.median("idle", WINDOWS, async |_| ()).await;
    let counts = [
        (
            "chat message",
            meter
                .median("chat", WINDOWS, async |at| users.chat(at).await)
                .await,
        ),
        (
            "room message",
            meter
                .median("room", WINDOWS, async |at| users.say(at).await)
                .await,
        ),
        (
            "presence",
            meter
                .median("presence", WINDOWS, async |at| {
                    users.change_status(at).await
                })
                .await,
        ),
        (
            "login",
            meter
                .median("login", WINDOWS, async |at| users.log_in(at).await)
                .await,
        ),
    ];
    let measurement = |counts: Counts| Measurement {
        counts: meter::subtract(&counts, &idle),
        idle: idle.clone(),
    };
    counts
        .map(|(operation, counts)| (operation, measurement(counts)))
        .into()
}

/// Starts `count` nodes with their meter, and runs the work.
fn on_cluster<F: Future + 'static>(
    seed: u64,
    count: usize,
    instruments: Instruments,
    work: impl FnOnce(FaultTargets, Meter) -> F + 'static,
) -> F::Output {
    on_cluster_with(runner::options(), seed, count, instruments, work)
}

/// As [`on_cluster`], with other options.
fn on_cluster_with<F: Future + 'static>(
    options: muster_proto::options::Options,
    seed: u64,
    count: usize,
    instruments: Instruments,
    work: impl FnOnce(FaultTargets, Meter) -> F + 'static,
) -> F::Output {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let metrics = recorder.handle();
    muster_metrics::register();
    runner::run(
        seed,
        false,
        |clusters, network, history, mut rng| async move {
            let config = NodeConfig {
                options,
                more_kinds: vec![],
                limits: Limits::default(),
                storage: storage::Config::default(),
                owners: count,
                two_versions: false,
                uplink: None,
                clock_ahead: Duration::ZERO,
            };
            let store = Store::default();
            // Nodes combine frames that are ready at the same time. So random delays would
            // change their number.
            network.remove_jitter();
            store.remove_jitter();
            crate::environment::skip_no_numbers();
            let nodes = Nodes::new(
                count,
                config,
                network.clone(),
                store.clone(),
                history.clone(),
                rng.fork(),
            );
            let scene = FaultTargets {
                nodes,
                network,
                store,
                history,
            };
            clusters.borrow_mut().push(scene.nodes.clone());
            runner::start(&scene, 0, Duration::ZERO, &mut rng).await;
            // The meter polls the nodes in place of the runner, which gets them back to stop them.
            let polled = clusters.take();
            let meter = Meter::start(&scene, metrics, instruments);
            let result = work(scene, meter).await;
            clusters.replace(polled);
            result
        },
    )
}
