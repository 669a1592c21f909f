//! XEP-0045 §7.14, §11.1, §18.1.2.

use std::sync::Arc;
use std::time::Duration;

use muster_proto::hooks::Features;
use muster_proto::machine::{Env, Machine, Step};
use muster_proto::room::Input;

use super::*;

#[test]
fn clients_are_told_before_their_connection_closes() {
    let mut scene = Scene::open(&[]);
    scene.enter(HAG, "third");
    scene.says(
        HAG,
        "<presence to='{room}/third' type='unavailable'><status>gone</status></presence>",
    );
    assert_eq!(scene.hears(HAG), ["-third none/none 110 status=gone"]);
    assert_eq!(
        scene.hears(CRONE),
        [format!("-third none/none {HAG} status=gone")]
    );
    scene.says(HAG, "<presence to='{room}/third' type='unavailable'/>");
    assert!(scene.unread.is_empty(), "whoever is not there is not heard");
}

#[test]
fn a_temporary_room_ends_with_its_last_occupant() {
    let mut scene = Scene::open(&[]);
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    assert!(scene.world.room(ROOM).is_none());
    scene.forget();
    assert_eq!(
        scene.asks(
            HAG,
            "get",
            "<query xmlns='http://jabber.org/protocol/disco#info'/>"
        ),
        "iq error item-not-found"
    );
    scene.says(HAG, &join("third"));
    assert!(scene.hears(HAG)[0].ends_with("110 201"));
}

#[test]
fn only_an_error_that_says_that_the_client_is_gone_removes_it() {
    let by_account = " by='hag66@shakespeare.lit'";
    for (condition, by, leaves) in [
        ("gone", "", true),
        ("item-not-found", "", true),
        ("recipient-unavailable", "", true),
        ("redirect", "", true),
        ("remote-server-not-found", "", true),
        ("remote-server-timeout", "", true),
        ("service-unavailable", by_account, true),
        ("service-unavailable", "", true),
        ("resource-constraint", "", false),
        ("internal-server-error", "", false),
        // This server does not federate with the domain.
        ("not-allowed", "", true),
        (
            "service-unavailable",
            " by='hag66@shakespeare.lit/pda'",
            false,
        ),
        ("forbidden", by_account, false),
        ("jid-malformed", "", false),
        ("not-acceptable", "", false),
        ("feature-not-implemented", "", false),
    ] {
        for kind in ["message", "presence"] {
            let mut scene = Scene::open(&[]);
            scene.enter(HAG, "third");
            let error = format!(
                "<error type='cancel'{by}><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>"
            );
            scene.says(
                HAG,
                &format!("<{kind} to='{{room}}/first' type='error'>{error}</{kind}>"),
            );
            let expected = if leaves {
                vec![format!("-third none/none {HAG} 333")]
            } else {
                vec![]
            };
            assert_eq!(scene.hears(CRONE), expected, "{kind} {condition}{by}");
            let own: &[&str] = if leaves {
                &["-third none/none 110 333"]
            } else {
                &[]
            };
            assert_eq!(scene.hears(HAG), own);
        }
    }
}

#[test]
fn a_refused_private_message_and_a_temporary_error_remove_nobody() {
    // The number of private messages, the id and the type of the error, and whether
    // the occupant leaves.
    for (private, id, kind, leaves) in [
        (1, "p0", "cancel", false),
        (300, "p0", "cancel", false),
        (0, "g", "wait", false),
        (1, "g", "cancel", true),
    ] {
        let mut scene = Scene::open(&[]);
        scene.enter(HAG, "third");
        for number in 0..private {
            scene.says(
                CRONE,
                &format!(
                    "<message to='{ROOM}/third' type='chat' id='p{number}'><body>Hist!</body></message>"
                ),
            );
        }
        let error = format!(
            "<error type='{kind}'><service-unavailable xmlns='{}'/></error>",
            ns::STANZAS
        );
        scene.says(
            HAG,
            &format!("<message to='{ROOM}/first' type='error' id='{id}'>{error}</message>"),
        );
        assert_eq!(
            scene.hears(CRONE).len(),
            usize::from(leaves),
            "{private} {id} {kind}"
        );
    }
}

#[test]
fn a_client_that_its_account_does_not_know_is_removed() {
    let mut scene = Scene::open(&[]);
    scene.world.account("juliet@capulet.lit");
    // Her client was gone before the room heard of it. Her account refuses the first message.
    let juliet = "juliet@capulet.lit/balcony";
    scene.says(juliet, &join("juliet"));
    assert_eq!(
        scene.hears(CRONE),
        [
            format!("+juliet none/participant {juliet}"),
            format!("-juliet none/none {juliet} 333")
        ]
    );
}

#[test]
fn only_the_lost_connection_of_a_ghost_leaves() {
    let mut scene = Scene::open(&[]);
    let phone = "hag66@shakespeare.lit/phone";
    scene.enter(HAG, "third");
    scene.enter(phone, "third");
    let error = "<error type='cancel'><item-not-found xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
    scene.says(
        phone,
        &format!("<message to='{{room}}' type='error'>{error}</message>"),
    );
    assert_eq!(scene.hears(phone), ["-third none/none 110 333"]);
    assert_eq!(
        scene.hears(CRONE),
        [format!("+third none/participant {HAG}")]
    );
}

#[test]
fn accounts_lost_with_their_node_leave() {
    let mut scene = Scene::open(&[]);
    scene.enter(HAG, "third");
    scene.enter(WITCH, "second");
    scene
        .world
        .lose(Arc::new(|user| user.as_str().starts_with("hag")));
    scene.deliver();
    assert_eq!(scene.hears(WITCH), ["-third none/none 333"]);
    scene
        .world
        .lose(Arc::new(|user| user.domain().as_str() == "shakespeare.lit"));
    scene.deliver();
    assert!(scene.world.room(ROOM).is_none(), "nobody is left");
}

#[test]
fn a_refused_invitation_removes_nobody() {
    let mut scene = Scene::open(&[]);
    scene.enter(HAG, "third");
    let x = format!("<x xmlns='{}'><invite to='{HAG}'/></x>", ns::MUC_USER);
    scene.says(CRONE, &format!("<message to='{ROOM}' id='i'>{x}</message>"));
    let error = format!(
        "<error type='cancel'><service-unavailable xmlns='{}'/></error>",
        ns::STANZAS
    );
    for (id, leaves) in [("i", false), ("g", true)] {
        scene.says(
            HAG,
            &format!("<message to='{ROOM}' type='error' id='{id}'>{error}</message>"),
        );
        assert_eq!(scene.hears(CRONE).len(), usize::from(leaves), "{id}");
    }
}

#[test]
fn a_new_owner_expects_refusals_of_private_messages_for_a_minute() {
    let mut scene = Scene::open(&[]);
    scene.enter(HAG, "third");
    let mut room = scene.world.room(ROOM).unwrap().clone();
    let options = &scene.world.options;
    let features = &Features::new(vec![]);
    let env = |now| Env {
        now,
        date: scene.world.now,
        random: 1,
        options,
        features,
        queue: Default::default(),
        arrival: None,
    };
    room.on_takeover(0, &mut Step::new(env(scene.world.clocks().now)));
    let error = format!(
        "<error type='cancel'><service-unavailable xmlns='{}'/></error>",
        ns::STANZAS
    );
    let error =
        format!("<message from='{HAG}' to='{ROOM}/first' type='error' id='p'>{error}</message>");
    for (seconds, leaves) in [(59, false), (60, true)] {
        let now = scene.world.clocks().now.after(Duration::from_secs(seconds));
        let mut step = Step::new(env(now));
        room.handle(
            Input::Stanza(muster_proto::testing::stanza(&error)),
            &mut step,
        );
        assert_eq!(!step.out.effects.is_empty(), leaves, "{seconds}");
    }
}
