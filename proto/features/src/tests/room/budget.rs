//! Limits for the cost that one user causes for the other occupants.

use super::*;

#[test]
fn repeated_joins_are_rate_limited_for_each_user() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_presences_per_minute_max = 24;
    let comes_and_goes = |scene: &mut Scene| {
        scene.says(HAG, &join("hag"));
        scene.says(HAG, "<presence to='{room}/hag' type='unavailable'/>");
        let is_refused = scene
            .hears(HAG)
            .contains(&"presence error resource-constraint".to_owned());
        let seen = scene.hears(CRONE).len();
        assert_eq!(seen, if is_refused { 0 } else { 2 });
        !is_refused
    };
    // Six times are everybody's own. The room has four presences more for such
    // users in ten seconds.
    assert_eq!((0..20).filter(|_| comes_and_goes(&mut scene)).count(), 10);
    scene.enter(WITCH, "witch");
    scene.world.wait(60);
    assert!(comes_and_goes(&mut scene));
}

#[test]
fn a_status_that_changes_all_the_time_is_not_sent_to_everybody() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_presences_per_minute_max = 1;
    scene.enter(HAG, "hag");
    for number in 0..50 {
        scene.says(
            HAG,
            &format!("<presence to='{{room}}/hag'><status>{number}</status></presence>"),
        );
    }
    assert!((5..=6).contains(&scene.hears(CRONE).len()));
    assert!(
        scene.hears(HAG).iter().all(|line| !line.contains("error")),
        "a client would believe that it has left"
    );
    scene.world.wait(60);
    scene.deliver();
    assert_eq!(
        scene
            .hears_one(CRONE)
            .get_child("status", ns::CLIENT)
            .unwrap()
            .text(),
        "49",
        "the last one arrives"
    );
}

#[test]
fn who_enters_again_over_the_limit_is_greeted_later_unless_it_has_left() {
    for leaves in [false, true] {
        let mut scene = Scene::open(&[]);
        scene.world.options.limits.room_presences_per_minute_max = 1;
        for _ in 0..8 {
            scene.says(HAG, &join("hag"));
        }
        scene.says(HAG, "<presence to='{room}/hag'><show>dnd</show></presence>");
        if leaves {
            scene.says(HAG, "<presence to='{room}/hag' type='unavailable'/>");
        }
        scene.forget();
        scene.world.wait(60);
        scene.deliver();
        let counts = [HAG, CRONE].map(|who| scene.hears(who).len());
        assert_eq!(counts, if leaves { [0, 0] } else { [3, 1] });
    }
}

#[test]
fn large_messages_to_many_are_bounded() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_sent_bytes_per_minute_max = 24_000_000;
    scene.enter(HAG, "hag");
    let large = format!(
        "<message to='{{room}}' type='groupchat'><body>{}</body></message>",
        "x".repeat(100_000)
    );
    for _ in 0..20 {
        scene.says(HAG, &large);
    }
    let heard = scene.hears(HAG);
    let refused = heard
        .iter()
        .filter(|line| *line == "message error resource-constraint")
        .count();
    assert_eq!((heard.len(), refused), (20, 16), "each goes to two");
    scene.says(
        CRONE,
        "<message to='{room}' type='groupchat'><body>Peace!</body></message>",
    );
    assert_eq!(scene.hears(HAG), ["first: Peace!"]);
}

#[test]
fn searches_that_read_much_are_bounded() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.work_per_minute_max = 100;
    scene.enter(HAG, "hag");
    let search = format!("<query xmlns='{}'/>", ns::MAM);
    let answers: Vec<String> = (0..20).map(|_| scene.asks(HAG, "set", &search)).collect();
    let refused = answers
        .iter()
        .filter(|answer| answer.ends_with("resource-constraint"))
        .count();
    assert_eq!(refused, 10, "{answers:?}");
    assert!(scene.asks(CRONE, "set", &search).starts_with("result"));
}

#[test]
fn owners_cannot_show_and_hide_everybody_all_the_time() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_presences_per_minute_max = 24;
    scene.enter(HAG, "third");
    scene.enter(WITCH, "second");
    let roles = ["moderator", "participant"];
    let shows = |scene: &mut Scene, number: usize| {
        scene.configures(
            CRONE,
            &[("muc#roomconfig_presencebroadcast", roles[number % 2])],
        )
    };
    let answers: Vec<_> = (0..10).map(|number| shows(&mut scene, number)).collect();
    let refused = answers
        .iter()
        .filter(|answer| *answer == "iq error resource-constraint")
        .count();
    assert_eq!(
        refused, 4,
        "two changes are free, and one uses up the room's budget: {answers:?}"
    );
    assert_eq!(
        scene.sets(CRONE, "<item nick='third' role='none'/>"),
        "result q",
        "removals are free"
    );
    scene.world.wait(600);
    assert_eq!(shows(&mut scene, 1), "result q");
}

#[test]
fn a_visitor_cannot_flood_moderators_with_voice_requests() {
    let mut scene = Scene::open(&[("muc#roomconfig_moderatedroom", "1")]);
    scene.enter(HAG, "hag");
    let request = format!(
        "<message to='{{room}}'><x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{}</value></field>\
         <field var='muc#role'><value>participant</value></field></x></message>",
        ns::MUC_REQUEST
    );

    for _ in 0..20 {
        scene.says(HAG, &request);
    }

    // The entry has used one of the six free presences.
    assert_eq!(scene.hears(CRONE).len(), 5);
    assert_eq!(scene.hears(HAG), ["message error resource-constraint"; 15]);
}
