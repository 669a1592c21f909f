//! The *movers* of an address: the sites that were its home during a move.
//!
//! A mover passes on stanzas in the names of others, also after the move. So this node accepts them
//! until it releases that site.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::registry::AddressKey;
use crate::model::topology::{SITES_MAX, SiteId};

/// The movers of all addresses, in the memory of one node.
#[derive(Debug, Default)]
pub struct Movers(Mutex<Moves>);

#[derive(Debug, Default)]
struct Moves {
    by_address: BTreeMap<AddressKey, AddressMoves>,
    last_end: MoveEnd,
}

#[derive(Debug, Default)]
struct AddressMoves {
    /// The [`site_bit`] of each mover.
    sites: u64,
    /// `None`: a move is in progress.
    end: Option<MoveEnd>,
}

/// Numbers the ends of moves in the order in which this node has seen them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MoveEnd(u64);

/// The bit of a site in a set of sites.
pub fn site_bit(site: SiteId) -> u64 {
    1 << (usize::from(site.0) % SITES_MAX)
}

impl Movers {
    /// Notes a move in progress, and adds these sites to its movers.
    pub(super) fn add(&self, key: AddressKey, sites: u64) {
        let moves = &mut *self.0.lock();
        let of_address = moves.by_address.entry(key).or_default();
        of_address.sites |= sites;
        of_address.end = None;
    }

    /// Notes that an address does not move now.
    pub(super) fn end(&self, key: &AddressKey) {
        let moves = &mut *self.0.lock();
        if let Some(of_address) = moves.by_address.get_mut(key).filter(|it| it.end.is_none()) {
            moves.last_end.0 += 1;
            of_address.end = Some(moves.last_end);
        }
    }

    pub(super) fn contains(&self, key: &AddressKey, site: SiteId) -> bool {
        let moves = self.0.lock();
        let of_address = moves.by_address.get(key);
        of_address.is_some_and(|it| it.sites & site_bit(site) != 0)
    }

    /// Whether any move is in progress.
    pub fn is_any_moving(&self) -> bool {
        self.0.lock().by_address.values().any(|it| it.end.is_none())
    }

    /// The last end of a move, and the movers of the ended moves.
    pub fn of_ended_moves(&self) -> (MoveEnd, Vec<SiteId>) {
        let moves = self.0.lock();
        let ended = moves.by_address.values().filter(|it| it.end.is_some());
        let bits = ended.fold(0, |bits, it| bits | it.sites);

        let sites = (0..).take(SITES_MAX).map(SiteId);
        let sites = sites.filter(|site| bits & site_bit(*site) != 0);
        (moves.last_end, sites.collect())
    }

    /// Takes a site out of the movers of all moves up to this end.
    pub fn release(&self, site: SiteId, last: MoveEnd) {
        self.0.lock().by_address.retain(|_, moves| {
            if moves.end.is_some_and(|end| end <= last) {
                moves.sites &= !site_bit(site);
            }
            moves.sites != 0
        });
    }
}
