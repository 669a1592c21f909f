//! A server that goes back in time gets the changes of access again, from any node
//! and in their order.

use std::sync::Arc;

use futures_util::future::join_all;
use muster_store::{Key, Store, StoreError, Write};

use super::{StoreUnderTest, document};
use crate::{Config, Storage};

muster_store::table! {
    KEYS: Document<Vec<u32>> = "test-keys", Codec::JSON,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

pub(crate) fn credentials(owner: &str) -> Key {
    KEYS.key(owner)
}

/// Opens the store for three nodes that give each other their changes.
pub(crate) async fn open_nodes(config: &Config) -> Vec<Arc<dyn Storage>> {
    let nodes = join_all((0..3).map(async |_| crate::open(config).await.unwrap())).await;
    let logs = Vec::from_iter(nodes.iter().map(|node| node.access_log().unwrap()));
    for log in &logs {
        let logs = logs.clone();
        log.on_write(move |changes| {
            for log in logs.iter() {
                for change in changes.iter() {
                    log.insert(change.clone());
                }
            }
        });
    }
    nodes
}

/// Two nodes change the same records, and one of them stops. Then `go_back` removes these
/// changes from the store.
pub(crate) async fn survives(nodes: Vec<Arc<dyn Storage>>, go_back: impl FnOnce()) {
    let add = async |node: usize, owner: &str, number: u32| {
        let change = |old: Option<&Vec<u32>>| {
            let old = old.cloned().unwrap_or_default();
            Ok::<_, StoreError>((!old.contains(&number)).then(|| [old, vec![number]].concat()))
        };
        KEYS.update(&*nodes[node], owner, change).await.unwrap();
    };
    // The writers conflict, so the result depends on the exact order of their batches.
    join_all((0..8).map(|number| add(number as usize % 2, "a@x", number))).await;
    let before = KEYS.get("a@x").read(&*nodes[0]).await.unwrap();
    assert_eq!(before.as_ref().map(Vec::len), Some(8));
    let create = vec![
        KEYS.put("b@x", &vec![]),
        Write::Put(document("c@x"), vec![1]),
    ];
    Store::write(&*nodes[0], create).await.unwrap();
    Store::write(&*nodes[1], vec![KEYS.clear("b@x")])
        .await
        .unwrap();
    nodes[1].close().await;
    go_back();
    for node in [&nodes[2], &nodes[0]] {
        // A write waits for the store, and a query does not.
        Store::write(
            &**node,
            vec![
                Write::Remove(document("a@x")),
                Write::Remove(document("b@x")),
            ],
        )
        .await
        .unwrap();
        let read = async |owner| loop {
            match KEYS.get(owner).read(&**node).await {
                Err(StoreError::Unavailable(_)) => tokio::task::yield_now().await,
                found => break found.unwrap(),
            }
        };
        assert_eq!(
            (read("a@x").await, read("b@x").await, node.losses()),
            (before.clone(), None, 0)
        );
    }
    assert_eq!(
        StoreUnderTest(nodes[0].clone()).document("c@x").await,
        Some(vec![1])
    );
    assert!(
        nodes.iter().any(|node| node.take_rollback().is_some()),
        "the store has not gone back"
    );
}
