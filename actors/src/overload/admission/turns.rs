//! The order of waiting connections: round robin over classes, over the networks of a class, and
//! over the addresses of a network. So many connections from one address, or many addresses in one
//! network, get no more turns than one.
//!
//! This order ignores the age of connections. In the order of arrival, a long queue would admit
//! only clients that are about to give up. One address can stand for many clients. Its connections
//! keep their order until they wait long, and then the newest goes first.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::PeerClass;

/// When the oldest connection of an address has waited for this time, the newest goes first.
const ORDERED_WAIT_MAX: Duration = Duration::from_secs(2);
/// Class, network and address.
const LEVELS: usize = 3;
/// Marks the number of an IPv6 network.
const IPV6: u64 = 1 << 48;
/// Marks the number of a site. A site can invent addresses, so all its clients
/// count as one network.
const SITE: u64 = 2 << 48;
/// Marks the number of a class for the connections to which the rate limit of
/// their address applies.
const RATE_LIMITED: u64 = 1;

/// The class, the network and the address of a connection. A network has 24 bits in IPv4 and 48 in
/// IPv6, where an address has 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path([u64; LEVELS]);

impl Path {
    pub(super) fn new(class: PeerClass, address: IpAddr) -> Self {
        let mut path = match address.to_canonical() {
            IpAddr::V4(address) => Self([
                0,
                u64::from(address.to_bits() >> 8),
                address.to_bits().into(),
            ]),
            IpAddr::V6(address) => {
                let bits = (address.to_bits() >> 64) as u64;
                Self([0, bits >> 16 | IPV6, bits])
            }
        };

        if let PeerClass::Relayed(site) = class {
            path.0[1] = SITE | u64::from(site.0);
        }
        path.with_class(class)
    }

    /// The same address in another class.
    pub(super) fn with_class(mut self, class: PeerClass) -> Self {
        let number = match class {
            PeerClass::Client => 0,
            PeerClass::Web => 1,
            PeerClass::Administrator => 2,
            PeerClass::Server => 3,
            PeerClass::Component => 4,
            PeerClass::Known => 5,
            PeerClass::Relayed(site) => 6 + u64::from(site.0),
        };
        self.0[0] = number << 1 | self.0[0] & RATE_LIMITED;
        self
    }

    /// The same path, with or without the rate limit of its address.
    pub(super) fn with_rate_limit(mut self, is_rate_limited: bool) -> Self {
        self.0[0] = self.0[0] & !RATE_LIMITED | u64::from(is_rate_limited);
        self
    }

    pub(super) fn is_rate_limited(self) -> bool {
        self.0[0] & RATE_LIMITED != 0
    }

    pub(super) fn network(self) -> u64 {
        self.0[1]
    }

    /// The address. That of IPv6 ends with 64 zero bits.
    pub(super) fn address(self) -> IpAddr {
        let Self([_, network, address]) = self;
        if network & IPV6 == 0 {
            Ipv4Addr::from_bits(address as u32).into()
        } else {
            Ipv6Addr::from_bits(u128::from(address) << 64).into()
        }
    }

    /// The path with `value` from this level on.
    fn filled(mut self, level: usize, value: u64) -> Self {
        self.0[level..].fill(value);
        self
    }
}

/// The numbers of the network and of the address by which a peer takes its turns.
pub fn network_and_address(address: IpAddr) -> (u64, u64) {
    let Path([_, network, address]) = Path::new(PeerClass::Client, address);
    (network, address)
}

/// The waiting connections.
pub(super) struct Turns<T> {
    /// The items by path and number.
    items: BTreeMap<(Path, u64), T>,
    /// The arrivals by number.
    arrivals: BTreeMap<u64, Arrival>,
    /// For each level and each parent that has items: the child that had the last turn.
    last_turns: BTreeMap<(usize, Path), u64>,
}

/// When an item was added, and from which network.
struct Arrival {
    since: Duration,
    network: u64,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            items: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            last_turns: BTreeMap::new(),
        }
    }
}

impl<T> Turns<T> {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The earliest arrival from the selected networks.
    pub(super) fn oldest(&self, is_selected: impl Fn(u64) -> bool) -> Option<Duration> {
        self.arrivals
            .values()
            .find(|arrival| is_selected(arrival.network))
            .map(|arrival| arrival.since)
    }

    /// Adds an item. Its number must exceed all earlier ones.
    pub(super) fn push(&mut self, path: Path, number: u64, now: Duration, item: T) {
        debug_assert!(
            self.arrivals.range(number..).next().is_none(),
            "numbers rise"
        );

        self.items.insert((path, number), item);
        self.arrivals.insert(
            number,
            Arrival {
                since: now,
                network: path.network(),
            },
        );
    }

    /// Removes the item that has its turn. Returns it with its path. Paths that are not
    /// eligible skip their turns.
    pub(super) fn pop(
        &mut self,
        is_eligible: &impl Fn(Path) -> bool,
        now: Duration,
    ) -> Option<(Path, T)> {
        let path = self.next_path(Path([0; LEVELS]), 0, is_eligible)?;

        for level in 0..LEVELS {
            self.last_turns
                .insert((level, path.filled(level, 0)), path.0[level]);
        }

        let mut own = self.items.range((path, 0)..=(path, u64::MAX));
        let (&(_, oldest), _) = own.next()?;
        let since = self.arrivals.get(&oldest)?.since;
        let number = match own.next_back() {
            Some((&(_, newest), _)) if now.saturating_sub(since) >= ORDERED_WAIT_MAX => newest,
            _ => oldest,
        };

        Some((path, self.remove(path, number)?))
    }

    /// The eligible path that has the next turn, among those that share the levels of
    /// `parent` above `level`.
    fn next_path(
        &self,
        parent: Path,
        level: usize,
        is_eligible: &impl Fn(Path) -> bool,
    ) -> Option<Path> {
        let children_from = |least| {
            let first = self.first_child(parent, level, least);
            std::iter::successors(first, |child| {
                self.first_child(parent, level, child.checked_add(1)?)
            })
        };

        let last = self.last_turns.get(&(level, parent.filled(level, 0)));
        let next = last.map_or(0, |last| last.wrapping_add(1));
        let mut in_turn =
            children_from(next).chain(children_from(0).take_while(|child| *child < next));

        in_turn.find_map(|child| {
            let path = parent.filled(level, child);
            if level + 1 < LEVELS {
                self.next_path(path, level + 1, is_eligible)
            } else {
                is_eligible(path).then_some(path)
            }
        })
    }

    /// Removes an item, and forgets the last turn of each parent that has no item left.
    pub(super) fn remove(&mut self, path: Path, number: u64) -> Option<T> {
        let item = self.items.remove(&(path, number))?;
        self.arrivals.remove(&number);

        for level in 0..LEVELS {
            if self.first_child(path, level, 0).is_none() {
                self.last_turns.remove(&(level, path.filled(level, 0)));
            }
        }

        Some(item)
    }

    /// The lowest value from `least` on at this level, among the items that share the higher
    /// levels of `parent`.
    fn first_child(&self, parent: Path, level: usize, least: u64) -> Option<u64> {
        let mut first = parent.filled(level, 0);
        first.0[level] = least;
        let ((path, _), _) = self
            .items
            .range((first, 0)..=(parent.filled(level, u64::MAX), u64::MAX))
            .next()?;
        Some(path.0[level])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order in which these connections leave the queue, by their index.
    fn order(connections: &[(PeerClass, &str)], now: Duration) -> Vec<u64> {
        let mut turns = Turns::default();
        for (number, (class, address)) in (0..).zip(connections) {
            turns.push(
                Path::new(*class, address.parse().unwrap()),
                number,
                Duration::ZERO,
                number,
            );
        }
        let order = std::iter::from_fn(|| turns.pop(&|_| true, now))
            .map(|(_, number)| number)
            .collect();
        assert!(turns.last_turns.is_empty());
        order
    }

    #[test]
    fn classes_networks_and_addresses_take_turns() {
        use PeerClass::{Client, Server};
        for (many, other) in [
            (["192.0.2.1"; 3], (Client, "192.0.2.2")),
            (
                ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
                (Client, "198.51.100.1"),
            ),
            (
                ["2001:db8::1", "2001:db8::2", "2001:db8::3"],
                (Client, "2001:db8:0:1::1"),
            ),
            (
                ["2001:db8:0:1::", "2001:db8:0:2::", "2001:db8:0:3::"],
                (Client, "2001:db8:1::"),
            ),
            (
                ["192.0.2.1", "198.51.100.1", "203.0.113.1"],
                (Server, "203.0.113.2"),
            ),
        ] {
            let all = Vec::from_iter(many.map(|it| (Client, it)).into_iter().chain([other]));
            assert_eq!(order(&all, Duration::ZERO), [0, 3, 1, 2], "{all:?}");
        }
    }

    #[test]
    fn the_newest_connection_of_an_address_goes_first_after_a_long_wait() {
        let all = [(PeerClass::Client, "192.0.2.1"); 3];
        assert_eq!(order(&all, ORDERED_WAIT_MAX / 2), [0, 1, 2]);
        assert_eq!(order(&all, ORDERED_WAIT_MAX), [2, 1, 0]);
    }
}
