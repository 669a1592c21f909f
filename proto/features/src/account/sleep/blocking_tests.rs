//! Room messages of a blocked user cause no notification, if the user may know their author.

use super::tests::*;
use super::*;

const ROMEO: &str = "romeo@montague.lit";
const NAMED: &[(&str, &str)] = &[("whois", "anyone"), ("persistentroom", "1")];

fn set_block(scene: &mut Scene, name: &str, jid: &str) {
    let desk = scene.world.bind(&format!("{JULIET}/desk"));
    let payload = format!(
        "<{name} xmlns='{}'><item jid='{jid}'/></{name}>",
        ns::BLOCKING
    );
    scene
        .world
        .says(desk, &format!("<iq type='set' id='b'>{payload}</iq>"));
    scene.world.closes(desk);
}

#[test]
fn a_block_ends_the_notifications_of_a_local_room_unless_it_is_anonymous() {
    for (settings, pushes) in [(NAMED, 0), (PRIVATE, 1)] {
        for is_closed in [false, true] {
            let mut scene = Scene::new(settings);
            let phone = scene.phone(PHONE);
            scene.join(phone, HALL, "Jul");
            if is_closed {
                scene.world.closes(phone)
            } else {
                scene.world.leaves(phone)
            }
            set_block(&mut scene, "block", ROMEO);
            assert_eq!(scene.say("Jul"), pushes, "{settings:?} {is_closed}");
            scene
                .world
                .says(scene.romeo, &format!("<presence to='{HALL}/Montague'/>"));
            assert_eq!(scene.say("Jul"), pushes, "{settings:?} {is_closed}");
            set_block(&mut scene, "unblock", ROMEO);
            assert_eq!(scene.say("Jul"), 1, "{settings:?} {is_closed}");
        }
    }
}

#[test]
fn a_blocked_occupant_of_a_remote_room_wakes_no_phone_also_after_a_restart() {
    let mut scene = Scene::asleep_at_the_inn();
    set_block(&mut scene, "block", ROMEO);
    let x = format!(
        "<x xmlns='{}'><item jid='{ROMEO}/orchard'/></x>",
        ns::MUC_USER
    );
    scene.world.arrives(&format!(
        "<presence from='{INN}/R' to='{PHONE}'>{x}</presence>"
    ));
    scene.world.lose(std::sync::Arc::new(|_| true));
    assert_eq!(
        [scene.inn_says("R", ""), scene.inn_says("host", "")],
        [0, 1]
    );
    scene.world.arrives(&format!(
        "<message from='{INN}/R' to='{PHONE}' type='chat'><body>Hist!</body></message>"
    ));
    assert_eq!(scene.outside(), "", "neither a notification nor an error");
}

#[test]
fn a_sleeping_account_gets_each_presence_that_changes_its_blocked_occupants() {
    for blocked in [ROMEO, "montague.lit", "romeo@montague.lit/orchard"] {
        let mut scene = Scene::asleep_at_the_inn();
        set_block(&mut scene, "block", blocked);
        let other = "paris@verona.lit";
        for (kind, real, is_ignored, pushes) in [
            ("", other, true, 1),
            ("", ROMEO, false, 0),
            ("type='unavailable'", ROMEO, false, 1),
            ("", ROMEO, false, 0),
            ("", other, false, 1),
            ("type='unavailable'", other, true, 1),
        ] {
            let x = format!(
                "<x xmlns='{}'><item jid='{real}/orchard'/></x>",
                ns::MUC_USER
            );
            let xml = format!("<presence from='{INN}/R' to='{PHONE}' {kind}>{x}</presence>");
            let summary = summary::of(scene.world.session(JULIET).unwrap()).unwrap();
            assert_eq!(
                summary.ignores(&muster_proto::testing::stanza(&xml)),
                is_ignored,
                "{xml}"
            );
            scene.world.arrives(&xml);
            assert_eq!(scene.inn_says("R", ""), pushes, "{xml}");
        }
    }
}

#[test]
fn a_failed_notification_is_not_repeated_if_all_its_senders_are_blocked() {
    let invitation = format!("<x xmlns='{}'><invite from='{ROMEO}'/></x>", ns::MUC_USER);
    let message = |from: &str, content: &str| {
        format!("<message from='{from}' to='{JULIET}'>{content}</message>")
    };
    let own = message(ROMEO, "<body>Hist!</body>");
    let other = message("nurse@far.lit", "<body>Madam!</body>");
    let group = format!(
        "<message from='{ROMEO}/orchard' to='{HALL}' type='groupchat'><body>Hist!</body></message>"
    );
    for (stanzas, repeated) in [
        (vec![&own], 0),
        (vec![&group], 0),
        (vec![&message(INN, &invitation)], 0),
        (vec![&other, &own], 1),
    ] {
        let mut scene = Scene::asleep(NAMED);
        for xml in stanzas.iter() {
            scene.world.arrives(xml);
        }
        assert_eq!(
            std::mem::take(&mut scene.world.outside).len(),
            stanzas.len()
        );
        set_block(&mut scene, "block", ROMEO);
        scene.world.wait(130);
        assert_eq!(scene.pushes().len(), repeated, "{stanzas:?}");
    }
}
