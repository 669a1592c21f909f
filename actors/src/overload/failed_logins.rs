//! The limits for failed logins. Each node counts for itself.
//!
//! An [`Attempt`] reserves a token of each of its counters, so parallel guesses cannot exceed a
//! limit. Only a failure takes the tokens. So an attempt that succeeds, waits or is refused leaves
//! no debt, and each counter is full a minute after its last failure.
//!
//! | attempt | counters |
//! |---|---|
//! | from an address that is *familiar*, because the account has logged in from there | that account at that address |
//! | from another address | also the address, and the account at all unfamiliar addresses |
//!
//! Other users need those two shared counters too. So the more often a device has failed, the more
//! tokens it must leave in them.
//!
//! A *device* is one address together with one secret. A [branch](muster_proto::site::trust) can
//! relay logins and names their addresses itself, and so does a program that checks passwords.
//! Familiar addresses are also stored, so that all nodes know them. A new login key invalidates
//! them, in the store and in memory.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{clock, hash64};
use muster_proto::secret::LiveSecret;
use muster_proto::site::SiteId;
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::address_limits::{AddressLimit, AddressLimits, network};
use crate::runtime::metrics::count_dropped;

// queue: Addresses of logins that wait for the store | {ENTRIES_MAX} | FIFO | – | The address is dropped and counted. Other nodes learn it after the next login.

/// The time in which an empty counter becomes full.
const WINDOW: Duration = Duration::from_secs(60);
/// The failures of a device are forgotten after this time without one.
const FAILURES_KEPT_FOR: Duration = Duration::from_secs(3_600);
/// After this number of failures, a device must leave half of each shared counter. Before, it
/// leaves proportionally less.
const FAILURES_FOR_HALF: u64 = 8;
/// The number of counters, of familiar addresses in memory, and of those that wait for the store.
const ENTRIES_MAX: usize = 100_000;
/// All clients of a [`Relay`] together can fail as often as this number of addresses.
const ADDRESSES_PER_RELAY: u64 = 50;
/// A further login from a familiar address renews its stored record after this time.
const RENEW_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// The origin of a login. A branch or a program can invent addresses, so the addresses that it
/// names have counters of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LoginSource {
    address: IpAddr,
    relay: Option<Relay>,
}

/// A party that passes on the attempts of its own clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Relay {
    Branch(SiteId),
    /// A caller of the API, by the hash of its name.
    Program(u64),
}

impl LoginSource {
    /// A client at this address. `site` is the other site that has named the address, if any.
    pub fn new(address: IpAddr, site: Option<SiteId>) -> Self {
        Self {
            address: network(address),
            relay: site
                .filter(|site| *site != SiteId::PRIMARY)
                .map(Relay::Branch),
        }
    }

    /// A client of the program with this name, which may know the client's address. No account logs
    /// in from such a source, so it is never familiar.
    pub fn of_program(name: &str, address: Option<IpAddr>) -> Self {
        Self {
            address: address.map_or(Ipv4Addr::UNSPECIFIED.into(), network),
            relay: Some(Relay::Program(hash64(name.as_bytes()))),
        }
    }

    /// Whether this stands for all clients of a program whose addresses are unknown.
    fn lacks_address(self) -> bool {
        matches!(self.relay, Some(Relay::Program(_))) && self.address.is_unspecified()
    }
}

impl From<IpAddr> for LoginSource {
    fn from(address: IpAddr) -> Self {
        Self::new(address, None)
    }
}

impl std::fmt::Display for LoginSource {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.relay {
            Some(Relay::Branch(site)) => write!(out, "{} at site {}", self.address, site.0),
            Some(Relay::Program(name)) => write!(out, "{} at program {name}", self.address),
            None => self.address.fmt(out),
        }
    }
}

/// The secret that an attempt tests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Secret {
    /// The password of this account, or the secret of this component.
    Password(BareJid),
    /// A bearer token that only its provider can check, by its hash.
    OpaqueToken(u64),
    /// A secret without an account, such as an invitation.
    Unnamed,
}

/// The reason why an attempt cannot begin now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// Other attempts have reserved the remaining tokens, and can still succeed.
    Undecided,
    /// The address has a token again after this time, and the device has not failed itself.
    Delayed(Duration),
    /// Too many attempts have failed.
    Refused(AddressLimit),
}

/// The key of a counter.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    /// The attempts from one address for one secret. They count as those of one device.
    Device(LoginSource, Secret),
    /// The attempts from an address, unless it is familiar.
    Address(LoginSource),
    /// The attempts with opaque tokens from an address. Wrong passwords do not count here.
    OpaqueTokens(LoginSource),
    /// The same for the secrets of components, and for secrets without an account.
    OtherSecrets(LoginSource),
    /// The attempts through a relay from unfamiliar addresses.
    Relay(Relay),
    /// The attempts for an account from unfamiliar addresses.
    Account(BareJid),
}

#[derive(Clone, Copy, Default)]
struct Counter {
    tokens: TokenBucket,
    /// The tokens that running attempts have reserved.
    reserved: u64,
    /// The failures without a pause of [`FAILURES_KEPT_FOR`] between them.
    failures: u64,
    failed_at: Duration,
}

/// The counters of a node.
pub struct FailedLogins {
    limits: Arc<AddressLimits>,
    login_key: LiveSecret<[u8; 32]>,
    state: Mutex<State>,
    has_unstored: Notify,
}

#[derive(Default)]
struct State {
    counters: HashMap<Key, Counter>,
    /// The login key under which the addresses below became familiar.
    login_key: [u8; 32],
    /// The familiar addresses that this node knows, each with the time of its next
    /// renewal in the store.
    familiar: HashMap<(LoginSource, BareJid), Duration>,
    /// The previous content of `familiar`, from the time at which it was full.
    earlier_familiar: HashMap<(LoginSource, BareJid), Duration>,
    /// The familiar addresses that the store may lack.
    unstored: VecDeque<(LoginSource, BareJid)>,
}

/// The permission to test a secret. Dropping it ends the attempt.
pub struct Attempt {
    logins: Arc<FailedLogins>,
    counters: Vec<(Key, Rate)>,
    /// Whether the attempt counts as a failure when it ends. A caller sets it before a test whose
    /// result a client could learn without waiting for it.
    pub is_failure: bool,
}

impl Key {
    fn limit(&self) -> AddressLimit {
        match self {
            Self::Device(..) => AddressLimit::FailuresPerAccountMax,
            Self::Address(_) | Self::OpaqueTokens(_) | Self::OtherSecrets(_) | Self::Relay(_) => {
                AddressLimit::FailuresPerAddressMax
            }
            Self::Account(_) => AddressLimit::FailuresFromNewAddressesMax,
        }
    }
}

impl Counter {
    fn recent_failures(&self, now: Duration) -> u64 {
        if now < self.failed_at + FAILURES_KEPT_FOR {
            self.failures
        } else {
            0
        }
    }
}

impl FailedLogins {
    pub(super) fn new(limits: Arc<AddressLimits>, login_key: LiveSecret<[u8; 32]>) -> Arc<Self> {
        Arc::new(Self {
            limits,
            login_key,
            state: Mutex::default(),
            has_unstored: Notify::new(),
        })
    }

    /// Locks the state, and forgets the addresses that became familiar under an earlier login key.
    fn current_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let login_key = self.login_key.current();

        if state.login_key != login_key {
            *state = State {
                counters: std::mem::take(&mut state.counters),
                login_key,
                ..State::default()
            };
        }
        state
    }

    /// Begins an attempt.
    ///
    /// # Errors
    /// The secret must not be tested now. No counter has changed.
    pub fn try_attempt(
        self: &Arc<Self>,
        source: LoginSource,
        secret: &Secret,
    ) -> Result<Attempt, Blocked> {
        self.try_attempt_at(source, secret, clock::now())
    }

    /// Reserves a token of each counter of the attempt, or of none if any counter blocks it.
    fn try_attempt_at(
        self: &Arc<Self>,
        source: LoginSource,
        secret: &Secret,
        now: Duration,
    ) -> Result<Attempt, Blocked> {
        let mut state = self.current_state();
        let device = state.counters.get(&Key::Device(source, secret.clone()));
        let failures = device.map_or(0, |counter| counter.recent_failures(now));
        let with_rate = |key| {
            let rate = self.rate(&key, source);
            (key, rate)
        };
        let counters = Vec::from_iter(state.keys(source, secret).into_iter().map(with_rate));

        let mut blocked = None;
        for (key, rate) in &counters {
            let counter = state.counters.get(key).copied().unwrap_or_default();
            // A device that has failed must leave up to half of each shared counter to other users.
            let left_for_others = match key {
                Key::Device(..) => 0,
                _ => rate.tokens * failures.min(FAILURES_FOR_HALF) / (2 * FAILURES_FOR_HALF),
            };
            let needed = 1 + left_for_others;
            let with_reserved = needed + counter.reserved;

            // This wait ignores the tokens that running attempts have reserved. Without a wait,
            // only those reservations can block the attempt. With one, a device without
            // failures is merely delayed by the counters of its address or relay. Any other
            // wait refuses the attempt.
            let wait = counter.tokens.wait_time(needed, rate, now);
            if wait.is_zero() {
                if with_reserved > rate.tokens
                    || !counter.tokens.wait_time(with_reserved, rate, now).is_zero()
                {
                    blocked.get_or_insert(Blocked::Undecided);
                }
            } else if failures == 0 && key.limit() == AddressLimit::FailuresPerAddressMax {
                blocked = Some(Blocked::Delayed(wait));
            } else {
                return Err(Blocked::Refused(key.limit()));
            }
        }
        if let Some(blocked) = blocked {
            return Err(blocked);
        }

        state.make_room(now);
        for (key, _) in &counters {
            state.counters.entry(key.clone()).or_default().reserved += 1;
        }

        Ok(Attempt {
            logins: self.clone(),
            counters,
            is_failure: false,
        })
    }

    /// The rate at which a counter allows failures.
    fn rate(&self, key: &Key, source: LoginSource) -> Rate {
        let tokens = match key {
            Key::Relay(_) => self.limits.failures_per_address_max() * ADDRESSES_PER_RELAY,
            _ => self.limits.value(key.limit(), source.address),
        };
        Rate {
            tokens: tokens.max(1),
            period: WINDOW,
        }
    }

    /// Lists the address of a blocked attempt for the operator.
    pub(crate) fn note_blocked(&self, source: LoginSource, secret: &Secret, blocked: Blocked) {
        let limit = match blocked {
            Blocked::Undecided => return,
            Blocked::Delayed(_) => AddressLimit::FailuresPerAddressMax,
            Blocked::Refused(limit) => limit,
        };

        let account = match secret {
            Secret::Password(account) if limit != AddressLimit::FailuresPerAddressMax => {
                Some(account.to_string())
            }
            _ => None,
        };

        self.limits
            .note_reached(limit, source.address, account, clock::now());
    }

    /// Whether this node knows that the account has logged in from there.
    pub(crate) fn is_familiar(&self, source: LoginSource, account: &BareJid) -> bool {
        self.current_state()
            .renewal_of(&(source, account.clone()))
            .is_some()
    }

    /// The store says that the account has logged in from there.
    pub(crate) fn add_familiar(&self, source: LoginSource, account: &BareJid) {
        self.current_state()
            .set_familiar((source, account.clone()), Duration::ZERO);
    }

    /// Records that the account has logged in from there. The address is also queued for the store,
    /// unless it was queued within the last day.
    pub(crate) fn note_login(&self, source: LoginSource, account: &BareJid) {
        let pair = (source, account.clone());
        let now = clock::now();
        let mut state = self.current_state();

        let mut renewal = state.renewal_of(&pair).unwrap_or_default();
        let is_due = renewal <= now;
        if is_due && state.unstored.len() >= ENTRIES_MAX {
            count_dropped("familiar_address");
        } else if is_due {
            renewal = now + RENEW_AFTER;
            state.unstored.push_back(pair.clone());
            self.has_unstored.notify_one();
        }
        state.set_familiar(pair, renewal);
    }

    /// Waits for familiar addresses that the store may lack. A background task in
    /// `services/login_limits.rs` calls this, and stores them.
    pub(crate) async fn next_unstored(&self, count_max: usize) -> Vec<(LoginSource, BareJid)> {
        loop {
            let next = Vec::from_iter(
                std::iter::from_fn(|| self.current_state().unstored.pop_front()).take(count_max),
            );
            if !next.is_empty() {
                return next;
            }

            self.state.lock().unstored.shrink_to_fit();
            self.has_unstored.notified().await;
        }
    }

    /// Forgets the failures of an address, when an administrator releases it. Also resets each
    /// account whose limit for unfamiliar addresses has lately refused this address.
    pub(super) fn release(&self, address: IpAddr) {
        let address = network(address);
        let listed = self.limits.list(clock::now());
        let has_refused = |account: &BareJid| {
            let mut entries = listed.iter().filter(|it| it.address == address);
            entries.any(|it| {
                it.limit == AddressLimit::FailuresFromNewAddressesMax
                    && it.account.as_deref() == Some(account.as_str())
            })
        };

        for (key, counter) in &mut self.state.lock().counters {
            let is_released = match key {
                Key::Device(source, _)
                | Key::Address(source)
                | Key::OpaqueTokens(source)
                | Key::OtherSecrets(source) => source.address == address,
                Key::Account(account) => has_refused(account),
                Key::Relay(_) => false,
            };
            if is_released {
                *counter = Counter {
                    reserved: counter.reserved,
                    ..Counter::default()
                };
            }
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let now = clock::now();
        let mut state = self.logins.state.lock();

        for (key, rate) in &self.counters {
            debug_assert!(
                state.counters.contains_key(key),
                "a counter with a running attempt stays"
            );
            let Some(counter) = state.counters.get_mut(key) else {
                continue;
            };
            counter.reserved -= 1;
            if self.is_failure {
                counter.tokens.charge(1, rate, now);
                counter.failures = counter.recent_failures(now) + 1;
                counter.failed_at = now;
            } else if counter.reserved == 0 && counter.recent_failures(now) == 0 {
                state.counters.remove(key);
            }
        }
    }
}

impl State {
    /// The counters of an attempt.
    fn keys(&self, source: LoginSource, secret: &Secret) -> Vec<Key> {
        let device = Key::Device(source, secret.clone());
        let mut keys = match secret {
            // The account has logged in from this address before, so the address is familiar.
            Secret::Password(account) if self.renewal_of(&(source, account.clone())).is_some() => {
                return vec![device];
            }
            // A name without a local part is that of a component.
            Secret::Password(domain) if domain.node().is_none() => {
                vec![
                    device,
                    Key::OtherSecrets(source),
                    Key::Account(domain.clone()),
                ]
            }
            // With one counter for all these clients, a few strangers could block all others.
            Secret::Password(account) if source.lacks_address() => {
                vec![device, Key::Account(account.clone())]
            }
            Secret::Password(account) => {
                vec![device, Key::Address(source), Key::Account(account.clone())]
            }
            Secret::OpaqueToken(_) => vec![device, Key::OpaqueTokens(source)],
            Secret::Unnamed => vec![Key::OtherSecrets(source)],
        };

        keys.extend(source.relay.map(Key::Relay));
        keys
    }

    fn renewal_of(&self, pair: &(LoginSource, BareJid)) -> Option<Duration> {
        self.familiar
            .get(pair)
            .or_else(|| self.earlier_familiar.get(pair))
            .copied()
    }

    /// Remembers a familiar address. A full map becomes the earlier one, so the oldest half of the
    /// addresses is forgotten.
    fn set_familiar(&mut self, pair: (LoginSource, BareJid), renewal: Duration) {
        if self.familiar.len() >= ENTRIES_MAX / 2 {
            self.earlier_familiar = std::mem::take(&mut self.familiar);
        }
        self.familiar.insert(pair, renewal);
    }

    /// Frees a quarter of a full table. Full counters go first, and nearly empty ones last.
    fn make_room(&mut self, now: Duration) {
        if self.counters.len() < ENTRIES_MAX {
            return;
        }

        // Each pass removes the counters that will be full after this further time. A counter with
        // a running attempt always stays.
        for later in [Duration::ZERO, WINDOW / 4, WINDOW / 2, WINDOW * 2] {
            self.counters
                .retain(|_, counter| counter.reserved > 0 || !counter.tokens.is_full(now + later));
            if self.counters.len() <= ENTRIES_MAX / 4 * 3 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::options::Limits;

    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));

    fn logins() -> Arc<FailedLogins> {
        FailedLogins::new(AddressLimits::new(Limits::default()), LiveSecret::default())
    }

    fn account(name: &str) -> BareJid {
        BareJid::new(&format!("{name}@capulet.lit")).unwrap()
    }

    fn attempt(
        logins: &Arc<FailedLogins>,
        source: impl Into<LoginSource>,
        name: &str,
    ) -> Result<Attempt, Blocked> {
        logins.try_attempt(source.into(), &Secret::Password(account(name)))
    }

    /// Tries a wrong password. Returns whether it was tested.
    fn guess(logins: &Arc<FailedLogins>, source: impl Into<LoginSource>, name: &str) -> bool {
        attempt(logins, source, name)
            .map(|mut attempt| attempt.is_failure = true)
            .is_ok()
    }

    /// The same for a number of wrong passwords. Returns the number of tests.
    fn guesses(logins: &Arc<FailedLogins>, source: IpAddr, name: &str, count: usize) -> usize {
        (0..count).filter(|_| guess(logins, source, name)).count()
    }

    #[test]
    fn parallel_attempts_wait_for_each_other_and_successes_leave_no_counter() {
        let logins = logins();

        let running = Vec::from_iter((0..10).map(|_| attempt(&logins, HOME, "juliet").unwrap()));
        assert_eq!(
            attempt(&logins, HOME, "juliet").err(),
            Some(Blocked::Undecided)
        );

        drop(running);
        assert!(logins.state.lock().counters.is_empty());
    }

    #[test]
    fn each_limit_recovers_within_a_minute_however_many_attempts_it_has_refused() {
        let logins = logins();
        assert_eq!(guesses(&logins, HOME, "juliet", 1_000), 10);
        assert_eq!(
            (0..1_000)
                .filter(|number| guess(&logins, HOME, &format!("n{number}")))
                .count(),
            50
        );

        let nurse = attempt(&logins, HOME, "nurse").err();
        assert!(
            matches!(nurse, Some(Blocked::Delayed(wait)) if wait <= Duration::from_secs(1)),
            "{nurse:?}"
        );

        let juliet = Secret::Password(account("juliet"));
        let later = clock::now() + WINDOW;
        let running = Vec::from_iter(
            (0..20).flat_map(|_| logins.try_attempt_at(HOME.into(), &juliet, later)),
        );
        assert_eq!(running.len(), 10);
    }

    #[test]
    fn devices_that_keep_failing_leave_tokens_for_their_neighbours() {
        let logins = logins();
        for _ in 0..100 {
            for device in 0..30 {
                guess(&logins, HOME, &format!("old{device}"));
            }
        }

        assert!(
            guess(&logins, HOME, "nurse"),
            "a neighbour can mistype her password"
        );
        assert!(attempt(&logins, HOME, "juliet").is_ok());
    }

    #[test]
    fn a_stranger_at_a_few_addresses_leaves_tokens_for_the_new_address_of_the_user() {
        let logins = logins();
        let strangers = (0..3).map(|host| IpAddr::from([198, 51, 100, host]));

        let tested: usize = strangers
            .map(|address| guesses(&logins, address, "juliet", 100))
            .sum();

        assert!(tested < 20, "{tested}");
        assert!(attempt(&logins, HOME, "juliet").is_ok());
    }

    #[test]
    fn no_guesses_for_other_accounts_or_from_other_addresses_block_a_familiar_address() {
        let logins = logins();
        logins.note_login(HOME.into(), &account("juliet"));
        logins.note_login(HOME.into(), &account("juliet"));
        assert_eq!(logins.state.lock().unstored.len(), 1);

        let strangers = (0..100).map(|host| IpAddr::from([198, 51, 100, host]));
        assert_eq!(
            strangers
                .map(|address| guesses(&logins, address, "juliet", 3))
                .sum::<usize>(),
            20
        );
        assert_eq!(
            (0..100)
                .filter(|number| guess(&logins, HOME, &format!("n{number}")))
                .count(),
            60
        );
        while guess(&logins, LoginSource::new(HOME, Some(SiteId(1))), "juliet") {}

        assert_eq!(guesses(&logins, HOME, "juliet", 100), 10);
    }

    #[test]
    fn a_new_login_key_makes_all_addresses_unfamiliar_and_keeps_the_counters() {
        let logins = logins();
        let juliet = account("juliet");
        logins.note_login(HOME.into(), &juliet);
        for host in 0..20 {
            guess(&logins, IpAddr::from([198, 51, 100, host]), "juliet");
        }
        assert!(attempt(&logins, HOME, "juliet").is_ok());

        logins.login_key.replace(vec![[1; 32]]);

        assert!(attempt(&logins, HOME, "juliet").is_err());
        assert!(logins.state.lock().unstored.is_empty());

        // The next login stores the address again.
        logins.note_login(HOME.into(), &juliet);
        assert!(logins.is_familiar(HOME.into(), &juliet));
        assert_eq!(logins.state.lock().unstored.len(), 1);
    }

    #[test]
    fn wrong_passwords_and_expired_tokens_do_not_block_a_new_token() {
        let logins = logins();
        let token = |hash| logins.try_attempt(HOME.into(), &Secret::OpaqueToken(hash));
        for number in 0..3_000 {
            guess(&logins, HOME, &format!("n{number}"));
            if let Ok(mut attempt) = token(number % 30) {
                attempt.is_failure = true;
            }
        }

        assert!(token(30).is_ok());
    }

    #[test]
    fn invitations_and_passwords_do_not_use_up_the_tokens_of_each_other() {
        let logins = logins();
        while let Ok(mut attempt) = logins.try_attempt(HOME.into(), &Secret::Unnamed) {
            attempt.is_failure = true;
        }

        assert_eq!(
            (0..100)
                .filter(|number| guess(&logins, HOME, &format!("n{number}")))
                .count(),
            60
        );
    }

    #[test]
    fn a_branch_that_invents_addresses_has_finite_guesses() {
        let limits = Limits {
            failures_per_address_max: 1,
            ..Limits::default()
        };
        let logins = FailedLogins::new(AddressLimits::new(limits), LiveSecret::default());
        let source =
            |site, number: u32| LoginSource::new(number.to_be_bytes().into(), Some(SiteId(site)));

        assert_eq!(
            (0..100)
                .filter(|it| guess(&logins, source(1, *it), &format!("n{it}")))
                .count(),
            50
        );
        assert_eq!(
            (0..100)
                .filter(|it| guess(&logins, source(2, *it), "juliet"))
                .count(),
            20
        );
    }

    #[test]
    fn the_clients_of_a_program_have_their_own_counters_and_a_common_limit() {
        let logins = logins();
        let tested = |source: LoginSource, count| {
            let names = (0..count).map(|number| format!("n{number}"));
            names.filter(|name| guess(&logins, source, name)).count()
        };

        assert_eq!(tested(LoginSource::of_program("shop", Some(HOME)), 100), 60);
        assert_eq!(tested(HOME.into(), 1), 1);
        assert_eq!(tested(LoginSource::of_program("shop", None), 1_000), 1_000);

        let source =
            |number: u32| LoginSource::of_program("shop", Some(number.to_be_bytes().into()));
        let is_refused = |number: u32| !guess(&logins, source(number), &format!("m{number}"));
        assert!((1..100_000).any(is_refused));
        assert_eq!(tested(LoginSource::of_program("forum", None), 1), 1);
    }

    #[test]
    fn a_program_shares_the_limit_of_an_account_and_spares_its_familiar_address() {
        let logins = logins();
        logins.note_login(HOME.into(), &account("juliet"));
        let source = |host| LoginSource::of_program("shop", Some([192, 0, 2, host].into()));

        let tested = (0..100).filter(|host| guess(&logins, source(*host), "juliet"));
        assert_eq!(tested.count(), 20);

        assert!(attempt(&logins, source(9), "juliet").is_err());
        assert!(attempt(&logins, IpAddr::from([198, 51, 100, 1]), "juliet").is_err());
        assert!(attempt(&logins, HOME, "juliet").is_ok());
    }

    #[test]
    fn a_release_also_resets_the_account_whose_limit_has_refused_the_address() {
        let logins = logins();
        for host in 0..20 {
            guess(&logins, IpAddr::from([198, 51, 100, host]), "juliet");
        }
        let blocked = attempt(&logins, HOME, "juliet").err().unwrap();
        logins.note_blocked(HOME.into(), &Secret::Password(account("juliet")), blocked);

        logins.release(HOME);

        assert!(attempt(&logins, HOME, "juliet").is_ok());
    }
}
