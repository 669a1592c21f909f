//! The use of the admission queue by each network and each address. Times are arguments.
//!
//! - Each [turn](crate::overload::admission) takes a token of its address, and a login gives it
//!   back. So the rate limit slows only peers that do not log in. A connection that leaves before
//!   its turn has taken nothing.
//! - A network whose turns rarely lead to a login consists of *strangers*. Their waiting is no
//!   sign that the node lacks capacity. Neither is the waiting of a network in which an address
//!   uses up its tokens.
//! - The repeated logins of one account count as failures, because a loop is no crowd of users.
//! - A network without a login yet is judged by the first turns of all such networks. So an
//!   attacker gains nothing from fresh addresses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::map::HashMap;
use muster_proto::token_bucket::{Rate, TokenBucket};

use super::turns::Path;
use crate::overload::address_limits::{AddressLimit, AddressLimits};

/// An address can use the tokens of this time at once.
const BURST_TIME: Duration = Duration::from_secs(2);
/// The interval at which the counts of turns and logins are halved.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// The logins of one account that count in that interval.
const ACCOUNT_LOGINS_MAX: u8 = 8;

/// The counters.
pub(super) struct Peers {
    limits: Arc<AddressLimits>,
    networks: HashMap<u64, Network>,
    /// The first turn and the first login of each network.
    newcomers: Network,
    /// The recent logins of all networks.
    logins: u64,
    /// The recent failed authentications of all networks.
    failures: u64,
    /// The logins since the last halving, by the hash of the account.
    accounts: HashMap<u64, u8>,
    /// A full bucket needs no entry.
    tokens: HashMap<IpAddr, TokenBucket>,
    halved_at: Duration,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Network {
    /// Its connections in the queue.
    pub(super) waiting: usize,
    /// Its recent turns.
    turns: u64,
    /// Those among them that have led to a login.
    logins: u64,
    /// One of its addresses has recently used its last token.
    is_at_rate_limit: bool,
}

impl Network {
    fn has_strangers(&self) -> bool {
        self.is_at_rate_limit || self.turns > 2 * self.logins + 1
    }
}

impl Peers {
    pub(super) fn new(limits: Arc<AddressLimits>) -> Self {
        Self {
            limits,
            networks: HashMap::default(),
            newcomers: Network::default(),
            logins: 0,
            failures: 0,
            accounts: HashMap::default(),
            tokens: HashMap::default(),
            halved_at: Duration::ZERO,
        }
    }

    pub(super) fn network_mut(&mut self, network: u64) -> &mut Network {
        self.networks.entry(network).or_default()
    }

    /// Whether the address of this path has a token, or needs none.
    /// If not, the operator sees the address as limited.
    pub(super) fn has_token(&self, path: Path, now: Duration) -> bool {
        let has_token = self.tokens_suffice(path, now);
        if !has_token {
            self.limits.note_reached(
                AddressLimit::ConnectionsPerAddressPerSecondMax,
                path.address(),
                None,
                now,
            );
        }
        has_token
    }

    fn tokens_suffice(&self, path: Path, now: Duration) -> bool {
        let bucket = self
            .tokens
            .get(&path.address())
            .filter(|_| path.is_rate_limited());
        bucket.is_none_or(|bucket| {
            bucket
                .wait_time(1, &self.rate(path.address()), now)
                .is_zero()
        })
    }

    /// Takes a token of the address of this path, if it needs one.
    pub(super) fn take_token(&mut self, path: Path, now: Duration) {
        if path.is_rate_limited() {
            let rate = self.rate(path.address());
            self.tokens
                .entry(path.address())
                .or_default()
                .charge(1, &rate, now);
        }
    }

    /// A connection of this path has got its turn.
    pub(super) fn count_turn(&mut self, path: Path, now: Duration) {
        self.take_token(path, now);
        let has_token = self.tokens_suffice(path, now);

        let network = self.network_mut(path.network());
        network.turns += 1;
        network.is_at_rate_limit |= !has_token;
        if network.turns == 1 && network.logins == 0 {
            self.newcomers.turns += 1;
        }
    }

    /// A connection of this path has logged in after this number of turns. `account` is a hash.
    ///
    /// The address gets the tokens of these turns back, and all of them count as successful for its
    /// network. `newcomers` counts only the first login of a network.
    pub(super) fn count_login(&mut self, path: Path, account: u64, turns: u64) {
        let rate = self.rate(path.address());
        if let Some(bucket) = self
            .tokens
            .get_mut(&path.address())
            .filter(|_| path.is_rate_limited())
        {
            bucket.refund(turns, &rate);
        }

        let of_account = self.accounts.entry(account).or_default();
        if *of_account == ACCOUNT_LOGINS_MAX {
            return self.count_failure();
        }
        *of_account += 1;

        let network = self.network_mut(path.network());
        let is_first = network.logins == 0;
        network.logins += turns;
        self.newcomers.logins += u64::from(is_first);
        self.logins += 1;
    }

    /// A password was wrong, or an account has logged in too often.
    pub(super) fn count_failure(&mut self) {
        self.failures += 1;
    }

    /// Whether more than half of the recent authentications have failed.
    pub(super) fn do_most_logins_fail(&self) -> bool {
        self.failures > self.logins
    }

    /// Whether fewer than half of the recent turns of this network have led to a login, or it has
    /// reached its rate limit.
    pub(super) fn has_strangers(&self, network: u64) -> bool {
        self.networks
            .get(&network)
            .is_some_and(|network| self.consists_of_strangers(network))
    }

    fn consists_of_strangers(&self, network: &Network) -> bool {
        network.has_strangers() || (network.logins == 0 && self.newcomers.has_strangers())
    }

    /// The number of waiting connections in the networks of strangers.
    pub(super) fn waiting_strangers(&self) -> usize {
        self.networks
            .values()
            .filter(|it| self.consists_of_strangers(it))
            .map(|it| it.waiting)
            .sum()
    }

    /// Fills the bucket of an address.
    pub(super) fn release(&mut self, address: IpAddr) {
        self.tokens.remove(&address);
    }

    /// Lets old turns count less, and removes the entries that say nothing. Called periodically.
    pub(super) fn age(&mut self, now: Duration) {
        if now < self.halved_at + HALF_LIFE {
            return;
        }

        self.halved_at = now;
        self.newcomers.turns /= 2;
        self.newcomers.logins /= 2;
        self.logins /= 2;
        self.failures /= 2;
        self.accounts = HashMap::default();

        self.tokens.retain(|_, bucket| !bucket.is_full(now));
        self.networks.retain(|_, network| {
            network.is_at_rate_limit = false;
            // A network of strangers that gets few turns must not become a network
            // of users by waiting.
            if network.waiting == 0 || network.logins > 0 {
                network.turns /= 2;
                network.logins /= 2;
            }
            *network != Network::default()
        });
    }

    fn rate(&self, address: IpAddr) -> Rate {
        let per_second = self
            .limits
            .value(AddressLimit::ConnectionsPerAddressPerSecondMax, address);
        Rate {
            tokens: per_second.saturating_mul(BURST_TIME.as_secs()),
            period: BURST_TIME,
        }
    }
}
