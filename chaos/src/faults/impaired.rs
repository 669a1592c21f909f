//! Long faults of one node whose process and links stay alive. The node must withdraw, and stay out
//! until the fault ends.

use std::time::Duration;

use muster_testbed::Store;

use super::disk_full::FILE_BYTES_MAX;
use super::{Fault, Injection};

/// The promised time for a withdrawal.
const WITHDRAWAL_TIME_MAX: Duration = Duration::from_secs(10);
/// The additional time that a node gets after an outage of the whole store.
const OUTAGE_GRACE: Duration = Duration::from_secs(30);
/// The longest time for which a repaired node stays out.
const RETURN_TIME_MAX: Duration = Duration::from_secs(300);
/// A process with this limit keeps its descriptors, and gets no new ones.
const DESCRIPTORS_MAX: u64 = 3;

pub(super) const DISK_FULL: Fault = Fault {
    name: "node-disk-full",
    description: "one node can make no file longer than 4 KiB for a long time; with SQLite it loses the store",
    nodes_min: 2,
    stores: &[],
    injection: |injection| {
        let node = begin(injection, "has a full disk");
        injection.testbed.nodes[node].limit_files(Some(FILE_BYTES_MAX))?;
        observe(injection, node, Duration::ZERO, |injection| {
            injection.wait(0.2)
        })
    },
};

pub(super) const NO_DESCRIPTORS: Fault = Fault {
    name: "node-no-descriptors",
    description: "one node gets no new file descriptors for a long time",
    nodes_min: 2,
    stores: &[],
    injection: |injection| {
        let node = begin(injection, "has no descriptors");
        injection.testbed.nodes[node].limit_descriptors(Some(DESCRIPTORS_MAX))?;
        observe(injection, node, Duration::ZERO, |injection| {
            injection.wait(0.2)
        })
    },
};

pub(super) const NO_STORE: Fault = Fault {
    name: "node-no-store",
    description: "the store restarts, and one node cannot connect to it again for a long time",
    nodes_min: 2,
    stores: &[Store::Redis, Store::Postgres],
    injection: |injection| {
        let node = begin(injection, "cannot connect to the restarting store");
        injection.testbed.nodes[node].limit_descriptors(Some(DESCRIPTORS_MAX))?;
        if let Some(server) = &mut injection.testbed.server {
            server.kill()?;
            server.heal()?;
        }
        observe(injection, node, OUTAGE_GRACE, |injection| {
            injection.wait(0.2)
        })
    },
};

pub(super) const STARVED: Fault = Fault {
    name: "node-starved",
    description: "one node runs for only 0.1 s in each 0.6 s, for a long time",
    nodes_min: 2,
    // A suspended process can hold the lock of an SQLite file, which delays all nodes.
    stores: &[Store::Redis, Store::Postgres],
    injection: |injection| {
        let node = begin(injection, "is very slow");
        observe(injection, node, Duration::ZERO, |injection| {
            injection.testbed.nodes[node].pause()?;
            injection.wait(0.5)?;
            injection.testbed.nodes[node].resume()?;
            injection.wait(0.1)
        })
    },
};

fn begin(injection: &mut Injection<'_>, what: &str) -> usize {
    let node = injection.victim();
    injection.record_affected(node);
    injection.step(format!("{} {what}", injection.name(node)));
    node
}

/// Repeats `step` for the time of an outage, and checks the view of a peer. Then repairs the node
/// and waits for its return.
fn observe(
    injection: &mut Injection<'_>,
    node: usize,
    grace: Duration,
    step: impl Fn(&mut Injection<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let peer = injection.another(node);
    let name = injection.testbed.nodes[node].name.clone();
    let observer = injection.testbed.nodes[peer].observer.clone();
    let is_up = || observer.status().ok().map(|status| status.has(&name, "up"));
    let deadline = injection.now() + WITHDRAWAL_TIME_MAX + grace + injection.latency_max;
    let end = deadline + Duration::from_secs_f64(injection.outage_seconds);
    let mut has_withdrawn = false;
    while injection.now() < end {
        step(injection)?;
        match is_up() {
            Some(false) if !has_withdrawn => {
                has_withdrawn = true;
                injection.step(format!("{name} has withdrawn"));
            }
            Some(true) if has_withdrawn || injection.now() > deadline => {
                injection
                    .record_violation("becomes-whole", format!("{name} is impaired and has slots"));
                break;
            }
            _ => {}
        }
    }
    injection.step(format!("{name} is repaired"));
    injection.testbed.nodes[node].limit_files(None)?;
    injection.testbed.nodes[node].limit_descriptors(None)?;
    let deadline = injection.now() + RETURN_TIME_MAX;
    while is_up() != Some(true) && injection.now() < deadline {
        injection.wait(0.2)?;
    }
    injection.healed();
    Ok(())
}
