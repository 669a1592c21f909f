//! The heap of three nodes for a further user of [`muster_testbed::phones`].
//!
//! A figure is the growth of the process while a group of users arrives, without the
//! store, the clients and the history. A real node also needs memory for TLS, and its
//! allocator rounds sizes up.

use std::rc::Rc;
use std::time::Duration;

use muster_testbed::phones::population::{Contacts, phone};
use muster_testbed::phones::stanzas;
use tokio::time::sleep;

use super::meter::Meter;
use super::phones::{Devices, play};
use super::{Instruments, UNLOADED, on_cluster};
use crate::fault::FaultTargets;

const NODES: usize = 3;
const USERS: usize = 200;
/// After this time, the delayed work of a login has ended.
const QUIET: Duration = Duration::from_secs(4);

/// Returns the bytes for a `sleeping phone`, and for an `online user` with two devices. All
/// contacts of that user are online, which needs the most memory.
/// `live_bytes` returns the allocated bytes of the process.
///
/// # Panics
/// A node panics, or a request is refused.
pub fn measure(seed: u64, live_bytes: fn() -> usize) -> [(&'static str, u64); 2] {
    let instruments = Instruments {
        allocations: || 0,
        callgrind: None,
    };
    on_cluster(seed, NODES, instruments, move |scene, meter| {
        measure_groups(scene, meter, live_bytes)
    })
}

async fn measure_groups(
    scene: FaultTargets,
    meter: Meter,
    live_bytes: fn() -> usize,
) -> [(&'static str, u64); 2] {
    let heap = || {
        // The metrics keep their samples until they are read.
        meter.totals();
        scene.history.clear();
        scene.nodes.commits().reset();
        scene.network.wires();
        scene.store.other_bytes(live_bytes)
    };
    // The first group lets the buffers of the nodes grow.
    add_sleepers(&scene, 0).await;
    let first = heap();
    add_sleepers(&scene, USERS).await;
    let second = heap();

    let devices =
        Rc::new(Devices::prepare(scene.clone(), 2 * USERS, USERS, Contacts::Online).await);
    sleep(UNLOADED).await;
    devices.log_in().await;
    sleep(QUIET).await;
    // Paused nodes do not notice that the clients end.
    for node in 0..NODES {
        scene.nodes.pause(node, true);
    }
    drop(devices);
    sleep(QUIET).await;
    [
        ("sleeping phone", second - first),
        ("online user", heap() - second),
    ]
    .map(|(name, bytes)| (name, (bytes / USERS) as u64))
}

/// Each phone of a new group registers for push notifications, joins its rooms
/// and ends its session.
async fn add_sleepers(scene: &FaultTargets, first: usize) {
    let devices = Devices::prepare(scene.clone(), first, USERS, Contacts::Online).await;
    for device in (0..USERS).map(phone) {
        let script = stanzas::register_for_push(&devices.population, device, "mantua.lit");
        play(&devices.connect(device).await, script).await;
    }
    sleep(UNLOADED).await;
}
