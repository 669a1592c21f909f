//! Tests the harness itself: each server that is broken on purpose must violate an invariant.

use std::path::Path;

use anyhow::Context;
use muster_testbed::Store;

use crate::trial::{self, Plan, TrialPaths};
use crate::verdict;

/// One way to break the server, by its name in the `sabotage` feature
/// (`actors/src/runtime/sabotage.rs`), and its effect.
struct Sabotage {
    name: &'static str,
    what: &'static str,
    fault: &'static str,
    loads: &'static [&'static str],
    /// At least one of these invariants must be violated. With
    /// [`trial::PLATFORM_DEFECTS`], each one must.
    caught_by: &'static [&'static str],
}

const LOADS: &[&str] = &["pairs", "rooms", "tokens"];

const ALL: [Sabotage; 5] = [
    Sabotage {
        name: trial::PLATFORM_DEFECTS,
        what: "the wall only counts, the journal's receiver loses records, and read markers are lost",
        fault: "calm",
        loads: &["pairs", "platform"],
        caught_by: &[
            "wall-holds",
            "journal-is-complete",
            "unread-counts-are-right",
        ],
    },
    Sabotage {
        name: "acks-before-backup",
        what: "effects are released before the backup has their changes",
        fault: "isolate",
        loads: LOADS,
        caught_by: &["acknowledged-is-kept", "rooms-reach-all", "h-is-exact"],
    },
    Sabotage {
        name: "fence-off",
        what: "an owner without a lease goes on, and waits for no backup",
        fault: "isolate",
        loads: LOADS,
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
        loads: LOADS,
        caught_by: &["no-duplicates"],
    },
    Sabotage {
        name: "tokens-stay",
        what: "tokens that a client ends stay valid",
        fault: "calm",
        loads: LOADS,
        caught_by: &["tokens-hold"],
    },
];

/// One for each invariant of sites.
const OF_SITES: [Sabotage; 8] = [
    Sabotage {
        name: "site-ack-waits",
        what: "an acknowledgement waits for a site that is cut off",
        fault: "site-cut",
        loads: &["pairs"],
        caught_by: &["cut-off-site-works"],
    },
    Sabotage {
        name: "site-dedup-off",
        what: "an inbox delivers repeated entries again",
        fault: "crash",
        loads: &["pairs", "rooms"],
        caught_by: &["delivered-across-sites", "no-duplicates"],
    },
    Sabotage {
        name: "site-crosses-twice",
        what: "a room's message crosses a link once for each occupant",
        fault: "site-calm",
        loads: &["pairs"],
        caught_by: &["crosses-once"],
    },
    Sabotage {
        name: "site-grants-twice",
        what: "every site grants every name",
        fault: "site-same-name",
        loads: &["pairs"],
        caught_by: &["one-home"],
    },
    Sabotage {
        name: "site-no-repair",
        what: "presence is not repaired after a cut",
        fault: "site-cut",
        loads: &["contacts"],
        caught_by: &["sites-converge"],
    },
    Sabotage {
        name: "site-move-loses-tokens",
        what: "a move does not copy the tokens of an account",
        fault: "site-move",
        loads: &["tokens"],
        caught_by: &["cuts-and-moves-keep-state"],
    },
    Sabotage {
        name: "site-any-generation",
        what: "sites accept a site that was recovered elsewhere",
        fault: "site-loss",
        loads: &["pairs"],
        caught_by: &["recovery-keeps-data"],
    },
    Sabotage {
        name: "site-backlog-in-memory",
        what: "an outbox keeps its backlog in memory",
        fault: "site-long-cut",
        loads: &["pairs"],
        caught_by: &["unreachable-site-costs-nothing"],
    },
];

/// Breaks the server in each way, or its sites, and returns whether it was caught each time.
///
/// # Errors
/// A run could not be made.
pub fn prove(
    muster: &Path,
    out: &Path,
    seed: u64,
    minutes: f64,
    of_sites: bool,
) -> anyhow::Result<bool> {
    let mut all = true;
    for sabotage in if of_sites { &OF_SITES[..] } else { &ALL[..] } {
        eprintln!("{}: {}", sabotage.name, sabotage.what);
        let plan = Plan {
            seed,
            nodes: 3,
            minutes,
            store: Store::Sqlite,
            faults: vec![sabotage.fault.to_owned()],
            loads: sabotage.loads.iter().copied().map(str::to_owned).collect(),
            // More traffic makes short faults visible.
            factor: 2.0,
            latency_ms_max: trial::latency_ms_max(),
            environment: vec![("MUSTER_SABOTAGE".to_owned(), sabotage.name.to_owned())],
            federated: false,
            directory: false,
            outage_seconds: 0.0,
            sites: 1,
            overload: None,
        };
        let plan = if of_sites { with_sites(plan) } else { plan };
        let plan = if plan.has_defects() {
            Plan {
                minutes: 0.0,
                factor: 0.2,
                ..plan
            }
        } else {
            plan
        };
        let place = TrialPaths {
            muster: muster.to_owned(),
            other: None,
            out: out.join(sabotage.name),
        };
        std::fs::create_dir_all(&place.out).with_context(|| place.out.display().to_string())?;
        let history = trial::run(&plan, &place)?;
        let broken = verdict::judge_and_report(&plan, &history, &place.out)?;
        let caught: Vec<_> = sabotage
            .caught_by
            .iter()
            .filter(|name| broken.contains(name))
            .collect();
        if caught.is_empty() || plan.has_defects() && caught.len() < sabotage.caught_by.len() {
            eprintln!("NOT CAUGHT: {}", sabotage.name);
            all = false;
        } else {
            eprintln!("caught: {} by {caught:?}", sabotage.name);
        }
    }
    Ok(all)
}

/// The same plan for three small sites. A fault between sites happens once. A crash must hit a
/// short moment, so it is repeated.
fn with_sites(plan: Plan) -> Plan {
    let (minutes, factor) = if plan.faults == ["crash"] {
        (plan.minutes * 3.0, 3.0)
    } else {
        (0.01, 0.4)
    };
    Plan {
        sites: 3,
        nodes: 2,
        minutes,
        factor,
        latency_ms_max: 10_000,
        outage_seconds: 60.0,
        ..plan
    }
}
