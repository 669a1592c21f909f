//! The nodes whose full link has refused a notice of changed credentials.
//!
//! One later notice for all accounts replaces the refused ones. So a full link needs no
//! memory for each change.

use muster_cluster::Incarnation;
use parking_lot::Mutex;

/// The nodes that must still get a notice for all accounts.
#[derive(Default)]
pub(crate) struct MissedNotices(Mutex<Vec<Incarnation>>);

impl MissedNotices {
    pub(crate) fn add(&self, node: Incarnation) {
        let mut nodes = self.0.lock();
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    /// Sends the notices, and returns the nodes for which `send` has failed. The links to all other
    /// nodes have their notices then.
    pub(crate) fn flush(&self, mut send: impl FnMut(Incarnation) -> bool) -> Vec<Incarnation> {
        let mut nodes = self.0.lock();
        nodes.retain(|node| !send(*node));
        nodes.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_notice_waits_for_each_node_until_its_link_has_room() {
        let missed = MissedNotices::default();
        for node in [1, 2, 2, 1] {
            missed.add(Incarnation(node));
        }

        assert_eq!(
            missed.flush(|node| node == Incarnation(1)),
            [Incarnation(2)]
        );
        assert_eq!(missed.flush(|_| false), [Incarnation(2)]);
        assert!(missed.flush(|_| true).is_empty());
    }
}
