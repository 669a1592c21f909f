//! Tells sessions and rooms about those that were lost with their owner and its backup.
//!
//! If one view removes both nodes, every node sees the loss in its table. But while the
//! [`Redundancy`] is reduced, the table can name a backup node that may have all replicas, some, or
//! none. Only the next owner knows which, so it reports the entities that it has.

use std::collections::BTreeSet;
use std::sync::Arc;

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Load, Member, Role, RoutingTable, Slot, hash64, reached};
use muster_proto::machine::{Input, LostAddresses};
use muster_proto::session::Session;

use super::HandoverDriver;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::message::{LostState, NodeMessage};
use crate::state::moving_slots::table_diff::TableDiff;
use crate::state::moving_slots::{Redundancy, SlotKey};
use crate::state::registry::EntityRegistry;

fn hash_of(address: &BareJid) -> u64 {
    hash64(address.as_str().as_bytes())
}

/// Whether the owners of a role have no backup nodes. That is the same for all its slots.
pub(crate) fn lacks_backup_nodes(table: &RoutingTable) -> bool {
    Role::ALL
        .into_iter()
        .any(|role| table.owner(role, Slot(0)).is_some() && table.backup(role, Slot(0)).is_none())
}

impl HandoverDriver<'_> {
    /// Whether a view removes another node that is an owner, or whose handover is unfinished.
    pub(super) fn removes_owner(&self, diff: &TableDiff) -> bool {
        !diff.dead.is_empty() && !diff.owner_died.is_empty()
            || self.handovers.with(|moves| {
                diff.dead
                    .iter()
                    .any(|node| moves.old_owners.contains_key(node))
            })
    }

    /// Records the replicas that a view removes. Returns whether a node that it removes can have
    /// had the last copy of an entity.
    ///
    /// `ReducedHere` is the lowest level: entities of any node can lack a replica, also
    /// those of this node. With `ReducedElsewhere`, only those of other nodes can. A view
    /// never raises the level.
    pub(super) fn reduce_redundancy(
        &self,
        new: &RoutingTable,
        diff: &TableDiff,
        removes_owner: bool,
    ) -> bool {
        // The last owner has a role for which no other member is up.
        let redundancy = if removes_owner || new.view().is_last_owner(self.membership.me()) {
            Redundancy::ReducedHere
        } else if lacks_backup_nodes(new) {
            Redundancy::ReducedElsewhere
        } else {
            Redundancy::Full
        };

        self.handovers.with(|moves| {
            let before = moves.redundancy;
            moves.redundancy = before.min(redundancy);
            before != Redundancy::Full || diff.dead.len() > 1
        })
    }

    /// Records full redundancy when all active members have reported it for the applied view. `own`
    /// is this node's report.
    ///
    /// The node's periodic task calls this. A member is *settled* if all its slots have arrived and
    /// all its entities have replicas.
    pub fn check_redundancy(&self, own: Load) {
        let table = self.membership.table();
        let is_active = table
            .member_of(self.membership.me())
            .is_some_and(Member::is_active);

        if !is_active
            || !own.is_settled(table.epoch())
            || lacks_backup_nodes(&table)
            || self
                .handovers
                .with(|moves| moves.redundancy == Redundancy::Full)
        {
            return;
        }

        let others = self.membership.active_others().into_iter().collect();
        if self.settled_nodes(&others, table.epoch()) == others {
            self.handovers
                .with(|moves| moves.redundancy = Redundancy::Full);
        }
    }

    /// Tells all nodes which entities these slots have. All have arrived, and no parked call has
    /// loaded another one.
    ///
    /// The slots start after a flush. So each room has the report before a client can log in
    /// and enter it again.
    pub(super) fn report_lost_state(&self, slots: &[SlotKey]) {
        let slots: HashSet<SlotKey> = slots.iter().copied().collect();
        reached!("owner-dies-before-repair");

        let mut survivors = vec![];
        for registry in self.context.kinds.iter() {
            // The closure returns `None`, so this only lists the entities and calls none.
            registry.call_each(|address| {
                let slot_key = (registry.kind.role, Slot::of(address.as_str().as_bytes()));
                survivors.extend(slots.contains(&slot_key).then(|| hash_of(address)));
                None
            });
        }

        let lost = LostState {
            epoch: self.membership.epoch(),
            slots: slots.into_iter().collect(),
            survivors,
        };
        for node in self.membership.others() {
            self.context
                .send_essential(node, NodeMessage::LostState(lost.clone()));
        }
        self.handle_lost_state(lost);
    }

    /// Tells an entity that has just started here about the losses that it can have
    /// missed on its way.
    pub(crate) fn repeat_losses(&self, registry: &EntityRegistry, slot: Slot, address: &BareJid) {
        let losses = self
            .handovers
            .with_slot((registry.kind.role, slot), |moving| moving.losses.clone());
        for is_lost in losses.unwrap_or_default() {
            registry.call_if_running(
                slot,
                address,
                Call::Input(Input::AddressesLost(is_lost), DeliveryContext::default()),
            );
        }
    }

    /// Passes lost rooms on to the next owners of this node's sessions. Such an owner can have
    /// handled the report before it knew of the handover, and before the sessions arrived.
    fn forward_lost_rooms(&self, lost: &LostState) {
        let epoch = self.membership.epoch();
        let slots = Vec::from_iter(
            lost.slots
                .iter()
                .copied()
                .filter(|(role, _)| *role == Role::Rooms),
        );
        // A report of the current view needs no forwarding. The forwarded report has this node's
        // epoch, so its receiver first applies that view.
        if lost.epoch >= epoch || slots.is_empty() {
            return;
        }

        let next_owners: BTreeSet<_> = self.handovers.with(|moves| {
            moves
                .slots
                .values()
                .filter_map(|moving| moving.handover.destination())
                .collect()
        });
        let lost = LostState {
            epoch,
            slots,
            survivors: lost.survivors.clone(),
        };
        for node in next_owners {
            self.context
                .send_essential(node, NodeMessage::LostState(lost.clone()));
        }
    }

    /// Tells the entities of this node which sessions and rooms are lost.
    ///
    /// Called when a view shows the loss, or when the next owner of the slots reports it.
    /// `survivors` has the address hashes of the entities in those slots that still exist.
    pub fn handle_lost_state(&self, lost: LostState) {
        self.forward_lost_rooms(&lost);

        let slots: HashSet<SlotKey> = lost.slots.into_iter().collect();

        // Accounts without a running entity miss the input below. Their hourly
        // check runs now instead.
        self.context.kinds.of::<Session>().request_check();
        let survivors: HashSet<u64> = lost.survivors.into_iter().collect();
        let context = self.context.clone();
        let is_lost: LostAddresses = Arc::new(move |address| {
            // Addresses of a remote domain or of another site are not affected.
            if context.options.host(address.domain().as_str()).is_none()
                || !context.options.load().is_here(address)
            {
                return false;
            }
            let (role, slot) = context.slot_of(address);
            slots.contains(&(role, slot)) && !survivors.contains(&hash_of(address))
        });

        // Entities that are still on their way get the report later, from `repeat_losses`.
        self.handovers.with(|moves| {
            for (_, moving) in moves
                .slots
                .iter_mut()
                .filter(|(_, it)| it.handover.is_arriving())
            {
                moving.losses.push(is_lost.clone());
            }
        });

        let call = |_: &_| {
            Some(Call::Input(
                Input::AddressesLost(is_lost.clone()),
                DeliveryContext::default(),
            ))
        };
        for registry in self.context.kinds.iter() {
            registry.call_each(call);
        }
    }
}
