//! The limits for the connections without a session of each address, and for its new accounts.
//!
//! A connection holds a permit from its acceptance until it has a session. Near the limit, a new
//! connection can [evict](crate::overload::NetworkLimit) an older one, which must then close. Each
//! login begins with a turn from the [admission queue](crate::overload::admission).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::clock;
use muster_proto::site::SiteId;
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;

use super::address_limits::{AddressLimit, AddressLimits, network};
use super::admission::LoginTurn;
use super::{KeyedSemaphore, NetworkLimit, NetworkPermit, Permit, PermitHolder, Priority};
use crate::runtime::metrics;

/// The time for which a new account counts.
const REGISTRATION_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);
/// The number of addresses whose registrations are remembered.
const ADDRESSES_MAX: usize = 100_000;
/// The number of connections without a session that one other site can relay to this node.
const RELAYED_CONNECTIONS_MAX: usize = 10_000;

/// The permit of a connection without a session.
enum PendingPermit {
    Direct {
        _permit: NetworkPermit,
        holder: PermitHolder,
    },
    Relayed {
        _permit: Permit<SiteId>,
    },
}

/// The counters.
pub struct RateLimits {
    limits: Arc<AddressLimits>,
    /// Connections without a session, by network.
    connections: NetworkLimit,
    /// Relayed connections without a session, by site.
    relayed: KeyedSemaphore<SiteId>,
    registrations: Mutex<HashMap<IpAddr, TokenBucket>>,
}

/// An accepted connection. It counts for its address until it has a session or is dropped.
pub struct Admission {
    /// The address.
    pub address: IpAddr,
    /// Boxed, so that a connection with a session keeps only a pointer.
    permit: Option<Box<PendingPermit>>,
    /// Set from the turn of the connection in the admission queue until the end of its login.
    pub login: Option<Box<LoginTurn>>,
}

impl Admission {
    /// A connection to which no limit of its address applies.
    pub fn unlimited(address: IpAddr) -> Self {
        Self {
            address,
            permit: None,
            login: None,
        }
    }

    fn limited(address: IpAddr, permit: PendingPermit) -> Self {
        Self {
            address,
            permit: Some(Box::new(permit)),
            login: None,
        }
    }

    /// Set while another connection can evict this one, which is until it has a session.
    pub(crate) fn evictable(&self) -> Option<&PermitHolder> {
        match self.permit.as_deref()? {
            PendingPermit::Direct { holder, .. } => Some(holder),
            PendingPermit::Relayed { .. } => None,
        }
    }

    /// The login begins. A new connection of its address can no longer replace it.
    pub(crate) fn begin_login(&mut self, turn: Box<LoginTurn>) {
        self.login = Some(turn);
        if let Some(holder) = self.evictable() {
            holder.set_priority(Priority::Protected);
        }
    }

    /// Releases the permit. From now on the limits of the account apply.
    pub fn release_permit(&mut self) {
        self.permit = None;
    }
}

impl RateLimits {
    pub(super) fn new(limits: Arc<AddressLimits>) -> Self {
        Self {
            limits,
            connections: NetworkLimit::of_connections(Duration::ZERO, metrics::connection_evicted),
            relayed: KeyedSemaphore::new(usize::MAX, RELAYED_CONNECTIONS_MAX),
            registrations: Mutex::default(),
        }
    }

    /// Counts a new connection of an address, while the node has room for `free` more. `None`
    /// refuses the connection.
    ///
    /// At the limit of the address, the connection replaces an old one that has not had its turn.
    pub fn admit(&self, address: IpAddr, free: usize) -> Option<Admission> {
        let limit = AddressLimit::ConnectionsPerAddressMax;
        let address_max = usize::try_from(self.limits.value(limit, address)).unwrap_or(usize::MAX);
        // The limit moves with the node's room: it is the permits that exist, plus `free`.
        let total_max = free.saturating_add(self.connections.count());
        let holder = PermitHolder::default();

        let permit = self
            .connections
            .try_acquire(address, &holder, address_max, total_max);
        // Any refusal lists the address for the operator, also one for lack of room at the node.
        // The line is logged only when the address enters that list.
        let is_at_limit = permit.as_ref().is_none_or(NetworkPermit::has_replaced_own);
        if is_at_limit && self.limits.note_reached(limit, address, None, clock::now()) {
            tracing::info!(peer = %address, "an address has too many connections without a session; some are closed");
        }

        Some(Admission::limited(
            address,
            PendingPermit::Direct {
                _permit: permit?,
                holder,
            },
        ))
    }

    /// Counts a connection that a site relays. That site has applied the limits of the address.
    /// `None` refuses the connection.
    pub fn admit_relayed(&self, address: IpAddr, site: SiteId) -> Option<Admission> {
        Some(Admission::limited(
            address,
            PendingPermit::Relayed {
                _permit: self.relayed.try_acquire(site)?,
            },
        ))
    }

    /// Counts a new account. Returns whether the address can have another one today.
    pub fn register(&self, address: IpAddr) -> bool {
        self.register_at(address, clock::now())
    }

    fn register_at(&self, address: IpAddr, now: Duration) -> bool {
        let mut registrations = self.registrations.lock();
        // A full table first forgets the addresses with the fewest registrations.
        for later in [Duration::ZERO, REGISTRATION_WINDOW / 2, REGISTRATION_WINDOW] {
            if registrations.len() >= ADDRESSES_MAX {
                registrations.retain(|_, bucket| !bucket.is_full(now + later));
            }
        }

        let rate = self.registration_rate(address);
        let is_allowed = rate.tokens > 0
            && registrations
                .entry(network(address))
                .or_default()
                .take(1, &rate, now);
        if !is_allowed {
            self.limits
                .note_reached(AddressLimit::RegistrationsPerAddressMax, address, None, now);
        }

        is_allowed
    }

    /// Refunds a registration that has failed.
    pub fn refund_registration(&self, address: IpAddr) {
        if let Some(bucket) = self.registrations.lock().get_mut(&network(address)) {
            bucket.refund(1, &self.registration_rate(address));
        }
    }

    fn registration_rate(&self, address: IpAddr) -> Rate {
        let tokens = self
            .limits
            .value(AddressLimit::RegistrationsPerAddressMax, address);
        Rate {
            tokens,
            period: REGISTRATION_WINDOW,
        }
    }

    /// Forgets the registrations of an address.
    pub(super) fn release(&self, address: IpAddr) {
        self.registrations.lock().remove(&network(address));
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::options::Limits;

    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));
    const NOW: Duration = Duration::from_secs(1_000);

    fn with_limits(limits: Limits) -> RateLimits {
        RateLimits::new(AddressLimits::new(limits))
    }

    /// A connection whose login has begun.
    fn logging_in(limits: &RateLimits, address: IpAddr) -> Option<Admission> {
        limits.admit(address, usize::MAX).inspect(|admission| {
            admission
                .evictable()
                .unwrap()
                .set_priority(Priority::Protected)
        })
    }

    #[test]
    fn the_connections_of_an_address_are_limited_and_released_once() {
        let limits = with_limits(Limits {
            connections_per_address_max: 2,
            ..Limits::default()
        });
        let first = logging_in(&limits, HOME).unwrap();
        let _second = logging_in(&limits, HOME).unwrap();
        assert!(logging_in(&limits, HOME).is_none());
        drop(first);
        let mut third = logging_in(&limits, HOME).unwrap();
        assert!(logging_in(&limits, HOME).is_none());
        third.release_permit();
        let _fourth = logging_in(&limits, HOME).unwrap();
        drop(third);
        assert!(
            logging_in(&limits, HOME).is_none(),
            "each connection is subtracted once"
        );
    }

    #[test]
    fn an_address_registers_so_many_accounts_in_a_day() {
        let limits = with_limits(Limits {
            registrations_per_address_max: 3,
            ..Limits::default()
        });
        let registered = |at: Duration| (0..5).filter(|_| limits.register_at(HOME, at)).count();
        assert_eq!(registered(NOW), 3);
        limits.refund_registration(HOME);
        assert_eq!(registered(NOW), 1, "a failed one does not count");
        assert!(limits.register_at(IpAddr::from([192, 0, 2, 10]), NOW));
        assert_eq!(registered(NOW + REGISTRATION_WINDOW), 3);
    }

    #[test]
    fn an_ipv6_network_of_64_bits_is_one_address() {
        let limits = with_limits(Limits {
            connections_per_address_max: 2,
            ..Limits::default()
        });
        let admit = |address: &str| logging_in(&limits, address.parse().unwrap());
        let _two = (
            admit("2001:db8::1").unwrap(),
            admit("2001:db8::2:3:4:5").unwrap(),
        );
        assert!(admit("2001:db8::ffff").is_none());
        assert!(admit("2001:db8:0:1::1").is_some());
        let _mapped = (
            admit("::ffff:192.0.2.9").unwrap(),
            admit("192.0.2.9").unwrap(),
        );
        assert!(admit("::ffff:192.0.2.9").is_none());
        assert!(admit("::ffff:192.0.2.10").is_some());
    }

    #[test]
    fn a_branch_that_invents_addresses_has_finite_connections() {
        let limits = with_limits(Limits::default());
        let admit = |number: u32| limits.admit_relayed(number.to_be_bytes().into(), SiteId(1));

        let open = Vec::from_iter((0..11_000).filter_map(admit));

        assert_eq!(open.len(), RELAYED_CONNECTIONS_MAX);
        assert!(limits.admit_relayed(HOME, SiteId(2)).is_some());
    }
}
