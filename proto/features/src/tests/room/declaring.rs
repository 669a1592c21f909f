//! The declaration of a room by the administration API.

use muster_proto::room::declaration::Declaration;

use super::*;

const NODE: &str = "montague.lit/node";

/// Sends a declaration of a members-only room with these affiliations, and removes all others.
fn declare(scene: &mut Scene, users: &[(&str, &str, &str)]) {
    let item = |(jid, affiliation, nick): &(&str, &str, &str)| {
        let item = format!(
            "<item xmlns='{}' jid='{jid}' affiliation='{affiliation}' nick='{nick}'/>",
            ns::MUC_ADMIN
        );
        item.parse().unwrap()
    };
    let declaration = Declaration {
        values: [(
            "muc#roomconfig_membersonly".to_owned(),
            vec!["1".to_owned()],
        )]
        .into(),
        items: users.iter().map(item).collect(),
        remove_others: true,
    };
    let payload = String::from(&declaration.into_element());
    scene.says(
        NODE,
        &format!("<iq to='{ROOM}' id='q' type='set'>{payload}</iq>"),
    );
}

#[test]
fn a_declaration_keeps_its_members_in_the_room_and_passes_on_a_nickname() {
    let mut scene = Scene::open(&[]);
    scene.enter(WITCH, "second");
    scene.enter(HAG, "third");

    // The creator leaves the room with her affiliation, so her nickname is free.
    declare(
        &mut scene,
        &[(WITCH, "owner", "second"), (HECATE, "member", "first")],
    );

    let room = scene.world.room(ROOM).unwrap();
    assert!(room.is_persistent() && room.config().members_only);
    assert!(room.occupant("second").is_some());
    assert_eq!(room.occupant_count(), 1);
    assert!(
        scene
            .received(HECATE.split('/').next().unwrap())
            .contains("<invite")
    );
}

#[test]
fn a_declaration_has_no_effect_before_the_store_has_it() {
    let mut scene = Scene::open(&[]);
    scene.enter(HAG, "third");

    scene.world.store_waits();
    declare(&mut scene, &[(HAG, "owner", "third")]);

    let room = scene.world.room(ROOM).unwrap();
    assert!(!room.is_persistent() && !room.config().members_only);
    assert_eq!(room.occupant_count(), 2);
    assert_eq!(scene.hears(HAG), [""; 0]);

    scene.world.store_answers();
    assert!(scene.world.room(ROOM).unwrap().config().members_only);
}

#[test]
fn only_the_server_declares_a_room() {
    let mut scene = Scene::open(&[]);
    let declaration = format!(
        "<declaration xmlns='{}'>{}</declaration>",
        ns::INSPECTION,
        form(&[])
    );

    assert!(scene.asks(CRONE, "set", &declaration).contains("error"));
    assert!(!scene.world.room(ROOM).unwrap().is_persistent());
}

#[test]
fn one_request_reserves_no_nicknames_that_look_alike() {
    let mut scene = Scene::open(&[]);
    let items = |nick: &str| {
        format!(
            "<item affiliation='member' jid='{WITCH}' nick='ace'/>\
             <item affiliation='member' jid='{HAG}' nick='{nick}'/>"
        )
    };

    assert!(
        scene
            .sets(CRONE, &items("\u{430}ce"))
            .contains("not-acceptable")
    );
    assert_eq!(scene.sets(CRONE, &items("king")), "result q");
}
