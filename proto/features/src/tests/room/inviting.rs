//! XEP-0045 §7.8, §9.5: invitations through the room, and refusals.

use super::*;

const HECATE_BARE: &str = "hecate@shakespeare.lit";
const CRONE_BARE: &str = "crone1@shakespeare.lit";

#[test]
fn an_invitation_goes_through_the_room_and_may_be_declined() {
    let mut scene = Scene::open(&[
        ("muc#roomconfig_passwordprotectedroom", "1"),
        ("muc#roomconfig_roomsecret", "cauldron"),
    ]);
    scene.says(CRONE, &invite(HECATE_BARE));
    let heard = scene.hears_one(HECATE_BARE);
    assert_eq!(
        (heard.attr("from"), heard.attr("id")),
        (Some(ROOM), Some("i1"))
    );
    let x = heard.get_child("x", ns::MUC_USER).unwrap();
    let invitation = x.get_child("invite", ns::MUC_USER).unwrap();
    assert_eq!(invitation.attr("from"), Some(&*format!("{ROOM}/first")));
    assert_eq!(
        invitation.get_child("reason", ns::MUC_USER).unwrap().text(),
        "Hey"
    );
    assert_eq!(
        x.get_child("password", ns::MUC_USER).unwrap().text(),
        "cauldron"
    );
    scene.says(HECATE, &decline(CRONE));
    let heard = scene.hears_one(CRONE_BARE);
    let declined = heard
        .get_child("x", ns::MUC_USER)
        .unwrap()
        .get_child("decline", ns::MUC_USER)
        .unwrap();
    assert_eq!(declined.attr("from"), Some(HECATE_BARE));
    assert_eq!(
        declined.get_child("reason", ns::MUC_USER).unwrap().text(),
        "Busy"
    );
    scene.says(HECATE, &decline(CRONE));
    assert!(scene.unread.is_empty(), "an invitation is declined once");
}

#[test]
fn an_invitation_without_an_id_has_none() {
    let mut scene = Scene::open(&[]);
    scene.says(CRONE, &invite(HECATE_BARE).replace(" id='i1'", ""));
    assert_eq!(scene.hears_one(HECATE_BARE).attr("id"), None);
}

#[test]
fn only_occupants_invite() {
    let mut scene = Scene::open(&[]);
    scene.says(HAG, &invite(HECATE_BARE));
    assert_eq!(scene.hears(HAG), ["message error not-acceptable"]);
    scene.says(CRONE, &invite("@@"));
    assert_eq!(scene.hears(CRONE), ["message error jid-malformed"]);
}

#[test]
fn an_inviter_who_has_left_hears_of_the_refusal() {
    let mut scene = Scene::open(&[
        ("muc#roomconfig_persistentroom", "1"),
        ("muc#roomconfig_membersonly", "1"),
    ]);
    scene.says(CRONE, &invite(HECATE_BARE));
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    assert!(scene.world.room(ROOM).is_none(), "the room is put away");
    scene.forget();
    scene.says(HECATE, &decline(CRONE));
    assert_eq!(scene.hears(CRONE_BARE).len(), 1);
}

#[test]
fn an_inviter_who_has_entered_anew_hears_of_the_refusal() {
    let mut scene = Scene::open(&[]);
    scene.says(CRONE, &invite(HECATE_BARE));
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    scene.enter("crone1@shakespeare.lit/phone", "first");
    assert_eq!(
        scene.configures("crone1@shakespeare.lit/phone", &[]),
        "result q"
    );
    scene.forget();
    scene.says(HECATE, &decline(CRONE));
    assert_eq!(
        scene.hears(CRONE_BARE).len(),
        1,
        "though the temporary room is another one"
    );
}

#[test]
fn a_stranger_who_declines_learns_nothing_and_reaches_nobody() {
    let banned = "<item affiliation='outcast' jid='hecate@shakespeare.lit'/>";
    let members_only = [("muc#roomconfig_membersonly", "1")];
    for (config, items) in [
        (&members_only[..], ""),
        (&[], banned),
        (&members_only, banned),
    ] {
        let mut scene = Scene::open(config);
        if !items.is_empty() {
            scene.says(CRONE, &invite(HECATE_BARE));
            assert_eq!(scene.sets(CRONE, items), "result q");
        }
        scene.forget();
        for to in [
            CRONE,
            CRONE_BARE,
            "coven@conference.montague.lit/first",
            "nobody@elsewhere.lit",
        ] {
            scene.says(HECATE, &decline(to));
            assert!(scene.unread.is_empty(), "{to}: {:?}", scene.unread);
        }
    }
}

#[test]
fn the_room_is_no_relay() {
    let mut scene = Scene::open(&[]);
    scene.says(HECATE, &decline("stranger@elsewhere.lit"));
    assert!(scene.unread.is_empty());
    let back = format!("<x xmlns='{}'><invite from='{CRONE}'/></x>", ns::MUC_USER);
    let error = "<error type='cancel'><gone xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
    scene.says(
        HECATE,
        &format!("<message to='{{room}}' type='error'>{back}{error}</message>"),
    );
    assert!(
        scene.unread.is_empty(),
        "an error answers only an invitation"
    );
}

#[test]
fn an_invitation_to_nobody_comes_back_to_the_inviter() {
    let mut scene = Scene::open(&[]);
    scene.says(CRONE, &invite("nobody@shakespeare.lit"));
    scene.forget();
    let error = "<error type='cancel'><service-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
    scene.says(
        "nobody@shakespeare.lit",
        &format!("<message to='{{room}}' type='error'>{error}</message>"),
    );
    assert_eq!(scene.hears(CRONE), ["message error item-not-found"]);
}

#[test]
fn a_room_remembers_so_many_invitations() {
    let mut scene = Scene::open(&[("muc#roomconfig_persistentroom", "1")]);
    for number in 0..101 {
        scene.says(CRONE, &invite(&format!("guest{number}@shakespeare.lit")));
    }
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    scene.forget();
    for (number, heard) in [(0, 0), (1, 1), (100, 1)] {
        scene.says(
            &format!("guest{number}@shakespeare.lit/home"),
            &decline(CRONE),
        );
        assert_eq!(scene.hears(CRONE_BARE).len(), heard, "guest {number}");
    }
}

#[test]
fn in_a_members_only_room_an_invitation_makes_a_member() {
    let mut scene = Scene::open(&[("muc#roomconfig_membersonly", "1")]);
    scene.sets(
        CRONE,
        "<item affiliation='member' jid='hag66@shakespeare.lit'/>",
    );
    scene.enter(HAG, "third");
    let invite = format!(
        "<message to='{{room}}'><x xmlns='{}'><invite to='hecate@shakespeare.lit'/></x></message>",
        ns::MUC_USER
    );
    scene.says(HAG, &invite);
    assert_eq!(
        scene.hears(HAG),
        ["message error forbidden"],
        "a mere member may not"
    );
    assert_eq!(
        scene.configures(CRONE, &[("muc#roomconfig_allowinvites", "1")]),
        "result q"
    );
    scene.forget();
    scene.says(HAG, &invite);
    assert_eq!(scene.hears("hecate@shakespeare.lit").len(), 1);
    scene.enter(HECATE, "hecate");
}

#[test]
fn an_invitation_with_a_long_id_is_refused() {
    let mut scene = Scene::open(&[]);
    scene.says(CRONE, &invite(HECATE).replace("i1", &"i".repeat(1_025)));
    assert_eq!(scene.hears(CRONE), ["message error policy-violation"]);
    assert!(scene.hears(HECATE).is_empty());
}
