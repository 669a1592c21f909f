//! A limit on connections or memory that a few addresses cannot use up.
//!
//! Near the limit, a new permit evicts one of the network that has the most, or else of the address that has the most in its
//! own network. So an attacker needs hundreds of networks. A share of the free permits would not
//! suffice: if each address may take half of them, eleven addresses take 1,024.
//!
//! An address that can get no further permit replaces its own oldest idle one. Many users can share an address, and the
//! silent connections of one must not keep the others out.
//!
//! Evictions begin at seven eighths of the limit, because an evicted permit counts until its holder drops it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::admission::network_and_address;
use super::eviction::{ROOT, Ranking};

/// The number of an address's newest permits among which an idle holder is searched.
const SEARCHED_MAX: usize = 1024;

/// A network, an address and the number of a permit.
type Key = (u64, u64, u64);

/// Counts permits by network and address. Clones share the counts.
#[derive(Clone)]
pub struct NetworkLimit {
    state: Arc<Mutex<State>>,
    grace_period: Duration,
    count_eviction: fn(),
}

#[derive(Default)]
struct State {
    /// The permits that are not evicted.
    active: BTreeMap<Key, PermitHolder>,
    /// Those among them that no search has found busy. So the searches visit each busy permit only once.
    replaceable: BTreeSet<Key>,
    /// The number of active permits for each network, and for each address under its network.
    ranking: Ranking,
    /// The number of evicted permits that are not dropped yet.
    evicted: usize,
    last_number: u64,
}

/// One permit of a [`NetworkLimit`]. Dropping it releases it.
pub struct NetworkPermit {
    limit: NetworkLimit,
    key: Key,
}

/// A connection or session that has permits. It must drop all of them after the eviction of one. Clones share the state.
#[derive(Clone, Default)]
pub struct PermitHolder(watch::Sender<HolderState>);

#[derive(Default)]
struct HolderState {
    is_busy: bool,
    /// Set by the eviction.
    grace_period: Option<Duration>,
}

impl NetworkLimit {
    /// A limit without permits. It calls `count_eviction` once for each holder that it evicts.
    /// That holder may finish its work in `grace_period`, unless a sixteenth of all permits are evicted already.
    pub fn new(grace_period: Duration, count_eviction: fn()) -> Self {
        Self { state: Arc::default(), grace_period, count_eviction }
    }

    /// A permit for a holder at this address.
    /// `None`: the holder is evicted, no permit is free, or the address is at a limit and has no idle holder.
    /// It is at a limit if it has `address_max` permits, or if nobody has more than it near `total_max`.
    pub fn try_acquire(
        &self,
        (address, holder): (IpAddr, &PermitHolder),
        address_max: usize,
        total_max: usize,
    ) -> Option<NetworkPermit> {
        let ((network, address), mut state) = (network_and_address(address), self.state.lock());
        // A limit below eight has no reserve, so one evicted permit may exceed it.
        let is_full = state.count() >= total_max + usize::from(total_max < 8);
        if is_full || holder.is_evicted() {
            return None;
        }

        let is_at_address_max = state.ranking.size(network, address) >= address_max;
        if is_at_address_max || state.active.len() >= total_max - total_max / 8 {
            let of_other_address = if is_at_address_max { None } else { state.victim(network, address) };
            if let Some(key) = of_other_address.or_else(|| state.oldest_idle(network, address)) {
                let grace_period =
                    if state.evicted < total_max / 16 { self.grace_period } else { Duration::ZERO };
                state.remove(key)?.evict(grace_period).then(self.count_eviction);
                state.evicted += 1;
            } else if is_at_address_max
                || state.ranking.size(ROOT, network) > 0
                || state.active.len() >= total_max
            {
                return None;
            }
        }

        state.last_number += 1;
        let key = (network, address, state.last_number);
        state.active.insert(key, holder.clone());
        state.replaceable.insert(key);
        state.resize(key, |count| count + 1);
        Some(NetworkPermit { limit: self.clone(), key })
    }

    /// The number of this address's permits that are not evicted.
    pub fn count_of(&self, address: IpAddr) -> usize {
        let (network, address) = network_and_address(address);
        self.state.lock().ranking.size(network, address)
    }

    /// The number of permits.
    pub(super) fn count(&self) -> usize {
        self.state.lock().count()
    }
}

impl State {
    fn count(&self) -> usize {
        self.active.len() + self.evicted
    }

    /// The permit that gives way to a new one. In its address, idle holders go first. The newest goes first, so older ones can finish.
    fn victim(&self, network: u64, address: u64) -> Option<Key> {
        let ranking = &self.ranking;
        let larger = |parent, own| {
            ranking.largest(parent).filter(|it| ranking.size(parent, *it) > ranking.size(parent, own) + 1)
        };
        let (network, address) = match larger(ROOT, network) {
            Some(other) => (other, ranking.largest(other)?),
            None => (network, larger(network, address)?),
        };
        let mut newest = self.active.range((network, address, 0)..=(network, address, u64::MAX)).rev();
        let idle = newest.clone().take(SEARCHED_MAX).find(|(_, holder)| !holder.is_busy());
        Some(*idle.or_else(|| newest.next())?.0)
    }

    /// The oldest permit of this address whose holder was idle at each search.
    fn oldest_idle(&mut self, network: u64, address: u64) -> Option<Key> {
        loop {
            let key = *self.replaceable.range((network, address, 0)..=(network, address, u64::MAX)).next()?;
            if !self.active.get(&key)?.is_busy() {
                return Some(key);
            }
            self.replaceable.remove(&key);
        }
    }

    fn remove(&mut self, key: Key) -> Option<PermitHolder> {
        self.replaceable.remove(&key);
        self.active.remove(&key).inspect(|_| self.resize(key, |count| count - 1))
    }

    fn resize(&mut self, (network, address, _): Key, change: fn(usize) -> usize) {
        self.ranking.resize(ROOT, network, change);
        self.ranking.resize(network, address, change);
    }
}

impl NetworkPermit {
    /// Gives the permit to another holder. An evicted permit evicts that holder too.
    pub fn transfer(&self, to: &PermitHolder) {
        match self.limit.state.lock().active.get_mut(&self.key) {
            Some(holder) => holder.clone_from(to),
            None => _ = to.evict(Duration::ZERO),
        }
    }
}

impl Drop for NetworkPermit {
    fn drop(&mut self) {
        let mut state = self.limit.state.lock();
        if state.remove(self.key).is_none() {
            state.evicted -= 1;
        }
    }
}

impl PermitHolder {
    /// Returns whether this is the first eviction.
    fn evict(&self, grace_period: Duration) -> bool {
        self.0.send_if_modified(|it| {
            it.grace_period.is_none() && it.grace_period.replace(grace_period).is_none()
        })
    }

    /// Completes with the grace period at the eviction, and with `None` when the holder and its permits are dropped before.
    pub fn evicted(&self) -> impl Future<Output = Option<Duration>> + use<> {
        let mut state = self.0.subscribe();
        async move { state.wait_for(|it| it.grace_period.is_some()).await.ok()?.grace_period }
    }

    /// Whether a permit was evicted.
    pub fn is_evicted(&self) -> bool {
        self.0.borrow().grace_period.is_some()
    }

    /// Whether an eviction would interrupt a login or a request.
    pub fn is_busy(&self) -> bool {
        self.0.borrow().is_busy
    }

    /// Sets [`Self::is_busy`]. No task is woken.
    pub fn set_busy(&self, is_busy: bool) {
        self.0.send_if_modified(|it| {
            it.is_busy = is_busy;
            false
        });
    }

    /// Runs work until the eviction. The error is the grace period.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Duration> {
        tokio::select! {
            biased;
            Some(grace_period) = self.evicted() => Err(grace_period),
            output = work => Ok(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const GRACE_PERIOD: Duration = Duration::from_secs(1);

    /// A permit with a busy holder of its own.
    fn acquire(limit: &NetworkLimit, address: [u8; 4], max: usize) -> Option<(NetworkPermit, PermitHolder)> {
        let holder = PermitHolder::default();
        holder.set_busy(true);
        Some((limit.try_acquire((address.into(), &holder), max / 2, max)?, holder))
    }

    /// Each address in turn takes all permits that it gets. Returns the number that each has kept.
    fn kept(addresses: impl IntoIterator<Item = [u8; 4]>, total_max: usize) -> Vec<usize> {
        let (limit, mut all) = (NetworkLimit::new(GRACE_PERIOD, || ()), Vec::<Vec<_>>::new());
        for address in addresses {
            all.push(Vec::new());
            while let Some(permit) = acquire(&limit, address, total_max) {
                all.last_mut().unwrap().push(permit);
                all.iter_mut().for_each(|own| drop(own.pop_if(|(_, holder)| holder.is_evicted())));
            }
        }
        let kept = all.into_iter().map(|own| own.len()).collect();
        assert!(limit.count() == 0 && limit.state.lock().ranking.largest(ROOT).is_none());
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
    fn a_limit_without_a_reserve_evicts_too() {
        assert_eq!(kept((0..3).map(|network| [10, 0, network, 1]), 6), [2; 3]);
        assert_eq!(kept((0..7).map(|network| [10, 0, network, 1]), 6), [1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn an_evicted_holder_gets_no_further_permit() {
        let (limit, holder) = (NetworkLimit::new(GRACE_PERIOD, || ()), PermitHolder::default());
        holder.evict(GRACE_PERIOD);
        assert!(limit.try_acquire(([10, 0, 0, 1].into(), &holder), 8, 16).is_none());
    }

    #[test]
    fn the_only_permit_of_a_network_is_never_evicted() {
        let mut expected = vec![1; 16];
        expected.push(0);
        assert_eq!(kept((0..17).map(|network| [10, 0, network, 1]), 16), expected);
    }

    #[test]
    fn idle_holders_go_first_and_evicted_ones_cannot_exceed_the_limit() {
        let limit = NetworkLimit::new(GRACE_PERIOD, || ());
        let take = |network, count| {
            Vec::from_iter((0..count).map_while(|_| acquire(&limit, [10, 0, network, 1], 16)))
        };
        let (largest, _other) = (take(1, 8), take(2, 6));
        largest[0].1.set_busy(false);
        assert_eq!(take(3, 3).len(), 2);
        let grace_period = |index: usize| largest[index].1.evicted().now_or_never().flatten();
        assert_eq!([0, 6, 7].map(grace_period), [Some(GRACE_PERIOD), None, Some(Duration::ZERO)]);
    }

    #[test]
    fn an_address_at_its_limit_replaces_its_oldest_idle_permit() {
        let limit = NetworkLimit::new(GRACE_PERIOD, || ());
        let held = Vec::from_iter((0..32).map_while(|_| acquire(&limit, [10, 0, 0, 1], 64)));
        let evicted = || Vec::from_iter((0..held.len()).filter(|index| held[*index].1.is_evicted()));
        held[7].1.set_busy(false);
        held[20].1.set_busy(false);

        let _first = acquire(&limit, [10, 0, 0, 1], 64).unwrap();
        assert_eq!(evicted(), [7]);

        let _second = acquire(&limit, [10, 0, 0, 1], 64).unwrap();
        assert!(acquire(&limit, [10, 0, 0, 1], 64).is_none());
        assert_eq!(evicted(), [7, 20]);
    }
}
