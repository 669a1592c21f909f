//! Histories in which some nodes do not reach the register, and others do.

use super::*;

#[test]
fn of_two_nodes_without_a_link_the_one_without_the_store_leaves() {
    for (lonely, at) in [(1, 0), (2, 0), (1, 5_000), (2, 5_000)] {
        let mut world = three();
        world.away.insert(lonely);
        world.run(Duration::from_millis(at));
        world.cut(1, 2, Cut::Silent);
        world.run(Duration::from_secs(5));
        // If both happen at once, the other may not know in time that it would be the
        // better one to stay.
        assert_eq!(world.ousted.len(), 1);
        assert!(at == 0 || world.ousted.contains(&lonely));
        assert_eq!(world.acting().len(), 2);
    }
}

#[test]
fn a_third_node_writes_the_view_for_two_nodes_without_a_link_and_store() {
    let mut world = three();
    world.away.extend([1, 2]);
    world.run(Duration::from_secs(5));
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(5));
    assert_eq!(world.ousted, BTreeSet::from([2]));
    assert_eq!(world.acting(), [1, 3]);
}

#[test]
fn no_node_leaves_while_the_store_is_unreachable() {
    let mut world = three();
    world.away.extend([1, 2, 3]);
    world.run(Duration::from_secs(5));
    world.cut(1, 2, Cut::Silent);
    world.run(Duration::from_secs(60));
    assert_eq!(
        world.acting(),
        [1, 2, 3],
        "each still serves whom it reaches"
    );
}

#[test]
fn a_stopping_node_without_the_store_leaves_through_a_peer() {
    let mut world = three();
    world.away.insert(1);
    world.run(Duration::from_secs(5));
    world.deliver(1, Input::DesiredState(DesiredState::Draining));
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(1), Some(State::Draining));
    world.deliver(1, Input::DesiredState(DesiredState::Gone));
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(1), Some(State::Down));
    assert!(world.nodes[&1].left() && world.ousted.is_empty());
}
