//! Work on all accounts of a domain is done by the owners of their slots.

use muster_actors::storage::Batch;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::archive::ARCHIVE;
use muster_proto::options::HostKind;
use muster_proto::store::Write;

use super::*;

#[test]
fn the_daily_pass_reaches_the_accounts_of_all_nodes() {
    simulate(0, Script { nodes: Some(3), ..Script::default() }, false, async |scene, script, mut rng| {
        scene.nodes.configure(|options| options.archive_days_max = 1);
        start(&scene, 12, script.slow, &mut rng).await;
        let archives = || (0..12).map(|number| ARCHIVE.key(format!("u{number}@{DOMAIN}")));
        let old = archives().map(|key| Write::Append(key, 1, "<message xmlns='jabber:client'/>".into()));
        let listed = (0..12).map(|number| ACCOUNTS.set(DOMAIN, &format!("u{number}@{DOMAIN}"), &()));
        scene.store.put(Batch::unfenced(old.chain(listed).collect())).await;
        scene.nodes.spawn(0, async |system| {
            assert_eq!(system.accounts().sweep_step((DOMAIN, HostKind::Users)).await, Ok(false));
        });
        sleep(Duration::from_secs(10)).await;
        for key in archives() {
            assert!(scene.store.log(key).await.is_empty());
        }
    });
}
