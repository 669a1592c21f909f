//! Guests resume their sessions like other users.

use muster_proto::ns;

use super::*;
use crate::network::{HostId, Port};

async fn log_in(scene: &FaultTargets, node: HostId) -> Connection {
    let mut guest = Connection::dial(&scene.network, node, Port::Clients)
        .await
        .unwrap();
    guest.header().await.unwrap();
    guest
        .send(&format!(
            "<auth xmlns='{}' mechanism='ANONYMOUS'/>",
            ns::SASL
        ))
        .await
        .unwrap();
    guest.expect("success").await.unwrap();
    guest.restart();
    guest.header().await.unwrap();
    guest
}

/// The address of the guest is random, so the dead node is its owner for some seeds.
#[test]
fn a_guest_resumes_at_another_node_after_the_death_of_its_own() {
    for seed in 0..6 {
        on_three_nodes(seed, 1, 0, async |scene, mut clients| {
            for place in 0..3 {
                _ = scene.nodes.ask(place, |system| {
                    system
                        .options()
                        .domains
                        .update(DOMAIN, |domain| domain.anonymous = true)
                });
            }
            let mut guest = log_in(&scene, 1).await;
            let bound = ask(&mut guest, "", &format!("<bind xmlns='{}'/>", ns::BIND))
                .await
                .xml;
            let address = bound
                .split_once("<jid>")
                .unwrap()
                .1
                .split_once('<')
                .unwrap()
                .0;
            guest
                .send(&format!("<enable xmlns='{}' resume='true'/>", ns::SM))
                .await
                .unwrap();
            let enabled = wait_for(&mut guest, "<enabled").await;
            scene.nodes.kill(1, true);
            clients[0].send(&burst(address, "chat", 3)).await.unwrap();

            let mut guest = log_in(&scene, 2).await;
            let id = enabled.attr("id").unwrap();
            guest
                .send(&format!("<resume xmlns='{}' previd='{id}' h='0'/>", ns::SM))
                .await
                .unwrap();
            wait_for(&mut guest, "<resumed").await;
            receives_burst(&mut guest, 3).await;
            guest
                .send(&burst(&format!("u0@{DOMAIN}/r"), "chat", 1))
                .await
                .unwrap();
            assert_eq!(
                wait_for(&mut clients[0], "<body>").await.attr("from"),
                Some(address)
            );
        });
    }
}
