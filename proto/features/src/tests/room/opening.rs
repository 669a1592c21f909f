//! XEP-0045 §10.1: a new room is locked, and how it opens.

use muster_proto::room::ROOMS;

use super::*;

const FORM: &str = "<query xmlns='http://jabber.org/protocol/muc#owner'/>";

/// Whether another user may enter.
fn is_open(scene: &mut Scene) -> bool {
    scene.says(HAG, &join("third"));
    match scene.hears(HAG).as_slice() {
        [refusal] if refusal == "presence error item-not-found" => false,
        heard => heard.iter().any(|line| line.starts_with("+third")),
    }
}

#[test]
fn a_new_room_is_locked_until_it_is_configured() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.says(HAG, &join("third"));
    assert_eq!(scene.hears(HAG), ["presence error item-not-found"]);
    assert_eq!(
        scene.asks(
            HAG,
            "get",
            "<query xmlns='http://jabber.org/protocol/disco#info'/>"
        ),
        "iq error item-not-found"
    );
    scene.says(
        HAG,
        "<message to='{room}' type='groupchat'><body>hi</body></message>",
    );
    assert_eq!(scene.hears(HAG), ["message error item-not-found"]);
    assert_eq!(scene.configures(CRONE, &[]), "result q");
    assert_eq!(
        scene.hears(CRONE),
        [""; 0],
        "an instant room is announced to nobody"
    );
    scene.enter(HAG, "third");
}

#[test]
fn cancelling_the_first_configuration_destroys_the_room() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    let cancel = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='cancel'/></query>";
    assert_eq!(scene.asks(CRONE, "set", cancel), "result q");
    let heard = scene.hears(CRONE);
    assert!(
        heard[0].starts_with("-first none/none") && heard[0].contains("<destroy"),
        "{heard:?}"
    );
    assert!(scene.world.room(ROOM).is_none(), "nothing is left of it");
}

#[test]
fn a_creator_who_leaves_while_configuring_takes_the_room_along() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.asks(CRONE, "get", FORM);
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    let heard = scene.hears(CRONE);
    assert!(
        heard[0].starts_with("-first owner/none") && heard[0].contains("<destroy"),
        "{heard:?}"
    );
    assert!(scene.world.room(ROOM).is_none());
}

#[test]
fn a_creator_who_never_wanted_to_configure_leaves_as_any_room() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    assert_eq!(
        scene.hears(CRONE),
        [format!("-first owner/none {CRONE} 110")],
        "Smack waits for ever after <destroy/>"
    );
    assert!(scene.world.room(ROOM).is_none());
}

#[test]
fn the_first_message_or_invitation_opens_the_room() {
    let subject = "<message to='{room}' type='groupchat'><subject>Fire</subject></message>";
    let message = "<message to='{room}' type='groupchat'><body>hi</body></message>";
    for says in [message, subject, &invite("hecate@shakespeare.lit")] {
        for asks_for_the_form in [false, true] {
            let mut scene = Scene::default();
            scene.enter(CRONE, "first");
            if asks_for_the_form {
                scene.asks(CRONE, "get", FORM);
            }
            scene.says(CRONE, says);
            assert!(is_open(&mut scene), "{says}");
        }
    }
}

#[test]
fn a_chat_state_does_not_open_the_room() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.says(
        CRONE,
        "<message to='{room}' type='groupchat'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>",
    );
    assert!(!is_open(&mut scene));
}

#[test]
fn a_client_that_does_not_ask_for_the_form_gets_an_instant_room() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.world.wait(9);
    assert!(!is_open(&mut scene), "the client may still be about to ask");
    scene.world.wait(1);
    scene.deliver();
    assert_eq!(scene.hears(CRONE), [""; 0]);
    assert!(
        scene.world.store.has(ROOMS.name, "conference.montague.lit"),
        "it can be found"
    );
    assert!(is_open(&mut scene));
    scene.forget();
    assert_eq!(
        scene.configures(CRONE, &[("muc#roomconfig_membersonly", "1")]),
        "result q",
        "later is not too late"
    );
    assert_eq!(scene.hears(HAG), ["-third none/none 110 322"]);
}

#[test]
fn a_requested_form_has_no_time_limit() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    assert!(scene.asks(CRONE, "get", FORM).starts_with("result q"));
    scene.world.wait(3_600);
    assert!(!is_open(&mut scene));
    assert_eq!(
        scene.configures(CRONE, &[("muc#roomconfig_passwordprotectedroom", "1")]),
        "iq error not-acceptable"
    );
    scene.world.wait(3_600);
    assert!(!is_open(&mut scene), "the owner may correct the form");
    assert_eq!(scene.configures(CRONE, &[]), "result q");
    assert!(is_open(&mut scene));
}

#[test]
fn a_message_does_not_open_a_room_whose_configuration_is_being_stored() {
    let mut scene = Scene::default();
    scene.enter(CRONE, "first");
    scene.world.store_waits();
    let fields = "<field var='muc#roomconfig_persistentroom'><value>1</value></field><field var='muc#roomconfig_membersonly'><value>1</value></field>";
    scene.says(CRONE, &format!("<iq to='{{room}}' id='c' type='set'><query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{fields}</x></query></iq>", ns::MUC_OWNER));
    scene.says(
        CRONE,
        "<message to='{room}' type='groupchat'><body>hi</body></message>",
    );
    scene.world.wait(60);
    assert!(!is_open(&mut scene));
    scene.world.store_answers();
    scene.deliver();
    scene.says(HAG, &join("third"));
    assert_eq!(scene.hears(HAG), ["presence error registration-required"]);
}
