//! Occupants beyond `room_presence_occupants_max` exchange messages, but no presence.

use super::*;

/// Crone and Witch are visible, and Hag is hidden.
fn crowded() -> Scene {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_presence_occupants_max = 2;
    scene.enter(WITCH, "second");
    scene.enter(HAG, "third");
    scene
}

/// The first word of each stanza that a user has received.
fn heads(scene: &mut Scene, who: &str) -> Vec<String> {
    scene
        .hears(who)
        .iter()
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

#[test]
fn a_hidden_occupant_exchanges_messages_and_gets_only_its_own_presence() {
    let mut scene = crowded();
    scene.says(HECATE, &join("fourth"));
    scene.says(HECATE, "<presence to='{room}/fifth'/>");
    scene.says(
        HECATE,
        "<message to='{room}' type='groupchat'><body>hi</body></message>",
    );
    scene.says(WITCH, "<presence to='{room}/second' type='unavailable'/>");
    assert_eq!(
        scene.sets(CRONE, "<item nick='fifth' role='none'/>"),
        "result q"
    );
    assert_eq!(
        heads(&mut scene, HECATE),
        ["+fourth", "room", "-fourth", "+fifth", "fifth:", "-fifth"]
    );
    assert_eq!(heads(&mut scene, CRONE), ["fifth:", "-second"]);
    assert_eq!(heads(&mut scene, HAG), ["fifth:"]);
}

#[test]
fn a_second_device_is_as_visible_as_the_first() {
    let mut scene = crowded();
    let witch = format!("{WITCH}2");
    let hag = format!("{HAG}2");
    scene.says(&witch, &join("second"));
    scene.says(&hag, &join("third"));
    assert_eq!(heads(&mut scene, &witch), ["+first", "+second", "room"]);
    assert_eq!(heads(&mut scene, &hag), ["+third", "room"]);
}

#[test]
fn a_new_moderator_becomes_visible_with_its_next_presence() {
    let mut scene = crowded();
    assert_eq!(
        scene.sets(CRONE, "<item nick='third' role='moderator'/>"),
        "result q"
    );
    scene.forget();
    scene.says(HAG, "<presence to='{room}/third'/>");
    assert_eq!(heads(&mut scene, HAG), ["+first", "+second", "+third"]);
    scene.says(HAG, "<presence to='{room}/third' type='unavailable'/>");
    assert_eq!(heads(&mut scene, WITCH), ["+third", "+third", "-third"]);
}

#[test]
fn hidden_occupants_count_for_the_share_of_their_server() {
    let mut scene = crowded();
    scene.world.options.limits.room_occupants_max = 5;
    scene.enter("puck@athens.lit/wood", "puck");
    scene.says(HECATE, &join("fourth"));
    assert_eq!(scene.hears(HECATE), ["presence error service-unavailable"]);
    scene.says(HAG, "<presence to='{room}/third' type='unavailable'/>");
    scene.enter(HECATE, "fourth");
}
