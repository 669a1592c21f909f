//! The memory that the subscriptions of each origin take at one node. An origin is a local account
//! or another server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jid::Jid;

use super::nodes::{Node, subscription_bytes};
use crate::model::options::Options;

/// Sums in bytes that follow each change, so that no request reads all subscriptions.
#[derive(Clone, Debug, Default)]
pub(super) struct Origins {
    sums: BTreeMap<Arc<str>, usize>,
    by_size: BTreeSet<(Reverse<usize>, Arc<str>)>,
}

impl Origins {
    /// The sums of a node.
    pub(super) fn of(node: Option<&Node>, options: &Options) -> Self {
        let mut origins = Self::default();
        for jid in node.iter().flat_map(|node| node.subscribers.keys()) {
            origins.count(jid, true, options);
        }
        origins
    }

    /// Adds a subscription to the sum of its origin, or subtracts it.
    pub(super) fn count(&mut self, jid: &Jid, is_added: bool, options: &Options) {
        let name = options.quota_key(jid);
        let (origin, old) = self
            .sums
            .remove_entry(name)
            .unwrap_or_else(|| (name.into(), 0));
        self.by_size.remove(&(Reverse(old), origin.clone()));
        let bytes = subscription_bytes(jid);
        let new = if is_added {
            old + bytes
        } else {
            old.saturating_sub(bytes)
        };
        if new > 0 {
            self.by_size.insert((Reverse(new), origin.clone()));
            self.sums.insert(origin, new);
        }
    }

    /// The sum of one origin.
    pub(super) fn bytes(&self, origin: &str) -> usize {
        self.sums.get(origin).copied().unwrap_or_default()
    }

    /// The origins, the one with the largest sum first.
    pub(super) fn largest(&self) -> impl Iterator<Item = &str> {
        self.by_size.iter().map(|(_, origin)| &**origin)
    }
}
