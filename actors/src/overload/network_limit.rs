//! A limit on connections or memory that a few addresses cannot use up.
//!
//! Near the limit, a new permit evicts one of the network that has the most, or else of the
//! address that has the most in its own network. So an attacker needs hundreds of networks. A
//! share of the free permits would not suffice: if each address may take half of them, eleven
//! addresses take 1,024.
//!
//! If nobody has more, a new connection *replaces* an old one of its own address. Many users can
//! share an address, and the silent or slow connections of one must not keep the others out. The
//! first connection of a network replaces an old one of any network. A
//! [protected](Priority::Protected) connection is never replaced.
//!
//! Evictions begin at seven eighths of the limit, because an evicted permit counts until
//! its holder drops it.
//!
//! A *network* has 24 bits in IPv4 and 48 in IPv6. A *holder* is the connection or session that has
//! a permit. An *eviction* tells the holder to end, at once or after a grace period. The last
//! eighth of the limit is the *reserve*.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::admission::network_and_address;
use super::eviction::{ROOT, Ranking};

/// The number of permits that one search visits. This bounds the work of a new connection.
const SEARCHED_MAX: usize = 512;

/// The name of a permit. Keys are ordered by their fields, so the permits of an address are
/// adjacent, oldest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    network: u64,
    address: u64,
    number: u64,
}

/// Counts permits by network and address. Clones share the counts.
#[derive(Clone)]
pub struct NetworkLimit {
    state: Arc<Mutex<State>>,
    /// Whether a new permit can replace an old one.
    replaces: bool,
    grace_period: Duration,
    count_eviction: fn(),
}

#[derive(Default)]
struct State {
    /// The permits that are not evicted.
    active: BTreeMap<Key, PermitHolder>,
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
    has_replaced_own: bool,
}

/// How much an eviction would harm a holder. A holder with a lower priority goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The connection is silent, or waits for its turn.
    #[default]
    Idle,
    /// A TLS handshake or an HTTP request is in progress, and has proved no user.
    Anonymous,
    /// An admitted login or a request of a user is in progress. It gives way only to a smaller
    /// network or address.
    Protected,
}

/// A connection or session that has permits. It must drop all of them after the eviction of one.
/// Clones share the state.
#[derive(Clone, Default)]
pub struct PermitHolder(watch::Sender<HolderState>);

#[derive(Default)]
struct HolderState {
    priority: Priority,
    /// Set by the eviction.
    grace_period: Option<Duration>,
}

impl NetworkLimit {
    /// A limit on connections. It calls `count_eviction` once for each holder that it evicts.
    /// That holder may finish its work in `grace_period`, unless a sixteenth of all permits
    /// are evicted already.
    pub fn of_connections(grace_period: Duration, count_eviction: fn()) -> Self {
        Self {
            state: Arc::default(),
            replaces: true,
            grace_period,
            count_eviction,
        }
    }

    /// A limit on memory. It has no grace period. A holder has many permits, so a new
    /// one replaces none.
    pub fn of_memory(count_eviction: fn()) -> Self {
        Self {
            state: Arc::default(),
            replaces: false,
            grace_period: Duration::ZERO,
            count_eviction,
        }
    }

    /// A permit for a holder at this address. `None`: the holder is evicted, no permit is free, or
    /// the address is at a limit and can replace no permit. It is at a limit if it has
    /// `address_max` permits, or if nobody has more than it near `total_max`.
    pub fn try_acquire(
        &self,
        address: IpAddr,
        holder: &PermitHolder,
        address_max: usize,
        total_max: usize,
    ) -> Option<NetworkPermit> {
        let (network, address) = network_and_address(address);
        let mut state = self.state.lock();
        // A limit below eight has no reserve, so one evicted permit may exceed it.
        let is_full = state.count() >= total_max + usize::from(total_max < 8);
        if is_full || holder.is_evicted() {
            return None;
        }

        let mut victim = None;
        let is_at_address_max = state.ranking.size(network, address) >= address_max;
        if is_at_address_max || state.active.len() >= total_max - total_max / 8 {
            if !is_at_address_max {
                victim = state.permit_of_larger(network, address);
            }
            if victim.is_none() && self.replaces {
                victim = state.replaceable(network, address);
            }

            // If no permit gives way, only the first permit of a network may use the reserve.
            let is_first_of_network = state.ranking.size(ROOT, network) == 0;
            let may_use_reserve =
                is_first_of_network && !is_at_address_max && state.active.len() < total_max;
            if victim.is_none() && !may_use_reserve {
                return None;
            }
        }

        if let Some(key) = victim {
            let grace_period = if state.evicted < total_max / 16 {
                self.grace_period
            } else {
                Duration::ZERO
            };
            let is_first_eviction = state.remove(key)?.evict(grace_period);
            if is_first_eviction {
                (self.count_eviction)();
            }
            state.evicted += 1;
        }

        state.last_number += 1;
        let key = Key {
            network,
            address,
            number: state.last_number,
        };
        state.active.insert(key, holder.clone());
        state.resize(key, |count| count + 1);

        let has_replaced_own =
            victim.is_some_and(|it| it.network == network && it.address == address);
        Some(NetworkPermit {
            limit: self.clone(),
            key,
            has_replaced_own,
        })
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

    /// The permits of an address, oldest first.
    fn permits_of(&self, network: u64, address: u64) -> Range<'_, Key, PermitHolder> {
        let key = |number| Key {
            network,
            address,
            number,
        };
        self.active.range(key(0)..=key(u64::MAX))
    }

    /// The permit of a larger network or address that gives way to a new one.
    /// Among those of the lowest priority, the newest goes first, so that older ones can finish.
    fn permit_of_larger(&self, network: u64, address: u64) -> Option<Key> {
        let ranking = &self.ranking;
        // A difference of one does not count, because the eviction would only swap the two sizes.
        // With the parent `ROOT`, the ranking compares networks. With a network as the parent, it
        // compares that network's addresses.
        let larger = |parent, own| {
            ranking
                .largest(parent)
                .filter(|it| ranking.size(parent, *it) > ranking.size(parent, own) + 1)
        };
        let (network, address) = match larger(ROOT, network) {
            Some(other) => (other, ranking.largest(other)?),
            None => (network, larger(network, address)?),
        };

        let newest = self.permits_of(network, address).rev().take(SEARCHED_MAX);
        let (key, _) = newest.min_by_key(|(_, holder)| holder.priority())?;
        Some(*key)
    }

    /// The permit that a new one of this address replaces.
    fn replaceable(&self, network: u64, address: u64) -> Option<Key> {
        if self.ranking.size(ROOT, network) == 0 {
            // The search begins at another place for each network, so it takes a
            // sample of all permits.
            let start = Key {
                network,
                address: 0,
                number: 0,
            };
            return choose_replaced(self.active.range(start..).chain(self.active.range(..start)));
        }

        // Protected permits live long, so the oldest ones can all be protected.
        let own = self.permits_of(network, address);
        choose_replaced(own.clone()).or_else(|| choose_replaced(own.rev()))
    }

    fn remove(&mut self, key: Key) -> Option<PermitHolder> {
        self.active
            .remove(&key)
            .inspect(|_| self.resize(key, |count| count - 1))
    }

    fn resize(
        &mut self,
        Key {
            network, address, ..
        }: Key,
        change: fn(usize) -> usize,
    ) {
        self.ranking.resize(ROOT, network, change);
        self.ranking.resize(network, address, change);
    }
}

/// Among the first of these permits, the oldest one of the lowest priority. Protected
/// ones do not count.
///
/// The newer half is spared. A new connection is idle at first, and would otherwise be the next
/// victim beside slow requests.
fn choose_replaced<'a>(permits: impl Iterator<Item = (&'a Key, &'a PermitHolder)>) -> Option<Key> {
    let searched = permits
        .take(SEARCHED_MAX)
        .map(|(key, holder)| (*key, holder.priority()));
    let mut candidates =
        Vec::from_iter(searched.filter(|(_, priority)| *priority < Priority::Protected));

    candidates.sort_unstable_by_key(|(key, _)| key.number);
    candidates.truncate(candidates.len().div_ceil(2));
    let (key, _) = candidates.iter().min_by_key(|(_, priority)| *priority)?;
    Some(*key)
}

impl NetworkPermit {
    /// Whether it has replaced a permit of its own address, because that address was at a limit.
    pub fn has_replaced_own(&self) -> bool {
        self.has_replaced_own
    }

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

    /// Completes with the grace period at the eviction, and with `None` when the holder and its
    /// permits are dropped before.
    pub fn evicted(&self) -> impl Future<Output = Option<Duration>> + use<> {
        let mut state = self.0.subscribe();
        async move {
            state
                .wait_for(|it| it.grace_period.is_some())
                .await
                .ok()?
                .grace_period
        }
    }

    /// Whether a permit was evicted.
    pub fn is_evicted(&self) -> bool {
        self.0.borrow().grace_period.is_some()
    }

    /// How much an eviction would harm it now.
    pub fn priority(&self) -> Priority {
        self.0.borrow().priority
    }

    /// Sets [`Self::priority`]. No task is woken.
    pub fn set_priority(&self, priority: Priority) {
        self.0.send_if_modified(|it| {
            it.priority = priority;
            false
        });
    }

    /// Runs work until the eviction.
    ///
    /// # Errors
    /// The holder was evicted before the work completed. The error is the grace period.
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

    /// A permit with a protected holder of its own.
    fn acquire(
        limit: &NetworkLimit,
        address: [u8; 4],
        max: usize,
    ) -> Option<(NetworkPermit, PermitHolder)> {
        let holder = PermitHolder::default();
        holder.set_priority(Priority::Protected);
        Some((
            limit.try_acquire(address.into(), &holder, max / 2, max)?,
            holder,
        ))
    }

    /// Each address in turn takes all permits that it gets. Returns the number that each has kept.
    fn kept(addresses: impl IntoIterator<Item = [u8; 4]>, total_max: usize) -> Vec<usize> {
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());
        let mut all = Vec::<Vec<_>>::new();
        for address in addresses {
            all.push(Vec::new());
            while let Some(permit) = acquire(&limit, address, total_max) {
                all.last_mut().unwrap().push(permit);
                for own in all.iter_mut() {
                    drop(own.pop_if(|(_, holder)| holder.is_evicted()));
                }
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
        assert_eq!(
            kept((0..14).map(|network| [10, 0, network, 1]), 1_024),
            [64; 14]
        );
        let flood = (0..250).map(|host| [10, 0, 0, host]);
        let users = kept(
            [[10, 0, 1, 1]]
                .into_iter()
                .chain(flood)
                .chain([[10, 0, 2, 1]]),
            1_024,
        );
        assert!(users[0].min(users[251]) >= 298, "{users:?}");
    }

    #[test]
    fn a_limit_without_a_reserve_evicts_too() {
        assert_eq!(kept((0..3).map(|network| [10, 0, network, 1]), 6), [2; 3]);
        assert_eq!(
            kept((0..7).map(|network| [10, 0, network, 1]), 6),
            [1, 1, 1, 1, 1, 1, 0]
        );
    }

    #[test]
    fn an_evicted_holder_gets_no_further_permit() {
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());
        let holder = PermitHolder::default();
        holder.evict(GRACE_PERIOD);
        assert!(
            limit
                .try_acquire([10, 0, 0, 1].into(), &holder, 8, 16)
                .is_none()
        );
    }

    #[test]
    fn the_only_permit_of_a_network_is_not_evicted_if_it_is_protected() {
        let mut expected = vec![1; 16];
        expected.push(0);
        assert_eq!(
            kept((0..17).map(|network| [10, 0, network, 1]), 16),
            expected
        );
    }

    #[test]
    fn idle_holders_go_first_and_evicted_ones_cannot_exceed_the_limit() {
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());
        let take = |network, count| {
            Vec::from_iter((0..count).map_while(|_| acquire(&limit, [10, 0, network, 1], 16)))
        };
        let largest = take(1, 8);
        let _other = take(2, 6);
        largest[0].1.set_priority(Priority::Idle);
        assert_eq!(take(3, 3).len(), 2);
        let grace_period = |index: usize| largest[index].1.evicted().now_or_never().flatten();
        assert_eq!(
            [0, 6, 7].map(grace_period),
            [Some(GRACE_PERIOD), None, Some(Duration::ZERO)]
        );
    }

    #[test]
    fn an_address_at_its_limit_replaces_its_oldest_idle_permit() {
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());
        let held = Vec::from_iter((0..32).map_while(|_| acquire(&limit, [10, 0, 0, 1], 64)));
        let evicted =
            || Vec::from_iter((0..held.len()).filter(|index| held[*index].1.is_evicted()));
        held[7].1.set_priority(Priority::Idle);
        held[20].1.set_priority(Priority::Idle);

        let _first = acquire(&limit, [10, 0, 0, 1], 64).unwrap();
        assert_eq!(evicted(), [7]);

        let _second = acquire(&limit, [10, 0, 0, 1], 64).unwrap();
        assert!(acquire(&limit, [10, 0, 0, 1], 64).is_none());
        assert_eq!(evicted(), [7, 20]);
    }

    /// Fills an address with permits of these priorities, oldest first. Returns the index of the
    /// one that a further permit replaces.
    fn replaced(limit: &NetworkLimit, priorities: &[Priority]) -> Option<usize> {
        let acquire = || acquire(limit, [10, 0, 0, 1], 2 * priorities.len());
        let held = Vec::from_iter(priorities.iter().map(|_| acquire().unwrap()));
        for ((permit, holder), priority) in held.iter().zip(priorities) {
            assert!(!permit.has_replaced_own());
            holder.set_priority(*priority);
        }

        assert!(acquire()?.0.has_replaced_own());
        held.iter().position(|(_, holder)| holder.is_evicted())
    }

    #[test]
    fn an_address_replaces_idle_and_then_anonymous_permits_but_spares_the_newer_half() {
        use Priority::{Anonymous, Idle, Protected};
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());

        assert_eq!(
            replaced(&limit, &[Protected, Anonymous, Idle, Anonymous, Idle]),
            Some(2)
        );
        assert_eq!(
            replaced(&limit, &[Protected, Anonymous, Anonymous, Idle, Idle]),
            Some(1)
        );
        assert_eq!(replaced(&limit, &[Protected; 4]), None);

        let behind_logins = [vec![Protected; 2 * SEARCHED_MAX], vec![Idle; 2]].concat();
        assert_eq!(replaced(&limit, &behind_logins), Some(2 * SEARCHED_MAX));

        assert_eq!(
            replaced(&NetworkLimit::of_memory(|| ()), &[Anonymous; 4]),
            None
        );
    }

    #[test]
    fn anonymous_permits_of_many_networks_do_not_keep_a_further_network_out() {
        let limit = NetworkLimit::of_connections(GRACE_PERIOD, || ());
        let user = acquire(&limit, [10, 1, 0, 1], 16).unwrap();
        let mut strangers = std::collections::VecDeque::new();

        for network in 0..100 {
            let stranger = acquire(&limit, [10, 0, network, 1], 16).unwrap();
            stranger.1.set_priority(Priority::Anonymous);
            strangers.push_back(stranger);
            strangers.pop_front_if(|(_, oldest)| oldest.is_evicted());
        }

        assert_eq!(limit.count(), 14);
        assert!(!user.1.is_evicted());
    }
}
