//! A peer sends its last messages and closes its stream (RFC 6120 §4.4).

use muster_proto::ns;

use super::*;
use crate::external::{self, COMPONENT, SERVER, domain_of};
use crate::network::{OUTSIDE, Port};

const END: &str = "</stream:stream>";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Peer {
    Client,
    ManagedClient,
    External(usize),
}

const PEERS: [Peer; 4] = [
    Peer::Client,
    Peer::ManagedClient,
    Peer::External(COMPONENT),
    Peer::External(SERVER),
];

/// A peer whose owner is another node than that of its connection.
struct Sender {
    connection: Connection,
    address: String,
    node: usize,
    owner: usize,
}

impl Sender {
    async fn connect(scene: &FaultTargets, peer: Peer) -> Self {
        let (entity, address) = match peer {
            Peer::External(user) => (domain_of(user).to_owned(), format!("u@{}", domain_of(user))),
            _ => (format!("u1@{DOMAIN}"), format!("u1@{DOMAIN}")),
        };
        let owner = owner_of(scene, &entity);
        let node = (owner + 1) % 3;
        let mut connection = match peer {
            Peer::External(user) => {
                scene.network.listen(OUTSIDE, Port::Servers);
                let (stanzas, _) = tokio::sync::mpsc::unbounded_channel();
                tokio::task::spawn_local(super::sleep::listen(scene.clone(), stanzas));
                external::connect(&scene.network, user, node).await.unwrap()
            }
            _ => {
                let mut client = Connection::open(&scene.network, node, "u1").await.unwrap();
                ask(&mut client, "", &format!("<bind xmlns='{}'/>", ns::BIND)).await;
                client
            }
        };
        if peer == Peer::ManagedClient {
            connection
                .send(&format!("<enable xmlns='{}' resume='true'/>", ns::SM))
                .await
                .unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        Self {
            connection,
            address,
            node,
            owner,
        }
    }

    /// Sends this number of messages to `u0`, and then `end`.
    async fn send(&mut self, count: usize, end: &str) {
        let attributes = format!("from='{}' to='u0@{DOMAIN}' type='chat'", self.address);
        let message =
            |number| format!("<message {attributes}><body>line {number}.</body></message>");
        self.connection
            .send(&((0..count).map(message).collect::<String>() + end))
            .await
            .unwrap();
    }

    /// Waits for the end of the stream, and returns whether it was clean.
    async fn ends_cleanly(mut self) -> bool {
        loop {
            if let Err(why) = timeout(Duration::from_secs(40), self.connection.receive())
                .await
                .unwrap()
            {
                assert!(
                    why.is_clean() || why.0.contains("may not have been delivered"),
                    "{why:?}"
                );
                return why.is_clean();
            }
        }
    }
}

fn is_stored(scene: &FaultTargets, number: usize) -> bool {
    scene
        .store
        .find(&format!("line {number}."))
        .iter()
        .any(|record| format!("{record:?}").contains("u0@"))
}

fn with_nodes(nodes: usize, test: impl AsyncFnOnce(FaultTargets) + 'static) {
    simulate(
        0,
        Script {
            nodes: Some(nodes),
            partitions: 1,
            ..Script::default()
        },
        false,
        async move |scene, _, mut rng| {
            start(&scene, 2, Duration::ZERO, &mut rng).await;
            test(scene).await;
        },
    );
}

#[test]
fn the_closing_tag_follows_the_messages_while_the_machine_of_the_owner_is_gone() {
    for peer in PEERS {
        with_nodes(3, async move |scene| {
            let mut sender = Sender::connect(&scene, peer).await;
            scene.nodes.kill(sender.owner, true);
            sender.send(1, END).await;
            assert!(
                sender.ends_cleanly().await && is_stored(&scene, 0),
                "{peer:?}"
            );
        });
    }
}

/// A hundred messages exceed the window of the socket.
#[test]
fn the_messages_of_a_peer_that_does_not_wait_outlast_the_failover() {
    let without_end = [(Peer::Client, "", 1), (Peer::External(COMPONENT), "", 1)];
    for (peer, end, count) in PEERS
        .map(|peer| (peer, END, 100))
        .into_iter()
        .chain(without_end)
    {
        with_nodes(3, async move |scene| {
            let mut sender = Sender::connect(&scene, peer).await;
            scene.nodes.kill(sender.owner, true);
            sender.send(count, end).await;
            drop(sender);
            sleep(Duration::from_secs(10)).await;
            assert!(
                (0..count).all(|number| is_stored(&scene, number)),
                "{peer:?} {end}"
            );
            assert!(
                (0..3)
                    .filter_map(|place| scene.nodes.status(place))
                    .all(|it| it.load.sessions == 0)
            );
        });
    }
}

#[test]
fn a_drain_waits_for_a_closed_stream() {
    with_nodes(3, async |scene| {
        let mut sender = Sender::connect(&scene, Peer::Client).await;
        scene
            .store
            .fail_writes(Some(muster_proto::store::StoreError::Unavailable(
                "full".into(),
            )));
        sender.send(1, END).await;
        let nodes = scene.nodes.clone();
        let node = sender.node;
        tokio::task::spawn_local(async move { nodes.drain(node).await });
        sleep(Duration::from_secs(1)).await;
        scene.store.heal();
        assert!(sender.ends_cleanly().await && is_stored(&scene, 0));
    });
}

#[test]
fn the_stream_ends_at_once_without_a_fault_and_with_an_error_after_a_long_one() {
    for (nodes, has_store) in [(1, true), (1, false), (3, true), (3, false)] {
        with_nodes(nodes, async move |scene| {
            let mut connection = Connection::open(&scene.network, 0, "u1").await.unwrap();
            ask(
                &mut connection,
                "",
                &format!("<bind xmlns='{}'/>", ns::BIND),
            )
            .await;
            let mut sender = Sender {
                connection,
                address: format!("u1@{DOMAIN}"),
                node: 0,
                owner: 0,
            };
            let error = muster_proto::store::StoreError::Unavailable("full".into());
            scene.store.fail_writes((!has_store).then_some(error));
            let since = Instant::now();
            sender.send(1, END).await;
            assert_eq!(
                (sender.ends_cleanly().await, is_stored(&scene, 0)),
                (has_store, has_store)
            );
            assert_eq!(
                since.elapsed() < Duration::from_millis(500),
                has_store,
                "{:?}",
                since.elapsed()
            );
        });
    }
}

async fn bind(client: &mut Connection) {
    ask(
        client,
        "",
        &format!("<bind xmlns='{}'><resource>r</resource></bind>", ns::BIND),
    )
    .await;
}

/// The store fails, so the session of the disconnected client waits for its last message.
#[test]
fn a_reply_to_a_disconnected_client_reaches_another_one() {
    on_three_nodes(0, 2, 0, async |scene, mut clients| {
        let mut other = Connection::open(&scene.network, 1, "u1").await.unwrap();
        ask(&mut other, "", &format!("<bind xmlns='{}'/>", ns::BIND)).await;
        other.send("<presence/>").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        scene.store.set_unavailable(true);
        clients
            .pop()
            .unwrap()
            .send(&burst(&format!("u0@{DOMAIN}/r"), "chat", 1))
            .await
            .unwrap();
        receives_burst(&mut clients[0], 1).await;
        sleep(Duration::from_secs(1)).await;
        let to = format!("u1@{DOMAIN}/r");
        let ping = format!("<iq type='get' id='p' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>");
        clients[0]
            .send(&(burst(&to, "chat", 1) + &ping))
            .await
            .unwrap();
        receives_burst(&mut other, 1).await;
        wait_for(&mut clients[0], "service-unavailable").await;
    });
}

#[test]
fn a_client_that_has_closed_its_stream_gets_the_error_for_its_last_message() {
    on_three_nodes(0, 1, 10, async |_, mut clients| {
        clients[0]
            .send(&(burst(&format!("nobody@{DOMAIN}"), "chat", 1) + END))
            .await
            .unwrap();
        wait_for(&mut clients[0], "service-unavailable").await;
    });
}

/// The first connection has the slower link to the next owner. If it stays open, it delays the
/// second one only for a while.
#[test]
fn a_login_with_the_same_resource_does_not_overtake_repeated_messages() {
    for stays_open in [false, true] {
        with_nodes(4, async move |scene| {
            let address = format!("u1@{DOMAIN}");
            let ring = scene
                .nodes
                .ask(0, |system| system.ring(&address.parse().unwrap()))
                .unwrap();
            let is_backup =
                |place: &usize| crate::environment::name(*place).to_string() == ring.preference[1];
            let owner = owner_of(&scene, &address);
            let backup = (0..4).find(is_backup).unwrap();
            let node = (0..4)
                .find(|place| ![owner, backup].contains(place))
                .unwrap();
            let mut connection = Connection::open(&scene.network, node, "u1").await.unwrap();
            bind(&mut connection).await;
            let mut next = Connection::open(&scene.network, backup, "u1")
                .await
                .unwrap();
            let mut sender = Sender {
                connection,
                address,
                node,
                owner,
            };
            scene.network.slow(node, backup, Duration::from_millis(200));
            scene.nodes.kill(owner, true);
            sender.send(1, "").await;
            let _open = stays_open.then_some(sender);
            bind(&mut next).await;
            sleep(Duration::from_secs(2)).await;
            assert!(is_stored(&scene, 0), "{stays_open}");
        });
    }
}
