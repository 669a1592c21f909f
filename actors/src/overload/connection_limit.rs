//! A limit on connections that a few addresses cannot use up.
//!
//! Near the limit, a new connection evicts one of the network that has the most, or else of the address that has the most in its
//! own network. So an attacker needs hundreds of networks. A share of the free permits would not
//! suffice: if each address may take half of them, eleven addresses take 1,024.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::admission::network_and_address;

/// The parent of all networks in the counts.
const ROOT: u64 = u64::MAX;

/// A network, an address and the number of a connection.
type Key = (u64, u64, u64);

/// Counts connections by network and address. Clones share the counts.
#[derive(Clone, Default)]
pub struct ConnectionLimit(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The connections, each with the signal of its eviction.
    open: BTreeMap<Key, watch::Sender<bool>>,
    /// The connections of each network under [`ROOT`], and of each address under its network.
    counts: BTreeMap<(u64, u64), usize>,
    /// The same by parent, count and child.
    ranking: BTreeSet<(u64, usize, u64)>,
    last_number: u64,
}

/// The permit of one connection. Dropping it releases it.
pub struct ConnectionPermit {
    limit: ConnectionLimit,
    key: Key,
    is_evicted: watch::Receiver<bool>,
}

impl ConnectionLimit {
    /// A permit for a connection from this address. Evictions begin at seven eighths of `total_max`, because connections end later.
    /// `None`: the address has `address_max` connections, or nobody has more than it near the limit.
    pub fn try_acquire(
        &self,
        address: IpAddr,
        address_max: usize,
        total_max: usize,
    ) -> Option<ConnectionPermit> {
        let ((network, address), mut state) = (network_and_address(address), self.0.lock());
        if state.count(network, address) >= address_max {
            return None;
        }
        if state.open.len() >= total_max - total_max / 8 {
            match state.victim(network, address) {
                Some(key) => drop(state.remove(key)?.send_replace(true)),
                None if state.count(ROOT, network) == 0 && state.open.len() < total_max => {}
                None => return None,
            }
        }
        state.last_number += 1;
        let (key, (sender, is_evicted)) = ((network, address, state.last_number), watch::channel(false));
        state.open.insert(key, sender);
        state.add(key, 1);
        Some(ConnectionPermit { limit: self.clone(), key, is_evicted })
    }

    /// The number of connections.
    pub(super) fn count(&self) -> usize {
        self.0.lock().open.len()
    }
}

impl State {
    fn count(&self, parent: u64, child: u64) -> usize {
        self.counts.get(&(parent, child)).copied().unwrap_or_default()
    }

    /// The count of the child with the most connections, and that child.
    fn largest(&self, parent: u64) -> Option<(usize, u64)> {
        let (_, count, child) =
            self.ranking.range((parent, 0, 0)..=(parent, usize::MAX, u64::MAX)).next_back()?;
        Some((*count, *child))
    }

    /// The connection that gives way to a new one. It is the newest of its address, so older ones can finish.
    fn victim(&self, network: u64, address: u64) -> Option<Key> {
        let larger =
            |parent, own| self.largest(parent).filter(|(count, _)| *count > self.count(parent, own) + 1);
        let (network, address) = match larger(ROOT, network) {
            Some((_, other)) => (other, self.largest(other)?.1),
            None => (network, larger(network, address)?.1),
        };
        Some(*self.open.range(..=(network, address, u64::MAX)).next_back()?.0)
    }

    fn remove(&mut self, key: Key) -> Option<watch::Sender<bool>> {
        self.open.remove(&key).inspect(|_| self.add(key, -1))
    }

    fn add(&mut self, (network, address, _): Key, change: isize) {
        for (parent, child) in [(ROOT, network), (network, address)] {
            let before = self.counts.remove(&(parent, child)).unwrap_or_default();
            self.ranking.remove(&(parent, before, child));
            if let count @ 1.. = before.saturating_add_signed(change) {
                self.counts.insert((parent, child), count);
                self.ranking.insert((parent, count, child));
            }
        }
    }
}

impl ConnectionPermit {
    /// Completes with `true` when the holder must close its connection, and with `false` when the permit is dropped before.
    pub fn evicted(&self) -> impl Future<Output = bool> + use<> {
        let mut is_evicted = self.is_evicted.clone();
        async move { is_evicted.wait_for(|it| *it).await.is_ok() }
    }

    /// Whether [`Self::evicted`] has completed with `true`.
    pub fn is_evicted(&self) -> bool {
        *self.is_evicted.borrow()
    }

    /// Runs the work of a connection. `None`: its permit was evicted.
    pub async fn run<T>(permit: Option<&Self>, work: impl Future<Output = T>) -> Option<T> {
        let Some(permit) = permit else { return Some(work.await) };
        tokio::select! {
            biased;
            true = permit.evicted() => None,
            output = work => Some(output),
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limit.0.lock().remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each address in turn takes all permits that it gets. Returns the number that each has kept.
    fn kept(addresses: impl IntoIterator<Item = [u8; 4]>, total_max: usize) -> Vec<usize> {
        let limit = ConnectionLimit::default();
        let all = |address: [u8; 4]| {
            Vec::from_iter(std::iter::from_fn(|| limit.try_acquire(address.into(), total_max / 2, total_max)))
        };
        let permits = Vec::from_iter(addresses.into_iter().map(all));
        let is_kept = |permit: &&ConnectionPermit| !permit.is_evicted();
        let kept = permits.iter().map(|own| own.iter().filter(is_kept).count()).collect();
        drop(permits);
        let state = limit.0.lock();
        assert!(state.open.is_empty() && state.counts.is_empty() && state.ranking.is_empty());
        kept
    }

    #[test]
    fn networks_and_their_addresses_get_equal_shares_near_the_limit() {
        assert_eq!(kept([[10, 0, 0, 1]], 1_024), [512]);
        assert_eq!(kept((0..14).map(|host| [10, 0, 0, host]), 1_024), [64; 14]);
        assert_eq!(kept((0..14).map(|network| [10, 0, network, 1]), 1_024), [64; 14]);
        let flood = (0..250).map(|host| [10, 0, 0, host]);
        let users = kept([[10, 0, 1, 1]].into_iter().chain(flood).chain([[10, 0, 2, 1]]), 1_024);
        assert!(users[0].min(users[251]) >= 298, "{users:?}");
    }

    #[test]
    fn the_only_connection_of_a_network_is_never_evicted() {
        let mut expected = vec![1; 16];
        expected.push(0);
        assert_eq!(kept((0..17).map(|network| [10, 0, network, 1]), 16), expected);
    }
}
