//! Histories with nodes that own nothing.

use super::*;
use crate::Roles;

#[test]
fn owners_go_on_when_they_are_cut_off_from_many_that_own_nothing() {
    let mut world = World::new();
    for owner in 1..=3 {
        world.start(&format!("a{owner}"), owner);
    }
    for edge in 4..=9 {
        world.start_with(Roles::EDGE, &format!("e{edge}"), edge);
    }
    world.run(Duration::from_secs(3));
    assert_eq!(world.acting().len(), 9);
    for (owner, edge) in (1..=3).flat_map(|owner| (4..=9).map(move |edge| (owner, edge))) {
        world.cut(owner, edge, Cut::Silent);
    }
    world.run(Duration::from_secs(3));
    assert_eq!(world.acting(), [1, 2, 3], "the others hold no lease");
    world.run(Duration::from_secs(3));
    assert_eq!(world.ousted, (4..=9).collect(), "and are put down");
}

#[test]
fn a_wire_between_an_owner_and_a_node_that_owns_nothing_parts_them_not_for_long() {
    let mut world = of(&[("a", 1), ("b", 2)]);
    world.start_with(Roles::EDGE, "e", 3);
    world.run(Duration::from_secs(2));
    world.cut(1, 3, Cut::Silent);
    world.run(Duration::from_secs(5));
    assert_eq!(world.ousted, BTreeSet::from([3]));
    assert_eq!(world.acting(), [1, 2]);
}

#[test]
fn the_first_owner_waits_for_nobody_that_owns_nothing() {
    let mut world = World::new();
    world.start_with(Roles::EDGE, "e", 1);
    world.run(Duration::from_secs(2));
    assert!(
        !world.nodes[&1].is_ready() || world.acting().is_empty(),
        "nobody serves its clients"
    );
    world.cut(1, 2, Cut::Silent);
    world.start("a", 2);
    world.run(Duration::from_secs(10));
    assert_eq!(world.acting(), [2]);
    assert_eq!(world.state(1), Some(State::Down));
}
