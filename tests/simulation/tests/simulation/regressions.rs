//! Fixed faults at fixed times, each with some seeds. Most of them are regressions that random
//! histories have found.
//!
//! A seed repeats a history only until the server changes. So a test of a rare case names a mark,
//! and searches seeds that reach it.

use std::time::Duration;

use muster_cluster::{Fitness, Limits};
use muster_simulation::races::{self, crowded, script};
use muster_simulation::{Fault, Outcome, ScheduledFault, Script, Stall, play_script};

/// The number of histories that must reach the mark of a test. A defect does not
/// show in each of them.
const REACHING_HISTORIES: usize = 4;
/// The number of seeds that a test tries for them.
const SEEDS_MAX: u64 = 40;

fn scene(nodes: usize, at: u64, lasts: u64, fault: Fault) {
    scenes(nodes, &[(at, lasts, fault)]);
}

fn scenes(nodes: usize, faults: &[(u64, u64, Fault)]) {
    scenes_of(0..12, nodes, faults);
}

fn scenes_of(seeds: impl IntoIterator<Item = u64>, nodes: usize, faults: &[(u64, u64, Fault)]) {
    for seed in seeds {
        play(seed, nodes, faults);
    }
}

/// Runs one history without violations. Returns the epoch of the last view.
fn play(seed: u64, nodes: usize, faults: &[(u64, u64, Fault)]) -> u64 {
    hold(seed, script(nodes, faults)).epoch
}

fn hold(seed: u64, script: Script) -> Outcome {
    let outcome = play_script(seed, script, false);
    assert!(
        outcome.violations.is_empty(),
        "{}\n{:#?}",
        outcome.history,
        outcome.violations
    );
    outcome
}

/// Plays the script with one seed after the other, until enough histories have reached the mark.
/// None may have a violation.
pub fn reach(mark: &str, script: &Script) {
    reach_after(0, mark, script);
}

/// As [`reach`], but plays at least this number of seeds.
fn reach_after(seeds_min: u64, mark: &str, script: &Script) {
    let reaches = |seed: &u64| hold(*seed, script.clone()).marks[mark] > 0;
    let first = (0..seeds_min)
        .filter(reaches)
        .count()
        .min(REACHING_HISTORIES);
    let count = first
        + (seeds_min..SEEDS_MAX)
            .filter(reaches)
            .take(REACHING_HISTORIES - first)
            .count();
    assert_eq!(
        count, REACHING_HISTORIES,
        "too few of {SEEDS_MAX} histories reach {mark}"
    );
}

/// The new node continues the outdated view before the members read the store again.
#[test]
fn a_node_that_joins_after_the_store_has_lost_a_view_ends_no_session() {
    scenes_of(
        0..4,
        2,
        &[
            (1_000, 1_000, Fault::RollBack(2)),
            (1_000, 1_000, Fault::Join),
        ],
    );
}

/// An orderly stop loses nothing.
#[test]
fn a_drained_node_loses_no_session() {
    scene(3, 1_000, 1_000, Fault::Drain(0));
}

/// The replicas of its sessions and rooms take over at once.
#[test]
fn a_killed_node_loses_no_session() {
    scene(3, 1_000, 3_000, Fault::Kill(1, false));
}

/// Deadlines and idempotency keys move between nodes whose dates differ.
#[test]
fn a_wrong_clock_and_its_correction_cost_no_session_and_no_message() {
    for seconds in [-300, 7_200] {
        let wrong = |place| (500, 6_000, Fault::WrongClock(place, seconds));
        scenes_of(0..2, 3, &[0, 1, 2].map(wrong));
        scenes_of(0..3, 3, &[wrong(0), (2_000, 3_000, Fault::Kill(1, false))]);
        scenes_of(0..3, 3, &[wrong(0), (2_000, 6_000, Fault::Kill(0, false))]);
    }
}

/// The next owner gets inputs that the former one has handled without any replication.
#[test]
fn a_client_that_stays_connected_gets_nothing_twice() {
    for seed in 0..15 {
        let node = seed % 3;
        let faults = [
            Fault::Kill(node, false),
            Fault::Kill(node, true),
            Fault::Pause(node),
            Fault::Drain(node),
            Fault::Join,
        ];
        let at = Duration::from_millis(1_500);
        let lasts = Duration::from_secs(6);
        let acts = Some(vec![ScheduledFault {
            at,
            lasts,
            fault: faults[seed / 3].clone(),
        }]);
        hold(
            seed as u64,
            Script {
                nodes: Some(3),
                acts,
                probes: 8,
                ..Script::default()
            },
        );
    }
}

/// The whole machine is gone, so the other nodes only notice its silence.
#[test]
fn a_silent_machine_loses_no_session() {
    scene(3, 1_000, 6_000, Fault::Kill(2, true));
}

/// When it continues, other nodes own its slots.
#[test]
fn a_paused_node_commits_nothing_when_it_continues() {
    scene(3, 1_000, 6_000, Fault::Pause(0));
}

/// Regression: after the link was restored, a node without a lease was counted as a reason to wait,
/// and waited for its own lease without end.
#[test]
fn all_nodes_have_a_lease_after_a_link_is_restored() {
    scene(3, 4_000, 5_500, Fault::CutLink(0, 1));
    scene(3, 1_000, 5_000, Fault::CutOneWay(0, 2));
}

/// Regression: the other nodes trusted it until it had closed its links, and 2.5 seconds longer:
/// five seconds in all.
#[test]
fn a_node_that_only_sends_is_removed_during_the_fault() {
    for seed in 0..6 {
        let deaf = [0, 1].map(|other| (1_000, 4_000, Fault::CutOneWay(other, 2)));
        let views = play(seed, 3, &deaf) - play(seed, 3, &[]);
        assert_eq!(views, 3, "the node is removed, joins, and is active");
    }
}

/// Regression: two views followed each other before a third node had read the first. It did not
/// know that it had to hand over slots, and the new owners waited for them.
#[test]
fn a_missed_view_takes_effect() {
    let faults = [
        (1_000, 4_000, Fault::StoreAway),
        (3_500, 6_300, Fault::Kill(2, true)),
        (5_000, 2_550, Fault::Kill(1, false)),
    ];
    reach_after(12, "missed-view", &script(3, &faults));
    let faults = [
        (1_000, 1_800, Fault::Pause(2)),
        (1_100, 3_000, Fault::Drain(0)),
        (1_400, 3_000, Fault::Drain(1)),
    ];
    reach("missed-view", &crowded(4, 8, 300, &faults));
}

/// Regression: a machine that was handed over waited for a confirmation by its former
/// backup, which was dead.
#[test]
fn a_handover_does_not_wait_for_a_dead_backup() {
    let faults = [
        (2_500, 6_500, Fault::CutOneWay(2, 1)),
        (3_800, 1_425, Fault::Kill(3, false)),
    ];
    reach_after(12, "backup-dies-during-handover", &script(4, &faults));
}

/// Regression: the new owner of a room handled new messages before it repeated the unconfirmed
/// effects of the former owner. The receivers then took these for duplicates.
#[test]
fn a_new_owner_first_repeats_unconfirmed_effects() {
    let script = Script {
        pace: Some(50),
        ..script(2, &[(1_000, 3_000, Fault::Kill(0, true))])
    };
    reach(
        "inputs-wait-for-pending-effects",
        &Script {
            slow: Duration::from_millis(30),
            ..script
        },
    );
}

/// A slot can be reassigned before its handover is complete, also back to a former owner. Calls
/// that wait there are forwarded first.
#[test]
fn messages_stay_in_order_while_a_slot_moves_repeatedly() {
    reach("parked-message-moves-on", &races::slot_moves_twice());
}

/// Each node on the way of an entity waited again for its pending effects, so a drain
/// exceeded its time limit.
#[test]
fn an_entity_in_transit_does_not_wait_again() {
    reach(
        "entity-in-transit-has-pending-effects",
        &races::slot_moves_twice(),
    );
}

/// The old owner of a slot has died during its handover, and its backup takes over.
#[test]
fn a_promoted_backup_keeps_the_order_of_messages() {
    scenes_of(
        0..12,
        3,
        &[
            (4_333, 6_280, Fault::Drain(1)),
            (4_480, 5_662, Fault::CutOneWay(0, 2)),
        ],
    );
}

/// Some messages of a node are stuck at an interrupted link, others have reached the next owner of
/// the slot. Then the node dies. New owners, connections of other nodes and clients repeat all
/// messages in order.
#[test]
fn messages_of_a_dead_node_to_two_owners_are_repeated_in_order() {
    reach("parked-message-of-dead-node", &races::sender_dies());
}

/// A slot moves twice, and its middle owner dies before the first one has sent its entities.
/// Late entities must not replace those that the last owner has loaded, because both would
/// continue a journal.
#[test]
fn a_slot_waits_for_the_node_that_has_given_it_to_a_dead_owner() {
    let faults = [
        (900, 2_000, Fault::CutOneWay(0, 1)),
        (1_000, 2_000, Fault::Drain(0)),
        (1_100, 2_000, Fault::Drain(1)),
        (1_400, 4_000, Fault::Kill(1, false)),
    ];
    reach(
        "slot-waits-for-earlier-owner",
        &Script {
            platform: true,
            ..script(5, &faults)
        },
    );
}

/// A node that stops has messages for a node that it does not reach, and other nodes wait
/// for these messages.
#[test]
fn an_orderly_stop_ends_without_a_link() {
    reach("draining-node-resigns", &races::drain_without_link());
}

/// Regression: a node restored a room from the newest replica and handed it over. Then an older
/// replica arrived from a node that had been isolated.
#[test]
fn an_old_replica_does_not_replace_a_newer_state() {
    reach("replica-of-surviving-entity", &races::late_replica());
}

/// Otherwise two replicas would be lost at the same time.
#[test]
fn a_node_that_stops_keeps_its_replicas_while_another_fails() {
    reach(
        "draining-node-stays-for-silent-peer",
        &races::drain_beside_failing_node(),
    );
}

/// Regression: a replica was on its way to a backup when the slot got another one. The former
/// backup was never told to delete it, and waited for this order.
#[test]
fn two_nodes_can_stop_at_the_same_time() {
    let faults = [
        (1_000, 8_000, Fault::Drain(0)),
        (1_040, 8_000, Fault::Drain(1)),
    ];
    for seed in 0..24 {
        hold(
            seed,
            Script {
                slow: Duration::from_millis(150),
                ..script(5, &faults)
            },
        );
    }
    reach("incomplete-replica-is-replaced", &races::slot_moves_twice());
}

/// Regression: messages that the connections of a node had sent for its former incarnation were
/// never confirmed. So the node waited for these confirmations when it was stopped.
#[test]
fn a_node_that_rejoins_has_no_old_deliveries() {
    for (nodes, fault) in [
        (3, (1_000, 3_000, Fault::CutLink(0, 1))),
        (4, (1_000, 4_000, Fault::CutOff(2, false))),
    ] {
        // Each start takes two views, so further views show a removal.
        let rejoins = (0..12)
            .filter(|seed| play(*seed, nodes, std::slice::from_ref(&fault)) > 2 * nodes as u64);
        assert!(rejoins.count() >= REACHING_HISTORIES, "{fault:?}");
    }
}

/// Regression: the old owner used a view in which a node was dead. The new owner did not know that
/// view, and took the last messages of the dead node for handled.
#[test]
fn a_handover_brings_the_view_that_caused_it() {
    reach(
        "slots-moved-before-view-of-death",
        &races::new_owner_learns_of_death_late(),
    );
}

/// Regression: a repeated message was confirmed at once because it was known, while the first copy
/// was not replicated yet. Then that copy was lost.
#[test]
fn a_repeated_message_is_confirmed_after_the_first_copy_is_safe() {
    let faults = [
        (1_000, 3_000, Fault::StoreCut(0)),
        (1_500, 4_000, Fault::Kill(2, false)),
        (3_000, 2_500, Fault::KillAll),
    ];
    reach(
        "duplicate-of-unsafe-input",
        &Script {
            is_strict: false,
            ..crowded(3, 6, 300, &faults)
        },
    );
}

/// Regression: the old owner told its backup to delete the replica of a room. The room was stuck at
/// an interrupted link, and the old owner was removed from the cluster.
#[test]
fn a_room_survives_the_death_of_its_old_owner_during_a_handover() {
    reach(
        "backup-sends-replica-to-new-owner",
        &races::old_owner_dies(),
    );
}

/// A sender sent one message through a former owner and a later one directly to the next owner,
/// which died. Both messages are repeated on different ways.
#[test]
fn forwarded_messages_are_repeated_before_later_ones() {
    reach("forwarded-message-is-repeated", &races::new_owner_dies());
}

/// Regression: two views followed each other, and messages that the first owner forwarded overtook
/// the handover of the slot.
#[test]
fn forwarded_messages_follow_the_way_of_their_slot() {
    reach(
        "message-follows-its-slot",
        &races::late_messages_to_first_owner(),
    );
}

/// Regression: a room's messages to a client that had left were refused, and the refusal was stuck
/// at an interrupted link. When the owner of the account died, they were repeated to the next
/// session with the same address.
#[test]
fn messages_for_an_ended_session_do_not_reach_the_next_one() {
    let script = crowded(3, 10, 100, &[(500, 5_000, Fault::CutOneWay(2, 0))]);
    reach(
        "account-drops-repeated-room-message",
        &Script {
            short_sessions: true,
            ..script
        },
    );
}

/// The presence that the room sends exceeds several times what can wait for one node,
/// and links are slow.
#[test]
fn many_clients_can_enter_a_room_at_once() {
    for seed in 0..6 {
        let script = Script {
            nodes: Some(3),
            acts: Some(vec![]),
            crowd: Some(100),
            slow: Duration::from_millis(200),
            limits: Limits {
                outbox_bytes_max: 256 << 10,
                ..Limits::default()
            },
            ..Script::default()
        };
        let outcome = hold(seed, script);
        assert!(
            outcome.tolerated.is_empty(),
            "{}\n{:?}",
            outcome.history,
            outcome.tolerated
        );
    }
}

/// Each handover has many steps. In some histories, the node that takes the steps or one of its
/// peers dies meanwhile.
#[test]
fn a_handover_in_steps_loses_nothing() {
    let limits = Limits {
        handover_step_entities: 1,
        ..Limits::default()
    };
    for seed in 0..24 {
        let planned = (
            1_000,
            16_000,
            if seed % 2 == 0 {
                Fault::Drain(1)
            } else {
                Fault::Join
            },
        );
        let victim = [None, Some(0), Some(1)][seed as usize % 3];
        let kill = victim.map(|place| (1_500 + 150 * seed, 12_000, Fault::Kill(place, false)));
        let script = crowded(
            4,
            24,
            300,
            &Vec::from_iter([planned].into_iter().chain(kill)),
        );
        let outcome = hold(
            seed,
            Script {
                limits: limits.clone(),
                is_strict: true,
                ..script
            },
        );
        assert!(
            victim.is_some() || outcome.epoch >= 12,
            "{}",
            outcome.history
        );
    }
}

/// Regression: the nodes removed each other in turn, before the replicas were complete again.
#[test]
fn nodes_that_all_lack_processor_time_remove_nobody_and_lose_nothing() {
    let plans = [
        (None, 0),
        (Some(Fault::Join), 2),
        (Some(Fault::Drain(1)), 4),
    ];
    for (seed, (planned, views)) in (0..).zip(plans.iter().cycle().take(6)) {
        let nodes = 3 + seed as usize % 2;
        let starved = (0..nodes).map(|place| (1_000, 60_000, Fault::StarveAtRandom(place)));
        let faults = Vec::from_iter(starved.chain(planned.clone().map(|it| (6_000, 1_000, it))));
        let outcome = hold(seed, crowded(nodes, 8, 1_000, &faults));
        // Each start takes two views.
        assert_eq!(
            outcome.epoch,
            2 * nodes as u64 + views,
            "{}",
            outcome.history
        );
    }
}

/// Regression: neither node could write the view in which one of them leaves. A third node, which
/// reaches the store, writes it.
#[test]
fn of_two_nodes_without_link_and_store_one_leaves() {
    let without_store = |place| (1_000, 14_000, Fault::StoreCut(place));
    for faults in [
        vec![without_store(1), (2_000, 13_000, Fault::CutLink(0, 1))],
        vec![
            without_store(0),
            without_store(1),
            (4_000, 11_000, Fault::CutLink(0, 1)),
        ],
    ] {
        for seed in 0..6 {
            let views = play(seed, 3, &faults) - play(seed, 3, &[]);
            assert_eq!(views, 3, "the node is removed, joins, and is active");
        }
    }
}

/// Regression: each new view cleared the votes, so that one machine was removed every 2.5 seconds.
#[test]
fn machines_that_fail_together_are_removed_by_one_view() {
    for seed in 0..6 {
        let lost = [3, 4].map(|place| (1_000, 7_000, Fault::Kill(place, true)));
        let views = play(seed, 5, &lost) - play(seed, 5, &[]);
        assert_eq!(
            views, 5,
            "one view removes both, and each joins and is active"
        );
    }
}

/// Regression: nodes without slots had a vote. Owners that were isolated from many of
/// them lost their lease.
#[test]
fn owners_do_not_depend_on_nodes_without_slots() {
    let millis = Duration::from_millis;
    for seed in 0..6 {
        let wires = (0..2).flat_map(|owner| (2..5).map(move |edge| Fault::CutLink(owner, edge)));
        let acts = wires
            .map(|fault| ScheduledFault {
                at: millis(1_000),
                lasts: millis(4_000),
                fault,
            })
            .collect();
        let script = Script {
            nodes: Some(5),
            edges: 3,
            acts: Some(acts),
            ..Script::default()
        };
        hold(seed, script);
    }
}

/// The node only holds connections. Sessions and rooms are on the owners.
#[test]
fn clients_of_a_node_without_slots_survive_the_death_of_an_owner() {
    for (at, fault) in [
        (1_000, Fault::Kill(0, false)),
        (1_000, Fault::Kill(1, true)),
        (1_000, Fault::Drain(0)),
    ] {
        for seed in 0..6 {
            let act = ScheduledFault {
                at: Duration::from_millis(at),
                lasts: Duration::from_secs(5),
                fault: fault.clone(),
            };
            let script = Script {
                nodes: Some(5),
                edges: 2,
                acts: Some(vec![act]),
                ..Script::default()
            };
            hold(seed, script);
        }
    }
}

/// Plays an outage that outlasts the time limits of the server. With a second fault, that one
/// begins in the middle.
fn outage(seed: u64, minutes: u64, fault: &Fault, second: Option<Fault>) {
    let at = Duration::from_secs(10);
    let lasts = Duration::from_secs(60 * minutes);
    let second = second.map(|fault| ScheduledFault {
        at: at + lasts / 2,
        lasts: Duration::from_secs(5),
        fault,
    });
    let acts = Some(
        [ScheduledFault {
            at,
            lasts,
            fault: fault.clone(),
        }]
        .into_iter()
        .chain(second)
        .collect(),
    );
    let pace = Some(400 * minutes.min(10));
    hold(
        seed,
        Script {
            nodes: Some(3),
            acts,
            pace,
            ..Script::default()
        },
    );
}

#[test]
fn long_outages_of_the_store_lose_nothing() {
    for fault in [Fault::StoreAway, Fault::DiskFull] {
        for (seed, minutes) in (0..).zip([1, 1, 1, 1, 10, 60]) {
            outage(seed, minutes, &fault, None);
        }
    }
}

#[test]
fn acknowledged_messages_survive_kills_during_long_outages() {
    for fault in [Fault::StoreAway, Fault::DiskFull] {
        for (seed, minutes) in (0..).zip([1, 1, 1, 10]) {
            outage(
                seed,
                minutes,
                &fault,
                Some(Fault::Kill(seed as usize % 3, false)),
            );
            outage(seed, minutes, &fault, Some(Fault::KillAll));
        }
    }
}

#[test]
fn acknowledged_messages_survive_the_death_of_all_nodes() {
    scene(3, 2_000, 1_000, Fault::KillAll);
    // The receiver's node cannot write, but the sender's node can.
    scenes(
        3,
        &[
            (1_000, 4_000, Fault::StoreCut(1)),
            (4_500, 1_000, Fault::KillAll),
        ],
    );
}

#[test]
fn a_node_that_is_impaired_for_a_long_time_withdraws_once_and_loses_nothing() {
    for (seed, nodes) in (0..).zip([2, 3, 3, 5]) {
        let calm = play(seed, nodes, &[]);
        for (fault, views) in [
            (Fault::StoreCut(1), 3),
            (Fault::Starve(1), 5),
            (Fault::Exhaust(1, Fitness::NoDisk), 2),
        ] {
            assert_eq!(
                play(seed, nodes, &[(1_000, 45_000, fault.clone())]) - calm,
                views,
                "{fault:?}"
            );
        }
    }
}

/// Regression: a moved slot started after four seconds, and its entities took the stalled
/// messages for duplicates.
#[test]
fn a_stop_waits_for_the_messages_of_a_stalled_link() {
    reach(
        "older-message-arrives-late",
        &races::stop_beside_stalled_link(),
    );
}

#[test]
fn of_two_nodes_that_exchange_only_pings_one_leaves() {
    let outcome = hold(0, races::link_carries_only_pings());
    assert!(outcome.marks["stuck-link-stays-closed"] > 0);
    // Each of the four starts takes two views.
    assert!(outcome.epoch > 8, "{}", outcome.history);
}

/// Regression: the node took slots again at once, so users waited for the same
/// link again and again.
#[test]
fn a_node_takes_no_slots_while_its_link_drops_large_packets() {
    let stall = Stall {
        is_persistent: true,
        passes_handshakes: false,
        ..Stall::new(1, 0)
    };
    let outcome = hold(
        0,
        crowded(3, 4, 2_000, &[(700, 120_000, Fault::Stall(stall))]),
    );
    // Each of the three starts takes two views. Then one node leaves, joins and goes up.
    assert_eq!(outcome.epoch, 9, "{}", outcome.history);
}

/// Regression: the node returned at once, so users waited for the same link nearly all the time.
#[test]
fn a_link_that_stalls_again_stays_closed_for_longer() {
    let stall = Stall {
        is_persistent: true,
        ..Stall::new(1, 0)
    };
    let outcome = hold(
        0,
        crowded(3, 4, 4_000, &[(700, 280_000, Fault::Stall(stall))]),
    );

    // Each round takes 30 seconds to close the link. The closures take 25, 50 and 100 seconds.
    assert_eq!(
        outcome.marks["stuck-link-stays-closed"], 3,
        "{}",
        outcome.history
    );
}

/// Node 2 is removed while node 0 drains, so node 1 has the only copies. Node 2 returns, and its
/// link stalls again.
///
/// Regression: node 1 began to drain. So it left the view in place of node 2, and its sessions
/// and rooms were lost.
#[test]
fn a_node_with_the_only_copies_drains_after_their_repair() {
    let stall = Fault::Stall(Stall {
        is_persistent: true,
        ..Stall::new(1, 2)
    });
    let faults = [
        (700, 105_000, stall),
        (1_700, 2_000, Fault::Drain(0)),
        (70_000, 2_000, Fault::Drain(1)),
    ];
    for seed in 0..3 {
        hold(seed, crowded(3, 6, 2_000, &faults));
    }
}

/// Regression: the drained node promoted its old replicas, which undid blocks and forked journals.
#[test]
fn a_drained_node_brings_back_no_old_state() {
    for seed in 0..3 {
        hold(seed, races::last_owner_dies());
    }
}

/// Regression: a cancelled drain dropped the only replica, and a stalled drain left with it.
#[test]
fn sessions_keep_a_replica_until_a_stalled_link_removes_their_owner() {
    let stall = |from, to| {
        Fault::Stall(Stall {
            is_persistent: true,
            ..Stall::new(from, to)
        })
    };
    scenes_of(
        0..3,
        3,
        &[
            (1_700, 40_000, stall(1, 0)),
            (2_000, 2_000, Fault::DrainAndStay(1)),
        ],
    );
    scenes_of(
        0..3,
        3,
        &[
            (1_700, 40_000, stall(2, 1)),
            (2_000, 10_000, Fault::Drain(0)),
        ],
    );
}
