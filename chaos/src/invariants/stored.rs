//! Stored data survives all restarts.

use std::collections::HashMap;

use muster_testbed::client::ClientId;

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::{Change, History};

pub(super) const ROSTERS: Invariant = Invariant {
    name: "rosters-are-kept",
    description: "after a failover or a restart of everything each roster has its last acknowledged change, or one that was tried later",
    source: "RFC 6121 §2.1.5: a result means that the change is done; docs/storage.md",
    check: rosters,
};

pub(super) const ITEMS: Invariant = Invariant {
    name: "items-are-kept",
    description: "after a restart of everything each published item is there once, with its last acknowledged content or one that was tried later",
    source: "XEP-0060 §7.1.2: a result means that the item is published; docs/pubsub.md",
    check: items,
};

pub(super) const OFFLINE: Invariant = Invariant {
    name: "offline-is-kept",
    description: "after a restart of everything, messages left for one who was away are there",
    source: "XEP-0160; XEP-0198 §4: they were acknowledged",
    check: offline,
};

pub(super) const ENDS: Invariant = Invariant {
    name: "ends-when-asked",
    description: "a node that is asked to end (SIGTERM) or to hand over does so within its time",
    source: "docs/operations.md, signals: SIGTERM drains while it makes progress",
    check: |history, _| recorded_violations(history, ENDS.name),
};

fn rosters(history: &History, _: &RunConditions) -> Vec<String> {
    let rest = &history.final_state;
    let mut found = recorded_violations(history, ROSTERS.name);
    if rest.restarted {
        found.extend(last_wins(
            &history.changes,
            &rest.rosters,
            &rest.rosters_read,
        ));
    }
    found
}

fn items(history: &History, _: &RunConditions) -> Vec<String> {
    let rest = &history.final_state;
    if rest.restarted {
        last_wins(&history.publications, &rest.items, &rest.items_read)
    } else {
        vec![]
    }
}

/// Each entry must have its last acknowledged change, or a later one. `now` are the entries of the
/// clients that were `read`.
fn last_wins(changes: &[Change], now: &[(ClientId, usize, u64)], read: &[ClientId]) -> Vec<String> {
    // For each entry: the last change that was done.
    let mut done = HashMap::new();
    for change in changes.iter().filter(|change| change.done_at.is_some()) {
        done.insert((change.client, change.contact), change.number);
    }
    let mut found = Vec::new();
    for ((client, entry), number) in done {
        let entries = now
            .iter()
            .filter(|(owner, place, _)| (*owner, *place) == (client, entry));
        let there: Vec<_> = entries.map(|(_, _, number)| *number).collect();
        match there[..] {
            _ if !read.contains(&client) => {
                found.push(format!("the data of client {client} could not be read"))
            }
            [last] if last >= number => {}
            [last] => found.push(format!(
                "client {client}: entry {entry} is {last}, and {number} was acknowledged"
            )),
            [] => found.push(format!("client {client}: entry {entry} is gone")),
            _ => found.push(format!(
                "client {client}: entry {entry} is there more than once: {there:?}"
            )),
        }
    }
    found.sort();
    found.dedup();
    found
}

fn offline(history: &History, _: &RunConditions) -> Vec<String> {
    let left = history.final_state.left_for_absent;
    let read = history.final_state.read_by_absent;
    if !history.final_state.restarted || read >= left {
        return Vec::new();
    }
    vec![format!(
        "{left} messages were left and acknowledged, {read} were there after the restart"
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::terms;
    use std::time::Duration;

    #[test]
    fn a_change_that_was_done_and_is_gone_is_noticed_and_a_later_unknown_one_is_not() {
        let change = |number, done: bool| Change {
            client: 1,
            contact: 0,
            number,
            done_at: done.then_some(Duration::ZERO),
        };
        let mut history = History {
            changes: vec![change(5, true), change(6, false)],
            ..History::default()
        };
        history.final_state.restarted = true;
        history.final_state.rosters_read = vec![1];
        for (name, wrong) in [(5, 0), (6, 0), (4, 1)] {
            history.final_state.rosters = vec![(1, 0, name)];
            assert_eq!(rosters(&history, &terms()).len(), wrong, "{name}");
        }
        history.final_state.rosters.clear();
        assert_eq!(rosters(&history, &terms()), ["client 1: entry 0 is gone"]);
        history.final_state.rosters = vec![(1, 0, 5), (1, 0, 6)];
        assert_eq!(rosters(&history, &terms()).len(), 1, "it is there twice");
    }
}
