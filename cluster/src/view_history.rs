//! The changes that led to a view. New views can follow each other faster than a node reads them,
//! and each handover is defined by two consecutive views. Therefore a view carries the last
//! changes, and a node that missed some views applies each of them in order. An
//! [active](Member::is_active) member that has missed more [resigns](crate::Cluster::resign).
//!
//! The *trail* is that list of changes, newest first. `Membership` also uses it to detect and
//! repair a store that has lost recent views, as after a failover of the database.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::{Epoch, Incarnation, Member, NodeId, View};

/// The number of views that a node can miss and still catch up.
const HISTORY_MAX: usize = 16;

/// The change that one view made.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct ViewChange {
    /// Members that were changed or removed, in their previous state.
    pub was: Vec<Member>,
    /// Members that were added.
    pub came: Vec<NodeId>,
    /// The changed members went down without an orderly stop. Only reports to operators use this,
    /// and an older node drops it. So it does not distinguish two views.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_failure: bool,
}

impl PartialEq for ViewChange {
    fn eq(&self, other: &Self) -> bool {
        (&self.was, &self.came) == (&other.was, &other.came)
    }
}

impl Hash for ViewChange {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.was, &self.came).hash(hasher);
    }
}

impl View {
    /// The next view, with these members, which are sorted by node id.
    pub fn next(&self, members: Vec<Member>) -> View {
        let changed = |m: &&Member| !members.contains(m);
        let was = self.members.iter().filter(changed).cloned().collect();
        let is_new = |m: &&Member| self.member(&m.node).is_none();
        let came = members
            .iter()
            .filter(is_new)
            .map(|m| m.node.clone())
            .collect();

        let before = self.trail.iter().take(HISTORY_MAX - 1).cloned();
        let change = ViewChange {
            was,
            came,
            is_failure: false,
        };
        let trail = std::iter::once(change).chain(before).collect();
        View {
            epoch: self.epoch.next(),
            members,
            trail,
            identity: self.identity.clone(),
        }
    }

    /// The view before this one, if it is known.
    pub fn before(&self) -> Option<View> {
        let (step, trail) = self
            .trail
            .split_first()
            .filter(|_| self.epoch > Epoch::ZERO)?;

        let is_same =
            |m: &&Member| !step.came.contains(&m.node) && step.was.iter().all(|w| w.node != m.node);
        let mut members: Vec<Member> = self
            .members
            .iter()
            .filter(is_same)
            .chain(&step.was)
            .cloned()
            .collect();
        members.sort_by(|a, b| a.node.cmp(&b.node));

        Some(View {
            epoch: self.epoch.previous(),
            members,
            trail: trail.to_vec(),
            identity: self.identity.clone(),
        })
    }

    /// Whether a recent view has removed this incarnation by [`View::with_down`].
    pub fn has_failed(&self, incarnation: Incarnation) -> bool {
        let failures = self.trail.iter().filter(|change| change.is_failure);
        failures
            .flat_map(|change| &change.was)
            .any(|member| member.incarnation == incarnation)
    }

    /// Whether `other` continues an older view than this one, and has changed only nodes that this
    /// view does not know. Such nodes have started just after the store lost the views in between.
    pub(crate) fn is_forked_by_new_nodes(&self, other: &View) -> bool {
        let history = |view: &View| std::iter::successors(Some(view.clone()), View::before);
        let theirs = history(other).skip_while(|view| view.epoch > self.epoch);
        let mut pairs = history(self)
            .zip(theirs)
            .take_while(|(ours, theirs)| ours.epoch == theirs.epoch);
        let Some((common, _)) = pairs.find(|(ours, theirs)| ours.members == theirs.members) else {
            return false;
        };

        let is_new_or_unchanged =
            |m: &Member| self.member_of(m.incarnation).is_none() || common.members.contains(m);
        common.epoch < self.epoch && other.members.iter().all(is_new_or_unchanged)
    }

    /// Continues this view without changes, until its epoch is above `epoch`.
    pub(crate) fn continued_beyond(&self, epoch: Epoch) -> View {
        let mut view = self.clone();
        while view.epoch <= epoch {
            view = view.next(view.members.clone());
        }
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Roles, State};

    fn member(name: &str, incarnation: u64) -> Member {
        Member {
            node: NodeId::new(name).unwrap(),
            incarnation: Incarnation(incarnation),
            zone: String::new(),
            weight: 100,
            roles: Roles::all(),
            state: State::Joining,
            share_percent: Member::SHARE_FULL,
            voter: false,
            started: None,
            link: None,
            gossip: None,
            messages: 1,
        }
    }

    #[test]
    fn the_views_before_a_view_are_known_from_it() {
        let mut views = vec![View::default().with(member("b", 1))];
        let mut then = |next: &dyn Fn(&View) -> View| views.push(next(views.last().unwrap()));
        then(&|view| view.with_state(Incarnation(1), State::Up).unwrap());
        then(&|view| view.with(member("a", 2)));
        then(&|view| view.with(member("b", 3)));
        then(&|view| view.without(&NodeId::new("a").unwrap()));
        let last = View::from_bytes(&views.last().unwrap().to_bytes()).unwrap();
        let known: Vec<View> = std::iter::successors(Some(last), View::before).collect();
        assert_eq!(
            known.len(),
            views.len() + 1,
            "and the one before all, which is empty"
        );
        assert!(
            known
                .iter()
                .zip(views.iter().rev())
                .all(|(known, view)| known == view)
        );
    }

    #[test]
    fn only_the_members_replace_a_fork_of_a_new_node() {
        let up = |view: &View, incarnation| {
            view.with_state(Incarnation(incarnation), State::Up)
                .unwrap()
        };
        let stored = View::default().with(member("a", 1));
        let lost = up(&stored, 1);
        let fork = up(&stored.with(member("b", 2)), 2);
        let repaired = lost.continued_beyond(fork.epoch);

        assert!(lost.is_forked_by_new_nodes(&fork));
        assert!(
            !fork.is_forked_by_new_nodes(&repaired),
            "the new node accepts the repair"
        );
        assert!(
            !stored.is_forked_by_new_nodes(&fork),
            "a later view is no fork"
        );
        assert_eq!(
            (repaired.epoch, repaired.members),
            (fork.epoch.next(), lost.members)
        );
    }

    #[test]
    fn old_deliveries_are_forgotten() {
        let mut view = View::default().with(member("a", 1));
        for incarnation in 2..100 {
            view = view.with(member("a", incarnation));
        }
        assert_eq!(
            std::iter::successors(Some(view), View::before).count(),
            HISTORY_MAX + 1
        );
    }
}
