//! Conditions for owners and backups, with any set of members.

use proptest::prelude::*;

use super::*;
use crate::Roles;

fn member(name: &str, incarnation: u64, zone: &str, weight: u16) -> Member {
    Member {
        node: NodeId::new(name).unwrap(),
        incarnation: Incarnation(incarnation),
        zone: zone.into(),
        weight,
        roles: Roles::all(),
        state: State::Up,
        share_percent: Member::SHARE_FULL,
        voter: true,
        started: None,
        link: None,
        gossip: None,
        messages: 1,
    }
}

fn view(members: impl IntoIterator<Item = Member>) -> View {
    members
        .into_iter()
        .fold(View::default(), |view, m| view.with(m))
}

fn named(count: usize, salt: u32) -> View {
    view((0..count).map(|i| member(&format!("node-{salt}-{i}"), i as u64 + 1, "", 100)))
}

fn peak_over_mean(view: &View) -> f64 {
    let table = RoutingTable::new(view.clone());
    let owned = view
        .members
        .iter()
        .map(|m| f64::from(table.share(Role::Sessions, m.incarnation).owned));
    owned.fold(0.0, f64::max) * view.members.len() as f64 / f64::from(Slot::COUNT)
}

fn owner(table: &RoutingTable, slot: Slot) -> Option<Incarnation> {
    table.owner(Role::Sessions, slot).map(|m| m.incarnation)
}

fn backup(table: &RoutingTable, slot: Slot) -> Option<Incarnation> {
    table.backup(Role::Sessions, slot).map(|m| m.incarnation)
}

#[test]
fn a_member_with_a_partial_share_takes_that_part_of_its_slots_and_moves_no_other() {
    for count in [2, 4] {
        let full = RoutingTable::new(named(count, 0));
        let first = full.view().members[0].clone();
        let me = first.incarnation;
        let drained = full.view().with(first.clone().in_state(State::Draining));
        let drained = full.next(drained);
        let partial = drained.next(drained.view().with(Member {
            share_percent: 25,
            ..first
        }));
        let owned = |table: &RoutingTable| f64::from(table.share(Role::Sessions, me).owned);
        assert!((0.22..0.28).contains(&(owned(&partial) / owned(&full))));
        for slot in Slot::all() {
            let like = if owner(&partial, slot) == Some(me) {
                &full
            } else {
                &drained
            };
            assert_eq!(owner(&partial, slot), owner(like, slot));
            assert!(
                backup(&partial, slot).is_some(),
                "it is the backup of last resort"
            );
        }
        let grown = partial.next(full.view().clone());
        assert!(Slot::all().all(|slot| owner(&grown, slot) == owner(&full, slot)));
    }
}

#[test]
fn ten_nodes_of_any_name_are_balanced() {
    let worst = (0..100)
        .map(|salt| peak_over_mean(&named(10, salt)))
        .fold(0.0, f64::max);
    assert!(worst <= 1.15, "peak over mean {worst}");
}

#[test]
fn a_hundred_nodes_are_balanced_as_well_as_so_few_slots_each_can_be() {
    let peak = peak_over_mean(&named(100, 1));
    assert!(peak <= 1.4, "peak over mean {peak}");
}

#[test]
fn weights_are_honoured() {
    let table = RoutingTable::new(view([
        member("half", 1, "", 50),
        member("one", 2, "", 100),
        member("two", 3, "", 200),
        member("none", 4, "", 0),
    ]));
    let owned = [1, 2, 3, 4].map(|i| f64::from(table.share(Role::Rooms, Incarnation(i)).owned));
    let unit = f64::from(Slot::COUNT) / 7.0;
    assert!((owned[0] / unit - 1.0).abs() < 0.1, "{owned:?}");
    assert!((owned[1] / unit - 2.0).abs() < 0.1, "{owned:?}");
    assert!((owned[2] / unit - 4.0).abs() < 0.2, "{owned:?}");
    assert_eq!(owned[3], 0.0);
}

#[test]
fn backups_follow_the_weights() {
    for (zones, weights, shares) in [
        (["", "", "", ""], [400, 300, 200, 100], [0.4, 0.3, 0.2, 0.1]),
        (
            ["a", "a", "b", "c"],
            [300, 100, 400, 200],
            [0.3, 0.1, 0.4, 0.2],
        ),
        // The large member backs every slot that it does not own.
        (
            ["", "", "", ""],
            [400, 100, 100, 100],
            [3.0 / 7.0, 4.0 / 21.0, 4.0 / 21.0, 4.0 / 21.0],
        ),
    ] {
        let members =
            (0..4_usize).map(|i| member(&format!("n{i}"), i as u64 + 1, zones[i], weights[i]));
        let table = RoutingTable::new(view(members));
        for (number, expected) in (1..).zip(shares) {
            let backed = table.share(Role::Sessions, Incarnation(number)).backed;
            let share = f64::from(backed) / f64::from(Slot::COUNT);
            assert!(
                f64::abs(share - expected) < 0.015,
                "{weights:?}: member {number} backs {share}"
            );
        }
    }
}

#[test]
fn the_logarithm_is_that_of_mathematics() {
    for n in [
        0,
        1,
        2,
        3,
        1 << 20,
        (1 << 63) - 1,
        1 << 63,
        u64::MAX / 3,
        u64::MAX - 1,
        u64::MAX,
    ] {
        let expected = -(((n as f64 + 1.0) / 2f64.powi(64)).ln());
        assert!(
            (minus_ln(n) - expected).abs() < 1e-9,
            "{n}: {} {expected}",
            minus_ln(n)
        );
    }
}

#[test]
fn the_owners_of_a_known_view_never_change() {
    let table = RoutingTable::new(named(5, 0));
    let owners: Vec<u64> = (0..16)
        .map(|s| owner(&table, Slot(s * 1000)).unwrap().0)
        .collect();
    assert_eq!(owners, FROZEN);
}

/// Nodes of different versions must compute the same owners.
const FROZEN: [u64; 16] = [4, 2, 2, 3, 2, 1, 2, 2, 3, 3, 4, 3, 2, 5, 3, 3];

#[test]
fn zones_alternate_as_long_as_they_can() {
    let zones = ["a", "b", "c"];
    let table = RoutingTable::new(view(
        (0..9).map(|i| member(&format!("n{i}"), i + 1, zones[i as usize % 3], 100)),
    ));
    for slot in Slot::all() {
        let list = table.preference(Role::Sessions, slot);
        assert_eq!(list.len(), 9);
        for (i, pair) in list.windows(2).enumerate() {
            let others_left = list[i + 1..].iter().any(|m| m.zone != pair[0].zone);
            assert!(pair[0].zone != pair[1].zone || !others_left);
        }
        assert_ne!(
            table.owner(Role::Sessions, slot).unwrap().zone,
            table.backup(Role::Sessions, slot).unwrap().zone
        );
    }
}

#[test]
fn joining_and_draining_nodes_own_slots_only_if_no_other_node_can() {
    let mut members = [member("a", 1, "", 100), member("b", 2, "", 100)];
    members[0].state = State::Joining;
    members[1].state = State::Draining;
    let table = RoutingTable::new(view(members.clone()));
    assert!(
        Slot::all()
            .all(|s| owner(&table, s) == Some(Incarnation(2)) && backup(&table, s).is_none())
    );
    members[0].state = State::Up;
    let table = table.next(view(members));
    assert!(
        Slot::all()
            .all(|s| owner(&table, s) == Some(Incarnation(1)) && backup(&table, s).is_none())
    );
}

#[test]
fn each_role_is_spread_over_those_who_have_it() {
    let mut members = [
        member("a", 1, "", 100),
        member("b", 2, "", 100),
        member("c", 3, "", 100),
    ];
    members[0].roles = Roles::EDGE;
    members[1].roles = Roles::SESSIONS;
    let table = RoutingTable::new(view(members));
    let shares = [1, 2, 3].map(|i| table.share(Role::Sessions, Incarnation(i)).owned);
    assert!(shares[0] == 0 && shares[1] > 7000 && shares[2] > 7000);
    assert_eq!(table.share(Role::Rooms, Incarnation(3)).owned, Slot::COUNT);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn slots_of_a_lost_member_go_exactly_to_their_backups_and_return(
        count in 2usize..9, zones in 1usize..4, lost in 0usize..9, salt: u32,
    ) {
        let before_view = view((0..count).map(|i| {
            member(&format!("n-{salt}-{i}"), i as u64 + 1, &(i % zones).to_string(), 100 << (salt % 2 * (i as u32 % 3)))
        }));
        let lost = Incarnation((lost % count) as u64 + 1);
        let before = RoutingTable::new(before_view.clone());
        let without = before.next(before_view.with_state(lost, State::Down).unwrap());
        for slot in Slot::all() {
            let was = owner(&before, slot);
            if was == Some(lost) {
                prop_assert_eq!(owner(&without, slot), backup(&before, slot));
            } else {
                prop_assert_eq!(owner(&without, slot), was);
            }
        }
        let again = without.next(without.view().with_state(lost, State::Up).unwrap());
        for slot in Slot::all() {
            prop_assert_eq!(owner(&again, slot), owner(&before, slot));
            prop_assert_eq!(backup(&again, slot), backup(&before, slot));
        }
    }

    #[test]
    fn a_forgotten_member_moves_only_its_own_slots(count in 3usize..9, salt: u32) {
        let before = RoutingTable::new(named(count, salt));
        let gone = before.view().members[0].clone();
        let after = before.next(before.view().without(&gone.node));
        for slot in Slot::all() {
            if owner(&before, slot) != Some(gone.incarnation) {
                prop_assert_eq!(owner(&after, slot), owner(&before, slot));
            } else {
                prop_assert_eq!(owner(&after, slot), backup(&before, slot));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn from_view_to_view_the_same_are_picked_as_from_all(
        count in 1usize..12, changes in prop::collection::vec((0usize..14, 0u8..5), 1..12), salt: u32,
    ) {
        let mut table = RoutingTable::new(named(count, salt));
        for (which, change) in changes {
            let name = NodeId::new(&format!("node-{salt}-{which}")).unwrap();
            let mut member = member(name.as_str(), which as u64 + 1, "", if which == 13 { 50 } else { 100 });
            member.state = [State::Up, State::Joining, State::Down, State::Draining, State::Up][usize::from(change)];
            let next = if change == 4 { table.view().without(&name) } else { table.view().with(member) };
            table = table.next(next);
            let anew = RoutingTable::new(table.view().clone());
            prop_assert_eq!(&table.sessions.pairs, &anew.sessions.pairs);
            prop_assert_eq!(&table.rooms.pairs, &anew.rooms.pairs);
        }
    }
}

#[test]
fn the_quick_way_picks_whom_the_walk_picks() {
    let states = [
        State::Up,
        State::Joining,
        State::Down,
        State::Draining,
        State::Up,
    ];
    for count in [1, 2, 3, 9, 54] {
        let mut view = named(count, 7);
        for (i, member) in view.members.iter_mut().enumerate() {
            member.state = states[(i * i + count) % states.len()];
        }
        let seeds = MemberSeed::all(&view, Role::Sessions);
        assert!(MemberSeed::are_uniform(&seeds));
        for slot in Slot::all() {
            assert_eq!(
                Owners::pick_uniform(&view, &seeds, slot),
                Owners::pick(&view, &seeds, slot),
                "{slot:?}"
            );
        }
    }
}
