//! Tests the simulation itself: it must find the faults of nodes that are broken on purpose.

#![cfg(feature = "sabotage")]

use std::time::Duration;

use muster_actors::sabotage;
use muster_simulation::{Fault, Invariant, ScheduledFault, Script, play_script};

/// The number of histories among which at least one must show the fault.
const SEEDS: u64 = 24;

fn is_caught(broken: &'static str, by: &[Invariant], lasts: u64, fault: &Fault) {
    sabotage::enable(broken);
    let caught = (0..SEEDS).find(|seed| {
        let (at, lasts) = (Duration::from_millis(1_000), Duration::from_millis(lasts));
        let acts = Some(vec![ScheduledFault { at, lasts, fault: fault.clone() }]);
        let outcome = play_script(*seed, Script { nodes: Some(3), acts, ..Script::default() }, false);
        outcome.violations.iter().any(|(invariant, _)| by.contains(invariant))
    });
    assert!(caught.is_some(), "{broken} is not noticed in {SEEDS} histories");
}

#[test]
fn an_acknowledgement_before_replication_is_found() {
    is_caught(sabotage::ACKS_BEFORE_BACKUP, &[Invariant::Kept], 6_000, &Fault::CutOff(0, false));
}

#[test]
fn an_owner_without_a_lease_is_found() {
    is_caught(sabotage::FENCE_OFF, &[Invariant::OneOwner], 6_000, &Fault::CutOff(0, false));
}

#[test]
fn a_message_that_is_handled_twice_is_found() {
    is_caught(sabotage::DEDUP_OFF, &[Invariant::NotDoubled], 3_000, &Fault::Kill(0, false));
}

/// The violation must concern a message to the component (`1000`) or to the other server (`1001`).
#[test]
fn a_message_that_reaches_an_external_domain_twice_is_found() {
    sabotage::enable(sabotage::DEDUP_OFF);
    let is_caught = |seed: u64| {
        let (at, lasts) = (Duration::from_secs(1), Duration::from_secs(3));
        let acts = Some(vec![ScheduledFault { at, lasts, fault: Fault::Kill(0, false) }]);
        let script = Script { nodes: Some(3), acts, external: true, pace: Some(20), ..Script::default() };
        let violations = play_script(seed, script, false).violations;
        violations
            .iter()
            .any(|(invariant, what)| *invariant == Invariant::NotDoubled && what.starts_with("u100"))
    };
    assert!((0..SEEDS).any(is_caught));
}
