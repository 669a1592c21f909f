//! A node dies while a session has changes that it has not sent to its backup.

use std::ops::Range;

use muster_actors::System;
use muster_proto::ns;
use tokio::sync::oneshot;

use super::*;
use crate::network::HostId;

/// Returns a managed client with the resource `m`, and its id for resumption.
async fn log_in(scene: &FaultTargets, node: HostId, user: &str) -> (Connection, String) {
    let mut client = Connection::open(&scene.network, node, user).await.unwrap();
    ask(
        &mut client,
        "",
        &format!("<bind xmlns='{}'><resource>m</resource></bind>", ns::BIND),
    )
    .await;
    client
        .send(&format!("<enable xmlns='{}' resume='true'/>", ns::SM))
        .await
        .unwrap();
    let id = wait_for(&mut client, "<enabled")
        .await
        .attr("id")
        .unwrap()
        .to_owned();
    (client, id)
}

/// Sends headlines to `u1`. Their acknowledgement is deferred, like that of presence
/// and room messages.
async fn send_headlines(sender: &mut Connection, ids: Range<u32>) {
    let headline = |id| {
        format!("<message to='u1@{DOMAIN}/m' type='headline' id='{id}'><body>news</body></message>")
    };
    sender
        .send(&ids.map(headline).collect::<String>())
        .await
        .unwrap();
}

/// The client gets these headlines next and in order, and acknowledges them.
async fn acknowledge_headlines(client: &mut Connection, ids: Range<u32>) {
    for id in ids.clone() {
        assert_eq!(
            wait_for(client, "<message").await.attr("id"),
            Some(id.to_string().as_str())
        );
    }
    client
        .send(&format!("<a xmlns='{}' h='{}'/>", ns::SM, ids.end))
        .await
        .unwrap();
}

/// Each hop takes a millisecond, so the moments cover the deferred acknowledgement, the first
/// frame and the batch.
#[test]
fn a_death_at_each_step_of_a_batch_keeps_the_order_and_the_count() {
    for (victim, millis) in
        (0..3_usize).flat_map(|victim| (0..12_u64).map(move |millis| (victim, millis)))
    {
        on_three_nodes(millis, 2, 0, async move |scene, _clients| {
            scene.network.remove_jitter();
            let survivor = (victim + 1) % 3;
            let (mut sender, _) = log_in(&scene, survivor, "u0").await;
            let (mut client, id) = log_in(&scene, 1, "u1").await;
            send_headlines(&mut sender, 0..3).await;
            acknowledge_headlines(&mut client, 0..3).await;
            send_headlines(&mut sender, 3..9).await;
            sleep(Duration::from_millis(millis)).await;
            scene.nodes.kill(victim, true);
            if victim == 1 {
                client = Connection::open(&scene.network, survivor, "u1")
                    .await
                    .unwrap();
                client
                    .send(&format!("<resume xmlns='{}' previd='{id}' h='3'/>", ns::SM))
                    .await
                    .unwrap();
                wait_for(&mut client, "<resumed").await;
            }
            acknowledge_headlines(&mut client, 3..9).await;
            // A duplicate would arrive before this headline.
            send_headlines(&mut sender, 9..10).await;
            acknowledge_headlines(&mut client, 9..10).await;

            client
                .send(&format!("<a xmlns='{}' h='11'/>", ns::SM))
                .await
                .unwrap();
            let end = loop {
                if let Err(end) = timeout(Duration::from_secs(20), client.receive())
                    .await
                    .unwrap()
                {
                    break end.0;
                }
            };
            assert!(end.replace('"', "'").contains("send-count='10'"), "{end}");
        });
    }
}

#[test]
fn a_connection_repeats_the_acknowledgement_that_the_replica_lacks() {
    for victim in 0..3_usize {
        on_three_nodes(0, 2, 0, async move |scene, _clients| {
            let survivors = [(victim + 1) % 3, (victim + 2) % 3];
            let (mut sender, _) = log_in(&scene, survivors[0], "u0").await;
            let (mut client, _) = log_in(&scene, survivors[1], "u1").await;
            // The session confirms `<enable/>` meanwhile, so the socket does not keep the
            // acknowledgement as an event.
            sleep(Duration::from_secs(3)).await;
            send_headlines(&mut sender, 0..3).await;
            acknowledge_headlines(&mut client, 0..3).await;
            sleep(Duration::from_secs(3)).await;
            scene.nodes.kill(victim, false);
            // A message counts as queued after ten seconds.
            sleep(Duration::from_secs(12)).await;
            for place in survivors {
                let (answer, queues) = oneshot::channel();
                scene.nodes.spawn(place, async move |system: System| {
                    drop(answer.send(system.longest_queues(1).await));
                });
                assert!(queues.await.unwrap().is_empty());
            }
            send_headlines(&mut sender, 3..4).await;
            acknowledge_headlines(&mut client, 3..4).await;
        });
    }
}
