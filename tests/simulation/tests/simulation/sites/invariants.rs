//! Scripts for the invariants of sites that random histories do not reach.

use super::*;

#[test]
fn a_cut_off_site_serves_its_users_also_after_a_restart() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(MANTUA, "mantua-romeo").await;
        let friar = world.user(MANTUA, "mantua-friar").await;
        world.cut_off(MANTUA);
        sleep(seconds(20)).await;
        romeo.chat(friar.bare(), "first-letter");
        friar.expect("first-letter").await;
        world.restart(MANTUA).await;
        let romeo = world.connect(MANTUA, 0, "mantua-romeo", "r").await.unwrap();
        let friar = world.connect(MANTUA, 1, "mantua-friar", "r").await.unwrap();
        assert!(
            romeo
                .enter(&room("mantua-cell"), "romeo")
                .await
                .has("code='201'")
        );
        friar.enter(&room("mantua-cell"), "friar").await;
        romeo.say(&room("mantua-cell"), "second-letter");
        friar.expect("second-letter").await;
        world.heal();
        sleep(seconds(10)).await;
        assert!(!world.site(MANTUA).store.find("-letter").is_empty());
        assert!(world.site(VERONA).store.find("-letter").is_empty());
        assert!(!world.links.written(MANTUA, VERONA).contains("-letter"));
    });
}

#[test]
fn memory_does_not_grow_during_a_cut_of_two_days() {
    run_alone(
        "sites::invariants::memory_does_not_grow_during_a_cut_of_two_days",
        || {
            let growth = memory_growth_during_a_cut();
            assert!(growth < 0.25, "{growth}");
        },
    );
}

#[test]
fn a_new_session_does_not_enter_a_room_that_its_predecessor_asked_for_during_a_cut() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "juliet").await;
        romeo.enter(&room("hall"), "romeo").await;
        assert!(world.wait_home(&room("hall"), VERONA, seconds(5)).await);
        world.cut_off(MANTUA);
        let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
        juliet.send(&format!(
            "<presence to='{}/juliet'>{muc}</presence>",
            room("hall")
        ));
        drop(juliet);
        sleep(seconds(1)).await;
        let juliet = world.connect(MANTUA, 0, "juliet", "r").await.unwrap();
        juliet.send("<presence/>");
        sleep(seconds(1)).await;
        world.heal();
        romeo.expect_all(&["/juliet'", "type='unavailable'"]).await;
        assert_eq!(
            juliet
                .within(seconds(2), &["<presence", &room("hall")])
                .await,
            None
        );
    });
}

#[test]
fn a_client_that_gets_the_occupants_for_its_predecessor_also_learns_of_its_departure() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "juliet").await;
        romeo.enter(&room("hall"), "romeo").await;
        assert!(world.wait_home(&room("hall"), VERONA, seconds(5)).await);
        world.cut_off(MANTUA);
        let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
        let request = format!("<presence to='{}/juliet'>{muc}</presence>", room("hall"));
        juliet.send(&request);
        drop(juliet);
        sleep(seconds(1)).await;
        let juliet = world.connect(MANTUA, 0, "juliet", "r").await.unwrap();
        juliet.send(&request);
        sleep(seconds(1)).await;
        world.heal();
        sleep(seconds(10)).await;
        let own = juliet.take().into_iter().filter(|it| it.has("code='110'"));
        assert_eq!(
            Vec::from_iter(own.map(|it| it.has("type='unavailable'"))),
            [false, true, false]
        );
    });
}
