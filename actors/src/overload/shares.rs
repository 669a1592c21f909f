//! Divides a pool by domain, and then by account.
//!
//! A domain may use three quarters of what the other domains leave. Its busy accounts compete for
//! one half of that limit: each may use half of what the others leave. The second half remains for
//! accounts within their *reserve*.
//!
//! A *pool* is any limited resource, such as permits or the entries of a queue. The reserve
//! is a small fixed part of the pool that an account may use however busy the other accounts
//! of its domain are.

use std::net::IpAddr;

use muster_cluster::hash64;
use muster_proto::share::Share;

use super::admission::network_and_address;
use super::eviction::{ROOT, Ranking};

/// The pool divided by this number is the reserve of each account.
const RESERVES: usize = 256;

/// The hashes of the domain and the account of a [`Share`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    /// The hash of the domain.
    pub domain: u64,
    /// The hash of the account, or the network of a client that has not logged in.
    pub account: u64,
}

impl ShareKey {
    /// The share of a client that has not logged in to the domain yet. Its network takes the
    /// place of the account.
    pub fn of_network(domain: &str, address: IpAddr) -> Self {
        let (network, _) = network_and_address(address);
        Self {
            domain: hash64(domain.as_bytes()),
            account: network,
        }
    }
}

impl<'a, T: Into<Share<'a>>> From<T> for ShareKey {
    fn from(share: T) -> Self {
        let Share { domain, account } = share.into();
        Self {
            domain: hash64(domain.as_bytes()),
            account: hash64(account.as_bytes()),
        }
    }
}

/// The units of a pool that each domain and account holds.
#[derive(Default)]
pub struct Shares {
    ranking: Ranking,
    pub(super) total: usize,
}

impl Shares {
    /// Adds units, or removes them if the number is negative.
    pub fn add(&mut self, ShareKey { domain, account }: ShareKey, units: isize) {
        let change = |held: usize| held.saturating_add_signed(units);
        self.ranking.resize(ROOT, domain, change);
        self.ranking.resize(domain, account, change);
        self.total = change(self.total);
    }

    /// The units of the domain and of the account.
    pub fn held(&self, ShareKey { domain, account }: ShareKey) -> [usize; 2] {
        [
            self.ranking.size(ROOT, domain),
            self.ranking.size(domain, account),
        ]
    }

    /// The present limits of the domain and of the account, in a pool of `max` units.
    pub fn limits(&self, key: ShareKey, max: usize) -> [usize; 2] {
        let [domain, account] = self.held(key);
        let left = max.saturating_sub(self.total - domain);
        let domain_limit = left - left / 4;

        let left_for_account = (domain_limit / 2).saturating_sub(domain - account);
        let reserve = max.div_ceil(RESERVES);
        [domain_limit, (left_for_account / 2).max(reserve)]
    }

    /// Whether the account may take a further unit.
    pub fn admits(&self, key: ShareKey, max: usize) -> bool {
        self.held(key)
            .into_iter()
            .zip(self.limits(key, max))
            .all(|(held, limit)| held < limit)
    }

    /// The largest account of the largest domain. A full pool that cannot refuse removes a
    /// unit of this account.
    pub fn largest(&self) -> Option<ShareKey> {
        let domain = self.ranking.largest(ROOT)?;
        Some(ShareKey {
            domain,
            account: self.ranking.largest(domain)?,
        })
    }
}
