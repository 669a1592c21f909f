//! Seeded histories of memberships, in memory. The conditions are checked after every
//! step: see `world`.

mod register;
mod roles;
mod world;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{Epoch, Incarnation};
use world::{Cut, World, member};

fn of(names: &[(&str, u64)]) -> World {
    let mut world = World::new();
    for (name, incarnation) in names {
        world.start(name, *incarnation);
    }
    world.run(Duration::from_secs(3));
    assert_eq!(world.acting().len(), names.len());
    world
}

fn three() -> World {
    of(&[("a", 1), ("b", 2), ("c", 3)])
}

#[test]
fn nodes_that_start_together_are_soon_up() {
    of(&[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
}

#[test]
fn a_member_resigns_only_for_its_own_incarnation() {
    let mut world = three();

    world.deliver(1, Input::Resign(Incarnation(9)));
    world.deliver(2, Input::Resign(Incarnation(2)));
    world.run(Duration::from_secs(1));

    assert_eq!(world.state(2), Some(State::Down));
    assert_eq!(world.acting(), [1, 3]);
}

#[test]
fn a_dead_process_is_down_within_half_a_second() {
    let mut world = three();
    world.kill(2);
    world.run(Duration::from_millis(500));
    assert_eq!(world.state(2), Some(State::Down));
    assert_eq!(world.acting(), [1, 3]);
}

#[test]
fn nodes_with_late_ticks_wait_longer_for_a_silent_one_but_not_for_ever() {
    let mut world = three();
    // One round takes three seconds.
    let starve = |world: &mut World, rounds: usize| {
        for pause in [400, 400, 400, 400, 900].repeat(rounds) {
            for node in [1, 3] {
                world.pause(node);
            }
            world.run(Duration::from_millis(pause));
            for node in [1, 3] {
                world.wake(node);
            }
            world.run(Duration::from_millis(100));
        }
    };
    starve(&mut world, 1);
    world.pause(2);
    starve(&mut world, 5);
    assert_eq!(world.state(2), Some(State::Up));
    starve(&mut world, 10);
    assert_eq!(world.state(2), Some(State::Down));
    world.run(Duration::from_secs(16));
    assert_eq!(world.nodes[&1].grace(), Duration::ZERO);
}

fn fourteen() -> World {
    of(&"a b c d e f g h i j k l m n"
        .split(' ')
        .zip(1..)
        .collect::<Vec<_>>())
}

#[test]
fn only_five_of_many_nodes_ask_for_votes() {
    let mut world = fourteen();
    world.kill(2);
    world.run(Duration::from_millis(500));
    assert_eq!(
        (world.state(2), world.askers),
        (Some(State::Down), BTreeSet::from([1, 3, 4, 5, 6]))
    );
}

#[test]
fn further_nodes_ask_for_votes_if_the_first_five_still_hear_the_suspect() {
    let mut world = fourteen();
    // The suspect cannot leave by itself.
    world.nodes.get_mut(&14).unwrap().desired_state = DesiredState::Joining;
    for node in 6..14 {
        world.cut(node, 14, Cut::Silent);
    }
    world.run(Duration::from_secs(6));
    assert_eq!(world.acting(), Vec::from_iter(1..14));
}

#[test]
fn one_half_of_many_nodes_removes_the_other() {
    for seed in 0..4 {
        let mut world = fourteen();
        world.slow(seed);
        for left in 1..8 {
            for right in 8..15 {
                world.cut(left, right, Cut::Silent);
            }
        }
        world.run(Duration::from_secs(10));
        assert_eq!((world.acting().len(), world.ousted.len()), (7, 7), "{seed}");
    }
}

#[test]
fn one_of_two_nodes_without_a_link_leaves_until_the_link_is_restored() {
    let mut world = three();
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(10));
    assert_eq!(
        world.ousted,
        BTreeSet::from([2]),
        "the one with the higher name"
    );
    world.kill(2);
    world.start("b", 12);
    world.cut(1, 12, Cut::Silent);
    world.run(Duration::from_secs(60));
    assert_eq!(
        world.state(12),
        Some(State::Joining),
        "it waits for the link"
    );
    assert_eq!(world.acting(), [1, 3]);
    world.cut.clear();
    world.run(Duration::from_secs(5));
    assert_eq!(world.acting(), [1, 3, 12]);
}

#[test]
fn a_stopping_node_that_lacks_a_link_leaves_at_once() {
    let mut world = three();
    world.deliver(1, Input::DesiredState(DesiredState::Draining));
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(1), Some(State::Draining));
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(10));
    assert_eq!(
        world.ousted,
        BTreeSet::from([1]),
        "though its name is the lower one"
    );
    assert_eq!(world.acting(), [2, 3]);
}

#[test]
fn among_many_who_is_silent_for_three_seconds_is_not_missed() {
    let names: Vec<String> = (1..=18).map(|number| format!("n{number:02}")).collect();
    let members: Vec<_> = names.iter().map(String::as_str).zip(1..).collect();
    let mut world = of(&members);
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(3));
    world.cut.clear();
    world.run(Duration::from_secs(5));
    assert!(world.ousted.is_empty());
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(10));
    assert_eq!(world.ousted, BTreeSet::from([2]));
}

#[test]
fn members_that_are_lost_together_are_put_down_by_one_view() {
    let names = [
        ("a", 1),
        ("b", 2),
        ("c", 3),
        ("d", 4),
        ("e", 5),
        ("f", 6),
        ("g", 7),
        ("h", 8),
        ("i", 9),
    ];
    for late in [0, 300, 900] {
        let mut world = of(&names);
        let epoch = world.register.as_ref().unwrap().epoch;
        // A site is cut off, one node of it a little later.
        for lost in [6, 7, 8, 9] {
            if lost == 9 {
                world.run(Duration::from_millis(late));
            }
            for left in 1..6 {
                world.cut(left, lost, Cut::Silent);
            }
        }
        world.run(Duration::from_millis(4_000));
        assert_eq!(world.acting(), [1, 2, 3, 4, 5]);
        assert_eq!(
            world.register.as_ref().unwrap().epoch,
            epoch.next(),
            "late by {late} ms"
        );
    }
}

#[test]
fn of_three_processes_that_die_one_after_the_other_the_last_goes_on() {
    for apart in [0, 50, 100, 200, 400] {
        let mut world = of(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]);
        world.kill(4);
        world.run(Duration::from_millis(500));
        world.kill(3);
        world.run(Duration::from_millis(500 + apart));
        world.kill(2);
        world.run(Duration::from_secs(2));
        assert_eq!(world.acting(), [1]);
    }
}

#[test]
fn a_node_stays_if_its_link_returns_before_the_store() {
    let mut world = three();
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_millis(1_200));
    world.away = BTreeSet::from([1, 2, 3]);
    world.run(Duration::from_secs(4));
    assert_eq!(
        world.acting(),
        [1, 3],
        "it gave itself up, and could not say so"
    );
    world.cut.clear();
    world.run(Duration::from_secs(4));
    world.away.clear();
    world.run(Duration::from_secs(4));
    assert!(world.ousted.is_empty());
    assert_eq!(world.acting(), [1, 2, 3]);
}

#[test]
fn the_node_with_most_missing_links_leaves() {
    let mut world = of(&[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
    world.cut(1, 2, Cut::Silent);
    world.cut(1, 3, Cut::Silent);
    world.run(Duration::from_secs(15));
    assert_eq!(world.ousted, BTreeSet::from([1]));
    assert_eq!(world.acting(), [2, 3, 4, 5]);
}

#[test]
fn an_isolated_node_with_the_store_rejoins_once() {
    let mut world = three();
    world.cut(1, 3, Cut::Silent);
    world.cut(2, 3, Cut::Silent);
    world.run(Duration::from_secs(8));
    assert_eq!(world.ousted, BTreeSet::from([3]));
    world.kill(3);
    world.start("c", 13);
    world.cut(1, 13, Cut::Silent);
    world.cut(2, 13, Cut::Silent);
    world.run(Duration::from_secs(60));
    assert_eq!(world.state(13), Some(State::Joining));
    assert_eq!(world.ousted, BTreeSet::from([3]));
    world.cut.clear();
    world.run(Duration::from_secs(5));
    assert_eq!(world.acting(), [1, 2, 13]);
}

#[test]
fn a_short_cut_between_two_moves_nothing() {
    let mut world = three();
    world.cut(1, 2, Cut::Reset);
    world.run(Duration::from_millis(1_200));
    world.cut.clear();
    world.run(Duration::from_secs(10));
    assert!(world.ousted.is_empty());
    assert_eq!(world.acting(), [1, 2, 3]);
}

#[test]
fn a_minority_is_put_down_and_puts_nobody_down() {
    let mut world = of(&[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
    for a in [1, 2] {
        for b in [3, 4, 5] {
            world.cut(a, b, Cut::Silent);
        }
    }
    world.run(Duration::from_secs(8));
    assert_eq!([1, 2].map(|i| world.state(i)), [Some(State::Down); 2]);
    assert_eq!([3, 4, 5].map(|i| world.state(i)), [Some(State::Up); 3]);
    assert_eq!(world.ousted, BTreeSet::from([1, 2]));
}

#[test]
fn of_two_isolated_nodes_exactly_one_stays() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(8));
    assert_eq!(world.ousted.len(), 1);
    assert_eq!(
        [1, 2]
            .iter()
            .filter(|i| world.state(**i) == Some(State::Up))
            .count(),
        1
    );
}

#[test]
fn a_cluster_killed_whole_comes_back_when_a_majority_does_and_not_before() {
    let mut world = three();
    for i in [1, 2, 3] {
        world.kill(i);
    }
    world.start("a", 11);
    world.run(Duration::from_secs(10));
    assert_eq!(
        world.state(11),
        Some(State::Joining),
        "one of three must wait"
    );
    world.start("b", 12);
    world.run(Duration::from_secs(10));
    assert_eq!(
        [11, 12, 3].map(|i| world.state(i)),
        [Some(State::Up), Some(State::Up), Some(State::Down)]
    );
}

#[test]
fn after_two_nodes_died_the_first_that_returns_serves() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    world.kill(1);
    world.kill(2);
    world.start("a", 11);
    world.run(Duration::from_secs(10));
    assert_eq!(world.state(11), Some(State::Up));
}

#[test]
fn of_two_nodes_the_one_that_reaches_the_store_stays() {
    for lonely in [1, 2] {
        let mut world = of(&[("a", 1), ("b", 2)]);
        world.away.insert(lonely);
        world.cut(1, 2, Cut::Silent);
        world.run(Duration::from_secs(8));
        assert_eq!(world.acting(), [3 - lonely]);
        world.away.clear();
        world.run(Duration::from_secs(2));
        assert_eq!(world.ousted, BTreeSet::from([lonely]));
    }
}

#[test]
fn two_isolated_nodes_without_the_store_are_both_fenced() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    world.away.extend([1, 2]);
    world.run(Duration::from_secs(60));
    assert_eq!(world.acting(), [1, 2], "the store alone is not missed");
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(3));
    assert!(world.acting().is_empty());
    world.cut.clear();
    world.run(Duration::from_secs(3));
    assert_eq!(
        world.acting(),
        [1, 2],
        "and they go on as if nothing had happened"
    );
}

#[test]
fn of_two_nodes_the_survivor_of_a_crash_continues_at_once() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    world.kill(1);
    world.run(Duration::from_millis(500));
    assert_eq!(world.state(1), Some(State::Down));
    assert_eq!(world.acting(), [2]);
}

#[test]
fn four_in_two_halves_are_two_who_go_on() {
    let mut world = of(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]);
    for (a, b) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        world.cut(a, b, Cut::Silent);
    }
    world.run(Duration::from_secs(10));
    assert!(
        [vec![1, 2], vec![3, 4]].contains(&world.acting()),
        "{:?}",
        world.acting()
    );
}

#[test]
fn a_paused_node_is_fenced_when_it_continues() {
    let mut world = three();
    world.pause(1);
    world.run(Duration::from_millis(1900));
    world.wake(1);
    world.run(Duration::from_secs(5));
    assert_eq!(world.acting(), [1, 2, 3], "a short pause is forgiven");
    world.pause(1);
    world.run(Duration::from_millis(2100));
    assert_eq!(world.acting(), [2, 3], "before it knows anything");
    world.run(Duration::from_secs(5));
    assert_eq!(world.state(1), Some(State::Down));
    world.wake(1);
    world.run(Duration::from_secs(2));
    assert_eq!(world.ousted, BTreeSet::from([1]));
}

#[test]
fn a_node_that_stood_still_suspects_nobody_when_it_wakes() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    // Node 1 sleeps for a minute; to keep node 2 from judging it, the store is away.
    world.away.extend([1, 2]);
    world.pause(1);
    world.run(Duration::from_secs(60));
    world.away.clear();
    world.wake(1);
    let mut effects = Vec::new();
    let now = world.now;
    let sleeper = world.nodes.get_mut(&1).unwrap();
    sleeper.handle(Input::Lost(Incarnation(2)), now, &mut effects);
    sleeper.handle(Input::Tick, now, &mut effects);
    assert!(
        !effects
            .iter()
            .any(|e| matches!(e, Effect::Propose { .. } | Effect::RequestVotes { .. }))
    );
}

#[test]
fn a_word_that_was_given_is_taken_back_by_a_new_epoch() {
    let mut world = three();
    let epoch = world.register.as_ref().unwrap().epoch;
    // Node 3 is asked whether it, too, has lost node 2, and says yes; then the link is there again.
    // The store is away, or it would make way before.
    world.cut(2, 3, Cut::Silent);
    world.run(Duration::from_secs(1));
    world.away = BTreeSet::from([1, 2, 3]);
    world.run(Duration::from_millis(1700));
    world.deliver(
        3,
        Input::VoteRequested {
            by: Incarnation(1),
            suspect: Incarnation(2),
        },
    );
    assert!(!world.nodes[&3].promises(Incarnation(2), world.now));
    world.cut.clear();
    world.away.clear();
    world.run(Duration::from_secs(2));
    assert!(world.nodes[&3].promises(Incarnation(2), world.now));
    assert!(world.register.as_ref().unwrap().epoch > epoch);
    assert_eq!(world.acting(), [1, 2, 3]);
}

#[test]
fn a_store_that_rolled_back_never_takes_the_view_back() {
    let mut world = three();
    let highest = world.register.clone().unwrap().epoch;
    let mut older = View::default().with(member("z", 99));
    older.members.extend(
        ["a", "b", "c"]
            .iter()
            .zip(1..)
            .map(|(name, i)| member(name, i)),
    );
    older.members.sort_by(|a, b| a.node.cmp(&b.node));
    world.register = Some(older);
    world.run(Duration::from_secs(2));
    assert!(world.register.as_ref().unwrap().epoch >= highest);
    assert_eq!(world.acting(), [1, 2, 3]);
}

#[test]
fn under_random_faults_removed_nodes_never_commit_and_the_cluster_recovers() {
    for seed in 0..120 {
        history(seed);
    }
}

/// A cluster of some nodes, each with its current incarnation.
struct TestCluster {
    world: World,
    runs: Vec<u64>,
    next: u64,
}

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

impl TestCluster {
    fn begin(count: usize) -> TestCluster {
        let mut play = TestCluster {
            world: World::new(),
            runs: vec![0; count],
            next: 1,
        };
        for x in 0..count {
            play.start(x);
        }
        play
    }

    fn start(&mut self, x: usize) {
        self.world.start(NAMES[x], self.next);
        self.runs[x] = self.next;
        self.next += 1;
    }

    fn is_out(&self, x: usize) -> bool {
        !self.world.nodes.contains_key(&self.runs[x]) || self.world.ousted.contains(&self.runs[x])
    }

    fn start_again(&mut self, x: usize) {
        if self.is_out(x) {
            self.world.kill(self.runs[x]);
            self.start(x);
        }
    }

    fn happen(&mut self, dice: &mut StdRng) {
        let count = self.runs.len();
        let x = dice.random_range(0..count);
        let y = dice.random_range(0..count);
        let a = self.runs[x];
        let b = self.runs[y];
        let cut = if dice.random() {
            Cut::Silent
        } else {
            Cut::Reset
        };
        let world = &mut self.world;
        match dice.random_range(0..12) {
            0 => world.kill(a),
            1 | 2 if x != y => world.cut(a, b, cut),
            3 => self
                .runs
                .iter()
                .filter(|other| **other != a)
                .for_each(|other| world.cut(a, *other, cut)),
            4 => {
                let side: Vec<bool> = (0..count).map(|_| dice.random()).collect();
                for i in 0..count {
                    for j in i + 1..count {
                        if side[i] != side[j] {
                            world.cut(self.runs[i], self.runs[j], cut);
                        }
                    }
                }
            }
            5 | 6 => world.cut.clear(),
            7 => drop(world.away.insert(a)),
            8 => world.away.clear(),
            9 => world.pause(a),
            10 => world.wake_all(),
            _ => self.start_again(x),
        }
        self.world
            .run(Duration::from_millis(dice.random_range(50..4000)));
    }
}

fn history(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut play = TestCluster::begin(dice.random_range(2..=5));
    if dice.random() {
        play.world.slow(seed);
    }
    for _ in 0..40 {
        play.happen(&mut dice);
    }
    // All faults end, and every node that is dead or was put out starts again: service is due.
    play.world.cut.clear();
    play.world.away.clear();
    play.world.wake_all();
    for _ in 0..4 {
        for x in 0..play.runs.len() {
            play.start_again(x);
        }
        play.world.run(Duration::from_secs(10));
    }
    let world = &play.world;
    let register = world.register.clone().expect("a view");
    for run in &play.runs {
        assert_eq!(
            world.state(*run),
            Some(State::Up),
            "seed {seed}: {run} in {register:#?}"
        );
        assert_eq!(world.nodes[run].view, register, "seed {seed}: all agree");
        assert!(world.nodes[run].is_ready(), "seed {seed}");
    }
    assert_eq!(
        world.acting().len(),
        play.runs.len(),
        "seed {seed}: all act"
    );
}

#[test]
fn two_nodes_with_the_same_start_time_do_not_conflict() {
    let first = View::default().with(member("a", 7));
    let mut second = Membership::new(member("b", 7), DesiredState::Up, false, &Limits::default());
    let mut out = vec![];
    second.handle(Input::Tick, Duration::from_secs(1), &mut out);
    second.handle(Input::Loaded(Some(first)), Duration::from_secs(1), &mut out);
    assert_eq!(out, [Effect::Load, Effect::Evicted]);
    assert!(
        !second.is_ready() && second.view().epoch == Epoch::ZERO,
        "it does not take the other's place for its own"
    );
}
