//! Tells sessions and rooms about those that were lost with their owner and its backup.
//!
//! If one view removes both nodes, every node sees the loss in its table. If they leave in separate views, the table names a new
//! backup, which may have all replicas, some, or none. Only the next owner knows which, so it reports the entities that it has.

use std::collections::BTreeSet;
use std::sync::Arc;

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Epoch, Incarnation, Member, Role, Slot, State, View, hash64, reached};
use muster_proto::machine::{Input, LostAddresses};
use muster_proto::session::Session;

use super::HandoverDriver;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::message::{LostState, NodeMessage};
use crate::state::moving_slots::SlotKey;
use crate::state::moving_slots::table_diff::TableDiff;
use crate::state::registry::EntityRegistry;

fn hash_of(address: &BareJid) -> u64 {
    hash64(address.as_str().as_bytes())
}

/// The epoch of the last view that removed a node which was up, among this view and its history.
fn last_death(view: &View) -> Option<Epoch> {
    let views: Vec<View> = std::iter::successors(Some(view.clone()), View::before).collect();
    views.iter().zip(&views[1..]).find_map(|(after, before)| {
        let is_gone =
            |member: &Member| after.member_of(member.incarnation).is_none_or(|it| it.state == State::Down);
        before
            .members
            .iter()
            .any(|member| member.state == State::Up && is_gone(member))
            .then_some(after.epoch)
    })
}

impl HandoverDriver<'_> {
    /// Whether a view can have removed both copies of an entity. `old` precedes that view.
    ///
    /// That needs two deaths. They are in this view, or a node has died before it had replaced the replicas of an earlier one.
    pub(super) fn may_lack_replicas(&self, old: &View, diff: &TableDiff) -> bool {
        let was_up = |node: Incarnation| old.member_of(node).is_some_and(|it| it.state == State::Up);
        let mut owners = diff.dead.clone();
        let last_failover = self.handovers.with(|moves| {
            owners.retain(|node| was_up(*node) || moves.old_owners.contains_key(node));
            moves.last_failover
        });

        let other_death = match owners.len() {
            0 => None,
            1 => last_death(old).max(last_failover),
            _ => Some(old.epoch),
        };
        other_death.is_some_and(|epoch| self.settled_nodes(&owners, epoch) != owners)
    }

    /// Tells all nodes which entities these slots have. All have arrived, and no parked call has loaded another one.
    ///
    /// The slots start after a flush. So each room has the report before a client can log in and enter it again.
    pub(super) fn report_lost_state(&self, slots: &[SlotKey]) {
        let slots: HashSet<SlotKey> = slots.iter().copied().collect();
        reached!("owner-dies-before-repair");
        let mut survivors = vec![];
        for registry in self.context.kinds.iter() {
            registry.call_each(|address| {
                let slot_key = (registry.kind.role, Slot::of(address.as_str().as_bytes()));
                survivors.extend(slots.contains(&slot_key).then(|| hash_of(address)));
                None
            });
        }

        let lost =
            LostState { epoch: self.membership.epoch(), slots: slots.into_iter().collect(), survivors };
        for node in self.membership.others() {
            self.context.send_essential(node, NodeMessage::LostState(lost.clone()));
        }
        self.handle_lost_state(lost);
    }

    /// Tells an entity that has just started here about the losses that it can have missed on its way.
    pub(crate) fn repeat_losses(&self, registry: &EntityRegistry, slot: Slot, address: &BareJid) {
        let losses = self.handovers.with_slot((registry.kind.role, slot), |moving| moving.losses.clone());
        for is_lost in losses.unwrap_or_default() {
            registry.call_if_running(
                slot,
                address,
                Call::Input(Input::AddressesLost(is_lost), DeliveryContext::default()),
            );
        }
    }

    /// Passes lost rooms on to the next owners of this node's sessions.
    /// Such an owner can have handled the report before it knew of the handover, and before the sessions arrived.
    fn forward_lost_rooms(&self, lost: &LostState) {
        let epoch = self.membership.epoch();
        let slots = Vec::from_iter(lost.slots.iter().copied().filter(|(role, _)| *role == Role::Rooms));
        if lost.epoch >= epoch || slots.is_empty() {
            return;
        }

        let next_owners: BTreeSet<_> = self
            .handovers
            .with(|moves| moves.slots.values().filter_map(|moving| moving.handover.destination()).collect());
        let lost = LostState { epoch, slots, survivors: lost.survivors.clone() };
        for node in next_owners {
            self.context.send_essential(node, NodeMessage::LostState(lost.clone()));
        }
    }

    /// Tells the entities of this node which sessions and rooms are lost.
    pub fn handle_lost_state(&self, lost: LostState) {
        self.forward_lost_rooms(&lost);

        let slots: HashSet<SlotKey> = lost.slots.into_iter().collect();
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

        self.handovers.with(|moves| {
            for (_, moving) in moves.slots.iter_mut().filter(|(_, it)| it.handover.is_arriving()) {
                moving.losses.push(is_lost.clone());
            }
        });
        let call =
            |_: &_| Some(Call::Input(Input::AddressesLost(is_lost.clone()), DeliveryContext::default()));
        self.context.kinds.iter().for_each(|registry| registry.call_each(call));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::table;

    #[test]
    fn the_history_names_the_last_death_and_ignores_an_orderly_stop() {
        let next = |view: &View, incarnation, state| {
            view.next(table(0, &[("a", 1, State::Up), ("b", incarnation, state)]).view().members.clone())
        };
        let first = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let stopped = next(&next(first.view(), 2, State::Draining), 2, State::Down);
        assert_eq!(last_death(&stopped), None);
        let replaced = next(&next(&stopped, 3, State::Up), 4, State::Joining);
        assert_eq!(last_death(&next(&replaced, 4, State::Up)), Some(replaced.epoch));
    }
}
