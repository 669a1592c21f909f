//! Reduces the number of exchanges in large clusters.
//!
//! Each exchange lists all nodes, so its cost grows with the cluster. chitchat's interval and fan-out are fixed when it starts.
//! Therefore the transport skips exchanges. The failure detector adapts to the longer intervals, and leases do not use gossip.

use std::net::SocketAddr;

use crate::map::HashSet;

/// With n times so many live nodes, a node begins only each n-th exchange.
const NODES_PER_STEP: usize = 9;
/// The limit of n. Two exchanges in a second remain, so news reaches all nodes within a few seconds.
const STEPS_MAX: usize = 6;

/// Chooses the exchanges that this node begins.
#[derive(Default)]
pub(super) struct Fanout {
    /// The addresses of the live nodes, including this one.
    pub(super) live: HashSet<SocketAddr>,
    skipped: usize,
}

impl Fanout {
    /// Whether to begin this exchange. New and silent nodes are always contacted.
    pub(super) fn admits(&mut self, to: SocketAddr) -> bool {
        if !self.live.contains(&to) {
            return true;
        }
        self.skipped = (self.skipped + 1) % (self.live.len() / NODES_PER_STEP).clamp(1, STEPS_MAX);
        self.skipped == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_clusters_skip_exchanges_and_only_with_live_nodes() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        for (nodes, expected) in [(3, 60), (17, 60), (18, 30), (54, 10), (200, 10)] {
            let mut fanout = Fanout { live: (0..nodes).map(address).collect(), ..Fanout::default() };
            let admitted = [0, nodes].map(|to| (0..60).filter(|_| fanout.admits(address(to))).count());
            assert_eq!(admitted, [expected, 60], "{nodes}");
        }
    }
}
