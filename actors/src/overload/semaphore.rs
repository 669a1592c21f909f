//! Semaphores with a second limit for each key, so that one address or domain
//! cannot take all permits.
//!
//! A `ShareKey` is a pair of hashes: a domain, and an account or a client's network within it.
//! `Shares` counts the permits of both, and derives their limits from what the others hold.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::shares::{ShareKey, Shares};

/// Limits the permits in total and for each key. It has no queue. Clones share the permits.
#[derive(Clone)]
pub struct KeyedSemaphore<K>(Arc<Mutex<Counts<K>>>);

struct Counts<K> {
    available: usize,
    per_key_max: usize,
    /// Has no entry for a key without permits.
    held: HashMap<K, usize>,
}

/// One permit of a [`KeyedSemaphore`]. Dropping it releases it.
pub struct Permit<K: Eq + Hash> {
    semaphore: KeyedSemaphore<K>,
    key: K,
}

impl<K: Clone + Eq + Hash> KeyedSemaphore<K> {
    /// A semaphore with these limits.
    pub fn new(total_max: usize, per_key_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Counts {
            available: total_max,
            per_key_max,
            held: HashMap::new(),
        })))
    }

    /// Whether this key has a permit.
    pub fn is_held(&self, key: &K) -> bool {
        self.0.lock().held.contains_key(key)
    }

    /// A permit for this key. `None`: the key or the semaphore is at its limit.
    pub fn try_acquire(&self, key: K) -> Option<Permit<K>> {
        let mut counts = self.0.lock();
        let held = counts.held.get(&key).copied().unwrap_or_default();
        if counts.available == 0 || held >= counts.per_key_max {
            return None;
        }

        counts.available -= 1;
        counts.held.insert(key.clone(), held + 1);
        Some(Permit {
            semaphore: self.clone(),
            key,
        })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut counts = self.semaphore.0.lock();
        counts.available += 1;
        match counts.held.get_mut(&self.key) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(counts.held.remove(&self.key)),
        }
    }
}

/// Divides permits by [`Shares`]. A free permit goes to the waiting domain that holds the fewest,
/// whose accounts take turns.
pub struct FairSemaphore(Arc<Mutex<Pool>>);

#[derive(Default)]
struct Pool {
    shares: Shares,
    max: usize,
    /// A fixed limit that replaces those of `shares`.
    per_domain_max: Option<usize>,
    /// The requests of each account, oldest first. No queue is empty.
    waiting: BTreeMap<ShareKey, VecDeque<oneshot::Sender<FairPermit>>>,
    /// The number of requests in `waiting`, including cancelled ones.
    waiting_count: usize,
    /// The keys of `waiting` for each domain, in the order in which they get permits.
    order: BTreeMap<u64, VecDeque<ShareKey>>,
}

/// One permit of a [`FairSemaphore`]. Dropping it releases it.
pub struct FairPermit {
    pool: Arc<Mutex<Pool>>,
    key: ShareKey,
}

impl FairSemaphore {
    /// A semaphore with the limits of [`Shares`].
    pub fn shared(max: usize) -> Self {
        Self(Arc::new(Mutex::new(Pool {
            max,
            ..Pool::default()
        })))
    }

    /// A semaphore for few permits, with a fixed limit for each domain. One account can use
    /// all of that limit.
    pub fn new(max: usize, per_domain_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Pool {
            max,
            per_domain_max: Some(per_domain_max),
            ..Pool::default()
        })))
    }

    /// Waits for a permit. The caller must limit the number of requests that wait.
    pub fn acquire(&self, key: ShareKey) -> impl Future<Output = FairPermit> + Send + use<> {
        let permit = self.acquire_bounded(key, usize::MAX);
        async move {
            permit
                .await
                .expect("an unbounded queue keeps each open request")
        }
    }

    /// Waits for a permit among at most `waiting_max` requests. All requests of a semaphore must
    /// have the same bound.
    ///
    /// `None`: the queue was full, and this was the newest request of the key with
    /// the most requests.
    pub fn acquire_bounded(
        &self,
        key: ShareKey,
        waiting_max: usize,
    ) -> impl Future<Output = Option<FairPermit>> + Send + use<> {
        let shared = self.0.clone();
        async move {
            let (sender, permit) = oneshot::channel();
            shared.lock().push(key, sender);
            grant(&shared, key.domain);
            shared.lock().evict_if_over(waiting_max, key);

            permit.await.ok()
        }
    }

    /// A permit, if the account is within its limits.
    pub fn try_acquire(&self, key: ShareKey) -> Option<FairPermit> {
        let mut pool = self.0.lock();
        if !pool.admits(key) {
            return None;
        }

        pool.shares.add(key, 1);
        Some(FairPermit {
            pool: self.0.clone(),
            key,
        })
    }
}

impl Pool {
    /// The permits of a domain. `None`: it is at its limit.
    fn held_below_limit(&self, key: ShareKey) -> Option<usize> {
        // `limits` and `held` each return two numbers: that of the domain, and that of the account.
        let limit = self
            .per_domain_max
            .unwrap_or_else(|| self.shares.limits(key, self.max)[0]);
        let [held, _] = self.shares.held(key);
        (held < limit && self.shares.total < self.max).then_some(held)
    }

    fn admits(&self, key: ShareKey) -> bool {
        self.held_below_limit(key).is_some()
            && (self.per_domain_max.is_some() || self.shares.admits(key, self.max))
    }

    fn push(&mut self, key: ShareKey, request: oneshot::Sender<FairPermit>) {
        if !self.waiting.contains_key(&key) {
            self.order.entry(key.domain).or_default().push_back(key);
        }
        self.waiting.entry(key).or_default().push_back(request);
        self.waiting_count += 1;
    }

    /// Removes one request of the longest queue if too many wait. Among equal queues, that
    /// of `latest` loses.
    fn evict_if_over(&mut self, waiting_max: usize, latest: ShareKey) {
        if self.waiting_count <= waiting_max {
            return;
        }

        let longest = self
            .waiting
            .iter_mut()
            .max_by_key(|(key, requests)| (requests.len(), **key == latest));
        let Some((&key, requests)) = longest else {
            return;
        };

        // If the oldest request is cancelled, no open one has to be refused.
        if requests[0].is_closed() {
            requests.pop_front();
        } else {
            requests.pop_back();
        }
        self.waiting_count -= 1;

        if requests.is_empty() {
            self.waiting.remove(&key);
            let mut keys = self.order.remove(&key.domain).unwrap_or_default();
            keys.retain(|other| *other != key);
            if !keys.is_empty() {
                self.order.insert(key.domain, keys);
            }
        }
    }

    /// Removes the request that gets the next permit. Among equal domains, the one after
    /// `changed` is first.
    fn pop(&mut self, changed: u64) -> Option<(ShareKey, oneshot::Sender<FairPermit>)> {
        // Without a total limit, a change concerns no other domain.
        let domains = self.order.range(if self.max == usize::MAX {
            changed..=changed
        } else {
            0..=u64::MAX
        });
        // The domain with the fewest permits wins. A domain at its limit is skipped. Within a
        // domain, the first account that is below its own limit wins.
        let candidates = domains.filter_map(|(domain, keys)| {
            let rank = (self.held_below_limit(keys[0])?, *domain <= changed);
            Some((
                rank,
                *domain,
                keys.iter().position(|key| self.admits(*key))?,
            ))
        });

        let (_, domain, position) = candidates.min()?;
        let mut keys = self.order.remove(&domain)?;
        let (key, mut requests) = self.waiting.remove_entry(&keys.remove(position)?)?;
        debug_assert!(!requests.is_empty(), "no queue is empty");

        // Otherwise a key whose requests time out would lose its place for each of them.
        while requests.len() > 1 && requests[0].is_closed() {
            requests.pop_front();
            self.waiting_count -= 1;
        }
        let request = requests.pop_front()?;
        self.waiting_count -= 1;

        if !requests.is_empty() {
            keys.push_back(key);
            self.waiting.insert(key, requests);
        }

        if !keys.is_empty() {
            self.order.insert(domain, keys);
        }
        Some((key, request))
    }
}

/// Gives free permits to waiting requests, after a change in this domain.
fn grant(shared: &Arc<Mutex<Pool>>, changed: u64) {
    loop {
        let mut pool = shared.lock();
        let Some((key, request)) = pool.pop(changed) else {
            return;
        };
        if !request.is_closed() {
            pool.shares.add(key, 1);
            // A request can still be cancelled, and its permit then needs the lock.
            drop(pool);
            _ = request.send(FairPermit {
                pool: shared.clone(),
                key,
            });
        }
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let domain = self.key.domain;
        self.pool.lock().shares.add(self.key, -1);
        grant(&self.pool, domain);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn acquire_all(semaphore: &KeyedSemaphore<u8>, key: u8) -> Vec<Permit<u8>> {
        std::iter::from_fn(|| semaphore.try_acquire(key)).collect()
    }

    #[test]
    fn each_key_and_the_total_are_limited() {
        let semaphore = KeyedSemaphore::new(10, 4);
        let permits = [1, 2, 3, 4].map(|key| acquire_all(&semaphore, key));
        assert_eq!(permits.each_ref().map(Vec::len), [4, 4, 2, 0]);
        drop(permits);
        assert_eq!(acquire_all(&semaphore, 4).len(), 4);
        assert!(semaphore.0.lock().held.is_empty());
    }

    #[test]
    fn greedy_accounts_leave_permits_for_their_domain_and_a_greedy_domain_for_others() {
        let semaphore = FairSemaphore::shared(512);
        let take = |key| Vec::from_iter(std::iter::from_fn(|| semaphore.try_acquire(key)));
        let mut held =
            Vec::from_iter((0..500).map(|account| take(ShareKey { domain: 1, account })));
        assert_eq!(
            [0, 1, 90, 499].map(|account| held[account].len()),
            [96, 48, 2, 0]
        );
        assert_eq!(
            take(ShareKey {
                domain: 2,
                account: 0
            })
            .len(),
            24
        );

        // The first account is over its share, the second cancels, and the others take turns.
        let mut waiting = Vec::from([0, 600, 601, 601, 602].map(|it| {
            semaphore
                .acquire(ShareKey {
                    domain: 1,
                    account: it,
                })
                .boxed()
        }));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        drop(waiting.remove(1));
        held[0].truncate(94);
        let granted = Vec::from_iter(waiting.iter_mut().map(|it| it.now_or_never()));
        assert_eq!(
            Vec::from_iter(granted.iter().map(Option::is_some)),
            [false, true, false, true]
        );
        drop((granted, waiting, held));
        let pool = semaphore.0.lock();
        assert_eq!(
            (pool.shares.total, pool.waiting.len(), pool.order.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn a_full_queue_refuses_the_newest_request_of_the_key_with_the_most() {
        let semaphore = FairSemaphore::new(1, 1);
        let held = semaphore
            .try_acquire(ShareKey {
                domain: 1,
                account: 0,
            })
            .unwrap();

        let mut waiting = [1, 1, 2, 3, 4].map(|it| {
            semaphore
                .acquire_bounded(
                    ShareKey {
                        domain: 1,
                        account: it,
                    },
                    3,
                )
                .boxed()
        });
        assert!(
            waiting[..4]
                .iter_mut()
                .all(|it| it.now_or_never().is_none())
        );
        assert!(matches!((&mut waiting[1]).now_or_never(), Some(None)));
        assert!(
            matches!((&mut waiting[4]).now_or_never(), Some(None)),
            "all keys have one request"
        );

        drop(held);
        for index in [0, 2, 3] {
            assert!(
                matches!((&mut waiting[index]).now_or_never(), Some(Some(_))),
                "{index}"
            );
        }
        let pool = semaphore.0.lock();
        assert_eq!(
            (pool.waiting_count, pool.waiting.len(), pool.order.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn a_cancelled_request_does_not_use_the_turn_of_its_key() {
        let semaphore = FairSemaphore::new(1, 1);
        let held = semaphore
            .try_acquire(ShareKey {
                domain: 1,
                account: 0,
            })
            .unwrap();
        let mut waiting = Vec::from([1, 1, 2].map(|it| {
            semaphore
                .acquire(ShareKey {
                    domain: 1,
                    account: it,
                })
                .boxed()
        }));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));

        drop(waiting.remove(0));
        drop(held);

        assert!((&mut waiting[0]).now_or_never().is_some());
    }

    #[test]
    fn a_domain_with_a_backlog_takes_neither_all_permits_nor_all_turns() {
        let semaphore = FairSemaphore::new(2, 1);
        let first = semaphore.acquire("a".into()).now_or_never().unwrap();
        let mut backlog = [(); 9].map(|()| semaphore.acquire("a".into()).boxed());
        assert!(backlog.iter_mut().all(|wait| wait.now_or_never().is_none()));
        let _second = semaphore.acquire("b".into()).now_or_never().unwrap();
        let mut late = semaphore.acquire("c".into()).boxed();
        assert!((&mut late).now_or_never().is_none());
        drop(first);
        assert!(backlog.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert!(late.now_or_never().is_some() && (&mut backlog[0]).now_or_never().is_some());
    }
}
