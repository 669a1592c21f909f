//! Chooses what a full table gives up: an entry of the holder that takes the most space. So no
//! holder can displace a smaller one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_cluster::hash64;

/// The parent of the holders at the top of a [`Ranking`].
pub(super) const ROOT: u64 = u64::MAX;

/// The sizes of holders, such as domains or networks. A holder is ranked among those
/// with the same parent.
#[derive(Default)]
pub(super) struct Ranking {
    /// By parent and holder. No size is zero.
    sizes: BTreeMap<(u64, u64), usize>,
    by_size: BTreeSet<SizeKey>,
}

/// The place of a holder in a [`Ranking`]. The order of the fields is the sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SizeKey {
    parent: u64,
    size: usize,
    holder: u64,
}

impl Ranking {
    pub(super) fn size(&self, parent: u64, holder: u64) -> usize {
        self.sizes
            .get(&(parent, holder))
            .copied()
            .unwrap_or_default()
    }

    /// The largest holder with this parent.
    pub(super) fn largest(&self, parent: u64) -> Option<u64> {
        let key = |size, holder| SizeKey {
            parent,
            size,
            holder,
        };
        self.by_size
            .range(key(0, 0)..=key(usize::MAX, u64::MAX))
            .next_back()
            .map(|largest| largest.holder)
    }

    /// Replaces the size of a holder by the result of `change`. A holder of size zero is removed.
    pub(super) fn resize(&mut self, parent: u64, holder: u64, change: impl FnOnce(usize) -> usize) {
        let key = |size| SizeKey {
            parent,
            size,
            holder,
        };
        let old = self.sizes.remove(&(parent, holder)).unwrap_or_default();
        self.by_size.remove(&key(old));

        if let new @ 1.. = change(old) {
            self.sizes.insert((parent, holder), new);
            self.by_size.insert(key(new));
        }
    }
}

/// The accounts of a table with their ages and sizes. A domain is identified by a hash.
#[derive(Default)]
pub struct EvictionOrder {
    by_age: BTreeSet<AgeKey>,
    domains: Ranking,
}

/// The place of an account in an [`EvictionOrder`]. The order of the fields is the sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AgeKey {
    domain: u64,
    /// The time of the last use.
    used: u64,
    account: Arc<str>,
}

fn domain_of(account: &str) -> u64 {
    hash64(account.rsplit('@').next().unwrap_or_default().as_bytes())
}

impl EvictionOrder {
    /// Adds an account whose last use was at the time `used`.
    pub fn insert(&mut self, account: Arc<str>, used: u64, size: usize) {
        let domain = domain_of(&account);
        self.by_age.insert(AgeKey {
            domain,
            used,
            account,
        });
        self.domains.resize(ROOT, domain, |total| total + size);
    }

    /// Removes an account that was added with these values.
    pub fn remove(&mut self, account: Arc<str>, used: u64, size: usize) {
        let domain = domain_of(&account);
        self.by_age.remove(&AgeKey {
            domain,
            used,
            account,
        });
        self.domains.resize(ROOT, domain, |total| total - size);
    }

    /// The account that goes first: the oldest one of the largest domain.
    pub fn first(&self) -> Option<Arc<str>> {
        let largest = self.domains.largest(ROOT)?;
        let start = AgeKey {
            domain: largest,
            used: 0,
            account: Arc::default(),
        };
        self.by_age
            .range(start..)
            .next()
            .map(|oldest| oldest.account.clone())
    }
}
