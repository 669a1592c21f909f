//! Histories with a wall, a journal and unread counts. `FIRST=n` plays `SEEDS` (100) other seeds,
//! and `SEED=n` prints one history.

use std::time::Duration;

use muster_simulation::sites::{self, Plan};
use muster_simulation::{Defect, Fault, Invariant, Outcome, ScheduledFault, Script, aloud, races};

use crate::number;
use crate::regressions::reach;
use crate::tasks::play_with_webhooks;

/// Plays the histories, and fails with the first violation of each.
fn hold(seeds: std::ops::Range<u64>, play: impl Fn(u64, bool) -> Outcome) {
    let only = number("SEED").inspect(|_| aloud());
    let first = number("FIRST");
    let seeds = first.map_or(seeds, |first| first..first + number("SEEDS").unwrap_or(100));
    let failure = |seed| {
        Some(format!(
            "seed {seed}: {:?}",
            play(seed, only.is_some()).violations.first()?
        ))
    };
    let failures = Vec::from_iter(
        only.map_or(seeds, |seed| seed..seed + 1)
            .filter_map(failure)
            .inspect(|it| println!("{it}")),
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn script(fault: Fault) -> Script {
    let act = ScheduledFault {
        at: Duration::from_secs(3),
        lasts: Duration::from_secs(6),
        fault,
    };
    Script {
        nodes: Some(3),
        acts: Some(vec![act]),
        ..Script::default()
    }
}

#[test]
fn invariants_hold_under_random_faults() {
    hold(0..4, |seed, loud| {
        play_with_webhooks(
            seed,
            Script {
                paired: seed % 2 == 1,
                ..Script::default()
            },
            loud,
        )
    });
}

#[test]
fn invariants_hold_when_the_store_or_all_nodes_fail() {
    let faults = [
        Fault::KillAll,
        Fault::StoreAway,
        Fault::DiskFull,
        Fault::StoreCut(0),
    ];
    hold(0..4, |seed, loud| {
        play_with_webhooks(seed, script(faults[seed as usize % 4].clone()), loud)
    });
}

/// A link is cut, so lists wait for the rooms behind it. Meanwhile the node of
/// their accounts drains.
#[test]
fn a_list_that_waits_for_a_room_is_answered_after_a_handover() {
    let faults = [
        (3_000, 4_000, Fault::CutLink(0, 1)),
        (4_800, 2_000, Fault::Drain(0)),
    ];
    reach(
        "leaving-entity-waits-for-answer",
        &Script {
            platform: true,
            ..races::script(4, &faults)
        },
    );
}

#[test]
fn invariants_hold_among_sites() {
    let acts = Plan::of_seed(7).acts;
    let moves = acts
        .iter()
        .filter(|act| matches!(act.fault, sites::SiteFault::Move(..)));
    assert!(
        moves.count() >= 2,
        "the default seed must move an account and a room: {acts:?}"
    );
    hold(7..8, |seed, loud| {
        sites::play_plan(
            seed,
            Plan {
                platform: true,
                ..Plan::of_seed(seed)
            },
            loud,
        )
    });
}

/// Only this invariant finds the defect, and each text is in one of its violations.
fn is_found(defect: Defect, by: Invariant, texts: &[&str]) {
    let found = play_with_webhooks(
        0,
        Script {
            defect: Some(defect),
            ..script(Fault::Join)
        },
        false,
    )
    .violations;
    assert!(
        found.iter().all(|(invariant, _)| *invariant == by),
        "{found:#?}"
    );
    for text in texts {
        assert!(
            found.iter().any(|(_, what)| what.contains(text)),
            "{text} is not in {found:#?}"
        );
    }
}

#[test]
fn each_way_through_an_open_wall_is_found() {
    let ways = "id='chat' id='headline' id='call' id='vcard' id='nick' id='ping' id='direct' id='private' \
                id='groupchat' queryid='history' <invite <status>";
    is_found(
        Defect::OpenWall,
        Invariant::WallHolds,
        &Vec::from_iter(ways.split(' ')),
    );
}

#[test]
fn lost_records_are_found() {
    is_found(
        Defect::LostRecords,
        Invariant::InJournal,
        &["has no record", "record 5 is missing"],
    );
}

#[test]
fn wrong_counts_of_chats_and_rooms_are_found() {
    is_found(
        Defect::LostMarkers,
        Invariant::UnreadCounts,
        &["for u200@", "for east@"],
    );
}
