//! Each slot has one writer. The epochs of its commits rise, and a node that handed the slot over
//! writes nothing more.

use std::collections::{HashMap, HashSet};

use muster_testbed::Commit;

use super::{Invariant, RunConditions};
use crate::history::History;

pub(super) const ONE: Invariant = Invariant {
    name: "one-writer",
    description: "in each slot no commit comes after one of a higher epoch, and none from a node that has handed it over",
    source: "ARCHITECTURE.md, ownership: an owner that was put down can never commit again",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let restores_before = |write: &Commit| {
        history
            .restores
            .partition_point(|it| it.last_commit_at < write.at)
    };
    let by_store = history
        .writes
        .chunk_by(|one, next| restores_before(one) == restores_before(next));
    by_store.flat_map(check_store).collect()
}

fn check_store(writes: &[Commit]) -> Vec<String> {
    let mut last: HashMap<&str, (u64, usize, &str)> = HashMap::new();
    // Nodes that handed a slot over within an epoch must not write to it afterwards.
    let mut former = HashSet::new();
    let mut found = Vec::new();
    for write in writes {
        let slot = write.slot.as_str();
        let known = last
            .entry(slot)
            .or_insert((write.epoch, write.node, &write.at));
        let (epoch, node, at) = *known;
        if write.epoch == epoch && write.node != node {
            former.insert((slot, epoch, node));
        }
        if write.epoch < epoch || former.contains(&(slot, write.epoch, write.node)) {
            found.push(format!(
                "slot of {slot}: node {} wrote by epoch {} at {}, after node {node} by epoch {epoch} at {at}",
                write.node, write.epoch, write.at
            ));
        } else {
            *known = (write.epoch, write.node, &write.at);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::terms;

    fn found(writes: &[(usize, u64)]) -> usize {
        let write = |(second, (node, epoch)): (usize, &(usize, u64))| Commit {
            at: format!("{second:03}"),
            node: *node,
            slot: "rooms 7".into(),
            epoch: *epoch,
        };
        let writes = writes.iter().enumerate().map(write).collect();
        check(
            &History {
                writes,
                ..History::default()
            },
            &terms(),
        )
        .len()
    }

    #[test]
    fn a_former_owner_that_writes_is_noticed() {
        assert_eq!(found(&[(0, 4), (1, 5), (1, 6), (0, 7)]), 0);
        assert_eq!(found(&[(0, 4), (1, 5), (0, 4)]), 1);
        assert_eq!(found(&[(0, 4), (1, 4), (1, 4)]), 0, "handed over");
        assert_eq!(found(&[(0, 4), (1, 4), (0, 4)]), 1);
    }
}
