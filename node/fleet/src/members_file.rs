//! `cluster.members_file`: removes members that are down and that the operator no longer lists,
//! such as pods after a scale-down.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_cluster::{Incarnation, NodeId, TransitionError};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which a member must be down. It lets an unlisted node restart, and a new version
/// of the file arrive.
const DOWN_TIME_MIN: Duration = Duration::from_secs(30);

/// Checks the members as long as the node runs. The file is read only while a member is down.
pub fn remove_unlisted(system: System, file: PathBuf) {
    let mut down = DownMembers::default();
    system.tasks().clone().every("members-file", POLL_INTERVAL, async move || {
        let members = system.members().into_iter().filter(|seen| seen.is_removable());
        let overdue =
            down.update(members.map(|seen| (seen.member.node, seen.member.incarnation)), Instant::now());
        if overdue.is_empty() {
            return Ok(Next::Interval);
        }
        let text = muster_text::read(&file)
            .map_err(|error| format!("cluster.members_file cannot be read: {error}"))?;
        for node in unlisted(&text, overdue) {
            match system.remove_node(&node).await {
                Ok(()) => tracing::info!(member = %node, "a node that is down and not in cluster.members_file was removed"),
                // Another node has removed the member, or the member has returned.
                Err(TransitionError::NoMember(_) | TransitionError::NotDown(_)) => {}
                Err(error) => return Err(format!("{node} was not removed: {error}").into()),
            }
        }
        Ok(Next::Interval)
    });
}

/// The members that are down, each with the time at which this node first saw that.
#[derive(Default)]
struct DownMembers(HashMap<(NodeId, Incarnation), Instant>);

impl DownMembers {
    /// Records the members that are down now. Returns those that have been down for
    /// [`DOWN_TIME_MIN`].
    fn update(
        &mut self,
        down: impl Iterator<Item = (NodeId, Incarnation)>,
        now: Instant,
    ) -> Vec<NodeId> {
        let since = |member| self.0.remove_entry(&member).unwrap_or((member, now));
        self.0 = down.map(since).collect();
        let overdue = self
            .0
            .iter()
            .filter(|(_, since)| now.duration_since(**since) >= DOWN_TIME_MIN);
        overdue.map(|((node, _), _)| node.clone()).collect()
    }
}

/// The nodes that the text does not list. An empty text selects no node, because the file may be in
/// the middle of a rewrite.
fn unlisted(text: &str, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    let ids = || text.split(|it: char| it.is_whitespace() || ",;\"".contains(it));
    nodes.retain(|node| !text.trim().is_empty() && !ids().any(|id| id == node.as_str()));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn each_restart_begins_a_new_delay() {
        let mut down = DownMembers::default();
        let start = Instant::now();
        let mut overdue = |seconds, incarnation: Option<u64>| {
            let members = incarnation.map(|number| (id("a"), Incarnation(number)));
            down.update(members.into_iter(), start + Duration::from_secs(seconds))
                .len()
        };
        assert_eq!(
            [
                overdue(0, Some(1)),
                overdue(29, Some(1)),
                overdue(30, Some(1))
            ],
            [0, 0, 1]
        );
        assert_eq!(
            [
                overdue(31, Some(2)),
                overdue(60, Some(2)),
                overdue(61, Some(2))
            ],
            [0, 0, 1]
        );
        assert_eq!(overdue(62, None), 0);
    }

    #[test]
    fn listed_nodes_stay_and_an_empty_file_removes_none() {
        let nodes = || vec![id("muster-1"), id("muster-2")];
        assert!(unlisted("muster-1, \"muster-2\";\r\n", nodes()).is_empty());
        assert_eq!(
            unlisted("muster-10\r\nmuster-2\r\n", nodes()),
            [id("muster-1")]
        );
        assert_eq!(unlisted(" \n", nodes()), []);
    }
}
