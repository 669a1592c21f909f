//! The limits that apply to each IP address, and the addresses that have reached one lately.
//!
//! The counters are in other modules. The list of addresses only serves the operator, who can see
//! why a client is refused and can release its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use muster_proto::options::Limits;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An address is listed for this time after a limit has delayed or refused it.
const LISTED_FOR: Duration = Duration::from_secs(60);
/// The number of entries for each limit. So an attack on one limit does not hide the others.
const LISTED_MAX: usize = 125;

/// A limit that an address can reach. Each is named after its key in `[limits]`, except those
/// of HTTP listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressLimit {
    /// Concurrent connections without a session.
    ConnectionsPerAddressMax,
    /// The rate of connections that do not log in.
    ConnectionsPerAddressPerSecondMax,
    /// Failed logins to all accounts.
    FailuresPerAddressMax,
    /// Failed logins to one account.
    FailuresPerAccountMax,
    /// Failed logins to one account from all unfamiliar addresses.
    FailuresFromNewAddressesMax,
    /// New accounts.
    RegistrationsPerAddressMax,
    /// Its share of the connections of an HTTP listener.
    HttpConnections,
    /// The rate of input of an HTTP listener, for the address or for its network.
    HttpInput,
}

/// An address that a limit has delayed or refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct LimitedAddress {
    /// The IP address. An IPv6 address stands for its network of 64 bits.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The limit that the address has reached.
    pub limit: AddressLimit,
    /// The account, if the limit applies to only one.
    pub account: Option<String>,
}

/// The values of the limits at one node.
pub struct AddressLimits {
    limits: ArcSwap<Limits>,
    /// For each limit, the addresses with the time at which they last reached it.
    reached: Mutex<BTreeMap<AddressLimit, BTreeMap<LimitedAddress, Duration>>>,
}

/// The network that counts as one address: an IPv4 address, or an IPv6 network of 64 bits, which
/// one customer usually has.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

impl AddressLimits {
    /// Limits that no address has reached.
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits: ArcSwap::from_pointee(limits),
            reached: Mutex::default(),
        })
    }

    /// Changes the limits. The counters stay.
    pub(crate) fn replace(&self, limits: Limits) {
        self.limits.store(Arc::new(limits));
    }

    /// The value of a limit for this address. It is 20 times as high in a *shared network*, which
    /// the operator lists because many users have one address there. A shared network does not
    /// raise the limits that protect one account.
    pub(super) fn value(&self, limit: AddressLimit, address: IpAddr) -> u64 {
        let limits = self.limits.load();
        let of_one_address = match limit {
            AddressLimit::FailuresPerAccountMax => return limits.failures_per_account_max.into(),
            AddressLimit::FailuresFromNewAddressesMax => {
                return limits.failures_from_new_addresses_max.into();
            }
            AddressLimit::ConnectionsPerAddressMax => limits.connections_per_address_max as u64,
            AddressLimit::ConnectionsPerAddressPerSecondMax => {
                limits.connections_per_address_per_second_max.into()
            }
            AddressLimit::FailuresPerAddressMax => limits.failures_per_address_max.into(),
            AddressLimit::RegistrationsPerAddressMax => limits.registrations_per_address_max.into(),
            // Each HTTP listener has its own values.
            AddressLimit::HttpConnections | AddressLimit::HttpInput => return u64::MAX,
        };

        of_one_address.saturating_mul(limits.address_factor(address))
    }

    /// The value of `failures_per_address_max` outside the shared networks.
    pub(super) fn failures_per_address_max(&self) -> u64 {
        self.limits.load().failures_per_address_max.into()
    }

    /// Notes that a limit has delayed or refused an address. Returns whether that adds an
    /// entry to the list.
    pub(crate) fn note_reached(
        &self,
        limit: AddressLimit,
        address: IpAddr,
        account: Option<String>,
        now: Duration,
    ) -> bool {
        let entry = LimitedAddress {
            address: network(address),
            limit,
            account,
        };

        let mut reached = self.reached.lock();
        let entries = reached.entry(limit).or_default();
        if let Some(at) = entries.get_mut(&entry) {
            return now >= std::mem::replace(at, now) + LISTED_FOR;
        }

        entries.retain(|_, at| now < *at + LISTED_FOR);
        let has_room = entries.len() < LISTED_MAX;
        if has_room {
            entries.insert(entry, now);
        }
        has_room
    }

    /// The limits that have delayed or refused an address in the last minute.
    pub(crate) fn list(&self, now: Duration) -> Vec<LimitedAddress> {
        let reached = self.reached.lock();
        let recent = reached
            .values()
            .flatten()
            .filter(|(_, at)| now < **at + LISTED_FOR);
        recent.map(|(entry, _)| entry.clone()).collect()
    }

    /// Removes an address from the list.
    pub(super) fn release(&self, address: IpAddr) {
        for entries in self.reached.lock().values_mut() {
            entries.retain(|entry, _| entry.address != network(address));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_network_raises_only_the_limits_of_its_addresses() {
        let shared_networks = vec!["100.64.0.0/10".parse().unwrap()];
        let limits = AddressLimits::new(Limits {
            shared_networks,
            ..Limits::default()
        });
        let value = |limit, address: &str| limits.value(limit, address.parse().unwrap());

        assert_eq!(value(AddressLimit::FailuresPerAddressMax, "192.0.2.1"), 60);
        assert_eq!(
            value(AddressLimit::FailuresPerAddressMax, "::ffff:100.64.3.4"),
            1_200
        );
        assert_eq!(value(AddressLimit::FailuresPerAccountMax, "100.64.3.4"), 10);
        assert_eq!(
            value(AddressLimit::FailuresFromNewAddressesMax, "100.64.3.4"),
            20
        );
    }

    #[test]
    fn a_flood_at_one_limit_does_not_hide_another_limit() {
        let limits = AddressLimits::new(Limits::default());
        let note = |limit, number: u32| {
            limits.note_reached(limit, number.to_be_bytes().into(), None, Duration::ZERO)
        };

        let listed = (0..1_000)
            .filter(|number| note(AddressLimit::FailuresPerAddressMax, *number))
            .count();

        assert_eq!(listed, LISTED_MAX);
        assert!(note(AddressLimit::ConnectionsPerAddressMax, 1));
        assert_eq!(limits.list(Duration::ZERO).len(), LISTED_MAX + 1);
        assert_eq!(limits.list(LISTED_FOR), []);
    }
}
