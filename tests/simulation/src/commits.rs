//! Checks which node committed last for each address. A node with an older view must never commit
//! after one with a newer view.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_cluster::Epoch;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::network::HostId;

/// The commits of all nodes. A handle.
#[derive(Clone, Default)]
pub struct Commits(Arc<Mutex<CommitsState>>);

#[derive(Default)]
struct CommitsState {
    last: BTreeMap<(&'static str, String), LastCommits>,
    /// The first and the last commit for each address.
    periods: BTreeMap<String, (Instant, Instant)>,
    faults: Vec<String>,
}

/// The commits for one address.
#[derive(Default)]
struct LastCommits {
    /// The highest epoch of a commit.
    epoch: Epoch,
    /// The nodes that committed in this epoch, in order. After a handover the old owner can
    /// complete what it had started, but must not start anything.
    by: Vec<HostId>,
}

impl Commits {
    /// Notes that a node commits for an address, with the epoch of its view.
    pub fn note(&self, kind: &'static str, address: &str, by: HostId, epoch: Epoch) {
        let mut known = self.0.lock();
        let now = Instant::now();
        // Every site holds stanzas for a moving address.
        if kind != "held_stanzas" {
            known
                .periods
                .entry(address.to_owned())
                .or_insert((now, now))
                .1 = now;
        }
        let last = known.last.entry((kind, address.to_owned())).or_default();
        if epoch > last.epoch {
            *last = LastCommits {
                epoch,
                by: vec![by],
            };
        } else if epoch == last.epoch && !last.by.contains(&by) {
            last.by.push(by);
        } else if epoch < last.epoch || last.by.last() != Some(&by) {
            let before = last.epoch;
            let others = &last.by;
            let fault = format!(
                "n{by} commits for the {kind} {address} in epoch {epoch}, in {before} {others:?} did"
            );
            known.faults.push(fault);
        }
    }

    /// Notes a handover to a node. An entity can pass several nodes and return to its first
    /// one within one epoch.
    pub fn note_handover(&self, kind: &'static str, address: &str, to: HostId) {
        if let Some(last) = self.0.lock().last.get_mut(&(kind, address.to_owned())) {
            last.by.retain(|node| *node != to);
        }
    }

    /// The first and the last commit for an address.
    pub fn period(&self, address: &str) -> Option<(Instant, Instant)> {
        self.0.lock().periods.get(address).copied()
    }

    /// Forgets the commits, because epochs start again from an older view. Violations stay.
    pub fn clear(&self) {
        self.0.lock().last.clear();
    }

    /// Forgets everything.
    pub(crate) fn reset(&self) {
        *self.0.lock() = CommitsState::default();
    }

    /// The violations.
    pub fn faults(&self) -> Vec<String> {
        self.0.lock().faults.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_put_down_must_not_commit_again() {
        let commits = Commits::default();
        for (by, epoch) in [(0, 3), (0, 4), (1, 4), (1, 5), (1, 5), (2, 7)] {
            commits.note("session", "u0", by, Epoch(epoch));
        }
        assert!(commits.faults().is_empty());
        commits.note("room", "u0", 0, Epoch(4));
        assert!(commits.faults().is_empty(), "another machine");
        commits.note("session", "u0", 0, Epoch(4));
        commits.note("session", "u0", 0, Epoch(7));
        commits.note("session", "u0", 2, Epoch(7));
        assert_eq!(commits.faults().len(), 2);
    }
}
