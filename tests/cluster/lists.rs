//! The owner of a long list's slot counts the list.

use std::time::Duration;

use muster_actors::System;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::lists::LIST_STATE;
use muster_proto::store::Store;
use muster_tests::stage::SimulatedNodes;

const DOMAIN: &str = "capulet.lit";

#[test]
fn a_long_list_is_counted_whichever_node_changes_it() {
    let nodes = SimulatedNodes::start(module_path!(), 2);
    for (node, numbers) in [(0, 0..10_001), (1, 10_001..10_002), (0, 10_002..10_003)] {
        let count = nodes.on_node(node, async |system| {
            let writes = numbers.map(|number| ACCOUNTS.set(DOMAIN, &format!("u{number}@{DOMAIN}"), &()));
            system.accounts().write(writes.collect()).await.unwrap();
            ACCOUNTS.count(DOMAIN).read(&system.accounts()).await.unwrap()
        });
        let stored =
            async |system: System| LIST_STATE.get(DOMAIN, ACCOUNTS.name).read(&system.accounts()).await;
        nodes.pass(Duration::from_secs(15));
        assert_eq!(nodes.on_node(node, stored).unwrap(), Some(count));
    }
}
