//! What the users of other sites notice after a backlog has expired, and after a site has
//! restarted or was recovered.

use muster_actors::System;
use muster_proto::BareJid;
use muster_proto::accounts::{self, Operation};
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::room::MEMBERSHIPS;
use muster_proto::session::roster::{REQUESTS, ROSTER};
use muster_proto::store::Key;

use super::*;

const ERROR: &str = "type='error'";

/// The number of entries with this text in an archive.
async fn archived(world: &World, site: SiteId, key: Key, text: &str) -> usize {
    let entries = world.site(site).store.log(key).await;
    entries
        .iter()
        .filter(|xml| String::from_utf8_lossy(xml).contains(text))
        .count()
}

#[test]
fn the_error_for_an_expired_message_waits_for_its_sender() {
    let layout = Layout {
        configure: |_, options| options.links.backlog_seconds_max = 20,
        ..Layout::default()
    };
    simulate(layout, async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "juliet").await;
        let hall = room("hall");
        romeo.enter(&hall, "R").await;
        sleep(seconds(2)).await;
        juliet.enter(&hall, "J").await;
        world.cut_off(PADUA);
        sleep(seconds(20)).await;
        romeo.chat(juliet.bare(), "letter");
        romeo.chat(&format!("{hall}/J"), "whisper");
        romeo.acknowledged().await;
        drop(romeo);
        sleep(seconds(40)).await;
        assert_eq!(
            archived(&world, VERONA, ARCHIVE.key(account("romeo")), ERROR).await,
            2
        );
        let phone = world.connect(VERONA, 0, "romeo", "phone").await.unwrap();
        phone.send("<presence/>");
        phone
            .expect_all(&[ERROR, "id='letter'", "remote-server-timeout"])
            .await;
        assert!(
            !phone
                .expect_all(&[ERROR, "id='whisper'"])
                .await
                .has("juliet")
        );
    });
}

#[test]
fn a_restarted_room_accepts_only_what_its_occupants_have_written() {
    simulate(Layout::default(), async |world| {
        let juliet = world.user(PADUA, "juliet").await;
        let tomb = room("padua-tomb");
        juliet.enter(&tomb, "J").await;
        let mut users = vec![];
        for name in ["stays", "leaves", "kicked", "muted"] {
            let user = world.user(VERONA, name).await;
            user.enter(&tomb, name).await;
            users.push((name, user));
        }
        world.cut_off(PADUA);
        sleep(seconds(20)).await;
        for item in [
            "<item nick='kicked' role='none'/>",
            "<item nick='muted' role='visitor'/>",
        ] {
            let query =
                format!("<query xmlns='http://jabber.org/protocol/muc#admin'>{item}</query>");
            assert!(juliet.ask("set", &tomb, &query).await.has("type='result'"));
        }
        for (name, user) in users.iter() {
            user.say(&tomb, name);
        }
        sleep(seconds(2)).await;
        drop(users.remove(1));
        world.restart(PADUA).await;
        world.heal();
        for (name, user) in &users[1..] {
            user.expect_all(&[ERROR, &format!("id='{name}'")]).await;
        }
        let (_, user) = &users[0];
        user.expect_all(&["code='110'", "code='333'"]).await;
        user.say(&tomb, "outside");
        user.expect_all(&[ERROR, "id='outside'"]).await;
        assert!(world.wait_for_empty_backlogs(seconds(60)).await);
        for (name, count) in [("stays", 1), ("leaves", 1), ("kicked", 0), ("muted", 0)] {
            let author = format!("from='{tomb}/{name}'");
            assert_eq!(
                archived(&world, PADUA, HISTORY.key(&tomb), &author).await,
                count,
                "{name}"
            );
        }
    });
}

#[test]
fn a_replay_restores_archives_and_shows_nothing_at_other_sites() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let nurse = world.user(VERONA, "nurse").await;
        let juliet = world.user(PADUA, "juliet").await;
        let moved = world.user(PADUA, "moved").await;
        let tomb = room("padua-tomb");
        let new_room = room("padua-new");
        juliet.enter(&tomb, "J").await;
        nurse.enter(&tomb, "N").await;
        sleep(seconds(2)).await;
        let standby = world.site(PADUA).store.snapshot();
        juliet.enter(&new_room, "J").await;
        let new_user = world.user(PADUA, "new").await;
        for room in [&tomb, &new_room] {
            romeo.enter(room, "R").await;
            romeo.say(room, "spoken");
        }
        nurse.say(&tomb, "spoken");
        for receiver in [&juliet, &moved, &new_user] {
            romeo.chat(receiver.bare(), "letter");
            receiver.expect("<body>letter").await;
        }
        world.move_address(moved.bare(), VERONA).await.unwrap();
        assert!(world.wait_for_empty_backlogs(seconds(60)).await);
        drop((romeo.take(), nurse.take()));
        world.kill(PADUA, true);
        world.recover(PADUA, &standby).await;
        sleep(seconds(60)).await;
        for seen in [romeo.take(), nurse.take()] {
            assert!(
                !seen.is_empty() && seen.iter().all(|it| it.has("code='333'")),
                "{seen:#?}"
            );
        }
        assert_eq!(
            archived(&world, PADUA, HISTORY.key(&tomb), "<body>spoken").await,
            2
        );
        assert_eq!(
            archived(&world, PADUA, ARCHIVE.key(juliet.bare()), "<body>letter").await,
            1
        );
    });
}

/// The stored `to` and `from` of an account for a contact. No request may be open.
async fn subscription(world: &World, user: &User, contact: &User) -> (bool, bool) {
    let store = world.site(world.home(user.bare()).unwrap()).store;
    let contact = BareJid::new(contact.bare()).unwrap();
    let item = store
        .select(ROSTER.get(user.bare(), &contact))
        .await
        .unwrap_or_default();
    assert!(
        !item.ask
            && store
                .select(REQUESTS.get(user.bare(), &contact))
                .await
                .is_none()
    );
    (item.to, item.from)
}

#[test]
fn subscriptions_agree_after_a_recovery_and_only_the_primary_site_restores_them() {
    simulate(Layout::default(), async |world| {
        let juliet = world.user(PADUA, "juliet").await;
        let romeo = world.user(VERONA, "romeo").await;
        let paris = world.user(VERONA, "paris").await;
        let friar = world.user(MANTUA, "friar").await;
        let nurse = world.user(MANTUA, "nurse").await;
        juliet.befriend(&paris).await;
        juliet.befriend(&nurse).await;
        sleep(seconds(2)).await;
        let standby = world.site(PADUA).store.snapshot();
        juliet.befriend(&romeo).await;
        juliet.befriend(&friar).await;
        for (user, contact) in [(&juliet, &paris), (&paris, &juliet)] {
            let item = format!("<item jid='{}' subscription='remove'/>", contact.bare());
            user.ask(
                "set",
                "",
                &format!("<query xmlns='jabber:iq:roster'>{item}</query>"),
            )
            .await;
            sleep(seconds(2)).await;
        }
        world.kill(PADUA, true);
        world.recover(PADUA, &standby).await;
        sleep(seconds(60)).await;
        for (contact, exists) in [
            (&romeo, true),
            (&nurse, true),
            (&paris, false),
            (&friar, false),
        ] {
            let both = [
                subscription(&world, &juliet, contact).await,
                subscription(&world, contact, &juliet).await,
            ];
            assert_eq!(both, [(exists, exists); 2], "{}", contact.address);
        }
    });
}

/// Regression: a late write of an earlier inbox restored an entry that a later notice had removed.
#[test]
fn a_late_write_of_a_notice_does_not_undo_a_later_notice() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(PADUA, "juliet").await.bare().to_owned();
            let hall = room("hall");
            let store = world.site(PADUA).store;
            let change_affiliation = async |affiliation| {
                let item = format!("<item jid='{juliet}' affiliation='{affiliation}'/>");
                let query =
                    format!("<query xmlns='http://jabber.org/protocol/muc#admin'>{item}</query>");
                assert!(romeo.ask("set", &hall, &query).await.has("type='result'"));
                sleep(seconds(10)).await;
            };
            let address = BareJid::new(&hall).unwrap();
            let is_listed = async || {
                store
                    .select(MEMBERSHIPS.get(&juliet, &address))
                    .await
                    .is_some()
            };
            romeo.enter(&hall, "R").await;

            store.record_batches(&[MEMBERSHIPS.name]);
            change_affiliation("member").await;
            let late = store.take_batches().pop().unwrap();
            assert!(is_listed().await);

            world.restart(PADUA).await;
            change_affiliation("none").await;
            assert!(!is_listed().await);

            assert!(!store.write_late(late).await);
            assert!(!is_listed().await);
        },
    );
}

/// Regression: a late write of an earlier inbox replaced the time of the last removal of a name.
#[test]
fn a_late_write_of_a_removal_does_not_undo_a_later_removal() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let store = world.site(PADUA).store;
            let create_and_remove = async || {
                world.create_account(VERONA, "tybalt").await.unwrap();
                let address = BareJid::new(&account("tybalt")).unwrap();
                let remove = async move |system: System| {
                    accounts::run(&system.accounts(), &address, Operation::Remove)
                        .await
                        .is_ok()
                };
                assert_eq!(world.on_site(VERONA, remove).await, Some(true));
                sleep(seconds(120)).await;
            };

            store.record_batches(&["tombstone"]);
            create_and_remove().await;
            let late = store.take_batches().pop().unwrap();

            world.restart(PADUA).await;
            sleep(seconds(10)).await;
            create_and_remove().await;

            assert!(!store.write_late(late).await);
        },
    );
}
