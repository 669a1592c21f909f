//! Reads the commits of nodes from their logs. Each commit has a line with its slot and epoch.

use std::collections::HashMap;
use std::io::BufRead;

use serde::Serialize;

/// A commit of an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Commit {
    /// The time stamp in the log. All nodes share one clock.
    pub at: String,
    /// The index of the node.
    pub node: usize,
    /// The role of the ring, and the slot.
    pub slot: String,
    /// The epoch of the node's active view.
    pub epoch: u64,
}

/// Reads the logs of nodes. Of a node's commits in one slot and epoch it keeps the first and the
/// last, which show every overlap.
pub(super) fn read(logs: impl Iterator<Item = (usize, impl BufRead)>) -> Vec<Commit> {
    let mut all = Vec::new();
    for (node, log) in logs {
        let mut last = HashMap::new();
        let lines = log.split(b'\n').map_while(Result::ok);
        for commit in lines.filter_map(|line| line_of(node, &String::from_utf8_lossy(&line))) {
            if last
                .insert((commit.slot.clone(), commit.epoch), commit.clone())
                .is_none()
            {
                all.push(commit);
            }
        }
        all.extend(last.into_values());
    }
    all.sort_by(|one, other| (&one.at, &one.slot).cmp(&(&other.at, &other.slot)));
    all.dedup();
    all
}

fn line_of(node: usize, line: &str) -> Option<Commit> {
    let (head, fields) = line.split_once(" TRACE muster_actors::writes: committed ")?;
    let field = |name: &str| {
        fields
            .split_whitespace()
            .find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
    };
    let at = head.split_whitespace().nth(1)?.to_owned();
    let slot = format!("{} {}", field("role")?.to_lowercase(), field("slot")?);
    Some(Commit {
        at,
        node,
        slot,
        epoch: field("epoch")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_read_from_logs_in_their_order() {
        let line = |second: u8, slot: u16| {
            format!(
                "node-0 2026-01-01T00:00:0{second}.5Z TRACE muster_actors::writes: committed role=Rooms slot={slot} epoch=7\n"
            )
        };
        let other =
            "node-1 2026-01-01T00:00:01.5Z  INFO muster: nothing slot=3 epoch=4\n".to_owned();
        let logs = [line(2, 9) + &other + &line(3, 9) + &line(4, 9), line(1, 8)];
        let all = read(logs.iter().map(String::as_bytes).enumerate());
        assert_eq!(
            all.iter()
                .map(|one| (one.node, one.slot.as_str(), one.epoch))
                .collect::<Vec<_>>(),
            [(1, "rooms 8", 7), (0, "rooms 9", 7), (0, "rooms 9", 7)]
        );
        assert!(all[2].at.contains(":04."));
    }
}
