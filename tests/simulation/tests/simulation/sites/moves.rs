//! Moves of accounts and rooms, also with crashes and cuts.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_proto::BareJid;
use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
use muster_proto::accounts::{self, Operation};
use muster_proto::archive::ARCHIVE;
use muster_proto::invitations::{INVITATIONS, Invitation, Token};
use muster_proto::machine::Timestamp;
use muster_proto::site::homes::HomeState;
use muster_proto::site::homes::moves::{MoveStatus, MoveStep};
use muster_proto::store::Page;
use muster_proto::stream::Registrant;
use muster_sites::HasSite;

use super::homes::open_room;
use super::*;

async fn begin(
    world: &World,
    asked: SiteId,
    address: &str,
    to: SiteId,
) -> Result<MoveStatus, String> {
    let address = BareJid::new(address).unwrap();
    let begun = world
        .on_site(asked, async move |system| {
            system.site().homes.move_address(&address, to).await
        })
        .await;
    begun.unwrap().map_err(|error| error.to_string())
}

/// Waits until every node routes the stanzas of the address to this home.
async fn settle(world: &World, address: &str, home: SiteId) {
    let records = || {
        SITES
            .into_iter()
            .flat_map(|site| world.records(site, address))
    };
    let is_settled = || {
        records().all(|it| it.is_some_and(|it| (it.home, it.state) == (home, HomeState::Active)))
    };
    assert!(
        world.until(seconds(120), is_settled).await,
        "{:?}",
        records().collect::<Vec<_>>()
    );
}

/// The ids and the bodies in the archive of an address.
async fn archive(world: &World, site: SiteId, owner: &str) -> Vec<(u64, String)> {
    let all = ARCHIVE.raw().page(
        owner,
        Page {
            limit: usize::MAX,
            ..Page::default()
        },
    );
    let entries = world.site(site).store.select(all).await;
    let body = |xml: &[u8]| {
        Some(
            String::from_utf8_lossy(xml)
                .split_once("<body>")?
                .1
                .split_once('<')?
                .0
                .to_owned(),
        )
    };
    entries
        .into_iter()
        .map(|(id, xml)| (id, body(&xml).unwrap()))
        .collect()
}

/// The numbers of the messages of one sender, in the order of the archive.
fn numbers(archive: &[(u64, String)], sender: usize) -> Vec<u32> {
    archive
        .iter()
        .filter_map(|(_, body)| body.strip_prefix(&format!("s{sender}-"))?.parse().ok())
        .collect()
}

async fn senders(world: &World) -> [User; 3] {
    [
        world.user(VERONA, "s0").await,
        world.user(MANTUA, "s1").await,
        world.user(PADUA, "s2").await,
    ]
}

async fn write(senders: &[User], to: &str, numbers: std::ops::Range<u32>, pause: Duration) {
    for number in numbers {
        for (at, sender) in senders.iter().enumerate() {
            sender.chat(to, &format!("s{at}-{number}"));
        }
        sleep(pause).await;
    }
}

#[test]
fn an_account_moves_there_and_back_while_all_sites_write_to_it() {
    simulate(Layout::default(), async |world| {
        let senders = senders(&world).await;
        let juliet = world.user(VERONA, "juliet").await;
        let address = account("juliet");
        juliet.befriend(&senders[2]).await;
        write(&senders, &address, 0..50, Duration::from_millis(20)).await;
        sleep(seconds(1)).await;
        let before = archive(&world, VERONA, &address).await;
        let moves = async {
            sleep(Duration::from_millis(200)).await;
            for (asked, to) in [(VERONA, MANTUA), (MANTUA, VERONA), (VERONA, PADUA)] {
                begin(&world, asked, &address, to).await.unwrap();
                settle(&world, &address, to).await;
            }
        };
        tokio::join!(
            write(&senders, &address, 50..600, Duration::from_millis(15)),
            moves
        );
        sleep(seconds(5)).await;
        let after = archive(&world, PADUA, &address).await;
        assert_eq!(after[..before.len()], before, "the ids stay");
        for sender in 0..3 {
            assert_eq!(numbers(&after, sender), Vec::from_iter(0..600), "s{sender}")
        }
        for site in [VERONA, MANTUA] {
            assert_eq!(archive(&world, site, &address).await, []);
            assert!(
                !world
                    .site(site)
                    .store
                    .select(ACCOUNTS.contains(DOMAIN, &address))
                    .await
            );
        }

        assert!(juliet.end().is_some());
        senders[2]
            .expect_all(&["type='unavailable'", &juliet.address])
            .await;
        let juliet = world.connect(PADUA, 0, "juliet", "again").await.unwrap();
        juliet.send("<presence/>");
        senders[2].expect_all(&["<presence", &juliet.address]).await;
        juliet.expect_all(&["<presence", &senders[2].address]).await;
        juliet.expect("<body>s0-599<").await;
    });
}

#[test]
fn a_connected_client_gets_each_message_once_across_a_move() {
    simulate(Layout::default(), async |world| {
        let senders = senders(&world).await;
        let juliet = world.user(VERONA, "juliet").await;
        let address = account("juliet");
        settle(&world, &address, VERONA).await;
        let moves = async {
            sleep(Duration::from_millis(750)).await;
            begin(&world, VERONA, &address, MANTUA).await.unwrap();
            settle(&world, &address, MANTUA).await;
        };
        tokio::join!(
            write(&senders, &address, 0..30, Duration::from_millis(100)),
            moves
        );
        let again = world.connect(MANTUA, 0, "juliet", "again").await.unwrap();
        again.send("<presence/>");
        sleep(seconds(10)).await;
        let elements = juliet.take().into_iter().chain(again.take());
        let heard: Vec<_> = elements
            .filter_map(|it| Some((0, it.attr("id")?.to_owned())))
            .collect();
        for sender in 0..3 {
            assert_eq!(numbers(&heard, sender), Vec::from_iter(0..30), "s{sender}")
        }
    });
}

#[test]
fn a_room_keeps_its_occupants_and_the_order_of_its_messages() {
    simulate(Layout::default(), async |world| {
        let users = senders(&world).await;
        let kept = room("kept");
        let brief = room("brief");
        open_room(&users[0], &brief, "s0").await;
        for (at, user) in users.iter().enumerate() {
            user.enter(&kept, &format!("s{at}")).await;
        }
        users[2].enter(&brief, "s2").await;
        sleep(seconds(1)).await;
        for user in users.iter() {
            drop(user.take());
        }
        let talk = async {
            for number in 0..60 {
                for (at, user) in users.iter().enumerate() {
                    user.say(&kept, &format!("s{at}-{number}"));
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        let moves = async {
            for address in [&kept, &brief] {
                begin(&world, VERONA, address, MANTUA).await.unwrap();
                settle(&world, address, MANTUA).await;
            }
        };
        tokio::join!(talk, moves);
        sleep(seconds(40)).await;
        let heard = users.each_ref().map(|user| {
            let elements = user.take();
            assert!(
                !elements
                    .iter()
                    .any(|it| it.has("<presence") || it.has("type='error'"))
            );
            elements
                .iter()
                .filter_map(|it| Some((0, it.attr("id")?.to_owned())))
                .collect::<Vec<_>>()
        });
        assert!(heard[0] == heard[1] && heard[1] == heard[2]);
        for sender in 0..3 {
            assert_eq!(numbers(&heard[0], sender), Vec::from_iter(0..60));
        }
        users[2].say(&brief, "still here");
        users[0].expect("still here").await;
    });
}

/// Begins to move a room from Verona to Mantua. It has one occupant of each site, and no
/// repair is running.
async fn begin_with_occupants(world: &World, hall: &str) -> [User; 3] {
    let users = senders(world).await;
    for (at, user) in users.iter().enumerate() {
        user.enter(hall, &format!("s{at}")).await;
    }
    sleep(seconds(30)).await;
    begin(world, VERONA, hall, MANTUA).await.unwrap();
    users
}

/// Waits until all nodes of a site know this state of an address.
async fn await_state(world: &World, site: SiteId, address: &str, state: HomeState) {
    while !world
        .records(site, address)
        .into_iter()
        .all(|it| it.is_some_and(|it| it.state == state))
    {
        sleep(Duration::from_millis(1)).await;
    }
}

async fn expect_removal(user: &User, hall: &str, nick: &str) {
    user.expect_all(&[
        "type='unavailable'",
        &format!("from='{hall}/{nick}'"),
        "code='333'",
    ])
    .await;
}

#[test]
fn occupants_learn_that_a_moving_room_has_lost_them() {
    simulate(Layout::default(), async |world| {
        let hall = room("hall");
        let users = begin_with_occupants(&world, &hall).await;
        // Verona still waits for the answers to its markers, so it has not stored the occupants.
        await_state(&world, PADUA, &hall, HomeState::Moving).await;
        world.restart(VERONA).await;
        settle(&world, &hall, MANTUA).await;
        expect_removal(&users[1], &hall, "s1").await;
        expect_removal(&users[2], &hall, "s2").await;
    });
}

#[test]
fn a_moved_room_removes_the_occupants_that_were_lost_during_its_copy() {
    simulate(Layout::default(), async |world| {
        let hall = room("hall");
        let users = begin_with_occupants(&world, &hall).await;
        await_state(&world, VERONA, &hall, HomeState::Copying).await;
        world.cut(VERONA, MANTUA);
        sleep(seconds(5)).await;
        world.restart(PADUA).await;
        sleep(seconds(30)).await;
        world.heal();
        settle(&world, &hall, MANTUA).await;
        expect_removal(&users[0], &hall, "s2").await;
        users[0].say(&hall, "still here");
        users[1].expect("still here").await;
    });
}

/// Kills one node or a whole site at several moments of a move. The senders at the other sites
/// must lose nothing.
fn crash_during_moves(site: SiteId, is_whole: bool) {
    simulate(Layout::default(), async move |world| {
        let senders = senders(&world).await;
        let rounds = (0..8).step_by(if runs_all_steps() { 1 } else { 3 });
        for (round, delay) in rounds.map(|round| (round, Duration::from_millis(10 + 130 * round))) {
            let name = format!("juliet{round}");
            let place = 1 + round as usize % (world.site(site).nodes.count() - 1).max(1);
            let address = account(&name);
            world.create_account(VERONA, &name).await.unwrap();
            settle(&world, &address, VERONA).await;
            let crash = async {
                begin(&world, VERONA, &address, MANTUA).await.unwrap();
                sleep(delay).await;
                if is_whole {
                    world.kill(site, false)
                } else {
                    world.site(site).nodes.kill(place, false)
                }
                sleep(seconds(4)).await;
                world.start(site);
                world.wait_ready(site).await;
            };
            tokio::join!(
                write(&senders, &address, 0..40, Duration::from_millis(50)),
                crash
            );
            settle(&world, &address, MANTUA).await;
            sleep(seconds(20)).await;
            let after = archive(&world, MANTUA, &address).await;
            for sender in (0..3).filter(|sender| !is_whole || *sender != usize::from(site.0)) {
                assert_eq!(
                    numbers(&after, sender),
                    Vec::from_iter(0..40),
                    "round {round}, s{sender}"
                );
            }
            assert!(
                numbers(&after, site.0.into()).is_sorted_by(|a, b| a < b),
                "round {round}"
            );
            assert_eq!(archive(&world, VERONA, &address).await, []);
        }
    });
}

#[test]
fn a_move_survives_the_crash_of_the_old_home() {
    crash_during_moves(VERONA, true);
}

#[test]
fn a_move_survives_the_crash_of_the_new_home() {
    crash_during_moves(MANTUA, true);
}

#[test]
fn a_move_survives_the_crash_of_one_node() {
    crash_during_moves(VERONA, false);
}

#[test]
fn a_move_needs_all_sites_waits_during_a_cut_and_can_be_cancelled() {
    simulate(Layout::default(), async |world| {
        let senders = senders(&world).await;
        let address = account("juliet");
        world.create_account(VERONA, "juliet").await.unwrap();
        assert!(
            begin(&world, VERONA, &account("nobody"), PADUA)
                .await
                .unwrap_err()
                .contains("no account")
        );
        begin(&world, VERONA, &address, MANTUA).await.unwrap();
        let is_copying = || world.records(VERONA, &address)[0].unwrap().state == HomeState::Copying;
        while !is_copying() {
            sleep(Duration::from_millis(1)).await;
        }
        world.cut_off(MANTUA);
        let acknowledged = senders[2].acknowledged().await;
        write(&senders, &address, 0..10, Duration::from_millis(10)).await;
        assert_eq!(
            senders[2].acknowledged().await,
            acknowledged + 10,
            "no acknowledgement waits for the move"
        );
        sleep(seconds(30)).await;
        let jid = BareJid::new(&address).unwrap();
        let control = async move |system: System| {
            let status = system.site().homes.move_status(&jid).await.unwrap();
            system.site().homes.cancel_move(&jid).await.unwrap();
            status
        };
        let status = world.on_site(VERONA, control).await.unwrap();
        assert_eq!(status.step, Some(MoveStep::Copying));
        assert!(status.problem.unwrap().contains("mantua"));
        sleep(seconds(5)).await;
        assert_eq!(
            numbers(&archive(&world, VERONA, &address).await, 2),
            Vec::from_iter(0..10)
        );
        assert!(
            begin(&world, VERONA, &address, PADUA)
                .await
                .unwrap_err()
                .contains("needs all sites")
        );

        world.heal();
        settle(&world, &address, VERONA).await;
        sleep(seconds(30)).await;
        assert_eq!(
            numbers(&archive(&world, VERONA, &address).await, 1),
            Vec::from_iter(0..10)
        );
        assert!(
            world
                .site(MANTUA)
                .store
                .select(CREDENTIALS.get(&address))
                .await
                .is_none()
        );
    });
}

#[test]
fn sites_that_are_recovered_from_before_a_move_agree_on_its_result() {
    for lost in [VERONA, MANTUA] {
        simulate(Layout::default(), async move |world| {
            let senders = senders(&world).await;
            let address = account("juliet");
            world.create_account(VERONA, "juliet").await.unwrap();
            write(&senders, &address, 0..5, seconds(1)).await;
            let snapshot = world.site(lost).store.snapshot();
            world
                .create_account(PADUA, &format!("{}-late", name(lost)))
                .await
                .unwrap();
            begin(&world, VERONA, &address, MANTUA).await.unwrap();
            settle(&world, &address, MANTUA).await;
            world.kill(lost, true);
            world.replace(lost, &snapshot);
            let mut table = world.table(lost);
            table.recover(7);
            world
                .site(lost)
                .store
                .put(Batch::unfenced(vec![table.write()]))
                .await;
            world.start(lost);
            world.wait_ready(lost).await;
            world
                .create_account(lost, &format!("{}-late", name(lost)))
                .await
                .unwrap_err();
            sleep(seconds(60)).await;
            settle(&world, &address, MANTUA).await;
            assert_eq!(archive(&world, MANTUA, &address).await.len(), 15);
            assert_eq!(archive(&world, VERONA, &address).await, []);
            world.connect(MANTUA, 0, "juliet", "r").await.unwrap();
        });
    }
}

#[test]
fn an_invitation_with_a_reserved_name_works_once_after_its_owner_has_moved() {
    simulate(Layout::default(), async |world| {
        let owner = account("juliet");
        let nurse = BareJid::new(&account("nurse")).unwrap();
        world.create_account(VERONA, "juliet").await.unwrap();
        let name = nurse.clone();
        let claim = async move |system: System| {
            accounts::run(&system.accounts(), &name, Operation::ClaimName).await
        };
        world.on_site(VERONA, claim).await.unwrap().unwrap();
        let token = Token::new(BareJid::new(&owner).unwrap(), [7; 12]);
        let name = Some(nurse.to_string());
        let expires = Timestamp(u64::MAX / 2);
        let invitation = Invitation {
            account: true,
            name,
            expires,
            ..Invitation::default()
        };
        world
            .site(VERONA)
            .store
            .put(Batch::unfenced(invitation.creation_writes(&token)))
            .await;
        world.move_address(&owner, MANTUA).await.unwrap();
        settle(&world, &owner, MANTUA).await;

        let registrant = Registrant {
            account: nurse,
            password: "r0m30".into(),
            invitation: Some(token.clone()),
        };
        for is_first in [true, false] {
            let registrant = registrant.clone();
            let register = async move |system: System| system.register(registrant, None).await;
            let registered = world.on_site(PADUA, register).await.unwrap();
            assert_eq!(registered.is_ok(), is_first, "{registered:?}");
        }
        assert!(
            world
                .site(VERONA)
                .store
                .select(CREDENTIALS.get(account("nurse")))
                .await
                .is_some()
        );
        let stored = world
            .site(MANTUA)
            .store
            .select(INVITATIONS.get(&token.owner, &token.id))
            .await;
        assert_eq!(stored.unwrap().used_by, Some(account("nurse")));
    });
}
