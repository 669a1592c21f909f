//! Strangers create no rooms, and use up nothing that members need.

use super::registering::register;
use super::*;

fn invented(number: usize) -> String {
    format!("u{number}@d{number}.evil.lit/r")
}

#[test]
fn by_default_only_local_accounts_create_rooms() {
    let mut scene = Scene {
        world: crate::testing::new_world(),
        ..Scene::default()
    };
    scene.says(CRONE, &join("first"));
    assert_eq!(scene.hears(CRONE), ["presence error not-allowed"]);
    let world = &mut scene.world;
    let guest = world.connect(&"guest@montague.lit".parse().unwrap(), None, true);
    let juliet = world.enter("juliet@capulet.lit/balcony");
    for (client, nick, expected) in [
        (guest, "g", "not-allowed"),
        (juliet, "j", "'201'"),
        (guest, "g", "'110'"),
    ] {
        world.says(client, &join(nick).replace("{room}", ROOM));
        assert!(
            world.hears_xml(client).concat().contains(expected),
            "{expected}"
        );
        world.says(
            client,
            &format!("<message to='{ROOM}' type='groupchat'><body>Hi</body></message>"),
        );
    }
    assert!(!world.hears_xml(juliet).concat().contains(ns::GUEST));
}

#[test]
fn persistent_rooms_of_another_server_count_together() {
    let mut scene = Scene::default();
    scene.world.options.rooms.persistent = true;
    scene.world.options.limits.persistent_rooms_max = 1;
    for number in 0..2 {
        let room = format!("r{number}@conference.montague.lit");
        scene.says(&invented(number), &join("n").replace("{room}", &room));
        scene.says(
            &invented(number),
            &format!("<message to='{room}' type='groupchat'><body>Hi</body></message>"),
        );
        assert_eq!(
            scene.world.store.has(muster_proto::room::ROOM.name, &room),
            number == 0
        );
    }
}

#[test]
fn strangers_leave_places_for_others() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_occupants_max = 20;
    for number in 0..20 {
        scene.says(&invented(number), &join(&format!("a{number}")));
    }
    scene.enter(HAG, "third");
    for number in 0..20 {
        scene.says(
            &format!("u@evil{number}.lit/r"),
            &join(&format!("b{number}")),
        )
    }
    scene.says(WITCH, &join("second"));
    assert_eq!(scene.hears(WITCH), ["presence error service-unavailable"]);
    scene.enter("crone1@shakespeare.lit/phone", "owner");
}

#[test]
fn registrations_use_neither_the_lists_nor_the_budget_of_administrators() {
    let mut scene = Scene::open(&[]);
    scene.world.options.limits.room_affiliations_max = 8;
    scene.world.options.limits.room_presences_per_minute_max = 60;
    for number in 0..8 {
        drop(scene.asks(&invented(number), "set", &register(&format!("n{number}"))))
    }
    assert_eq!(scene.asks(HAG, "set", &register("third")), "result q");
    assert!((0..20).any(|_| scene.asks(HAG, "set", &register("third")) != "result q"));
    let items: String = (0..7)
        .map(|number| format!("<item affiliation='member' jid='m{number}@b.lit'/>"))
        .collect();
    assert_eq!(scene.sets(CRONE, &items), "result q");
}

#[test]
fn strangers_do_not_fill_the_queue_of_changes() {
    let mut scene = Scene::open(&[("muc#roomconfig_persistentroom", "1")]);
    let request = |nick| format!("<iq to='{ROOM}' id='q' type='set'>{}</iq>", register(nick));
    scene.world.store_waits();
    for _ in 0..70 {
        scene.says(HAG, &request("third"));
    }
    scene.says(CRONE, &request("first"));
    scene.world.store_answers();
    scene.deliver();
    assert!(scene.hears(CRONE).contains(&"result q".to_owned()));
}

#[test]
fn invented_users_do_not_fill_the_table_of_budgets() {
    let scene = Scene::open(&[]);
    let World {
        now,
        options,
        features,
        ..
    } = &scene.world;
    let env = muster_proto::machine::Env {
        now: scene.world.clocks().now,
        date: *now,
        random: 0,
        options,
        features,
        queue: Default::default(),
        arrival: None,
    };
    let mut room = scene.world.room(ROOM).unwrap().clone();
    for number in 0..10_000 {
        room.budget
            .charge_reading(invented(number).parse().ok().as_ref(), 10, &env);
    }
    assert!(
        room.budget
            .long_search(HAG.parse().ok().as_ref(), &env)
            .is_some()
    );
}
