//! Clusters with nodes of two versions. Each restarted node changes its version, so every
//! history upgrades some nodes and downgrades others. Faults and invariants are the same
//! as in all histories.

use std::time::Duration;

use muster_simulation::{Fault, ScheduledFault, Script, play_script, sites};

/// The number of random histories, from the variable `SEEDS`. The scripted tests
/// play a fraction of it.
fn seeds() -> u64 {
    crate::number("SEEDS").unwrap_or(20)
}

fn holds(seed: u64, script: Script) {
    let outcome = play_script(
        seed,
        Script {
            two_versions: true,
            ..script
        },
        false,
    );
    assert!(
        outcome.violations.is_empty(),
        "seed {seed}: {}\n{:#?}",
        outcome.history,
        outcome.violations
    );
}

/// All nodes are replaced by the other version one by one, and then back.
#[test]
fn a_cluster_is_upgraded_and_downgraded_under_load() {
    for seed in 0..seeds().div_ceil(4) {
        let roll = |seconds| ScheduledFault {
            at: Duration::from_secs(seconds),
            lasts: Duration::from_secs(1),
            fault: Fault::Roll,
        };
        holds(
            seed,
            Script {
                nodes: Some(3),
                acts: Some(vec![roll(1), roll(16)]),
                external: seed % 4 == 1,
                ..Script::default()
            },
        );
    }
}

/// Two nodes are upgraded. One of them dies with unconfirmed messages of the other, which the
/// third node does not know. Only few pairs of accounts have such messages, so each node dies once.
#[test]
fn messages_that_the_new_owner_cannot_decode_do_not_stay_unconfirmed() {
    for (sender, receiver) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
        let act = |seconds, fault| ScheduledFault {
            at: Duration::from_secs(seconds),
            lasts: Duration::from_secs(1),
            fault,
        };
        let acts = vec![
            act(0, Fault::Drain(sender)),
            act(3, Fault::Drain(receiver)),
            act(7, Fault::Kill(receiver, true)),
        ];

        holds(
            0,
            Script {
                nodes: Some(3),
                acts: Some(acts),
                probes: 12,
                ..Script::default()
            },
        );
    }
}

#[test]
fn invariants_hold_with_two_versions_and_faults() {
    for seed in 0..seeds() {
        holds(
            seed,
            Script {
                paired: seed % 2 == 0,
                ..Script::default()
            },
        )
    }
}

/// One site after the other replaces its nodes by the other version. The single node of
/// the last site stays.
#[test]
fn sites_are_upgraded_one_at_a_time() {
    for seed in 0..seeds().div_ceil(40) {
        let roll = |site, seconds| sites::SiteAct {
            at: Duration::from_secs(seconds),
            lasts: Duration::from_secs(1),
            fault: sites::SiteFault::Inside(site, Fault::Roll),
        };
        let acts = vec![roll(sites::MANTUA, 1), roll(sites::VERONA, 10)];
        let outcome = sites::play_plan(
            seed,
            sites::Plan {
                acts,
                two_versions: true,
                ..Default::default()
            },
            false,
        );
        assert!(
            outcome.violations.is_empty(),
            "seed {seed}: {}\n{:#?}",
            outcome.history,
            outcome.violations
        );
    }
}
