//! Updates a table from one view to the next. A new member is compared only with the owner and the
//! backup of each slot. Slots of a lost member are assigned again. With fifty members this takes a
//! tenth of the time of a complete computation.
//!
//! `Owners::pairs` uses this only if all members have the same weight and zone, and take all their
//! slots. Then the two members with the highest hashes for a slot are its owner and backup node. A
//! `MemberSeed` holds the input of a member's hashes; its `seed` comes from the node's name.

use super::{MemberSeed, NO_MEMBER, Owners, Pair, RoutingTable};
use crate::{Role, Slot, View};

/// With more new members than this, a complete computation is faster.
const ADDED_MAX: usize = 4;

/// The differences between two views.
pub(super) struct ViewDiff<'a> {
    view: &'a View,
    seeds: &'a [MemberSeed],
    before: &'a [Pair],
    /// By a member's index in the previous view: its new seed, if it is up in both views.
    remaining: Vec<Option<&'a MemberSeed>>,
    added: Vec<&'a MemberSeed>,
}

impl<'a> ViewDiff<'a> {
    /// None if a complete computation is needed. All members must have the same weight and zone.
    pub(super) fn between(
        before: &'a RoutingTable,
        role: Role,
        view: &'a View,
        seeds: &'a [MemberSeed],
    ) -> Option<Self> {
        debug_assert!(MemberSeed::are_uniform(seeds), "the members are uniform");

        let owners = before.owners(role);
        if !MemberSeed::are_uniform(&owners.seeds) {
            return None;
        }

        let mut added: Vec<&MemberSeed> = seeds.iter().filter(|d| d.is_up(view)).collect();
        let mut remaining = vec![None; before.view.members.len()];
        for seed in owners.seeds.iter().filter(|d| d.is_up(&before.view)) {
            let now = added.iter().position(|d| d.seed == seed.seed);
            remaining[usize::from(seed.member)] = now.map(|at| added.swap_remove(at));
        }

        if added.len() > ADDED_MAX {
            return None;
        }

        Some(ViewDiff {
            view,
            seeds,
            before: &owners.pairs,
            remaining,
            added,
        })
    }

    /// The slot's owner and backup.
    pub(super) fn pick(&self, slot: Slot) -> Pair {
        let Pair { owner, backup } = self.before[slot.index()];
        let stays = |member: u16| {
            if member == NO_MEMBER {
                None
            } else {
                self.remaining[usize::from(member)]
            }
        };

        match (stays(owner), stays(backup)) {
            (Some(owner), Some(backup)) => {
                let best = [owner, backup]
                    .into_iter()
                    .chain(self.added.iter().copied());
                // `highest` gives up if hashes are too close. `Owners::pick` then compares the
                // scores of all members.
                Owners::highest(best, slot)
                    .unwrap_or_else(|| Owners::pick(self.view, self.seeds, slot))
            }
            // A copy was lost or did not exist, so the hashes of all members that
            // are up are compared.
            _ => Owners::pick_uniform(self.view, self.seeds, slot),
        }
    }
}
