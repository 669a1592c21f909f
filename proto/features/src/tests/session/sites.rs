//! The repair of presence with another site. The accounts of both sites run in one world.

use std::sync::Arc;

use muster_proto::machine::Input;
use muster_proto::site::SiteId;
use muster_proto::site::repair::{Repair, RepairStep};

use super::*;
use crate::testing::{enable_sites, new_world};

const MANTUA: SiteId = SiteId(1);
const EXILE: &str = "mantua-romeo@montague.lit";

/// A world in which Juliet is present, and sees these clients of another site.
fn world_with(resources: impl Iterator<Item = String>) -> (World, Client) {
    let mut world = new_world();
    enable_sites(&world.options);
    let juliet = world.enter(JULIET);
    for resource in resources {
        appear(&mut world, &resource);
    }
    world.hears(juliet);
    (world, juliet)
}

fn appear(world: &mut World, resource: &str) {
    world.arrives(&format!(
        "<presence from='{EXILE}/{resource}' to='juliet@capulet.lit'/>"
    ));
}

fn doubt(world: &mut World) {
    let step = RepairStep::Doubt(Arc::new(|_| true));
    world.session_input(
        "juliet@capulet.lit",
        Input::Repair(Repair { site: MANTUA, step }),
    );
}

#[test]
fn only_a_client_whose_presence_is_not_repeated_becomes_unavailable() {
    let (mut world, juliet) = world_with(["desk", "phone", "gone"].map(String::from).into_iter());
    world.arrives(&format!(
        "<presence from='{EXILE}/gone' to='juliet@capulet.lit' type='unavailable'/>"
    ));
    doubt(&mut world);
    world.wait(19);
    appear(&mut world, "desk");
    assert_eq!(world.hears(juliet).len(), 2);
    world.wait(100);
    assert_eq!(
        hears(&mut world, juliet),
        [format!("presence unavailable {EXILE}/phone")]
    );
}

#[test]
fn a_link_that_is_down_hides_many_clients_in_steps() {
    let (mut world, juliet) = world_with((0..450).map(|number| number.to_string()));
    world.options.sites.set_down(MANTUA, true);
    doubt(&mut world);
    assert_eq!(world.hears(juliet).len(), 200);
    world.wait(1);
    assert_eq!(world.hears(juliet).len(), 250);
    assert_eq!(
        world.session("juliet@capulet.lit").unwrap().next_timer(),
        None
    );
}

#[test]
fn a_join_does_not_wait_behind_the_joins_of_a_site_that_is_cut_off() {
    let (mut world, juliet) = world_with(std::iter::empty());
    world.options.sites.set_down(MANTUA, true);
    let join = |room: &str| {
        format!(
            "<presence to='{room}/J'><x xmlns='{}'/></presence>",
            muster_proto::ns::MUC
        )
    };
    // These addresses never answer, like rooms behind a cut.
    for number in 0..10 {
        world.says(juliet, &join(&format!("mantua-{number}@capulet.lit")));
    }
    world.says(juliet, &join("hall@conference.capulet.lit"));
    assert!(
        hears(&mut world, juliet).contains(&"presence hall@conference.capulet.lit/J".to_owned())
    );
}

#[test]
fn an_error_of_a_link_does_not_remove_an_occupant() {
    let (mut world, _) = world_with(std::iter::empty());
    let romeo = world.enter(&format!("{EXILE}/desk"));
    let hall = "hall@conference.capulet.lit";
    world.says(
        romeo,
        &format!(
            "<presence to='{hall}/R'><x xmlns='{}'/></presence>",
            muster_proto::ns::MUC
        ),
    );
    for (kind, condition, stays) in [
        ("wait", "remote-server-timeout", true),
        ("cancel", "gone", false),
    ] {
        let error = format!(
            "<error type='{kind}'><{condition} xmlns='{}'/></error>",
            muster_proto::ns::STANZAS
        );
        world.arrives(&format!(
            "<message type='error' from='{EXILE}/desk' to='{hall}'>{error}</message>"
        ));
        assert_eq!(
            world
                .room(hall)
                .is_some_and(|room| room.occupant("R").is_some()),
            stays
        );
    }
}

#[test]
fn a_client_that_has_entered_before_the_cluster_became_a_site_learns_that_its_room_is_lost() {
    let join = |room: &str| {
        format!(
            "<presence to='{room}/J'><x xmlns='{}'/></presence>",
            muster_proto::ns::MUC
        )
    };
    let hall = "hall@conference.capulet.lit";
    for enters_another_room in [false, true] {
        let mut world = new_world();
        let juliet = world.enter(JULIET);
        world.says(juliet, &join(hall));
        enable_sites(&world.options);
        if enters_another_room {
            world.says(juliet, &join("garden@conference.capulet.lit"));
        }
        world.hears(juliet);
        let status = format!(
            "<x xmlns='{}'><status code='110'/><status code='333'/></x>",
            muster_proto::ns::MUC_USER
        );
        let removal = format!(
            "<presence type='unavailable' id='site-check' from='{hall}/J' to='{JULIET}'>{status}</presence>"
        );
        world.arrives(&removal);
        assert_eq!(
            hears(&mut world, juliet),
            [format!("presence unavailable {hall}/J")]
        );
        world.arrives(&removal);
        assert!(world.hears(juliet).is_empty());
    }
}
