//! Moves the nodes of publish-subscribe services to their own keys in the store, and builds their indexes.
//!
//! Before version 7 of the records, all nodes were stored under the address of their service. A service answers with a
//! temporary error until the last of its nodes has moved. Every step can be repeated.

use std::collections::BTreeMap;

use super::lock::Lock;
use super::{AccountEnvironment, AccountError, Outcome, fields};
use crate::domains::DomainRef;
use crate::hooks::{State, States};
use crate::pubsub::index::{Entries, earlier_layout};
use crate::pubsub::{Nodes, PubsubNode, content_location};
use crate::store::{Key, Query, Write, collection};

/// The number of items whose content is copied at once.
const ITEMS_AT_ONCE: usize = 16;

/// Upgrades the services of some domains. A domain that was added at run time never had the earlier layout.
///
/// # Errors
/// [`AccountError::Busy`]: another node is upgrading. [`AccountError::NotPurged`]: only a running node may upgrade.
pub(super) async fn run(
    host: &impl AccountEnvironment,
    domains: impl IntoIterator<Item = DomainRef>,
) -> Outcome {
    for domain in domains.into_iter().filter(|domain| !domain.is_stored && !domain.pubsub.is_empty()) {
        let service = domain.pubsub.as_str();
        while !fields(host, earlier_layout(service)).await?.is_empty() {
            if !host.has_cluster() {
                return Err(AccountError::NotPurged);
            }
            let lock = Lock::take(host, service).await?;
            let moved = move_nodes(host, service, &lock).await;
            lock.release(host).await;
            // `Busy` means that the lock was about to expire. The next round continues with a new lock.
            if moved != Err(AccountError::Busy) {
                moved?;
            }
        }
    }
    Ok(())
}

async fn move_nodes(host: &impl AccountEnvironment, service: &str, lock: &Lock) -> Outcome {
    let mut nodes = BTreeMap::<String, Vec<_>>::new();
    for (field, json) in fields(host, Query::Map(Key::new(collection::FEATURES, service))).await? {
        let mut parts = field.split('\n');
        if let (Some(Nodes::NAME), Some(name)) = (parts.next(), parts.next().map(str::to_owned)) {
            nodes.entry(name).or_default().push((field, json));
        }
    }
    tracing::info!(
        service,
        nodes = nodes.len(),
        "upgrading a publish-subscribe service; it is unavailable meanwhile"
    );
    for (name, entries) in nodes {
        move_node(host, service, &name, entries, lock).await?;
    }
    tracing::info!(service, "the publish-subscribe service is upgraded");
    Ok(())
}

async fn move_node(
    host: &impl AccountEnvironment,
    service: &str,
    name: &str,
    entries: Vec<(String, Vec<u8>)>,
    lock: &Lock,
) -> Outcome {
    let address = PubsubNode::address_of(service, name).ok_or(AccountError::Unknown)?;
    let state = States::read(entries.clone());
    let nodes = state.get::<Nodes>();
    let items = nodes.and_then(|nodes| nodes.get(name)).map_or(&[][..], |node| &node.items[..]);
    let mut removals = vec![];
    for items in items.chunks(ITEMS_AT_ONCE) {
        let (old, new) =
            (Key::new(collection::PUBSUB, service), Key::new(collection::PUBSUB, address.as_str()));
        let names = items.iter().map(|item| content_location(&address, name, &item.id).1).collect();
        let found = fields(host, Query::Fields(old.clone(), names)).await?;
        removals.extend(found.iter().map(|(field, _)| Write::RemoveField(old.clone(), field.clone())));
        let writes: Vec<_> =
            found.into_iter().map(|(field, xml)| Write::SetField(new.clone(), field, xml)).collect();
        lock.check(host)?;
        if !writes.is_empty() {
            host.write(writes).await?;
        }
    }
    let mut writes = Entries::all(&address, nodes, host.options()).writes(&address, Entries::default());
    for (field, json) in entries {
        removals.push(Write::RemoveField(Key::new(collection::FEATURES, service), field.clone()));
        writes.push(Write::SetField(Key::new(collection::FEATURES, address.as_str()), field, json));
    }
    lock.check(host)?;
    host.write(writes).await?;
    Ok(host.write(removals).await?)
}
