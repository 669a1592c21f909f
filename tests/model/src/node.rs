//! One node of the model. It gives events to the state machines and performs their actions, as
//! `actors` does in the server.

use muster_cluster::handover::{Action, Conditions, Handover, Route, Source, Transfer};
use muster_cluster::{Epoch, Incarnation, ReplicaSet};

use crate::world::{Changes, Delivery, Message, World};
use crate::{Fence, Scenario};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    pub epoch: Epoch,
    pub handover: Handover,
    pub entity: Option<Entity>,
    /// The replica, with the owner that has sent it.
    replica: Option<(usize, Changes)>,
    /// The replica of a dead owner that another node has sent.
    orphan: Option<Changes>,
    /// The entity has left since the last flush.
    has_passed: bool,
    /// Each message with the node that it came from.
    parked: Vec<(usize, Delivery)>,
    /// Each message with the node that it went to.
    unconfirmed: Vec<(usize, Delivery)>,
    /// The node is dead. It had applied all views, and the slot was not arriving.
    was_settled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entity {
    pub changes: Changes,
    replicas: ReplicaSet,
    /// The next owner.
    pub leaving: Option<usize>,
}

impl Entity {
    pub fn is_committed(&self) -> bool {
        self.replicas.committed() == self.replicas.appended()
    }

    pub fn is_quiet(&self) -> bool {
        self.is_committed() && self.replicas.is_quiet()
    }
}

impl Node {
    pub fn dead(epoch: Epoch, was_settled: bool) -> Self {
        Self {
            epoch,
            was_settled,
            ..Self::default()
        }
    }

    pub fn conditions(&self, acknowledged_epoch: Epoch) -> Conditions {
        Conditions {
            applied_epoch: self.epoch,
            acknowledged_epoch,
            has_leaving_entities: self
                .entity
                .as_ref()
                .is_some_and(|entity| entity.leaving.is_some()),
            oldest_parked: self
                .parked
                .iter()
                .map(|(_, delivery)| delivery.first_epoch)
                .min(),
        }
    }
}

fn incarnation(node: usize) -> Incarnation {
    Incarnation(node as u64)
}

fn index(node: Incarnation) -> usize {
    node.0 as usize
}

/// The work of the node `me` on one event.
pub struct Step<'a> {
    pub scenario: &'a Scenario,
    pub world: &'a mut World,
    pub me: usize,
}

/// Links and views.
impl Step<'_> {
    fn node(&mut self) -> &mut Node {
        &mut self.world.nodes[self.me]
    }

    fn send(&mut self, to: usize, message: Message) {
        let epoch = self.node().epoch;
        if !self.world.newest_view().is_dead(to) {
            self.world.link_mut(self.me, to).push_back((epoch, message));
        }
    }

    pub fn receive(&mut self, from: usize) {
        let Some((_, message)) = self.world.link_mut(from, self.me).pop_front() else {
            return;
        };
        match message {
            Message::Snapshot(lsn, changes) => {
                self.node().replica = Some((from, changes));
                self.send(from, Message::Confirm(lsn));
            }
            Message::Confirm(lsn) => {
                self.update_replicas(|set| set.confirm(incarnation(from), lsn))
            }
            Message::Revoke => {
                self.node().replica = None;
                self.send(from, Message::Revoked);
            }
            Message::Revoked => self.revoked(from),
            Message::Handover(changes, mut holders) => {
                holders.retain(|holder| ![self.me, from].contains(&index(*holder)));
                holders.push(incarnation(from));
                self.node().replica = None;
                self.start(changes, holders);
            }
            Message::SlotsMoved(transfer) => {
                self.node().handover.receive(incarnation(from), transfer)
            }
            Message::Delivery(delivery) => self.route(from, delivery),
            Message::Answer(number) => {
                self.world.has_disorder |= number < self.world.answered;
                self.world.answered = number;
            }
        }
    }

    pub fn apply_view(&mut self) {
        let me = self.me;
        let old = self.world.view_of(me).clone();
        let epoch = self.node().epoch.next();
        self.node().epoch = epoch;
        let new = self.world.view_of(me).clone();
        let others = Vec::from_iter(self.world.others(me).map(incarnation));
        let is_moved = old.owner() != new.owner();

        if is_moved
            && self.scenario.has(Fence::ReturningOwner)
            && !self.node().handover.awaits_owner(incarnation(new.owner()))
        {
            self.node()
                .replica
                .take_if(|(owner, _)| *owner == new.owner());
        }

        if is_moved && new.owner() == me {
            let previous = incarnation(old.owner());
            let is_settled =
                self.world.nodes[old.owner()].was_settled || !self.scenario.has(Fence::AllAnswers);
            if !new.is_dead(old.owner()) {
                self.node()
                    .handover
                    .arrive(epoch, Source::Owner(previous), vec![], false);
            } else if is_settled && old.backup() == Some(me) && self.node().handover.is_finished() {
                self.promote(old.owner());
            } else {
                self.node().handover.arrive(
                    epoch,
                    Source::ReplicasOf(previous),
                    others.clone(),
                    false,
                );
            }
        }

        if let Some(dead) =
            (0..self.scenario.nodes).find(|node| new.is_dead(*node) && !old.is_dead(*node))
        {
            let owner = (new.owner() != me).then(|| incarnation(new.owner()));
            self.node().handover.remove_members(epoch, &others, owner);
            self.handle_death(dead, new.owner());
        }

        if is_moved && old.owner() == me {
            self.node()
                .handover
                .depart(epoch.previous(), epoch, incarnation(new.owner()));
        }
        self.tell_to_leave();
        self.replicate(false);
    }

    fn handle_death(&mut self, dead: usize, owner: usize) {
        self.world.link_mut(dead, self.me).clear();
        self.node().parked.retain(|(from, _)| *from != dead);

        let repeated = Vec::from_iter(
            self.node()
                .unconfirmed
                .extract_if(.., |(to, _)| *to == dead),
        );
        for (_, delivery) in repeated {
            if owner == self.me {
                self.route(self.me, delivery);
            } else {
                self.deliver(owner, delivery);
            }
        }

        let Some(entity) = &mut self.node().entity else {
            return;
        };
        entity.leaving.take_if(|to| *to == dead);
        for _ in 0..entity.replicas.holders().count() {
            self.revoked(dead);
        }
    }
}

/// The handover.
impl Step<'_> {
    /// Performs the actions that are due.
    pub fn advance(&mut self) {
        let has_barrier = self.scenario.has(Fence::ViewAck);
        let acknowledged_epoch = if has_barrier {
            self.world.acknowledged_epoch(self.me)
        } else {
            Epoch::MAX
        };

        loop {
            let conditions = self.node().conditions(acknowledged_epoch);
            let Some(action) = self.node().handover.next(conditions) else {
                return;
            };
            match action {
                Action::Promote(owner) => self.promote(index(owner)),
                Action::Release { before, to } => self.release(before, to),
                Action::Flush if self.scenario.has(Fence::Flush) => return,
                Action::Flush => self.flushed(),
                Action::Report { to, epoch, .. } => self.send(
                    index(to),
                    Message::SlotsMoved(Transfer {
                        epoch,
                        replicas_of: None,
                    }),
                ),
                Action::RestoreSnapshots | Action::ReportLoss => {}
            }
            self.node().handover.finish(action);
        }
    }

    pub fn flushed(&mut self) {
        self.node().handover.finish(Action::Flush);
        self.node().has_passed = false;
    }

    pub fn receive_answer(&mut self, from: usize, transfer: Transfer) {
        let orphan = transfer
            .replicas_of
            .and_then(|owner| self.take_replica(from, index(owner)));
        let node = self.node();
        node.orphan = node.orphan.or(orphan);
        node.handover.receive(incarnation(from), transfer);
    }

    fn take_replica(&mut self, holder: usize, dead_owner: usize) -> Option<Changes> {
        let takes_any = !self.scenario.has(Fence::PreviousOwner);
        let replica = self.world.nodes[holder]
            .replica
            .take_if(|(owner, _)| *owner == dead_owner || takes_any);
        replica.map(|(_, changes)| changes)
    }

    fn promote(&mut self, dead_owner: usize) {
        let own = if self.node().has_passed {
            None
        } else {
            self.take_replica(self.me, dead_owner)
        };
        let replica = own.or(self.node().orphan.take());
        let node = self.node();
        if let Some(changes) = replica.filter(|_| node.entity.is_none() && !node.has_passed) {
            self.start(changes, vec![]);
        }
    }

    fn tell_to_leave(&mut self) {
        let Node {
            entity: Some(entity),
            handover,
            ..
        } = self.node()
        else {
            return;
        };
        entity.leaving = handover.destination().map(index).or(entity.leaving);
    }

    pub fn leave(&mut self) {
        let Some(Entity {
            changes,
            replicas,
            leaving: Some(to),
        }) = self.node().entity.take()
        else {
            return;
        };
        self.node().replica = Some((to, changes));
        self.node().has_passed = true;
        self.send(to, Message::Handover(changes, replicas.holders().collect()));
    }
}

/// The entity and its replicas.
impl Step<'_> {
    fn start(&mut self, changes: Changes, holders: Vec<Incarnation>) {
        self.node().entity = Some(Entity {
            changes,
            replicas: ReplicaSet::new(holders),
            leaving: None,
        });
        self.tell_to_leave();
        self.replicate(false);
    }

    pub fn change(&mut self, change: Changes) {
        let stored = Entity {
            changes: self.world.committed,
            ..Entity::default()
        };
        let entity = self.node().entity.get_or_insert(stored);
        entity.changes |= change;
        entity.replicas.append(1);
        self.replicate(true);
    }

    pub fn end(&mut self) {
        self.update_replicas(ReplicaSet::commit_alone);
        self.node().entity.take_if(|entity| entity.is_quiet());
    }

    /// Sends a snapshot after a change, or if the entity needs another backup node.
    fn replicate(&mut self, is_changed: bool) {
        let view = self.world.view_of(self.me).clone();
        let is_owner = view.owner() == self.me;
        let Some(entity) = &mut self.node().entity else {
            return;
        };
        let present = entity
            .replicas
            .backup()
            .map(index)
            .filter(|node| !view.is_dead(*node));

        match if is_owner {
            view.backup()
        } else {
            present.or(Some(view.owner()))
        } {
            None => self.update_replicas(ReplicaSet::commit_alone),
            Some(backup) if present == Some(backup) && !is_changed => {}
            Some(_) if !is_owner && entity.is_committed() => entity.replicas.retire_backup(),
            Some(backup) => {
                entity.replicas.set_backup(incarnation(backup));
                let snapshot = Message::Snapshot(entity.replicas.appended(), entity.changes);
                self.send(backup, snapshot);
            }
        }
    }

    fn revoked(&mut self, holder: usize) {
        self.update_replicas(|set| {
            set.revoked(incarnation(holder));
            Vec::new()
        });
    }

    /// Gives an event to the set of replicas. Records its commit, and sends its revocations.
    fn update_replicas(&mut self, event: impl FnOnce(&mut ReplicaSet) -> Vec<Incarnation>) {
        let Some(entity) = &mut self.world.nodes[self.me].entity else {
            return;
        };
        let was_committed = entity.is_committed();
        let holders = event(&mut entity.replicas);
        if entity.is_committed() && !was_committed {
            self.world.committed |= entity.changes;
        }

        for holder in holders.into_iter().map(index) {
            if self.scenario.has(Fence::Revocation) && !self.world.view_of(self.me).is_dead(holder)
            {
                self.send(holder, Message::Revoke);
            } else {
                self.revoked(holder);
            }
        }
    }
}

/// The messages of the sender.
impl Step<'_> {
    pub fn send_next(&mut self) {
        self.world.sent += 1;
        let delivery = Delivery {
            number: self.world.sent,
            first_epoch: self.node().epoch,
        };
        self.route(self.me, delivery);
    }

    fn route(&mut self, from: usize, delivery: Delivery) {
        match self.node().handover.route(delivery.first_epoch) {
            Route::Park => self.node().parked.push((from, delivery)),
            Route::Forward(to) => self.deliver(index(to), delivery),
            Route::ToOwner => self.deliver(self.world.view_of(self.me).owner(), delivery),
        }
    }

    fn release(&mut self, before: Epoch, to: Option<Incarnation>) {
        let mut released = Vec::from_iter(
            self.node()
                .parked
                .extract_if(.., |(_, it)| it.first_epoch < before),
        );
        released.sort_by_key(|(_, delivery)| delivery.first_epoch);

        let to = to.map_or(self.world.view_of(self.me).owner(), index);
        for (_, delivery) in released {
            self.deliver(to, delivery);
        }
    }

    fn deliver(&mut self, to: usize, mut delivery: Delivery) {
        if to == self.me {
            return self.handle(delivery.number);
        }

        if !self.scenario.has(Fence::FirstEpoch) {
            delivery.first_epoch = self.node().epoch;
        }
        self.node().unconfirmed.push((to, delivery));
        self.send(to, Message::Delivery(delivery));
    }

    /// Handles a message, unless it is a duplicate. Its confirmation takes no time.
    fn handle(&mut self, number: u8) {
        if number <= self.world.handled {
            return;
        }
        self.world.has_disorder |= number != self.world.handled + 1;
        self.world.handled = number;

        for node in &mut self.world.nodes {
            node.unconfirmed
                .retain(|(_, delivery)| delivery.number != number);
        }
        self.send(self.world.nodes.len() - 1, Message::Answer(number));
    }
}
