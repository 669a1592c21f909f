//! A few simulated histories for `make test`. Clients chat while one of three nodes fails, and the
//! simulation checks all guarantees.
//!
//! `tests/simulation` plays many more in `make test-all`.

use muster_simulation::races::script;
use muster_simulation::{Fault, play_script};

/// Plays the fault with this number of seeds. The fault begins while messages are in transit.
fn play(seeds: u64, lasts_ms: u64, fault: Fault) {
    let faults = [(1_200, lasts_ms, fault)];
    for seed in 0..seeds {
        let outcome = play_script(seed, script(3, &faults), false);
        assert!(
            outcome.violations.is_empty(),
            "{}\nseed {seed}: {:#?}",
            outcome.history,
            outcome.violations
        );
    }
}

#[test]
fn a_killed_node_loses_and_repeats_no_message() {
    play(4, 3_000, Fault::Kill(0, false));
}

#[test]
fn a_node_that_is_cut_off_acknowledges_only_replicated_messages() {
    play(4, 6_000, Fault::CutOff(0, false));
}

#[test]
fn a_drained_node_hands_over_all_sessions() {
    play(1, 1_000, Fault::Drain(0));
}

#[test]
fn an_outage_of_the_store_loses_no_message() {
    play(1, 3_000, Fault::StoreAway);
}
