//! Checks between a room and a device of another site.

use muster_proto::machine::Input;
use muster_proto::room;
use muster_proto::site::SiteId;
use muster_proto::site::homes::{HomeRecord, HomeState};
use muster_proto::site::repair::{Repair, RepairStep};

use super::tests::*;
use crate::testing::{Client, World, enable_sites};

const MANTUA: SiteId = SiteId(1);

/// Juliet's phone is in a room. Each side regards the other as an address of another site.
fn joined(is_persistent: bool) -> (Scene, Client) {
    let mut scene = Scene::new(&[("persistentroom", if is_persistent { "1" } else { "0" })]);
    enable_sites(&scene.world.options);
    for address in [JULIET, HALL] {
        let record = HomeRecord {
            home: MANTUA,
            version: 1,
            state: HomeState::Active,
        };
        scene.world.options.sites.homes().merge(address, record);
    }
    let phone = scene.phone(PHONE);
    scene.join(phone, HALL, "Jul");
    scene.world.wait(5);
    (scene, phone)
}

fn refresh(world: &mut World) {
    let repair = Repair {
        site: MANTUA,
        step: RepairStep::Refresh,
    };
    world.room_input(HALL, room::Input::Repair(repair.clone()));
    world.session_input(JULIET, Input::Repair(repair));
}

/// The room is lost, and no account is told.
fn lose_room(world: &mut World) {
    world.lose_silently(&|address| address.as_str() == HALL);
}

#[test]
fn a_sleeping_device_stays_in_its_room_through_the_checks_and_a_restart_of_the_room() {
    let (mut scene, phone) = joined(true);
    scene.world.closes(phone);
    for _ in 0..2 {
        refresh(&mut scene.world);
        assert_eq!(
            (scene.occupants(), scene.sleeping(), scene.pushes().len()),
            (vec![PHONE.into()], 1, 0)
        );
        lose_room(&mut scene.world);
    }
}

#[test]
fn a_sleeping_device_is_woken_when_its_room_was_lost() {
    let (mut scene, phone) = joined(false);
    scene.world.closes(phone);
    lose_room(&mut scene.world);
    refresh(&mut scene.world);
    assert_eq!((scene.sleeping(), scene.pushes().len()), (0, 1));
}

#[test]
fn a_connected_client_with_a_kept_session_is_told_once_that_its_room_has_restarted() {
    let (mut scene, phone) = joined(true);
    let removals = |scene: &mut Scene| {
        refresh(&mut scene.world);
        scene
            .world
            .hears_xml(phone)
            .concat()
            .matches("code='333'")
            .count()
    };
    assert_eq!(removals(&mut scene), 0);
    lose_room(&mut scene.world);
    assert_eq!([removals(&mut scene), removals(&mut scene)], [1, 0]);
    scene.join(phone, HALL, "Jul");
    assert_eq!((removals(&mut scene), scene.occupants().len()), (0, 1));
}
