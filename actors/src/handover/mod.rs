//! Moves slots between nodes without losing or reordering messages. `PROTOCOL.md`
//! explains the protocol.
//!
//! Each moving slot has a state machine, a [`muster_cluster::handover::Handover`], which makes all
//! decisions. This module turns views into its events, and [`actions`] performs its actions.
//!
//! A slot *arrives* at its new owner and *departs* from its old one. Calls for it are
//! [parked](crate::state::moving_slots) meanwhile. If the old owner is dead, its replicas are
//! *promoted*: they become running entities.

mod actions;
mod barriers;
pub(crate) mod from_store;
pub(crate) mod lost_state;
pub(crate) mod old_owners;
pub(crate) mod recovery;
mod stalls;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jid::BareJid;
use muster_cluster::handover::Source;
use muster_cluster::map::HashMap;
use muster_cluster::{Epoch, Incarnation, RoutingTable, Slot, View, reached};
use muster_proto::machine::Input;
use muster_proto::session::Session;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::message::{LostState, NodeMessage};
use crate::other_sites::NodeEvent;
use crate::runtime::membership::{Membership, active_others};
use crate::state::lifecycle::Stage;
use crate::state::moving_slots::slot_map::SlotSet;
use crate::state::moving_slots::table_diff::{GainedSlot, TableDiff};
use crate::state::moving_slots::{Handovers, SlotKey};
use crate::state::registry::EntityRegistry;
use crate::state::replicas::EntityName;
use crate::state::stops::STORE;

/// Handles a message of that node which has waited for a table.
type Handler = fn(&Arc<NodeContext>, Incarnation, NodeMessage);

/// Runs the state machines of the moving slots of a node.
pub struct HandoverDriver<'a> {
    context: &'a Arc<NodeContext>,
    handovers: &'a Handovers,
    membership: &'a Membership,
}

impl NodeContext {
    /// The driver of this node's handovers.
    pub fn handover(self: &Arc<Self>) -> HandoverDriver<'_> {
        HandoverDriver {
            context: self,
            handovers: &self.handovers,
            membership: &self.membership,
        }
    }
}

impl HandoverDriver<'_> {
    /// Applies a new table. Tables that were missed are applied first, because each handover is
    /// defined by two consecutive tables. If they are no longer known, the node applies no table
    /// until it has left the view.
    ///
    /// The node calls this for each routing table that the cluster reports. `handle` gets the
    /// messages that other nodes have sent under a view which this node had not applied yet.
    pub fn apply_table(&self, new: Arc<RoutingTable>, handle: Handler) {
        let acted = self.membership.epoch();
        // `Frozen`: this node stops and stores its entities. It applies no further views, and the
        // next owners wait for its end.
        if new.epoch() <= acted || self.context.lifecycle.has_reached(Stage::Frozen) {
            return;
        }

        let me = self.membership.me();
        let is_mine = |view: &View| view.member_of(me).is_some();
        let is_missed = |view: &View| view.epoch > acted && is_mine(view);
        // A view carries the recent changes, from which `before` rebuilds the earlier
        // views, newest first.
        let before = std::iter::successors(new.view().before(), View::before);
        let missed: Vec<View> = before.take_while(is_missed).collect();

        let is_active = |view: &View| view.member_of(me).is_some_and(|member| member.is_active());
        let oldest = missed.last().unwrap_or(new.view());
        // Some views between the applied one and `oldest` are unknown. That matters only if this
        // node was active by then, because a joining node has no entities. If the new view no
        // longer has it as active, that view is applied directly.
        if oldest.epoch > acted.next() && is_active(oldest) {
            if !is_active(new.view()) {
                return self.apply_next_table(new, handle);
            }
            tracing::warn!(
                "this node has missed too many views; it leaves the cluster and joins again"
            );
            self.context.cluster().inspect(|cluster| cluster.resign(me));
            return;
        }

        reached!("missed-view", if acted > Epoch::ZERO && !missed.is_empty());
        for view in missed.into_iter().rev() {
            self.apply_next_table(Arc::new(self.membership.table().next(view)), handle)
        }
        self.apply_next_table(new, handle);
    }

    /// Applies the next table. Other threads route messages meanwhile, so the order of
    /// the phases matters.
    fn apply_next_table(&self, new: Arc<RoutingTable>, handle: Handler) {
        let old = self.membership.table();
        debug_assert!(new.epoch() > old.epoch(), "epochs rise");
        let diff = TableDiff::between(&old, &new, self.membership.me());
        let removes_owner = self.removes_owner(&diff);
        let may_lack_replicas = self.reduce_redundancy(&new, &diff, removes_owner);

        // `lost_sessions` has a flag for each slot whose owner, or unfinished old owner, has died.
        // Sockets hold back new events, which would overtake those that they must repeat.
        let lost_sessions = self.track_old_owners(&diff, new.epoch());
        let is_failover = lost_sessions.is_some();
        if let Some(lost) = lost_sessions {
            self.context.sockets.begin_failover(lost);
        }

        // Each new slot waits or has its entities before the table routes a message to it.
        self.context.drop_replicas_of_returning_owners(&old, &new);
        let taken = self.expect_slots(&old, &new, &diff, may_lack_replicas);
        let promoted = self.promote(&taken);

        self.follow_versions(new.view());

        // The router uses the new table from here on. It first repeats the unconfirmed messages for
        // dead nodes to the new owners.
        self.context.change_table(&new, &diff.dead);
        self.resume_promoted(&promoted);

        // No new message reaches the entities of a lost slot now, so they can leave.
        self.redirect_moves(&new, &diff, may_lack_replicas);
        self.release_slots(&old, &new, &diff);
        self.handle_deaths(&diff, is_failover);
        self.update_replicas(&old, &new);

        // A repair with other sites does no harm if nothing was lost.
        let starts_empty = diff.gained.iter().any(|slot| slot.previous_owner.is_none());
        if starts_empty || removes_owner && may_lack_replicas {
            self.context.sites.notify(NodeEvent::StateLost);
        }

        // Only now do the state machines know all effects of the view.
        self.handovers
            .applied_epoch
            .store(new.epoch().0, Ordering::Release);
        if !diff.dead.is_empty() {
            self.request_slots();
        }
        self.catch_up(handle);
        self.send_view_ack(new.epoch());
        self.advance_all_slots();
    }

    /// Gives the state machines the versions of the members. After a rollback, each account learns
    /// of the older node before it moves there, and ends the state that this node cannot enforce.
    fn follow_versions(&self, view: &View) {
        let versions = &self.context.options.versions;
        let before = versions.of_cluster();
        versions.set_nodes(view.versions());

        if versions.of_cluster() < before {
            let call = || Call::Input(Input::GroupsChanged, DeliveryContext::default());
            let accounts = self.context.kinds.of::<Session>();
            accounts.call_each(|_| Some(call()));
        }
    }

    /// Sends replicas to new backups, and marks replicas that this node no longer needs to keep.
    fn update_replicas(&self, old: &RoutingTable, new: &RoutingTable) {
        let me = self.membership.me();
        let pair = |table: &RoutingTable, role, slot| {
            let of =
                |member: Option<&muster_cluster::Member>| member.map(|member| member.incarnation);
            (of(table.owner(role, slot)), of(table.backup(role, slot)))
        };

        self.context.replicate_to_new_backups(|role, slot| {
            let (owner, backup) = pair(new, role, slot);
            // The selected entities check their backup node, and send it a snapshot if it
            // has none. Those that are about to leave are selected too, because they may
            // wait for a dead node.
            owner != Some(me) || (owner, backup) != pair(old, role, slot)
        });
        self.context.mark_stale_replicas();
    }

    /// Begins the arrivals of the new slots. Returns the slots that need none, each
    /// with its dead owner.
    ///
    /// A dead owner may have reported that it had all its entities, and that its backup nodes had
    /// all replicas. It then counts as settled. If this node was its backup node, that is the usual
    /// failover, and it waits for no other node.
    fn expect_slots(
        &self,
        old: &RoutingTable,
        new: &RoutingTable,
        diff: &TableDiff,
        may_lack_replicas: bool,
    ) -> HashMap<SlotKey, Incarnation> {
        let me = self.membership.me();
        let others = active_others(new, me);
        // After an orderly stop, the entities of these slots can be in the store.
        let needs_snapshots = from_store::expect(self.context, old, new);
        let settled = self.settled_nodes(&diff.dead, old.epoch());
        let mut taken = HashMap::default();

        self.handovers.with(|moves| {
            for &GainedSlot {
                slot_key,
                previous_owner,
                previous_backup,
            } in &diff.gained
            {
                let can_start = !needs_snapshots && !moves.slots.contains(slot_key);
                // `asked` has the members that must confirm that they have nothing more for the
                // slot. A live previous owner is awaited without being listed there.
                let (source, asked) = match previous_owner {
                    None if can_start => continue,
                    None => (Source::Nobody, vec![]),
                    Some(owner) if diff.is_alive(owner) => (Source::Owner(owner), vec![]),
                    Some(owner)
                        if can_start && previous_backup == Some(me) && settled.contains(&owner) =>
                    {
                        taken.insert(slot_key, owner);
                        continue;
                    }
                    // The owner and the backup node are both dead, so no replica is promoted.
                    Some(_) if diff.state_lost.contains(&slot_key) => {
                        (Source::Nobody, others.clone())
                    }
                    Some(owner) => (Source::ReplicasOf(owner), others.clone()),
                };

                let handover = &mut moves.slots.add(slot_key).handover;
                handover.arrive(new.epoch(), source, asked, needs_snapshots);
                if matches!(source, Source::ReplicasOf(_)) && may_lack_replicas {
                    // The arrival then ends with a report of the surviving entities to all nodes.
                    handover.suspect_loss();
                }
            }
        });
        taken
    }

    /// Tells the unfinished moves which members a view has removed. `may_lack_replicas`: a removed
    /// member can have had the last copy of an entity.
    fn redirect_moves(&self, new: &RoutingTable, diff: &TableDiff, may_lack_replicas: bool) {
        if diff.dead.is_empty() {
            return;
        }

        let me = self.membership.me();
        let others = active_others(new, me);

        self.handovers.with(|moves| {
            for node in &diff.dead {
                moves.barriers.remove_member(*node);
            }

            for ((role, slot), moving) in moves.slots.iter_mut() {
                let handover = &mut moving.handover;
                let loses_source = handover.requests().any(|(node, _)| diff.dead.contains(&node));
                reached!("old-owner-dies-during-handover", if loses_source);
                reached!("new-owner-dies-during-handover", if handover.destination().is_some_and(|to| diff.dead.contains(&to)));
                if may_lack_replicas && loses_source {
                    handover.suspect_loss();
                }

                // An arrival now asks all active members again, and takes the replicas of
                // its source if that has died. A departure to a dead node goes to the new
                // owner, or stays here.
                let owner = new.owner(role, slot).map(|owner| owner.incarnation);
                handover.remove_members(new.epoch(), &others, owner.filter(|owner| *owner != me));
                // This discards only those calls of dead nodes that other nodes
                // will repeat in order.
                moving.parked.discard_from(|node| diff.dead.contains(&node));
            }
        });
    }

    /// Begins the departures of the lost slots. Tells the entities of all leaving slots
    /// where they go now.
    fn release_slots(&self, old: &RoutingTable, new: &RoutingTable, diff: &TableDiff) {
        self.handovers.with(|moves| {
            for (slot_key, to) in &diff.leaving {
                let moving = moves.slots.add(*slot_key);
                moving.handover.depart(old.epoch(), new.epoch(), *to);
            }
        });

        let leaving: SlotSet = self
            .handovers
            .select(|handover| handover.destination().is_some());

        for registry in self.context.kinds.iter() {
            // A sleeping account has devices in rooms but no session. The registry keeps it as
            // data, and the next owner finds it in the store.
            registry.forget_sleeping_in(|slot| !self.membership.owns(registry.kind.role, slot));
            // Only a new departure or a death can change where an entity must go.
            if leaving.is_empty() || diff.leaving.is_empty() && diff.dead.is_empty() {
                continue;
            }
            registry.call_in_slots(
                |slot_key| leaving.contains(slot_key),
                |slot_key, address| {
                    self.handovers
                        .add_leaving(slot_key, (registry.kind.id, address.clone()))
                        .map(Call::Leave)
                },
            );
        }
    }

    /// Tells an entity to leave again if its slot is leaving. Called when the entity has just come
    /// from another node, a replica or the store.
    pub fn forward_entity(&self, registry: &EntityRegistry, slot: Slot, address: &BareJid) {
        let to = self.handovers.add_leaving(
            (registry.kind.role, slot),
            (registry.kind.id, address.clone()),
        );

        // This node is stopping and stores its entities, so this one goes to the store too.
        if self.context.lifecycle.has_reached(Stage::Frozen) {
            registry.call_if_running(slot, address, Call::Leave(STORE));
        } else if let Some(to) = to {
            reached!("received-entity-moves-on");
            registry.call_if_running(slot, address, Call::Leave(to));
        }
    }

    /// Records that an entity has left, so that the departure of its slot no longer waits for it.
    pub(crate) fn entity_left(&self, slot_key: SlotKey, entity: EntityName) {
        let is_last = self.handovers.with(|moves| {
            moves.stalled_since = None;
            let Some(moving) = moves.slots.get_mut(slot_key) else {
                return false;
            };
            // `passed` keeps an arrival from promoting an older replica of this entity.
            moving.leaving.retain(|it| *it != entity);
            moving.passed.push(entity);
            moving.leaving.is_empty()
        });

        if is_last {
            self.advance_slots(vec![slot_key]);
        }
    }

    /// Tells the entities, requests and sockets of this node which nodes a view has removed, and
    /// which slots have lost their state with them.
    fn handle_deaths(&self, diff: &TableDiff, is_failover: bool) {
        reached!("slots-moved-before-view-of-death", if !diff.dead.is_empty() && self.handovers.early.lock().waiting.iter().any(|it| matches!(it.1, NodeMessage::SlotsMoved { .. })));

        for node in &diff.dead {
            tracing::debug!(
                incarnation = node.0,
                "a node is gone; the sessions of its connections were told"
            );
            for registry in self.context.kinds.iter() {
                registry.report_death(*node);
            }
            self.context.requests.report_death(*node);
            // Entities that have asked the dead node to drop a replica stop waiting for its answer.
            self.context.end_revocations(*node);
        }

        if is_failover {
            // The sockets of the lost slots now repeat their unconfirmed events to the new owners.
            self.context.sockets.finish_failover();
        }

        if !diff.state_lost.is_empty() {
            let slots = diff.state_lost.iter().copied().collect();
            self.handle_lost_state(LostState {
                epoch: self.membership.epoch(),
                slots,
                survivors: vec![],
            });
        }
    }

    /// Handles the deferred messages that waited for the current view, in their order. Those whose
    /// sender had a still newer view stay deferred. The lock is not held during the handling,
    /// because receiving threads wait for it.
    fn catch_up(&self, handle: Handler) {
        // While this flag is set, new messages queue behind the deferred ones.
        self.handovers.early.lock().is_catching_up = true;
        let mut later = VecDeque::new();

        loop {
            let mut ahead = self.handovers.early.lock();
            if ahead.waiting.is_empty() {
                self.handovers
                    .has_early
                    .store(!later.is_empty(), Ordering::Release);
                ahead.waiting = later;
                ahead.is_catching_up = false;
                return;
            }

            let waiting = std::mem::take(&mut ahead.waiting);
            drop(ahead);
            for (from, message) in waiting {
                match message.epoch() {
                    Some(epoch)
                        if epoch > self.handovers.handled_epoch_max(self.membership, &message) =>
                    {
                        later.push_back((from, message))
                    }
                    Some(_) | None => handle(self.context, from, message),
                }
            }
        }
    }
}
