//! The traffic to one external domain spreads over the nodes. `--nocapture` prints the shares.

use tokio::sync::mpsc::unbounded_channel;
use tokio::task::spawn_local;

use super::*;
use crate::external::{self, COMPONENT, SERVER, domain_of};
use crate::network::{OUTSIDE, Port};

const SENDERS: usize = 96;
const MESSAGES: usize = 4;

/// For each node, the bytes that it has exchanged with other nodes.
fn link_bytes(scene: &FaultTargets) -> Vec<usize> {
    let nodes = scene.nodes.count();
    let bytes = |node| {
        scene
            .network
            .recorded(|from, to| from.max(to) < nodes && [from, to].contains(&node))
            .len()
    };
    (0..nodes).map(bytes).collect()
}

/// Many users write to a peer. Checks their order, and returns the percentage of link bytes that
/// pass the busiest node.
fn busiest_share(peer: usize, nodes: usize, partitions: u8) -> usize {
    let script = Script {
        nodes: Some(nodes),
        partitions,
        ..Script::default()
    };
    simulate(0, script, false, async move |scene, _, mut rng| {
        scene.network.record();
        start(&scene, SENDERS, Duration::ZERO, &mut rng).await;
        sleep(Duration::from_secs(10)).await;
        let (sender, mut received) = unbounded_channel();
        scene.network.listen(OUTSIDE, Port::Servers);
        spawn_local(super::sleep::listen(scene.clone(), sender.clone()));
        let mut clients = Vec::new();
        for user in 0..SENDERS {
            let mut client = Connection::open(&scene.network, user % nodes, &format!("u{user}"))
                .await
                .unwrap();
            ask(
                &mut client,
                "",
                "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
            )
            .await;
            clients.push(client);
        }
        for node in 0..nodes {
            let mut component = external::connect(&scene.network, COMPONENT, node)
                .await
                .unwrap();
            let sender = sender.clone();
            spawn_local(async move {
                while let Ok(stanza) = component.receive().await {
                    drop(sender.send(stanza));
                }
            });
        }
        sleep(Duration::from_secs(1)).await;
        let before = link_bytes(&scene);
        let to = domain_of(peer);
        let body = "x".repeat(4_000);
        for id in 0..SENDERS * MESSAGES {
            let message = format!(
                "<message to='{to}' type='headline' id='{id}'><body>{body}</body></message>"
            );
            clients[id % SENDERS].send(&message).await.unwrap();
        }
        let mut counts = [0; SENDERS];
        while counts != [MESSAGES; SENDERS] {
            let stanza = timeout(Duration::from_secs(60), received.recv())
                .await
                .unwrap()
                .unwrap();
            if stanza.name == "message" {
                let id: usize = stanza.attr("id").unwrap().parse().unwrap();
                assert_eq!(
                    counts[id % SENDERS],
                    id / SENDERS,
                    "the order of one sender"
                );
                counts[id % SENDERS] += 1;
            }
        }
        let bytes: Vec<usize> = link_bytes(&scene)
            .iter()
            .zip(before)
            .map(|(after, before)| after - before)
            .collect();
        // Each byte passes two nodes.
        bytes.iter().max().unwrap() * 200 / bytes.iter().sum::<usize>()
    })
}

#[test]
fn the_share_of_the_busiest_node_falls_as_nodes_are_added() {
    for peer in [SERVER, COMPONENT] {
        let [three, nine, single] =
            [(3, 32), (9, 32), (9, 1)].map(|(nodes, count)| busiest_share(peer, nodes, count));
        println!(
            "{}: {three} % of three nodes, {nine} % of nine, {single} % with one partition",
            domain_of(peer)
        );
        assert!(nine * 4 < three.min(single) * 3);
    }
}
