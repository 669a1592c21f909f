//! Nodes die while only the owner of `u1` and the nodes of its sockets have the newest changes.

use std::ops::Range;

use muster_proto::ns::{BIND, CSI, SM};

use super::*;
use crate::environment::{name, take_received};
use crate::network::HostId;
use crate::sites::User;

/// This time covers all delayed work of a login.
const SETTLE: Duration = Duration::from_secs(4);

/// An available client of `u1` that counts stanzas in both directions.
struct Device {
    connection: Connection,
    id: String,
    received: u32,
    sent: u32,
}

impl Device {
    async fn log_in(scene: &FaultTargets, place: HostId) -> Self {
        let mut connection = Connection::open(&scene.network, place, "u1").await.unwrap();
        ask(&mut connection, "", &format!("<bind xmlns='{BIND}'/>")).await;
        connection
            .send(&format!("<enable xmlns='{SM}' resume='true'/><presence/>"))
            .await
            .unwrap();
        let id = wait_for(&mut connection, "<enabled")
            .await
            .attr("id")
            .unwrap()
            .to_owned();
        Self {
            connection,
            id,
            received: 0,
            sent: 1,
        }
    }

    async fn next(&mut self, name: &str) -> Element {
        loop {
            let element = wait_for(&mut self.connection, "<").await;
            self.received += u32::from(element.is_stanza());
            if element.name == name {
                return element;
            }
        }
    }

    /// The device gets exactly these messages next, and acknowledges them.
    async fn read(&mut self, ids: Range<u32>) {
        for id in ids {
            assert_eq!(
                self.next("message").await.attr("id"),
                Some(id.to_string().as_str())
            );
        }
        self.connection
            .send(&format!("<a xmlns='{SM}' h='{}'/>", self.received))
            .await
            .unwrap();
    }

    /// Sends a request, and waits for its acknowledgement.
    async fn ping(&mut self) {
        let ping = format!(
            "<iq type='get' id='p' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq><r xmlns='{SM}'/>"
        );
        self.connection.send(&ping).await.unwrap();
        self.sent += 1;
        assert_eq!(
            self.next("a").await.attr("h"),
            Some(self.sent.to_string().as_str())
        );
    }

    /// Replaces the connection, whose unread stanzas are lost. Returns the answer.
    async fn try_resume(&mut self, scene: &FaultTargets, place: HostId) -> Element {
        self.connection = Connection::open(&scene.network, place, "u1").await.unwrap();
        let resume = format!(
            "<resume xmlns='{SM}' previd='{}' h='{}'/>",
            self.id, self.received
        );
        self.connection.send(&resume).await.unwrap();
        wait_for(&mut self.connection, SM).await
    }

    async fn resume(&mut self, scene: &FaultTargets, place: HostId) {
        let answer = self.try_resume(scene, place).await;
        assert_eq!(
            (answer.name.as_str(), answer.attr("h")),
            ("resumed", Some(self.sent.to_string().as_str()))
        );
    }
}

/// Runs a test on `N` nodes. It gets their places: the owner of `u1`, its backup
/// node, and the others.
pub(super) fn around_owner<const N: usize>(
    seed: u64,
    test: impl AsyncFnOnce(FaultTargets, [HostId; N]) + 'static,
) {
    on_nodes(
        seed,
        Script {
            nodes: Some(N),
            ..Script::default()
        },
        2,
        async move |scene, _| {
            scene.network.remove_jitter();
            let ring = scene
                .nodes
                .ask(0, |system| {
                    system.ring(&format!("u1@{DOMAIN}").parse().unwrap())
                })
                .unwrap();
            let mut places = std::array::from_fn(|place| place);
            places.sort_by_key(|place| {
                ring.preference
                    .iter()
                    .position(|it| *it == name(*place).to_string())
            });
            test(scene, places).await;
        },
    );
}

fn send_headlines(sender: &User, ids: Range<u32>) {
    let headline = |id| {
        format!("<message to='u1@{DOMAIN}' type='headline' id='{id}'><body>news</body></message>")
    };
    sender.send(&ids.map(headline).collect::<String>());
}

/// The event that accompanies the death of the owner, or replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The last outputs reach only one device.
    OutputsLost,
    /// The last outputs for one device arrive after the failover.
    OutputsLate,
    /// The connections close before the failover.
    Reconnect,
    /// The node of a device drains before the failover.
    Drain,
    /// Only the node of a device dies. The owner dies after the repair.
    SocketDies,
}

fn two_devices_get_each_stanza_once(case: Case) {
    for millis in [1, 3, 4, 5, 300] {
        around_owner(
            millis,
            async move |scene, [owner, backup, third, fourth]| {
                let sender = User::connect(&scene, fourth, "u0", "s").await.unwrap();
                let mut devices = [
                    Device::log_in(&scene, backup).await,
                    Device::log_in(&scene, third).await,
                ];
                sleep(SETTLE).await;
                take_received();
                send_headlines(&sender, 0..3);
                for device in &mut devices {
                    device.read(0..3).await;
                    device.ping().await;
                }
                assert!(
                    !take_received().contains_key("Changes"),
                    "these steps need no replication"
                );
                match case {
                    Case::OutputsLost => scene.network.cut(owner, third, true),
                    Case::OutputsLate => scene.network.slow(owner, third, SETTLE),
                    Case::Reconnect | Case::Drain | Case::SocketDies => {}
                }
                send_headlines(&sender, 3..9);
                sleep(Duration::from_millis(millis)).await;
                scene.nodes.kill(
                    if case == Case::SocketDies {
                        third
                    } else {
                        owner
                    },
                    true,
                );
                if case == Case::Drain {
                    scene.nodes.drain(third).await;
                }
                if !matches!(case, Case::OutputsLost | Case::OutputsLate) {
                    for device in devices.iter_mut().rev() {
                        device.resume(&scene, fourth).await;
                    }
                }
                for ids in [3..9, 9..10, 10..11] {
                    for device in &mut devices {
                        device.read(ids.clone()).await;
                    }
                    sleep(SETTLE).await;
                    if case == Case::SocketDies && ids.start == 9 {
                        scene.nodes.kill(owner, false);
                    }
                    // A duplicate would arrive before this headline.
                    send_headlines(&sender, ids.end..ids.end + 1);
                }
                for device in &mut devices {
                    device.resume(&scene, backup).await;
                    device.read(11..12).await;
                }
            },
        );
    }
}

#[test]
fn a_repeated_input_reaches_only_the_device_that_lacks_it() {
    two_devices_get_each_stanza_once(Case::OutputsLost);
    two_devices_get_each_stanza_once(Case::OutputsLate);
}

#[test]
fn a_copy_outlives_its_connection_and_delays_a_drain() {
    two_devices_get_each_stanza_once(Case::Reconnect);
    two_devices_get_each_stanza_once(Case::Drain);
}

#[test]
fn the_owner_replicates_what_a_dead_node_has_kept() {
    two_devices_get_each_stanza_once(Case::SocketDies);
}

#[test]
fn a_session_ends_without_a_count_if_both_copies_die_and_its_chat_messages_stay() {
    around_owner(0, async |scene, [owner, backup, third, _, _]| {
        let sender = User::connect(&scene, backup, "u0", "s").await.unwrap();
        let mut device = Device::log_in(&scene, third).await;
        sleep(SETTLE).await;
        sender.chat(&format!("u1@{DOMAIN}"), "7");
        sleep(SETTLE).await;
        device.ping().await;
        for place in [owner, third] {
            scene.nodes.kill(place, false);
        }
        let answer = device.try_resume(&scene, backup).await;
        assert_eq!((answer.name.as_str(), answer.attr("h")), ("failed", None));
        Device::log_in(&scene, backup).await.read(7..8).await;
    });
}

#[test]
fn an_inactive_phone_learns_the_presence_that_died_with_its_owner() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let phone = User::connect(&scene, third, "u1", "phone").await.unwrap();
        let desk = User::connect(&scene, backup, "u0", "desk").await.unwrap();
        let tablet = User::connect(&scene, backup, "u0", "tablet").await.unwrap();
        for client in [&phone, &desk, &tablet] {
            client.send("<presence/>");
        }
        phone.befriend(&desk).await;
        let mut other = Device::log_in(&scene, owner).await;
        other
            .connection
            .send(&format!("<inactive xmlns='{CSI}'/>"))
            .await
            .unwrap();
        phone.send(&format!("<inactive xmlns='{CSI}'/>"));
        sleep(SETTLE).await;
        phone.take();
        tablet.send("<presence type='unavailable'/>");
        sleep(SETTLE).await;
        desk.send("<presence><status>reading</status></presence>");
        sleep(SETTLE).await;
        scene.nodes.kill(owner, false);
        sleep(SETTLE).await;
        assert!(phone.take().is_empty());
        phone.send(&format!("<active xmlns='{CSI}'/>"));
        phone.expect_all(&["/tablet", "unavailable"]).await;
        phone.expect("reading").await;
        // A resumed session is active.
        other.resume(&scene, third).await;
        wait_for(&mut other.connection, "reading").await;
    });
}

#[test]
fn an_acknowledged_burst_does_not_reach_the_backup_node_and_survives_the_owner() {
    for wait in [SETTLE / 8, SETTLE] {
        around_owner(0, async move |scene, [owner, backup, third]| {
            let sender = User::connect(&scene, backup, "u0", "s").await.unwrap();
            let mut device = Device::log_in(&scene, third).await;
            sleep(SETTLE).await;
            take_received();
            send_headlines(&sender, 0..100);
            device.read(0..100).await;
            assert!(
                take_received()
                    .get("Changes")
                    .is_none_or(|(_, bytes)| *bytes < 1_000)
            );
            sleep(wait).await;
            scene.nodes.kill(owner, false);
            device.resume(&scene, backup).await;
            send_headlines(&sender, 100..101);
            device.read(100..101).await;
        });
    }
}

#[test]
fn the_end_of_a_stream_does_not_overtake_a_waiting_acknowledgement() {
    around_owner(0, async |scene, [_, backup, third]| {
        let sender = User::connect(&scene, backup, "u0", "s").await.unwrap();
        let mut device = Device::log_in(&scene, third).await;
        sleep(SETTLE).await;
        sender.chat(&format!("u1@{DOMAIN}"), "7");
        sleep(SETTLE).await;
        device.read(7..8).await;
        device.connection.send("</stream:stream>").await.unwrap();
        sleep(SETTLE).await;
        sender.chat(&format!("u1@{DOMAIN}"), "8");
        Device::log_in(&scene, third).await.read(8..9).await;
    });
}

#[test]
fn a_resumption_is_checked_against_the_count_of_the_copy() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let sender = User::connect(&scene, backup, "u0", "s").await.unwrap();
        let mut device = Device::log_in(&scene, third).await;
        sleep(SETTLE).await;
        send_headlines(&sender, 0..3);
        device.read(0..3).await;
        sleep(SETTLE).await;
        scene.nodes.kill(owner, false);
        device.connection = Connection::open(&scene.network, backup, "u1")
            .await
            .unwrap();
        let resume = format!("<resume xmlns='{SM}' previd='{}' h='5'/>", device.id);
        device.connection.send(&resume).await.unwrap();
        let end = timeout(SETTLE * 5, device.connection.receive())
            .await
            .unwrap()
            .err()
            .unwrap()
            .0;
        assert!(end.replace('"', "'").contains("send-count='4'"), "{end}");
    });
}

#[test]
fn the_loss_of_a_zone_with_owner_and_socket_ends_no_session() {
    around_owner(0, async |scene, [owner, backup, third, _, _]| {
        for place in [owner, third] {
            scene.nodes.drain(place).await;
            scene.nodes.start_in_zone(place, "west");
            sleep(SETTLE * 2).await;
        }
        let ring = scene.nodes.ask(backup, |system| {
            system.ring(&format!("u1@{DOMAIN}").parse().unwrap())
        });
        assert_eq!(ring.unwrap().owner, Some(name(owner).to_string()));
        let mut device = Device::log_in(&scene, third).await;
        sleep(SETTLE).await;
        device.ping().await;
        for place in [owner, third] {
            scene.nodes.kill(place, false);
        }
        device.resume(&scene, backup).await;
    });
}
