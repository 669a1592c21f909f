//! A phone sleeps in a room of another site, and its account has no entity. A client acts
//! as the app server.

use muster_proto::session::sleeping::SLEEPING;

use super::*;

const ROOM: &str = "hall@conference.verona.lit";
const PHONE: &str = "phone@verona.lit";

fn start_checks(world: &World, site: SiteId) {
    let nodes = world.site(site).nodes;
    for place in 0..nodes.count() {
        nodes.spawn(place, async |system| system.check_sleeping_accounts());
    }
}

/// Returns the app server, and the owner of the room.
async fn fall_asleep(world: &World) -> (User, User) {
    start_checks(world, MANTUA);
    let app = world.user(VERONA, "app").await;
    let owner = world.user(PADUA, "owner").await;
    let phone = world.user(MANTUA, "phone").await;
    app.befriend(&phone).await;
    owner.enter(ROOM, "owner").await;
    phone
        .ask(
            "set",
            "",
            &format!(
                "<enable xmlns='urn:xmpp:push:0' jid='{}' node='phone'/>",
                app.address
            ),
        )
        .await;
    phone.enter(ROOM, "phone").await;
    phone.expect("<subject").await;
    phone.acknowledged().await;
    phone.send("</stream:stream>");
    let nodes = world.site(MANTUA).nodes;
    let has_no_entity =
        |place| nodes.ask(place, |it| it.has_entity(&PHONE.parse().unwrap())) == Some(false);
    assert!(
        world
            .until(seconds(800), || (0..nodes.count()).all(has_no_entity))
            .await
    );
    app.take();
    (app, owner)
}

#[test]
fn a_sleeping_phone_is_notified_after_its_account_has_moved() {
    simulate(Layout::default(), async |world| {
        let (app, owner) = fall_asleep(&world).await;
        world.move_address(PHONE, VERONA).await.unwrap();
        owner.say(ROOM, "phone");
        app.expect_all(&["<publish node='phone'", "New message"])
            .await;
        let mut entries = 0;
        world
            .site(VERONA)
            .store
            .scan(|record| entries += usize::from(record.collection == SLEEPING.name));
        assert_eq!(entries, 1, "the new home checks the account");
    });
}

#[test]
fn a_sleeping_phone_is_woken_after_another_site_has_lost_its_room() {
    simulate(Layout::default(), async |world| {
        let (app, owner) = fall_asleep(&world).await;
        let field = "<field var='muc#roomconfig_persistentroom'><value>0</value></field>";
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
        owner
            .ask(
                "set",
                ROOM,
                &format!("<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>"),
            )
            .await;
        sleep(seconds(30)).await;
        world.restart(PADUA).await;
        app.expect("<publish node='phone'").await;
    });
}
