//! The nodes of a publish-subscribe service under faults.

use std::collections::BTreeSet;

use muster_proto::ns;
use muster_proto::pubsub::PubsubNode;

use super::*;
use crate::fault::{Fault, ScheduledFault};
use crate::rng::Rng;

const SERVICE: &str = "pubsub.verona.lit";
const NODES: usize = 12;
/// The number of items that each node gets during a fault. A new node keeps ten.
const ROUNDS: usize = 9;

fn pubsub(request: &str) -> String {
    format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB)
}

fn publish(node: usize, id: &str) -> String {
    pubsub(&format!(
        "<publish node='n{node}'><item id='{id}'><a xmlns='urn:a'/></item></publish>"
    ))
}

async fn get(client: &mut Connection, payload: &str) -> String {
    client
        .send(&format!(
            "<iq type='get' id='get' to='{SERVICE}'>{payload}</iq>"
        ))
        .await
        .unwrap();
    let answer = wait_for(client, "id='get'").await;
    assert_eq!(answer.attr("type"), Some("result"), "{}", answer.xml);
    answer.xml
}

/// The number of nodes in disco#items, and in the list of the client's subscriptions.
async fn listed(client: &mut Connection) -> [usize; 2] {
    let nodes = get(client, &format!("<query xmlns='{}'/>", ns::DISCO_ITEMS)).await;
    let subscriptions = get(client, &pubsub("<subscriptions/>")).await;
    [nodes, subscriptions].map(|list| list.matches(" node='n").count())
}

/// Publishes to all nodes without waiting for answers. Returns the ids of the items that the
/// server has confirmed.
async fn publish_rounds(client: &mut Connection) -> Vec<String> {
    for round in 0..ROUNDS {
        for node in 0..NODES {
            let id = format!("{node}-{round}");
            let iq = format!(
                "<iq type='set' id='{id}' to='{SERVICE}'>{}</iq>",
                publish(node, &id)
            );
            client.send(&iq).await.unwrap();
        }
        sleep(Duration::from_millis(600)).await;
    }
    let mut confirmed = vec![];
    while let Ok(answer) = timeout(Duration::from_secs(8), client.receive()).await {
        let answer = answer.unwrap();
        confirmed.extend(
            answer
                .attr("id")
                .filter(|_| answer.attr("type") == Some("result"))
                .map(str::to_owned),
        );
    }
    confirmed
}

async fn play(
    scene: FaultTargets,
    publisher: &mut Connection,
    subscriber: &mut Connection,
    act: ScheduledFault,
    seed: u64,
) {
    let to = format!("to='{SERVICE}'");
    let mut owners = BTreeSet::new();
    subscriber.send("<presence/>").await.unwrap();
    for node in 0..NODES {
        ask(
            publisher,
            &to,
            &pubsub(&format!("<create node='n{node}'/>")),
        )
        .await;
        ask(
            subscriber,
            &to,
            &pubsub(&format!("<subscribe node='n{node}' jid='u1@{DOMAIN}'/>")),
        )
        .await;
        let address = PubsubNode::address_of(SERVICE, &format!("n{node}")).unwrap();
        owners.extend(
            scene
                .nodes
                .ask(0, |system| system.ring(&address).owner)
                .flatten(),
        );
    }
    assert_eq!(
        owners.len(),
        3,
        "the nodes of the service are spread over the cluster"
    );

    let fault = act.fault.clone();
    let (confirmed, ()) = tokio::join!(
        publish_rounds(publisher),
        act.play(scene.clone(), Rng::new(seed))
    );
    assert!(confirmed.len() >= 2 * NODES, "{fault:?}: {confirmed:?}");
    assert_eq!(listed(subscriber).await, [NODES; 2], "{fault:?}");
    for node in 0..NODES {
        ask(publisher, &to, &publish(node, &format!("last-{node}"))).await;
        wait_for(subscriber, &format!("id='last-{node}'")).await;
        let items = get(subscriber, &pubsub(&format!("<items node='n{node}'/>"))).await;
        for id in confirmed
            .iter()
            .filter(|id| id.starts_with(&format!("{node}-")))
        {
            assert!(
                items.contains(&format!("id='{id}'")),
                "{fault:?} has lost {id}: {items}"
            );
        }
    }

    ask(
        publisher,
        "",
        &format!("<query xmlns='{}'><remove/></query>", ns::REGISTER),
    )
    .await;
    for _ in 0..NODES {
        wait_for(subscriber, "<delete").await;
    }
    assert_eq!(listed(subscriber).await, [0; 2], "{fault:?}");
    assert_eq!(scene.nodes.commits().faults(), Vec::<String>::new());
}

#[test]
fn confirmed_items_lists_and_the_removal_of_a_creator_survive_faults() {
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
        // The fault begins while the third round is in progress.
        let act = ScheduledFault {
            at: Duration::from_millis(1_205),
            lasts: Duration::from_secs(4),
            fault,
        };
        on_three_nodes(seed, 2, 2, async move |scene, mut clients| {
            let [publisher, subscriber] = &mut clients[..] else {
                unreachable!("there are two clients")
            };
            play(scene, publisher, subscriber, act, seed).await;
        });
    }
}
