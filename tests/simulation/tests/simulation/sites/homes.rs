//! Unique names, the home registry, and the first site.

use muster_actors::storage::Batch;
use muster_proto::BareJid;
use muster_proto::accounts::{self, Operation};
use muster_proto::site::homes::HomeState;
use muster_proto::site::homes::decisions::{GRACE, REMOVED_KEPT};
use muster_sites::HasSite;

use super::*;

fn join(user: &User, room: &str, nick: &str) {
    user.send(&format!(
        "<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
    ));
}

/// Creates a temporary room, and opens it.
pub async fn open_room(user: &User, room: &str, nick: &str) {
    join(user, room, nick);
    user.expect_all(&[room, "code='201'"]).await;
    let form = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
    assert!(user.ask("set", room, form).await.has("type='result'"));
}

async fn leave(user: &User, room: &str, nick: &str) {
    user.send(&format!(
        "<presence to='{room}/{nick}' type='unavailable'/>"
    ));
    user.expect_all(&[room, "type='unavailable'", "code='110'"])
        .await;
}

/// Lets the wall clocks pass this time, and the checks that are due then.
async fn pass(world: &World, time: Duration) {
    sleep(seconds(25)).await;
    world.skip(time);
    sleep(seconds(25)).await;
}

fn states(world: &World, address: &str) -> Vec<Option<HomeState>> {
    let records = SITES
        .into_iter()
        .flat_map(|site| world.records(site, address));
    let mut states: Vec<_> = records.map(|record| record.map(|it| it.state)).collect();
    states.dedup();
    states
}

#[test]
fn of_concurrent_creations_one_succeeds_and_a_removed_name_is_free_for_every_site() {
    simulate(Layout::default(), async |world| {
        for name in ["romeo", "mantua-juliet", "padua-kate"] {
            let create = |site| world.create_account(site, name);
            let created = tokio::join!(
                create(VERONA),
                create(MANTUA),
                create(PADUA),
                create(MANTUA)
            );
            let created = [created.0, created.1, created.2, created.3];
            assert_eq!(
                created.iter().filter(|it| it.is_ok()).count(),
                1,
                "{created:?}"
            );
            let home =
                [VERONA, MANTUA, PADUA, MANTUA][created.iter().position(Result::is_ok).unwrap()];
            assert!(world.wait_home(&account(name), home, seconds(2)).await);

            let address = BareJid::new(&account(name)).unwrap();
            let remove = async move |system: muster_actors::System| {
                accounts::run(&system.accounts(), &address, Operation::Remove).await
            };
            world.on_site(home, remove).await.unwrap().unwrap();
            let next = SiteId((home.0 + 1) % 3);
            world.create_account(next, name).await.unwrap();
            assert!(world.wait_home(&account(name), next, seconds(2)).await);
        }
    });
}

#[test]
fn a_site_that_is_cut_off_creates_only_names_with_its_prefix_and_enters_its_temporary_rooms_again()
{
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "juliet").await;
        let lunch = room("lunch");
        let outage = room("mantua-outage");
        open_room(&juliet, &lunch, "j").await;
        leave(&juliet, &lunch, "j").await;
        open_room(&romeo, &lunch, "r").await;
        leave(&romeo, &lunch, "r").await;
        world.cut_off(MANTUA);
        pass(&world, 3 * GRACE).await;

        open_room(&juliet, &lunch, "j").await;
        open_room(&juliet, &outage, "j").await;
        world.create_account(MANTUA, "mantua-nurse").await.unwrap();
        assert!(
            world
                .create_account(MANTUA, "nurse")
                .await
                .unwrap_err()
                .contains("\"mantua-\"")
        );
        join(&juliet, &room("other"), "j");
        juliet
            .expect_all(&["type='wait'", "remote-server-timeout", "mantua-"])
            .await;
        join(&romeo, &outage, "r");
        romeo.expect_all(&["type='wait'", "verona-"]).await;

        world.heal();
        // The two records use different connections.
        for address in [&account("mantua-nurse"), &outage] {
            assert!(world.wait_home(address, MANTUA, seconds(30)).await);
        }
        assert!(!romeo.enter(&outage, "r").await.has("code='201'"));
        juliet.expect(&format!("{outage}/r")).await;
    });
}

#[test]
fn two_sites_that_create_one_room_at_once_share_it_and_its_record_ends_after_it() {
    simulate(Layout::default(), async |world| {
        let juliet = world.user(MANTUA, "juliet").await;
        let kate = world.user(PADUA, "kate").await;
        let ball = room("ball");
        let info = kate
            .ask(
                "get",
                &ball,
                "<query xmlns='http://jabber.org/protocol/disco#info'/>",
            )
            .await;
        assert!(info.has("item-not-found"));
        assert_eq!(states(&world, &ball), [None], "a query claims no name");
        let users = [(&juliet, "j"), (&kate, "k")];
        for (user, nick) in users.iter() {
            join(user, &ball, nick);
        }
        let answers = [
            juliet.expect(&format!("{ball}/j")).await,
            kate.expect(&format!("{ball}/k")).await,
        ];
        assert_eq!(
            answers
                .iter()
                .filter(|answer| answer.has("code='201'"))
                .count(),
            1
        );

        pass(&world, 2 * GRACE).await;
        assert_eq!(
            states(&world, &ball),
            [Some(HomeState::Active)],
            "an occupied room keeps its name"
        );
        for (user, nick) in users.iter() {
            user.send(&format!(
                "<presence to='{ball}/{nick}' type='unavailable'/>"
            ))
        }
        // The entity stays in memory while an input can be repeated.
        sleep(seconds(700)).await;
        pass(&world, GRACE).await;
        assert_eq!(states(&world, &ball), [Some(HomeState::Removed)]);
        pass(&world, REMOVED_KEPT).await;
        assert_eq!(states(&world, &ball), [None]);
        sleep(seconds(25)).await;
        for site in SITES {
            world.site(site).store.scan(|record| {
                let is_about_room =
                    record.owner == ball || format!("{:?}", record.position).contains("ball@");
                assert!(
                    !(is_about_room && record.collection.starts_with("home")),
                    "{}",
                    record.collection
                );
            });
        }
    });
}

#[test]
fn a_grant_whose_answer_is_lost_does_not_block_the_name() {
    simulate(Layout::default(), async |world| {
        world.create_account(MANTUA, "juliet").await.unwrap();
        world.cut_one_way(VERONA, MANTUA);
        world.create_account(MANTUA, "nurse").await.unwrap_err();
        world.heal();
        assert!(
            world
                .wait_home(&account("nurse"), MANTUA, seconds(60))
                .await
        );
        world.create_account(PADUA, "nurse").await.unwrap_err();
        pass(&world, GRACE).await;
        world.create_account(PADUA, "nurse").await.unwrap();
    });
}

#[test]
fn a_node_that_missed_changes_and_a_node_that_starts_have_all_records() {
    simulate(Layout::default(), async |world| {
        let nodes = world.site(VERONA).nodes;
        nodes.kill(2, false);
        sleep(seconds(5)).await;
        world.create_account(MANTUA, "juliet").await.unwrap();
        nodes.start(2);
        world.wait_ready(VERONA).await;
        assert_eq!(
            states(&world, &account("juliet")),
            [Some(HomeState::Active)]
        );

        // A node of this site has stored a record, and has died before it could tell the others.
        let address = BareJid::new(&account("tybalt")).unwrap();
        let record = world.records(VERONA, &account("juliet"))[0].unwrap();
        let entry = muster_proto::site::homes::HomeEntry {
            address,
            is_room: false,
            record,
        };
        let changes = muster_proto::site::homes::stored::HomeChanges {
            kept: vec![entry.clone()],
            ..Default::default()
        };
        let logged = changes.append(
            "dead",
            &mut Default::default(),
            muster_proto::machine::Timestamp(u64::MAX / 2),
        );
        world
            .site(VERONA)
            .store
            .put(Batch::unfenced(
                logged.into_iter().chain([entry.write()]).collect(),
            ))
            .await;
        sleep(seconds(3)).await;
        assert_eq!(world.records(VERONA, &account("tybalt")), [Some(record); 3]);
        world.restart(PADUA).await;
        let has_record = || world.records(PADUA, &account("tybalt")) == [Some(record)];
        assert!(
            world.until(seconds(5), has_record).await,
            "sites exchange records when they connect"
        );
    });
}

#[test]
fn a_running_cluster_becomes_the_primary_site_with_its_accounts_and_temporary_rooms() {
    simulate(
        Layout {
            table: |_| None,
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let hall = room("mantua-hall");
            world.create_account(VERONA, "mantua-paris").await.unwrap();
            open_room(&romeo, &hall, "r").await;
            for site in [MANTUA, PADUA, VERONA] {
                let table = world.table(site);
                let store = async move |system: muster_actors::System| {
                    system
                        .site()
                        .links
                        .change_site_table(&mut |_| Ok(table.clone()))
                        .await
                        .is_ok()
                };
                assert!(world.on_site(site, store).await.unwrap());
                world
                    .create_account(MANTUA, "mantua-paris")
                    .await
                    .unwrap_err();
            }
            for address in [account("romeo"), account("mantua-paris"), hall.clone()] {
                assert!(
                    world.wait_home(&address, VERONA, seconds(60)).await,
                    "{address}"
                );
            }
            let juliet = world.user(MANTUA, "juliet").await;
            assert!(!juliet.enter(&hall, "j").await.has("code='201'"));
            romeo.expect(&format!("{hall}/j")).await;
        },
    );
}
