//! The owner of a long list's slot counts the list.

use muster_kit::poll_until;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::lists::LIST_STATE;
use muster_proto::store::Store;
use muster_tests::stage::{Nodes, block_on};

const DOMAIN: &str = "capulet.lit";

#[test]
#[ignore = "slow: make test-all"]
fn a_long_list_is_counted_whichever_node_changes_it() {
    let nodes = Nodes::start(2, "");
    for (node, numbers) in [(0, 0..10_001), (1, 10_001..10_002), (0, 10_002..10_003)] {
        let store = nodes.system(node).accounts();
        let writes =
            numbers.map(|number| ACCOUNTS.set(DOMAIN, &format!("u{number}@{DOMAIN}"), &()));
        block_on(store.write(writes.collect())).unwrap();
        let count = block_on(ACCOUNTS.count(DOMAIN).read(&store)).unwrap();
        let stored = || block_on(LIST_STATE.get(DOMAIN, ACCOUNTS.name).read(&store)).unwrap();
        poll_until("the owner counts the list", stored, |stored| {
            *stored == Some(count)
        });
    }
}
