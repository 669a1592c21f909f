//! Work on all accounts of a domain is divided among the nodes.

use muster_actors::storage::Batch;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::archive::{ARCHIVE, sweep};
use muster_proto::options::HostKind;
use muster_proto::store::Write;

use super::*;

#[test]
fn each_node_takes_one_page_in_a_step_of_the_daily_pass() {
    simulate(
        0,
        Script {
            nodes: Some(3),
            ..Script::default()
        },
        false,
        async |scene, script, mut rng| {
            scene
                .nodes
                .configure(|options| options.archive_days_max = 1);
            start(&scene, 8, script.slow, &mut rng).await;
            let archives = || (0..8).map(|number| ARCHIVE.key(format!("u{number}@{DOMAIN}")));
            let old = archives()
                .map(|key| Write::Append(key, 1, "<message xmlns='jabber:client'/>".into()));
            // Each page has two of these accounts.
            let names = (0..8).flat_map(|n| {
                (1..sweep::STEP / 2)
                    .map(move |k| format!("u{n}x{k}"))
                    .chain([format!("u{n}")])
            });
            let listed = names.map(|name| ACCOUNTS.set(DOMAIN, &format!("{name}@{DOMAIN}"), &()));
            scene
                .store
                .put(Batch::unfenced(old.chain(listed).collect()))
                .await;
            for (node, examined) in [(0, 6), (1, 8)] {
                let (sender, result) = tokio::sync::oneshot::channel();
                scene.nodes.spawn(node, async move |system| {
                    drop(
                        sender.send(
                            system
                                .accounts()
                                .sweep_step((DOMAIN, HostKind::Users))
                                .await,
                        ),
                    );
                });
                assert_eq!(result.await.unwrap(), Ok(examined < 8));
                for (number, key) in archives().enumerate() {
                    assert_eq!(scene.store.log(key).await.is_empty(), number < examined);
                }
            }
        },
    );
}
