//! The background tasks of a node, and the choice of the node that runs a singleton.
//!
//! A *singleton* is a task that only one node runs for each name, such as a domain. The name is
//! hashed to a slot, and the owner of that slot runs the task.

use std::sync::Arc;

use muster_cluster::{Epoch, Member, State};

use super::System;
use crate::context::NodeContext;
use crate::poison::Quarantine;
use crate::runtime::membership::slot_of_name;
use crate::tasks::{Next, OnOwner, Outcome, Singleton, Tasks};

impl System {
    /// The supervisor of this node.
    pub fn tasks(&self) -> &Tasks {
        &self.context.tasks
    }

    /// Restricts a task to the names for which [`System::owns_name`] holds.
    pub fn on_owner(&self) -> OnOwner {
        let system = self.clone();
        self.tasks().on_owner(move |name| system.owns_name(name))
    }

    /// As [`System::on_owner`], for names of the form `name.number`. The nodes share the partitions
    /// of one name evenly.
    pub fn on_owner_of_partition(&self) -> OnOwner {
        let system = self.clone();
        self.tasks().on_owner(move |partition| {
            let membership = &system.context.membership;
            let owner = |(name, number): (&str, &str)| {
                membership.owner_of_partition(name, number.parse().ok()?)
            };
            partition.rsplit_once('.').and_then(owner) == Some(membership.me())
                && system.can_run_singletons()
        })
    }

    /// [`OnOwner::for_each`] for plain names.
    pub fn on_owner_of_each<S: AsyncFnMut() -> Outcome + 'static>(
        &self,
        task: Singleton,
        mut names: impl FnMut(&Self) -> Vec<String> + 'static,
        start: impl Fn(Self, String) -> S + 'static,
    ) {
        let listing = self.clone();
        let system = self.clone();
        let list = move || names(&listing);
        self.on_owner()
            .for_each(task, Arc::default(), list, move |it| {
                start(system.clone(), it.work.clone())
            });
    }

    /// Whether this node does the background work for a name.
    pub fn owns_name(&self, name: &str) -> bool {
        let membership = &self.context.membership;
        membership.owner_of_name(name) == Some(membership.me()) && self.can_run_singletons()
    }

    /// As [`System::owns_name`], for work that only some nodes can do. Nodes without slots follow
    /// the others, by their ids.
    pub fn owns_name_among(&self, name: &str, is_eligible: impl Fn(&Member) -> bool) -> bool {
        let table = self.context.membership.table();
        let (role, slot) = slot_of_name(name);
        // `preference` lists the members in the order in which they would own the name's slot. A
        // member that is not in that list gets the last rank.
        let preference = table.preference(role, slot);
        let rank = |member: &Member| {
            preference
                .iter()
                .take_while(|it| it.node != member.node)
                .count()
        };

        let eligible = table
            .view()
            .members
            .iter()
            .filter(|it| it.state == State::Up && is_eligible(it));
        let owner = eligible.min_by_key(|member| (rank(member), member.node.as_str()));
        owner.is_some_and(|it| it.incarnation == self.context.membership.me())
            && self.can_run_singletons()
    }

    /// Whether this node is ready, or is up with a part of its slots and holds its lease.
    ///
    /// A node is not ready during a handover in steps, but the work of its slots must continue.
    fn can_run_singletons(&self) -> bool {
        self.is_ready().is_ok() || (self.has_partial_share() && !self.context.is_fenced())
    }
}

/// Starts the two tasks of the quarantine, once at the start of the node. The quarantine refuses
/// inputs that were being handled when two processes crashed: see `crate::poison`.
pub(super) fn follow_quarantine(context: &Arc<NodeContext>) {
    // After a node has died, each thread records the input that it is handling. This task saves
    // these records to a file, which the next process reads after a crash.
    let node = context.clone();
    context.tasks.serve("quarantine", async move || {
        node.quarantine.save_inputs().await
    });

    // This task exchanges the crashes of all nodes through the store, and updates the set
    // of refused inputs.
    let node = context.clone();
    let mut epoch = Epoch::ZERO;
    context.tasks.every(
        "quarantine",
        Quarantine::REFRESH_INTERVAL,
        async move || {
            // A restarted node changes the view after it has published its crash.
            let current = node.membership.epoch();
            if (current != epoch || node.quarantine.is_recording())
                && let Err(error) = node
                    .quarantine
                    .refresh(&*node.storage, crate::runtime::clock::now())
                    .await
            {
                return Ok(Next::Retry(Quarantine::REFRESH_INTERVAL, error.to_string()));
            }
            epoch = current;
            Ok(Next::Interval)
        },
    );
}
