//! Updates a table from one view to the next. A new member is compared only with the owner and the backup of each slot.
//! Slots of a lost member are assigned again. With fifty members this takes a tenth of the time of a complete
//! computation.

use super::{MemberSeed, NOBODY, Owners, Table};
use crate::{Role, Slot, View};

/// With more new members than this, a complete computation is faster.
const CAME_MAX: usize = 4;

/// The differences between two views.
pub(super) struct ViewDiff<'a> {
    view: &'a View,
    draws: &'a [MemberSeed],
    before: &'a [(u16, u16)],
    /// The seeds of the previous members that are still up.
    stays: Vec<Option<&'a MemberSeed>>,
    came: Vec<&'a MemberSeed>,
}

impl<'a> ViewDiff<'a> {
    /// None if a complete computation is needed. All members must have the same weight and zone.
    pub(super) fn between(
        before: &'a Table,
        role: Role,
        view: &'a View,
        draws: &'a [MemberSeed],
    ) -> Option<Self> {
        let owners = before.owners(role);
        if !MemberSeed::are_even(&owners.draws) {
            return None;
        }
        let mut came: Vec<&MemberSeed> = draws.iter().filter(|d| d.is_up(view)).collect();
        let mut stays = vec![None; before.view.members.len()];
        for draw in owners.draws.iter().filter(|d| d.is_up(&before.view)) {
            let now = came.iter().position(|d| d.seed == draw.seed);
            stays[usize::from(draw.member)] = now.map(|at| came.swap_remove(at));
        }
        if came.len() > CAME_MAX {
            return None;
        }
        Some(ViewDiff { view, draws, before: &owners.pairs, stays, came })
    }

    /// The slot's owner and backup.
    pub(super) fn pick(&self, slot: Slot) -> (u16, u16) {
        let (owner, backup) = self.before[slot.index()];
        let stays = |member: u16| if member == NOBODY { None } else { self.stays[usize::from(member)] };
        match (stays(owner), stays(backup)) {
            (Some(owner), Some(backup)) => {
                let best = [owner, backup].into_iter().chain(self.came.iter().copied());
                Owners::highest(best, slot).unwrap_or_else(|| Owners::pick(self.view, self.draws, slot))
            }
            _ => Owners::pick_even(self.view, self.draws, slot),
        }
    }
}
