//! Where clients connect to, and from which addresses.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::bail;

/// The number of connections from one source address before the next address is used: a third of
/// the ports that Linux assigns.
const PER_ADDRESS_MAX: usize = 10_000;
const ADDRESSES: usize = 250;
const SHARED_ADDRESSES: usize = 3;

/// Whether clients come from many addresses in 127.0.0.0/8. This applies only to
/// targets in that network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceAddresses {
    /// All from 127.0.0.1.
    One,
    /// Another address for each 10,000 accounts.
    Many,
    /// Another address for each account, as in real use. The addresses repeat
    /// after 62,500 accounts.
    PerAccount,
    /// Each 10,000 accounts use three addresses in turn, like phones behind a carrier's NAT.
    Shared,
}

/// Whether the two clients of a pair connect to the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum PairPlacement {
    /// Client i connects to target i mod n, so the clients 2k and 2k+1 of a pair
    /// use different nodes.
    Apart,
    /// Client i has the target i/2 mod n.
    Together,
    /// All clients connect to the last target, and use the others only after a failure.
    Last,
}

/// The addresses of a server.
#[derive(Clone, Debug)]
pub struct Targets {
    /// One address for each node.
    pub addresses: Vec<SocketAddr>,
    /// The source addresses of the clients.
    pub sources: SourceAddresses,
    /// The assignment of clients to targets.
    pub placement: PairPlacement,
}

impl Targets {
    /// Targets that are used round-robin, from one source address.
    #[must_use]
    pub fn of(addresses: &[SocketAddr]) -> Self {
        Self {
            addresses: addresses.to_vec(),
            sources: SourceAddresses::One,
            placement: PairPlacement::Apart,
        }
    }

    /// Refuses an empty list.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if self.addresses.is_empty() {
            bail!("no target is given");
        }
        Ok(())
    }

    /// The target of a client. Each `hop` selects another one, so that clients of a lost node
    /// spread over all others.
    pub(super) fn index(&self, id: usize, hop: usize) -> usize {
        let count = self.addresses.len();
        let place = match self.placement {
            PairPlacement::Apart => id,
            PairPlacement::Together => id / 2,
            PairPlacement::Last => id * count + count - 1,
        };
        let further = if hop == 0 || count == 1 {
            0
        } else {
            1 + (place / count + hop - 1) % (count - 1)
        };
        (place + further) % count
    }

    /// The source address of an account. None: the system chooses.
    pub(super) fn source(&self, account: usize) -> Option<SocketAddr> {
        if self
            .addresses
            .iter()
            .any(|target| target.is_ipv6() || !target.ip().is_loopback())
        {
            return None;
        }
        let byte = |number: usize| u8::try_from(number % ADDRESSES).unwrap_or_default();
        let address = match self.sources {
            SourceAddresses::One => return None,
            SourceAddresses::Many => Ipv4Addr::new(127, 1, 0, byte(account / PER_ADDRESS_MAX) + 1),
            SourceAddresses::PerAccount => {
                Ipv4Addr::new(127, 2, byte(account / ADDRESSES), byte(account) + 1)
            }
            SourceAddresses::Shared => Ipv4Addr::new(
                127,
                3,
                byte(account / PER_ADDRESS_MAX),
                byte(account % SHARED_ADDRESSES) + 1,
            ),
        };
        Some(SocketAddr::from((address, 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_machine_is_reached_from_the_address_that_the_system_chooses() {
        let targets = |ip: [u8; 4]| Targets {
            sources: SourceAddresses::Many,
            ..Targets::of(&[(ip, 1).into()])
        };
        assert!(targets([10, 0, 0, 1]).check().is_ok());
        assert!(
            targets([10, 0, 0, 1]).source(0).is_none()
                && targets([127, 0, 0, 1]).source(0).is_some()
        );
    }

    #[test]
    fn the_clients_of_a_pair_are_together_or_apart() {
        let addresses: Vec<SocketAddr> = (1..=3)
            .map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
            .collect();
        let mut targets = Targets::of(&addresses);
        let apart = |targets: &Targets| {
            (0..9)
                .filter(|k| targets.index(2 * k, 0) != targets.index(2 * k + 1, 0))
                .count()
        };
        assert_eq!(apart(&targets), 9);
        targets.placement = PairPlacement::Together;
        assert_eq!(apart(&targets), 0);
        assert_ne!(targets.index(4, 0), targets.index(4, 1));
    }

    #[test]
    fn clients_of_a_dead_node_spread_over_the_others() {
        let addresses: Vec<SocketAddr> = (1..=4)
            .map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
            .collect();
        let targets = Targets::of(&addresses);
        let next: Vec<usize> = (0..12)
            .filter(|id| id % 4 == 3)
            .map(|id| targets.index(id, 1))
            .collect();
        assert_eq!(next, [0, 1, 2]);
        let hops: Vec<usize> = (0..4).map(|hop| targets.index(3, hop)).collect();
        assert_eq!(hops, [3, 0, 1, 2]);
        let last = Targets {
            placement: PairPlacement::Last,
            ..targets
        };
        assert_eq!(
            [0, 1, 2].map(|id| (last.index(id, 0), last.index(id, 1))),
            [(3, 0), (3, 1), (3, 2)]
        );
        assert_eq!(Targets::of(&addresses[..1]).index(3, 2), 0);
    }
}
