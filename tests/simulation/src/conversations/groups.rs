//! Shared groups under faults: afterwards the roster and the presence that each client has
//! equal the stored group.

use std::collections::BTreeSet;

use muster_proto::groups::{self, Group, GroupId};
use muster_proto::{BareJid, accounts};
use tokio::sync::oneshot;

use super::*;
use crate::fault::{Fault, ScheduledFault};
use crate::rng::Rng;

const CLIENTS: u64 = 6;
const CHANGES: usize = 30;

fn id() -> GroupId {
    GroupId::new(DOMAIN, "house")
}

fn user(number: u64) -> BareJid {
    BareJid::new(&format!("u{number}@{DOMAIN}")).unwrap()
}

/// Adds and removes random members on one node, until the changes or the node end.
fn change_members(scene: &FaultTargets, place: usize, mut rng: Rng) {
    scene.nodes.spawn(place, async move |system| {
        for _ in 0..CHANGES {
            let add = [user(rng.draw() % CLIENTS).into()];
            let remove = [user(rng.draw() % CLIENTS)];
            // A change can fail with the store. The store decides who is a member.
            let _ = groups::change_members(&system.accounts(), &id(), &add, &remove).await;
            sleep(rng.millis(0, 200)).await;
        }
    });
}

/// The contacts that pushes have given a client, and the accounts that it sees as available.
async fn view(client: &mut Connection) -> [BTreeSet<String>; 2] {
    let mut contacts = BTreeSet::new();
    let mut available = BTreeSet::new();
    while let Ok(element) = timeout(Duration::from_secs(1), client.receive()).await {
        let element = element.unwrap();
        let (set, address, is_gone) = match element.xml.split_once(" jid='") {
            Some((_, rest)) => (&mut contacts, rest, element.has("subscription='remove'")),
            None if element.has("<presence") => (
                &mut available,
                element.attr("from").unwrap(),
                element.has("unavailable"),
            ),
            None => continue,
        };
        let address = address.split(['\'', '/']).next().unwrap().to_owned();
        _ = if is_gone {
            set.remove(&address)
        } else {
            set.insert(address)
        };
    }
    [contacts, available]
}

async fn play(scene: FaultTargets, mut clients: Vec<Connection>, act: ScheduledFault, seed: u64) {
    for client in &mut clients {
        let roster = "<iq type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>";
        client
            .send(&format!(
                "<enable xmlns='urn:xmpp:sm:3'/>{roster}<presence/>"
            ))
            .await
            .unwrap();
        wait_for(client, "<presence").await;
    }
    scene.nodes.spawn(0, async |system| {
        groups::put(&system.accounts(), &id(), &Group::named("House"))
            .await
            .unwrap();
    });
    sleep(Duration::from_secs(1)).await;
    for place in 1..3 {
        change_members(&scene, place, Rng::new(seed * 3 + place as u64));
    }
    let fault = act.fault.clone();
    act.play(scene.clone(), Rng::new(seed)).await;
    sleep(Duration::from_secs(30)).await;
    let (sender, stored) = oneshot::channel();
    scene.nodes.spawn(0, async |system| {
        accounts::resume(&system.accounts(), DOMAIN).await.unwrap();
        sender
            .send(
                groups::members(&system.accounts(), &id(), "", 100)
                    .await
                    .unwrap(),
            )
            .unwrap();
    });
    let members: BTreeSet<_> = stored
        .await
        .unwrap()
        .iter()
        .map(|it| it.address.to_string())
        .collect();
    sleep(Duration::from_secs(12)).await;
    for (number, client) in (0..).zip(&mut clients) {
        let mut expected = members.clone();
        if !expected.remove(user(number).as_str()) {
            expected.clear();
        }
        assert_eq!(
            view(client).await,
            [expected.clone(), expected],
            "u{number}, seed {seed}, {fault:?}"
        );
    }
    assert_eq!(scene.nodes.commits().faults(), Vec::<String>::new());
}

#[test]
fn rosters_and_presence_equal_the_groups_after_faults() {
    let faults = [
        Fault::Kill(1, false),
        Fault::Kill(2, true),
        Fault::Pause(1),
        Fault::CutOff(2, false),
        Fault::Drain(1),
        Fault::Join,
        Fault::StoreAway,
        Fault::DiskFull,
    ];
    for (seed, fault) in (0..).zip(faults) {
        let act = ScheduledFault {
            at: Duration::from_millis(600 + 137 * seed),
            lasts: Duration::from_secs(4),
            fault,
        };
        on_three_nodes(seed, CLIENTS as usize, 2, async move |scene, clients| {
            play(scene, clients, act, seed).await
        });
    }
}

/// Regression: the change succeeded after three seconds, while the silent node still
/// used the old group.
#[test]
fn a_change_of_a_group_waits_for_a_member_that_has_not_read_it() {
    on_three_nodes(0, 1, 2, async |scene, _| {
        stall(&scene, 0, 1);
        let (sender, mut result) = oneshot::channel();
        scene.nodes.spawn(0, async |system| {
            let put = groups::put(&system.accounts(), &id(), &Group::named("House")).await;
            sender.send(put.is_ok()).unwrap();
        });

        sleep(Duration::from_secs(6)).await;
        assert_eq!(result.try_recv().ok(), None);

        scene.network.stall(0, 1, None);
        assert_eq!(result.await, Ok(true));
    });
}
