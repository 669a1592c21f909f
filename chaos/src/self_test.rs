//! Tests the harness itself: each server that is broken on purpose must violate an invariant.

use std::path::Path;

use anyhow::Context;

use crate::testbed::Store;
use crate::trial::{self, Plan, TrialPaths};
use crate::verdict;

/// One way to break the server, by its name in the `sabotage` feature (`actors/src/sabotage.rs`), and its effect.
struct Sabotage {
    name: &'static str,
    what: &'static str,
    fault: &'static str,
    /// At least one of these invariants must be violated.
    caught_by: &'static [&'static str],
}

const ALL: [Sabotage; 4] = [
    Sabotage {
        name: "acks-before-backup",
        what: "effects are released before the backup has their changes",
        fault: "isolate",
        caught_by: &["acknowledged-is-kept", "rooms-reach-all", "h-is-exact"],
    },
    Sabotage {
        name: "fence-off",
        what: "an owner without a lease goes on, and waits for no backup",
        fault: "isolate",
        caught_by: &[
            "acknowledged-is-kept",
            "rooms-reach-all",
            "no-duplicates",
            "order-per-pair",
            "order-per-room",
        ],
    },
    Sabotage {
        name: "dedup-off",
        what: "a receiver takes what it has seen before",
        fault: "isolate",
        caught_by: &["no-duplicates"],
    },
    Sabotage {
        name: "tokens-stay",
        what: "tokens that a client ends stay valid",
        fault: "calm",
        caught_by: &["tokens-hold"],
    },
];

const OF_SITES: [Sabotage; 5] = [
    Sabotage {
        name: "site-dedup-off",
        what: "an inbox delivers repeated entries again",
        fault: "site-cut-crash",
        caught_by: &["no-duplicates", "delivered-across-sites"],
    },
    Sabotage {
        name: "site-ack-before-write",
        what: "a message is acknowledged before the outbox has it",
        fault: "site-death",
        caught_by: &["acknowledged-is-kept", "delivered-across-sites"],
    },
    Sabotage {
        name: "site-crosses-twice",
        what: "a room's message crosses a link once for each occupant",
        fault: "site-calm",
        caught_by: &["crosses-once"],
    },
    Sabotage {
        name: "site-move-no-markers",
        what: "a move does not wait for the stanzas in the links",
        fault: "site-move",
        caught_by: &["acknowledged-is-kept", "delivered-across-sites", "order-per-pair", "rooms-reach-all"],
    },
    Sabotage {
        name: "site-grants-twice",
        what: "a registrar grants a name to every site that asks",
        fault: "site-same-name",
        caught_by: &["one-home"],
    },
];

/// Breaks the server in each way, or its sites, and returns whether it was caught each time.
///
/// # Errors
/// A run could not be made.
pub fn prove(muster: &Path, out: &Path, seed: u64, minutes: f64, of_sites: bool) -> anyhow::Result<bool> {
    let mut all = true;
    for sabotage in if of_sites { &OF_SITES[..] } else { &ALL[..] } {
        eprintln!("{}: {}", sabotage.name, sabotage.what);
        let plan = Plan {
            seed,
            nodes: 3,
            minutes,
            store: Store::Sqlite,
            faults: vec![sabotage.fault.to_owned()],
            loads: ["pairs", "rooms", "tokens"].map(str::to_owned).to_vec(),
            // More traffic makes short faults visible.
            factor: 2.0,
            latency_ms_max: trial::latency_ms_max(),
            environment: vec![("MUSTER_SABOTAGE".to_owned(), sabotage.name.to_owned())],
            federated: false,
            directory: false,
            outage_seconds: 0.0,
            sites: 1,
        };
        let plan = if of_sites { with_sites(plan) } else { plan };
        let place = TrialPaths { muster: muster.to_owned(), other: None, out: out.join(sabotage.name) };
        std::fs::create_dir_all(&place.out).with_context(|| place.out.display().to_string())?;
        let history = trial::run(&plan, &place)?;
        let broken = verdict::judge_and_report(&plan, &history, &place.out)?;
        let caught: Vec<_> = sabotage.caught_by.iter().filter(|name| broken.contains(name)).collect();
        if caught.is_empty() {
            eprintln!("NOT CAUGHT: {}", sabotage.name);
            all = false;
        } else {
            eprintln!("caught: {} by {caught:?}", sabotage.name);
        }
    }
    Ok(all)
}

/// The same plan for three small sites. Only broken data counts there, so its time limits are generous.
fn with_sites(plan: Plan) -> Plan {
    let loads = ["pairs", "rooms", "travellers", "contacts"].map(str::to_owned).to_vec();
    Plan { sites: 3, nodes: 2, loads, factor: 1.0, latency_ms_max: 10_000, outage_seconds: 60.0, ..plan }
}
