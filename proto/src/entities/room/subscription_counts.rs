//! The number of a room's subscriptions for each set of nodes. A request to a room with thousands of
//! subscribers must not visit each of them.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crate::model::mucsub::{Node, Subscription};

/// The counts by the [`bits`] of the nodes. They follow from the subscribers, so they are not
/// replicated. The first look-up computes them.
#[derive(Clone, Debug, Default)]
pub(super) struct SubscriptionCounts(OnceLock<BTreeMap<u8, usize>>);

fn bits(nodes: impl Iterator<Item = Node>) -> u8 {
    nodes.fold(0, |bits, node| bits | (1 << node as u8))
}

impl SubscriptionCounts {
    /// The number of subscriptions with one of these nodes. `None` counts all, which `all` yields.
    pub(super) fn count<'a, I>(&self, nodes: Option<&[Node]>, all: impl FnOnce() -> I) -> usize
    where
        I: Iterator<Item = &'a Subscription>,
    {
        let counts = self.0.get_or_init(|| {
            let mut counts = BTreeMap::new();
            for subscription in all() {
                *counts.entry(bits(subscription.nodes.iter())).or_default() += 1;
            }
            counts
        });

        let wanted = nodes.map(|it| bits(it.iter().copied()));
        let is_counted = |bits: u8| wanted.is_none_or(|wanted| wanted & bits != 0);
        let counted = counts.iter().filter(|(bits, _)| is_counted(**bits));
        counted.map(|(_, count)| count).sum()
    }

    /// Follows the change of one user's subscription.
    pub(super) fn replace(&mut self, old: Option<&Subscription>, new: Option<&Subscription>) {
        let Some(counts) = self.0.get_mut() else {
            return;
        };

        if let Some(count) = old.and_then(|it| counts.get_mut(&bits(it.nodes.iter()))) {
            *count -= 1;
        }
        if let Some(new) = new {
            *counts.entry(bits(new.nodes.iter())).or_default() += 1;
        }
    }
}

impl PartialEq for SubscriptionCounts {
    /// All values are equal, because the counts are derived from other state.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SubscriptionCounts {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_follow_changes_and_count_each_subscription_once() {
        let with = |nodes: &[Node]| Subscription {
            nick: String::new(),
            nodes: nodes.iter().copied().collect(),
        };
        let both = [Node::Messages, Node::Subscribers];
        let first = [with(&both), with(&[Node::Messages]), with(&[])];
        let mut counts = SubscriptionCounts::default();
        let read = |counts: &SubscriptionCounts| {
            [None, Some(&both[..]), Some(&both[1..])].map(|it| counts.count(it, || first.iter()))
        };
        assert_eq!(read(&counts), [3, 2, 1]);

        counts.replace(Some(&first[0]), Some(&with(&[Node::Config])));
        assert_eq!(read(&counts), [3, 1, 0]);
        counts.replace(Some(&first[1]), None);
        assert_eq!(read(&counts), [2, 0, 0]);
    }
}
