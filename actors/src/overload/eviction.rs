//! Chooses the account that a full table forgets: the oldest one of the domain that takes the most space.
//!
//! So a domain cannot displace the entries of a smaller one.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use muster_cluster::hash64;

/// The accounts of a table with their ages and sizes. A domain is identified by a hash.
#[derive(Default)]
pub struct EvictionOrder {
    /// The domain, the time of the last use, and the account.
    by_age: BTreeSet<(u64, u64, Arc<str>)>,
    /// Has no entry for a domain without accounts.
    sizes: HashMap<u64, usize>,
    /// The size and the domain.
    by_size: BTreeSet<(usize, u64)>,
}

fn domain_of(account: &str) -> u64 {
    hash64(account.rsplit('@').next().unwrap_or_default().as_bytes())
}

impl EvictionOrder {
    /// Adds an account whose last use was at the time `used`.
    pub fn insert(&mut self, account: Arc<str>, used: u64, size: usize) {
        let domain = domain_of(&account);
        self.by_age.insert((domain, used, account));
        self.resize(domain, |total| total + size);
    }

    /// Removes an account that was added with these values.
    pub fn remove(&mut self, account: Arc<str>, used: u64, size: usize) {
        let domain = domain_of(&account);
        self.by_age.remove(&(domain, used, account));
        self.resize(domain, |total| total - size);
    }

    /// The account that goes first.
    pub fn first(&self) -> Option<Arc<str>> {
        let (_, largest) = self.by_size.last()?;
        self.by_age.range((*largest, 0, Arc::default())..).next().map(|(.., account)| account.clone())
    }

    fn resize(&mut self, domain: u64, change: impl FnOnce(usize) -> usize) {
        let old = self.sizes.remove(&domain).unwrap_or_default();
        self.by_size.remove(&(old, domain));
        if let new @ 1.. = change(old) {
            self.sizes.insert(domain, new);
            self.by_size.insert((new, domain));
        }
    }
}
