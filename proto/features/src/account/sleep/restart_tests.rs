//! All nodes restart, or an entity is lost together with its replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::machine::{Input, Order};
use muster_proto::sasl::Credentials;

use super::tests::*;
use super::*;
use crate::room::occupant_id;
use crate::testing::{Client, World};

const ROMEO: &str = "romeo@montague.lit/orchard";

/// A persistent room, and a phone that has joined it.
fn joined(settings: &[(&str, &str)]) -> (Scene, Client) {
    let mut scene = Scene::new(&[settings, &[("persistentroom", "1")]].concat());
    let phone = scene.phone(PHONE);
    scene.join(phone, HALL, "Jul");
    (scene, phone)
}

fn is_listed(scene: &Scene) -> bool {
    let mut names = (0..sleeping::PARTITIONS).map(sleeping::partition_name);
    names.any(|name| scene.world.store.has(sleeping::SLEEPING.name, &name))
}

/// Only the store remains. Then Romeo joins again.
fn restart(scene: &mut Scene) {
    scene.world.lose(Arc::new(|_| true));
    scene.romeo = scene.world.enter(ROMEO);
    scene.join(scene.romeo, HALL, "Romeo");
}

#[test]
fn local_rooms_notify_at_once_after_a_restart() {
    type Rest = fn(&mut World, Client);
    let states: [(&str, Rest); 3] = [
        ("closed", World::closes),
        ("detached", World::leaves),
        ("connected", |world, _| world.wait(5)),
    ];
    for (settings, each) in [(PRIVATE, 1), (PUBLIC, 0)] {
        for (state, rest) in states {
            let (mut scene, phone) = joined(settings);
            rest(&mut scene.world, phone);
            for _ in 0..2 {
                restart(&mut scene);
                assert_eq!(
                    [scene.say("supper"), scene.say("Jul!")],
                    [each, 1],
                    "{settings:?} {state}"
                );
                scene.world.wait(2 * 3_600);
                scene.check();
                assert_eq!(
                    (scene.pushes().len(), scene.occupants()),
                    (0, vec![PHONE.into()]),
                    "{state}"
                );
            }
        }
    }
}

#[test]
fn the_loss_of_the_account_or_of_the_room_does_not_end_the_sleep() {
    for lost in [JULIET, HALL] {
        let (mut scene, phone) = joined(PRIVATE);
        scene.world.closes(phone);
        scene
            .world
            .lose(Arc::new(move |address| address.as_str() == lost));
        scene.join(scene.romeo, HALL, "Romeo");
        assert_eq!(scene.say("supper"), 1, "{lost}");
    }
}

#[test]
fn the_store_follows_the_registration_the_room_and_the_nickname() {
    let mut scene = Scene::new(&[("persistentroom", "0")]);
    let phone = scene.world.enter(PHONE);
    scene.join(phone, HALL, "Jul");
    scene.world.says(phone, ENABLE);
    scene.configure(&[("persistentroom", "1")]);
    scene
        .world
        .says(phone, &format!("<presence to='{HALL}/Capulet'/>"));
    scene.world.closes(phone);
    restart(&mut scene);
    assert_eq!([scene.say("Jul"), scene.say("Capulet")], [0, 1]);
    assert!(
        scene
            .world
            .room(HALL)
            .unwrap()
            .occupant("Capulet")
            .is_some()
    );
}

#[test]
fn a_phone_that_has_left_does_not_return_with_a_restart() {
    type End = fn(&mut Scene, Client);
    let ends: [(&str, End); 5] = [
        ("left", |scene, phone| {
            scene.world.says(
                phone,
                &format!("<presence to='{HALL}/Jul' type='unavailable'/>"),
            )
        }),
        ("offline", |scene, phone| {
            scene.world.says(phone, "<presence type='unavailable'/>")
        }),
        ("kicked", |scene, _| {
            scene.administer("<item nick='Jul' role='none'/>")
        }),
        ("logged out", |scene, _| {
            scene
                .world
                .session_input(JULIET, Input::Order(Order::EndStreams))
        }),
        ("removed", |scene, _| {
            scene
                .world
                .session_input(JULIET, Input::Order(Order::Remove))
        }),
    ];
    for (name, end) in ends {
        let (mut scene, phone) = joined(PRIVATE);
        scene.world.wait(5);
        assert!(is_listed(&scene));
        end(&mut scene, phone);
        scene.world.wait(5);
        restart(&mut scene);
        assert_eq!(
            (scene.occupants().len(), scene.say("Jul")),
            (0, 0),
            "{name}"
        );
        assert!(!is_listed(&scene), "{name}");
    }
}

#[test]
fn a_phone_that_wakes_after_a_restart_has_its_occupant_id_and_the_whole_room() {
    for resource in ["phone", "other"] {
        let mut scene = Scene::new(&[("persistentroom", "1")]);
        let credentials = Credentials {
            generation: Some(7),
            ..Credentials::derive("r0m30", [7; 32], 1).unwrap()
        };
        scene.world.store.put(
            CREDENTIALS.name,
            JULIET,
            &serde_json::to_vec(&credentials).unwrap(),
        );
        let phone = scene.phone(PHONE);
        assert!(occupant_id::generation(scene.world.session(JULIET).unwrap()).is_some());
        scene.join(phone, HALL, "Jul");
        let id = |scene: &Scene| {
            occupant_id::of(scene.world.room(HALL).unwrap(), &JULIET.parse().unwrap())
        };
        let before = id(&scene);
        scene.world.closes(phone);
        restart(&mut scene);
        assert_eq!(id(&scene), before);
        let jid = format!("{JULIET}/{resource}");
        let phone = scene.phone(&jid);
        let heard = scene.join(phone, HALL, "Jul");
        assert!(
            heard.contains(&format!("from='{HALL}/Romeo'")) && heard.contains("<subject"),
            "{heard}"
        );
        assert_eq!((scene.occupants(), scene.sleeping()), (vec![jid], 0));
    }
}

#[test]
fn a_loaded_account_wakes_the_phone_if_its_temporary_room_has_ended() {
    let mut scene = Scene::asleep(&[("persistentroom", "0")]);
    scene.world.lose(Arc::new(|_| true));
    scene.check();
    assert_eq!((scene.pushes().is_empty(), scene.sleeping()), (false, 0));
}

#[test]
fn the_check_asks_a_local_room_only_while_it_is_temporary() {
    let mut scene = Scene::asleep(&[("persistentroom", "0")]);
    for (persistent, pings) in [("1", 0), ("0", 1), ("1", 0)] {
        scene.configure(&[("persistentroom", persistent)]);
        let summary = summary::of(scene.world.session(JULIET).unwrap()).unwrap();
        assert_eq!(summary.pings(Timestamp(1)).unwrap().len(), pings);
    }
    scene.world.wait(5);
    scene.world.lose(Arc::new(|_| true));
    scene.check();
    assert!(scene.sleeping() == 1 && scene.world.room(HALL).is_none());
}

#[test]
fn a_room_of_another_server_notifies_after_a_restart() {
    let mut scene = Scene::asleep_at_the_inn();
    scene.world.lose(Arc::new(|_| true));
    assert_eq!(scene.inn_says("host", ""), 1);
}

#[test]
fn a_client_cannot_ask_a_room_to_keep_it_or_to_find_addresses() {
    let (mut scene, _) = joined(PRIVATE);
    for (kind, name) in [("set", "keep"), ("get", "find")] {
        scene.world.hears(scene.romeo);
        let payload = format!("<{name} xmlns='{}' resource='orchard'/>", ns::OCCUPANTS);
        scene.world.says(
            scene.romeo,
            &format!("<iq to='{HALL}' type='{kind}' id='1'>{payload}</iq>"),
        );
        assert!(
            scene.world.hears_xml(scene.romeo)[0].contains("type='error'"),
            "{name}"
        );
    }
}

#[test]
fn a_phone_asks_a_persistent_room_once_to_keep_it() {
    /// Counts the answers to requests that a room keep a session.
    struct KeepAnswers(Arc<AtomicUsize>);

    impl Feature for KeepAnswers {
        fn spec(&self) -> Spec {
            Spec {
                name: "keep-answers",
                version: "1",
                title: "Keep Answers",
            }
        }

        fn register(&self, hooks: &mut Hooks) {
            let count = self.0.clone();
            hooks.filter(Filter::ToAccount, move |_, stanza| {
                count.fetch_add(
                    usize::from(stanza.id.as_deref() == Some("sleep-keep")),
                    Ordering::Relaxed,
                );
                Verdict::Pass
            });
        }
    }

    let count = Arc::new(AtomicUsize::new(0));
    let mut features = crate::all();
    features.insert(0, Box::new(KeepAnswers(count.clone())));
    let mut world = World::with_features(muster_proto::testing::options(), features);
    let mut scene = Scene {
        romeo: world.enter(ROMEO),
        world,
    };
    scene.join(scene.romeo, HALL, "Romeo");
    scene.configure(&[("persistentroom", "1")]);
    let phone = scene.phone(PHONE);
    scene.join(phone, HALL, "Jul");
    assert_eq!(count.load(Ordering::Relaxed), 1);
}

#[test]
fn the_sleep_after_a_first_registration_needs_no_answer_of_a_local_room() {
    let mut scene = Scene::new(PRIVATE);
    let phone = scene.world.enter(PHONE);
    scene.join(phone, HALL, "Jul");
    scene
        .world
        .lose_silently(&|address| address.as_str() == HALL);
    scene.world.says(phone, ENABLE);
    scene.world.closes(phone);
    assert_eq!(scene.sleeping(), 1);
}
