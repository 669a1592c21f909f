//! Limits before login: connections of each address, and failed logins.
//!
//! An IPv6 network of 64 bits counts as one address, because one customer usually has all of it. An attempt counts when
//! it starts, so that parallel attempts cannot exceed the limit; a successful one is subtracted again. An address is
//! familiar to an account that has logged in from there lately. Attempts from other addresses cannot use up the limit
//! of a familiar one.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::clock;
use muster_proto::options::Limits;
use muster_proto::site::SiteId;
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;

use super::admission::LoginPermit;
use super::{KeyedSemaphore, NetworkLimit, NetworkPermit, Permit, PermitHolder};
use crate::runtime::metrics;

/// The time for which a failure counts.
const WINDOW: Duration = Duration::from_secs(60);
/// The time for which a new account counts.
const REGISTRATION_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);
/// How often the log names an address with too many connections.
const LOG_RATE: Rate = Rate { tokens: 1, period: WINDOW };
/// The maximum delay of an attempt after too many failures from its address.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// The number of addresses and of accounts that are remembered.
const ENTRIES_MAX: usize = 100_000;
/// All clients of a branch together can fail as often as this number of addresses.
const ADDRESSES_PER_BRANCH: u64 = 50;
/// The number of connections without a session that one other site can relay to this node.
const RELAYED_CONNECTIONS_MAX: usize = 10_000;

/// The origin of a login. A branch can invent addresses, so the addresses that it names have counters of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LoginSource {
    address: IpAddr,
    branch: Option<SiteId>,
}

impl LoginSource {
    /// A client at this address. `site` is the other site that has named the address, if any.
    pub fn new(address: IpAddr, site: Option<SiteId>) -> Self {
        Self { address: network(address), branch: site.filter(|site| *site != SiteId::PRIMARY) }
    }
}

impl From<IpAddr> for LoginSource {
    fn from(address: IpAddr) -> Self {
        Self::new(address, None)
    }
}

/// The permit of a connection without a session.
enum PendingPermit {
    Direct { _permit: NetworkPermit, holder: PermitHolder },
    Relayed { _permit: Permit<SiteId> },
}

/// The counters.
pub struct RateLimits {
    limits: Mutex<Limits>,
    /// Connections without a session, by network.
    connections: NetworkLimit,
    /// Relayed connections without a session, by site.
    relayed: KeyedSemaphore<SiteId>,
    connects: Mutex<HashMap<IpAddr, AddressConnections>>,
    attempts: Mutex<Attempts>,
    /// The counted attempts that have no result yet. A connection has one at most.
    pub(crate) undecided: KeyedSemaphore<(LoginSource, BareJid)>,
}

/// The new connections of an address.
#[derive(Default)]
struct AddressConnections {
    accepted: TokenBucket,
    logged: TokenBucket,
}

#[derive(Default)]
struct Attempts {
    /// The remaining attempts of each address and account.
    left: HashMap<AttemptKey, TokenBucket>,
    /// The time of the last attempt to log in.
    last_at: Duration,
    known: KnownAddresses,
}

/// The key by which failed logins are counted.
#[derive(Clone, PartialEq, Eq, Hash)]
enum AttemptKey {
    /// All attempts from an address.
    Address(LoginSource),
    /// Attempts through a branch from unfamiliar addresses.
    Branch(SiteId),
    /// Attempts to an account from an address.
    Pair(LoginSource, BareJid),
    /// Attempts to an account from unfamiliar addresses.
    UnfamiliarAddresses(BareJid),
    /// New accounts from an address.
    Registrations(IpAddr),
}

/// Accounts with the addresses from which they have logged in. When the new set is full, it replaces the old one.
#[derive(Default)]
struct KnownAddresses {
    new: HashSet<(LoginSource, BareJid)>,
    old: HashSet<(LoginSource, BareJid)>,
}

/// Too many attempts have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyFailures;

/// An accepted connection. It counts for its address until it has a session or is dropped.
pub struct Admission {
    /// The address.
    pub address: IpAddr,
    /// Boxed, so that a connection with a session keeps only a pointer.
    permit: Option<Box<PendingPermit>>,
    /// Set from the turn of the connection in the admission queue until the end of its login.
    pub login: Option<Box<LoginPermit>>,
}

impl Admission {
    /// A connection to which no limit of its address applies.
    pub fn unlimited(address: IpAddr) -> Self {
        Self { address, permit: None, login: None }
    }

    fn limited(address: IpAddr, permit: PendingPermit) -> Self {
        Self { address, permit: Some(Box::new(permit)), login: None }
    }

    /// Set while another connection can evict this one, which is until it has a session.
    pub(crate) fn evictable(&self) -> Option<&PermitHolder> {
        match self.permit.as_deref()? {
            PendingPermit::Direct { holder, .. } => Some(holder),
            PendingPermit::Relayed { .. } => None,
        }
    }

    /// Releases the permit. From now on the limits of the account apply.
    pub fn release_permit(&mut self) {
        self.permit = None;
    }
}

impl KnownAddresses {
    fn add(&mut self, pair: (LoginSource, BareJid)) {
        if self.new.len() >= ENTRIES_MAX / 2 {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(pair);
    }

    fn has(&self, pair: &(LoginSource, BareJid)) -> bool {
        self.new.contains(pair) || self.old.contains(pair)
    }
}

/// The network that counts as one address: an IPv4 address, or an IPv6 network of 64 bits.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

impl RateLimits {
    /// Empty counters.
    pub fn new(limits: Limits) -> Self {
        Self {
            connections: NetworkLimit::new(Duration::ZERO, metrics::connection_evicted),
            relayed: KeyedSemaphore::new(usize::MAX, RELAYED_CONNECTIONS_MAX),
            connects: Mutex::default(),
            attempts: Mutex::default(),
            undecided: KeyedSemaphore::new(usize::MAX, usize::MAX),
            limits: Mutex::new(limits),
        }
    }

    /// Changes the limits for each address and account. The counters stay.
    pub(crate) fn set_limits(&self, limits: &Limits) {
        self.limits.lock().clone_from(limits);
    }

    /// Counts a new connection of an address, while the node has room for `free` more.
    /// Returns the time for which it must wait. `None` refuses the connection.
    pub fn admit(&self, address: IpAddr, free: usize) -> Option<(Admission, Duration)> {
        self.admit_at(address, free, clock::now())
    }

    /// Counts a connection that a site relays. That site has applied the limits of the address. `None` refuses the connection.
    pub fn admit_relayed(&self, address: IpAddr, site: SiteId) -> Option<Admission> {
        Some(Admission::limited(address, PendingPermit::Relayed { _permit: self.relayed.try_acquire(site)? }))
    }

    fn admit_at(&self, address: IpAddr, free: usize, now: Duration) -> Option<(Admission, Duration)> {
        let mut all = self.connects.lock();
        // The map grows only if its entries are still needed.
        if all.len() == all.capacity() {
            all.retain(|_, connects| !connects.accepted.is_full(now) || !connects.logged.is_full(now));
            let needed = all.len();
            all.reserve(needed);
        }
        let connects = all.entry(network(address)).or_default();
        let address_max = self.limits.lock().connections_per_address_max;
        let (total_max, holder) = (free.saturating_add(self.connections.count()), PermitHolder::default());
        let Some(permit) = self.connections.try_acquire((address, &holder), address_max, total_max) else {
            if connects.logged.take(1, &LOG_RATE, now) {
                tracing::info!(peer = %address, "an address has too many connections without a session; more are closed");
            }
            return None;
        };
        let tokens = u64::from(self.limits.lock().connections_per_address_per_second_max) * 2;
        let wait = connects.accepted.reserve(1, &Rate { tokens, period: Duration::from_secs(2) }, now);
        Some((Admission::limited(address, PendingPermit::Direct { _permit: permit, holder }), wait))
    }

    fn rate(&self, attempt_key: &AttemptKey) -> Rate {
        let tokens = match attempt_key {
            AttemptKey::Address(_) => self.limits.lock().failures_per_address_max,
            AttemptKey::Pair(..) => self.limits.lock().failures_per_account_max,
            AttemptKey::UnfamiliarAddresses(_) => self.limits.lock().failures_from_new_addresses_max,
            AttemptKey::Branch(_) => {
                let tokens = u64::from(self.limits.lock().failures_per_address_max) * ADDRESSES_PER_BRANCH;
                return Rate { tokens, period: WINDOW };
            }
            AttemptKey::Registrations(_) => {
                let tokens = self.limits.lock().registrations_per_address_max.into();
                return Rate { tokens, period: REGISTRATION_WINDOW };
            }
        };
        Rate { tokens: tokens.into(), period: WINDOW }
    }

    /// Counts an attempt to log in as a failure. Returns the delay before it is checked.
    ///
    /// # Errors
    /// Too many attempts have failed, so this one must not be checked.
    pub fn attempt(
        &self,
        source: impl Into<LoginSource>,
        account: Option<&BareJid>,
    ) -> Result<Duration, TooManyFailures> {
        self.attempt_at(source, account, clock::now())
    }

    fn attempt_at(
        &self,
        source: impl Into<LoginSource>,
        account: Option<&BareJid>,
        now: Duration,
    ) -> Result<Duration, TooManyFailures> {
        let mut attempts = self.attempts.lock();
        attempts.make_room(now);
        attempts.last_at = now;
        let attempt_keys = attempts.attempt_keys(source.into(), account);
        let mut longest = Duration::ZERO;
        for attempt_key in &attempt_keys {
            let left = attempts.left.get(attempt_key).copied().unwrap_or_default();
            let wait = left.wait_time(1, &self.rate(attempt_key), now);
            let wait_max = if matches!(attempt_key, AttemptKey::Address(_) | AttemptKey::Branch(_)) {
                WAIT_MAX
            } else {
                Duration::ZERO
            };
            if wait > wait_max {
                return Err(TooManyFailures);
            }
            longest = longest.max(wait);
        }
        for attempt_key in attempt_keys {
            let rate = self.rate(&attempt_key);
            attempts.left.entry(attempt_key).or_default().charge(1, &rate, now);
        }
        Ok(longest)
    }

    /// The attempt was successful or not a guess: subtracts it again, and removes the counters without failures.
    pub fn refund(&self, source: impl Into<LoginSource>, account: Option<&BareJid>) {
        let mut attempts = self.attempts.lock();
        let last_at = attempts.last_at;
        for attempt_key in attempts.attempt_keys(source.into(), account) {
            let rate = self.rate(&attempt_key);
            if let Some(left) = attempts.left.get_mut(&attempt_key) {
                left.refund(1, &rate);
                if left.is_full(last_at) {
                    attempts.left.remove(&attempt_key);
                }
            }
        }
    }

    /// Counts a new account. Returns whether the address can have another one today.
    pub fn register(&self, address: IpAddr) -> bool {
        self.register_at(address, clock::now())
    }

    fn register_at(&self, address: IpAddr, now: Duration) -> bool {
        let registrations = AttemptKey::Registrations(network(address));
        let mut attempts = self.attempts.lock();
        attempts.make_room(now);
        let rate = self.rate(&registrations);
        rate.tokens > 0 && attempts.left.entry(registrations).or_default().take(1, &rate, now)
    }

    /// Refunds a registration that has failed.
    pub fn refund_registration(&self, address: IpAddr) {
        let registrations = AttemptKey::Registrations(network(address));
        let rate = self.rate(&registrations);
        if let Some(left) = self.attempts.lock().left.get_mut(&registrations) {
            left.refund(1, &rate);
        }
    }

    /// An account has logged in from this address, which becomes familiar.
    pub fn succeeded(&self, source: impl Into<LoginSource>, account: &BareJid) {
        let source = source.into();
        self.refund(source, Some(account));
        self.attempts.lock().known.add((source, account.clone()));
    }
}

impl Attempts {
    /// All counters that an attempt belongs to.
    fn attempt_keys(&self, source: LoginSource, account: Option<&BareJid>) -> Vec<AttemptKey> {
        let shared = [AttemptKey::Address(source)].into_iter().chain(source.branch.map(AttemptKey::Branch));
        let Some(account) = account else { return shared.collect() };
        let pair = AttemptKey::Pair(source, account.clone());
        match self.known.has(&(source, account.clone())) {
            true => vec![pair],
            false => shared.chain([pair, AttemptKey::UnfamiliarAddresses(account.clone())]).collect(),
        }
    }

    /// Removes entries without failures. If that is not enough, removes those with the fewest failures.
    fn make_room(&mut self, now: Duration) {
        for more in [Duration::ZERO, WINDOW / 2, WINDOW * 2] {
            if self.left.len() < ENTRIES_MAX {
                return;
            }
            self.left.retain(|_, left| !left.is_full(now + more));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));
    const NOW: Duration = Duration::from_secs(1_000);

    fn account(name: &str) -> BareJid {
        BareJid::new(&format!("{name}@capulet.lit")).unwrap()
    }

    /// The number of these attempts that are checked without a delay.
    fn judged(limits: &RateLimits, address: IpAddr, account: &BareJid, attempts: usize) -> usize {
        let at_once = |_: &usize| limits.attempt_at(address, Some(account), NOW) == Ok(Duration::ZERO);
        (0..attempts).filter(at_once).count()
    }

    #[test]
    fn a_successful_login_leaves_only_the_counters_of_earlier_failures() {
        for (failures, counters) in [(0, 0), (1, 3)] {
            let (limits, juliet) = (RateLimits::new(Limits::default()), account("juliet"));
            assert_eq!(judged(&limits, HOME, &juliet, failures + 1), failures + 1);
            limits.succeeded(HOME, &juliet);
            assert_eq!(limits.attempts.lock().left.len(), counters);
        }
    }

    #[test]
    fn the_connections_of_an_address_are_limited_and_released_once() {
        let limits = RateLimits::new(Limits { connections_per_address_max: 2, ..Limits::default() });
        let first = limits.admit(HOME, usize::MAX).unwrap();
        let _second = limits.admit(HOME, usize::MAX).unwrap();
        assert!(limits.admit(HOME, usize::MAX).is_none());
        drop(first);
        let mut third = limits.admit(HOME, usize::MAX).unwrap().0;
        assert!(limits.admit(HOME, usize::MAX).is_none());
        third.release_permit();
        let _fourth = limits.admit(HOME, usize::MAX).unwrap();
        drop(third);
        assert!(limits.admit(HOME, usize::MAX).is_none(), "each connection is subtracted once");
    }

    #[test]
    fn an_address_registers_so_many_accounts_in_a_day() {
        let limits = RateLimits::new(Limits { registrations_per_address_max: 3, ..Limits::default() });
        let registered = |at: Duration| (0..5).filter(|_| limits.register_at(HOME, at)).count();
        assert_eq!(registered(NOW), 3);
        limits.refund_registration(HOME);
        assert_eq!(registered(NOW), 1, "a failed one does not count");
        assert!(limits.register_at(IpAddr::from([192, 0, 2, 10]), NOW));
        assert_eq!(registered(NOW + REGISTRATION_WINDOW), 3);
        assert_eq!(judged(&limits, HOME, &account("juliet"), 1), 1, "log-ins are not concerned");
    }

    #[test]
    fn only_addresses_above_their_rate_are_delayed() {
        let limits =
            RateLimits::new(Limits { connections_per_address_per_second_max: 10, ..Limits::default() });
        let waits: Vec<_> = (0..40).map(|_| limits.admit_at(HOME, usize::MAX, NOW).unwrap().1).collect();
        assert!(waits[..20].iter().all(Duration::is_zero));
        // Closing connections does not help: these were all closed at once.
        assert!(waits[39] > Duration::from_secs(1) && waits[39] <= Duration::from_secs(2), "{:?}", waits[39]);
        assert_eq!(limits.admit(IpAddr::from([192, 0, 2, 10]), usize::MAX).unwrap().1, Duration::ZERO);
    }

    #[test]
    fn an_ipv6_network_of_64_bits_is_one_address() {
        let limits = RateLimits::new(Limits { connections_per_address_max: 2, ..Limits::default() });
        let admit = |address: &str| limits.admit(address.parse().unwrap(), usize::MAX);
        let _two = (admit("2001:db8::1").unwrap(), admit("2001:db8::2:3:4:5").unwrap());
        assert!(admit("2001:db8::ffff").is_none());
        assert!(admit("2001:db8:0:1::1").is_some());
        let _mapped = (admit("::ffff:192.0.2.9").unwrap(), admit("192.0.2.9").unwrap());
        assert!(admit("::ffff:192.0.2.9").is_none());
        assert!(admit("::ffff:192.0.2.10").is_some());
    }

    #[test]
    fn attempts_count_when_they_start_and_success_gives_them_back() {
        let limits = RateLimits::new(Limits::default());
        let juliet = account("juliet");
        assert_eq!(judged(&limits, HOME, &juliet, 300), 10);
        let limits = RateLimits::new(Limits::default());
        for _ in 0..100 {
            assert_eq!(judged(&limits, HOME, &juliet, 1), 1);
            limits.succeeded(HOME, &juliet);
        }
    }

    #[test]
    fn guesses_from_many_addresses_do_not_lock_out_familiar_ones() {
        let limits = RateLimits::new(Limits::default());
        let juliet = account("juliet");
        assert_eq!(judged(&limits, HOME, &juliet, 1), 1);
        limits.succeeded(HOME, &juliet);
        let strangers = (0..100).map(|host| IpAddr::from([198, 51, 100, host]));
        assert_eq!(strangers.map(|address| judged(&limits, address, &juliet, 3)).sum::<usize>(), 20);
        assert_eq!(judged(&limits, HOME, &juliet, 1), 1);
    }

    #[test]
    fn guessing_does_not_lock_out_familiar_users_of_the_same_address() {
        let limits = RateLimits::new(Limits::default());
        let juliet = account("juliet");
        assert_eq!(judged(&limits, HOME, &juliet, 1), 1);
        limits.succeeded(HOME, &juliet);
        let all = (0..100).map(|number| limits.attempt_at(HOME, Some(&account(&format!("n{number}"))), NOW));
        let all: Vec<_> = all.collect();
        assert_eq!(all.iter().filter(|attempt| **attempt == Ok(Duration::ZERO)).count(), 60);
        assert_eq!(all.iter().filter(|attempt| attempt.is_err()).count(), 32);
        assert_eq!(limits.attempt_at(HOME, Some(&juliet), NOW), Ok(Duration::ZERO));
        // A new client of the same network waits a little.
        let later = NOW + Duration::from_secs(1);
        let nurse = limits.attempt_at(HOME, Some(&account("nurse")), later).unwrap();
        assert!(nurse > Duration::ZERO && nurse <= WAIT_MAX);
    }

    #[test]
    fn a_branch_that_invents_addresses_has_finite_guesses_and_connections() {
        let limits = RateLimits::new(Limits::default());
        let address = |number: u32| IpAddr::from(number.to_be_bytes());
        let guess = |site, number, name: &str| {
            let source = LoginSource::new(address(number), Some(SiteId(site)));
            limits.attempt_at(source, Some(&account(name)), NOW) == Ok(Duration::ZERO)
        };
        assert_eq!((0..4_000).filter(|number| guess(1, *number, &format!("n{number}"))).count(), 3_000);
        assert_eq!((0..100).filter(|number| guess(2, *number, "juliet")).count(), 20);
        let open =
            Vec::from_iter((0..11_000).filter_map(|number| limits.admit_relayed(address(number), SiteId(1))));
        assert_eq!(open.len(), RELAYED_CONNECTIONS_MAX);
        assert!(limits.admit_relayed(HOME, SiteId(2)).is_some());
    }

    #[test]
    fn a_branch_cannot_use_up_the_attempts_of_a_familiar_address() {
        let (limits, juliet) = (RateLimits::new(Limits::default()), account("juliet"));
        limits.succeeded(HOME, &juliet);
        while limits.attempt_at(LoginSource::new(HOME, Some(SiteId(1))), Some(&juliet), NOW).is_ok() {}
        assert_eq!(judged(&limits, HOME, &juliet, 1), 1);
    }
}
