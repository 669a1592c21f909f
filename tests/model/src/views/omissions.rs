//! Omits rules that lie inside the server's state machine, by changing an input, its time or
//! the published lease.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::membership::{Effect, Input};

use super::Fence;
use super::node::incarnation;
use super::world::World;

/// A step of the clock that does not count as a late tick.
const CLOCK_STEP: Duration = Duration::from_millis(250);

impl World {
    /// Passes an input to the state machine, so that the omitted rule has no effect.
    pub fn handle_with_omission(&mut self, node: usize, mut input: Input) -> Vec<Effect> {
        if !self.bounds.has(Fence::VoteEpoch)
            && let Input::Voted { epoch, .. } = &mut input
        {
            *epoch = self.view(node).epoch;
        }

        let is_backdated = match self.bounds.without {
            Some(Fence::KeyOnlyExtends) => {
                matches!(input, Input::Claimed { granted: true, .. })
                    && self.nodes[node].lease <= self.now(node)
            }
            Some(Fence::WaitAfterChange) => self.changes_only_voters(node, &input),
            _ => false,
        };
        if is_backdated {
            self.handle_backdated(node, input)
        } else {
            self.handle(node, input)
        }
    }

    /// Whether the input changes the voters and adds no member. Backdating would make a new
    /// member seem silent.
    fn changes_only_voters(&self, node: usize, input: &Input) -> bool {
        let mut trial = (*self.nodes[node].membership).clone();
        trial.handle(input.clone(), self.now(node), &mut Vec::new());

        let old = self.view(node);
        let new = trial.view();
        old.voters().count() != new.voters().count()
            && new
                .members
                .iter()
                .all(|member| old.member_of(member.incarnation).is_some())
    }

    /// Handles an input at time zero: no lease has expired then, and a wait that begins
    /// then ends too early.
    fn handle_backdated(&mut self, node: usize, input: Input) -> Vec<Effect> {
        let now = self.now(node);
        let membership = Arc::make_mut(&mut self.nodes[node].membership);
        let mut effects = Vec::new();
        let mut time = Duration::ZERO;
        membership.handle(input, time, &mut effects);

        // A status of the node itself only advances its clock. One jump would look like a pause.
        let idle = Input::PeerStatus {
            peer: incarnation(node),
            heard: time,
            answered: time,
            gossiped: None,
        };
        while time < now {
            time = now.min(time + CLOCK_STEP);
            membership.handle(idle.clone(), time, &mut effects);
        }
        effects
    }

    /// Whether a node keeps its published lease, although it has proposed to leave.
    pub fn keeps_lease(&self, node: usize) -> bool {
        // Such a node has voted against itself.
        !self.bounds.has(Fence::LeaseGivenUp)
            && !self.nodes[node]
                .membership
                .promises(incarnation(node), Duration::ZERO)
    }
}
