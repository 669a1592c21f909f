//! Tells sessions and rooms about those that were lost with their owner and its backup.
//!
//! If one view removes both nodes, every node sees the loss in its table. If they leave in separate views, the table names a new
//! backup, which may have all replicas, some, or none. Only the next owner knows which, so it reports the entities that it has.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Member, Slot, State, View, hash64, reached};
use muster_proto::machine::{Input, LostAddresses};
use muster_proto::session::Session;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::message::{LostState, NodeMessage};
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::SlotKey;
use crate::state::moving_slots::table_diff::TableDiff;

fn hash_of(address: &BareJid) -> u64 {
    hash64(address.as_str().as_bytes())
}

/// The epoch of the last view that removed a node which was up, among this view and its history.
fn last_death(view: &View) -> Option<u64> {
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

impl NodeContext {
    /// Whether an owner has died before it had reported complete replicas after an earlier death. `old` precedes its removal.
    pub(super) fn may_lack_replicas(&self, old: &View, diff: &TableDiff) -> bool {
        if diff.owner_died.is_empty() {
            return false;
        }
        let (Some(epoch), Some(cluster)) = (last_death(old), self.cluster()) else { return false };
        let reports = cluster.status().members.into_iter().filter_map(|member| member.gossip);
        let replicated: HashSet<u64> =
            reports.filter(|it| it.load.is_replicated(epoch)).map(|it| it.incarnation.0).collect();
        !diff.dead.is_subset(&replicated)
    }

    /// Returns the report for the slots of dead nodes that this node starts now. Those that still arrive are reported later.
    ///
    /// The call must precede the change of the table. Afterwards a stanza can load an entity, which would count as a survivor.
    pub(super) fn inspect_inherited_slots(&self, diff: &TableDiff, epoch: u64) -> Option<LostState> {
        let mut slots: HashSet<SlotKey> = diff.taken.difference(&diff.state_lost).copied().collect();
        for (slot_key, arrival) in self.handovers.arriving.lock().iter_mut() {
            let is_of_dead_node = diff.owner_died.contains(slot_key) || diff.dead.contains(&arrival.from());
            arrival.may_lack_state |= is_of_dead_node && !diff.state_lost.contains(slot_key);
            slots.remove(slot_key);
        }
        self.lost_state_of(&slots, epoch)
    }

    /// Reports those of these slots that may lack state. All their entities have arrived, and their parked calls still wait.
    pub(crate) fn report_arrived_slots(self: &Arc<Self>, arrived: impl IntoIterator<Item = SlotKey>) {
        let mut slots: HashSet<SlotKey> = arrived.into_iter().collect();
        let mut arriving = self.handovers.arriving.lock();
        slots.retain(|slot_key| {
            arriving
                .get_mut(slot_key)
                .is_some_and(|it| !it.needs_snapshots && std::mem::take(&mut it.may_lack_state))
        });
        drop(arriving);
        // The entities of a slot that has moved on are no longer here.
        slots.retain(|(role, slot)| self.membership.owns(*role, Slot(*slot)));
        if let Some(lost) = self.lost_state_of(&slots, self.membership.epoch()) {
            self.announce_lost_state(lost);
        }
    }

    fn lost_state_of(&self, slots: &HashSet<SlotKey>, epoch: u64) -> Option<LostState> {
        if slots.is_empty() {
            return None;
        }
        reached!("owner-dies-before-repair");
        let mut survivors = vec![];
        for registry in self.kinds.iter() {
            registry.call_each(|address| {
                let slot_key = (registry.kind.role, Slot::of(address.as_str().as_bytes()).0);
                survivors.extend(slots.contains(&slot_key).then(|| hash_of(address)));
                None
            });
        }
        Some(LostState { epoch, slots: slots.iter().copied().collect(), survivors })
    }

    /// Tells all nodes. Links keep the order, so the report precedes the stanzas of a client that logs in again.
    pub(super) fn announce_lost_state(self: &Arc<Self>, lost: LostState) {
        for node in self.membership.others() {
            if self.send(node, NodeMessage::LostState(lost.clone())).is_err() {
                count_dropped("lost_state");
            }
        }
        self.handle_lost_state(lost);
    }

    /// Tells the entities of this node which sessions and rooms are lost.
    pub fn handle_lost_state(self: &Arc<Self>, lost: LostState) {
        let slots: HashSet<SlotKey> = lost.slots.into_iter().collect();
        self.kinds.of::<Session>().request_check();
        let survivors: HashSet<u64> = lost.survivors.into_iter().collect();
        let context = self.clone();
        let is_lost: LostAddresses = Arc::new(move |address| {
            // Addresses of a remote domain or of another site are not affected.
            if context.options.host(address.domain().as_str()).is_none()
                || !context.options.load().is_here(address)
            {
                return false;
            }
            let (role, slot) = context.slot_of(address);
            slots.contains(&(role, slot.0)) && !survivors.contains(&hash_of(address))
        });
        let call =
            |_: &_| Some(Call::Input(Input::AddressesLost(is_lost.clone()), DeliveryContext::default()));
        self.kinds.iter().for_each(|registry| registry.call_each(call));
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
