//! Reduces the number of exchanges in large clusters.
//!
//! Each exchange lists all nodes, so its cost grows with the cluster. chitchat's interval and
//! fan-out are fixed when it starts. Therefore the transport skips exchanges. The failure detector
//! adapts to the longer intervals, and leases do not use gossip.

/// With n times so many members, a node begins only each n-th exchange.
const NODES_PER_STEP: usize = 9;
/// The limit of n. Two exchanges in a second remain, so news reaches all nodes
/// within a few seconds.
const STEPS_MAX: usize = 6;

/// Chooses the exchanges that this node begins.
#[derive(Default)]
pub(super) struct Fanout {
    /// The members of the view that are not down. Gossip's own count falls under overload, which
    /// would add exchanges.
    pub(super) members: usize,
    skipped: usize,
    skipped_loads: usize,
}

impl Fanout {
    /// Whether to begin the next exchange.
    pub(super) fn admits(&mut self) -> bool {
        is_due(&mut self.skipped, self.members)
    }

    /// Whether to publish the present load. It changes all the time, so each exchange would carry
    /// the loads of all nodes.
    pub(super) fn admits_load(&mut self) -> bool {
        is_due(&mut self.skipped_loads, self.members)
    }
}

/// Counts one opportunity. Returns true for each n-th, where n grows with the number of members.
fn is_due(skipped: &mut usize, members: usize) -> bool {
    *skipped = (*skipped + 1) % (members / NODES_PER_STEP).clamp(1, STEPS_MAX);
    *skipped == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_clusters_skip_exchanges() {
        for (members, expected) in [(3, 60), (17, 60), (18, 30), (54, 10), (200, 10)] {
            let mut fanout = Fanout {
                members,
                ..Fanout::default()
            };
            assert_eq!(
                (0..60).filter(|_| fanout.admits()).count(),
                expected,
                "{members}"
            );
            assert_eq!(
                (0..60).filter(|_| fanout.admits_load()).count(),
                expected,
                "{members}"
            );
        }
    }
}
