//! The accounts, rooms, domains and IP addresses that cause the most stanzas on this
//! node, in fixed memory.
//!
//! Each list is a Misra-Gries summary. A full summary subtracts its median from all counters, as in
//! Anderson et al., "A High-Performance Algorithm for Identifying Frequent Items in Data Streams"
//! (2017). So it is full at most once in 100 stanzas.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::per_thread::PerThread;
use crate::overload::address_limits::network;

/// The number of names in a summary. Its error is at most one hundredth of its total.
const COUNTERS: usize = 200;
/// The bytes that a counter has for its name at the start. A longer name enlarges the
/// counter permanently.
const NAME_BYTES: usize = 64;

/// Approximate counts by name. The true count of a name is between its count here and that count
/// plus `error_max`. A name that is missing has the count 0.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopCounts {
    /// The lower bound for each name.
    pub counts: BTreeMap<String, u64>,
    /// The most that any count lacks.
    pub error_max: u64,
    /// The exact sum for all names, also for the missing ones.
    pub total: u64,
}

impl TopCounts {
    /// Adds the counts of another thread, period or node.
    pub fn add(&mut self, other: &Self) {
        for (name, count) in &other.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
        self.error_max += other.error_max;
        self.total += other.total;
    }

    /// Replaces each name, or removes it for `None`. The counts of equal new names are added.
    pub fn rename(&mut self, new_name: impl Fn(&str) -> Option<String>) {
        for (name, count) in std::mem::take(&mut self.counts) {
            if let Some(name) = new_name(&name) {
                *self.counts.entry(name).or_default() += count;
            }
        }
    }

    /// Keeps the 200 largest counts at most. The error grows by the largest removed count.
    pub fn truncate(&mut self) {
        let mut counts = Vec::from_iter(self.counts.values().copied());
        counts.sort_unstable();
        let Some(largest_removed) = counts.into_iter().nth_back(COUNTERS) else {
            return;
        };

        self.counts.retain(|_, count| *count > largest_removed);
        self.error_max += largest_removed;
    }
}

/// One value for each kind of name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopLists<T> {
    /// The stanzas that the clients of each account have sent.
    pub accounts: T,
    /// The stanzas that each room has sent to single receivers.
    pub rooms: T,
    /// The stanzas that the clients of each domain, each component and each other server have sent.
    pub domains: T,
    /// The same stanzas by IP address. An IPv6 address stands for its network of 64 bits.
    pub addresses: T,
}

impl<T> TopLists<T> {
    fn each_mut(&mut self) -> [&mut T; 4] {
        [
            &mut self.accounts,
            &mut self.rooms,
            &mut self.domains,
            &mut self.addresses,
        ]
    }
}

impl TopLists<TopCounts> {
    /// [`TopCounts::add`] for each list.
    pub fn add(&mut self, other: &Self) {
        self.accounts.add(&other.accounts);
        self.rooms.add(&other.rooms);
        self.domains.add(&other.domains);
        self.addresses.add(&other.addresses);
    }

    /// [`TopCounts::rename`] for each list.
    pub fn rename(&mut self, new_name: impl Fn(&str) -> Option<String>) {
        for list in self.each_mut() {
            list.rename(&new_name);
        }
    }

    /// [`TopCounts::truncate`] for each list.
    pub fn truncate(&mut self) {
        self.each_mut().into_iter().for_each(TopCounts::truncate);
    }
}

#[derive(Clone)]
struct Counter {
    name: Vec<u8>,
    count: u64,
}

/// A Misra-Gries summary. It has all its memory from the start.
#[derive(Clone)]
struct Summary {
    /// The first `used` counters are sorted by name. The others only keep the memory for a name.
    counters: Vec<Counter>,
    used: usize,
    /// The sum of the subtracted medians.
    error_max: u64,
    total: u64,
}

impl Default for Summary {
    fn default() -> Self {
        let counters = (0..COUNTERS).map(|_| Counter {
            name: Vec::with_capacity(NAME_BYTES),
            count: 0,
        });
        Self {
            counters: counters.collect(),
            used: 0,
            error_max: 0,
            total: 0,
        }
    }
}

impl Summary {
    fn add(&mut self, name: &[u8], count: u64) {
        self.total += count;
        let found = self.counters[..self.used]
            .binary_search_by(|counter| counter.name.as_slice().cmp(name));
        match found {
            Ok(position) => self.counters[position].count += count,
            Err(position) => self.insert(position, name, count),
        }
    }

    /// Leaves at least one counter free.
    fn insert(&mut self, position: usize, name: &[u8], count: u64) {
        let free = &mut self.counters[self.used];
        free.name.clear();
        free.name.extend_from_slice(name);
        free.count = count;
        self.counters[position..=self.used].rotate_right(1);
        self.used += 1;

        if self.used == COUNTERS {
            self.subtract_median();
        }
    }

    /// Frees at least half of the counters of a full summary. The others keep their order.
    fn subtract_median(&mut self) {
        let mut counts: [u64; COUNTERS] =
            std::array::from_fn(|position| self.counters[position].count);
        let median = *counts.select_nth_unstable(COUNTERS / 2).1;
        self.error_max += median;

        self.used = 0;
        for position in 0..COUNTERS {
            if self.counters[position].count > median {
                self.counters[position].count -= median;
                self.counters.swap(self.used, position);
                self.used += 1;
            }
        }
    }

    fn clear(&mut self) {
        self.used = 0;
        self.error_max = 0;
        self.total = 0;
    }

    fn to_counts(&self, text_of: fn(&[u8]) -> String) -> TopCounts {
        let counts = self.counters[..self.used]
            .iter()
            .map(|counter| (text_of(&counter.name), counter.count));
        TopCounts {
            counts: counts.collect(),
            error_max: self.error_max,
            total: self.total,
        }
    }
}

fn name_text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// The name of an address in a summary. Its text would cost more than the count.
fn address_bytes(address: IpAddr) -> [u8; 16] {
    match network(address) {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

fn address_text(name: &[u8]) -> String {
    let octets: [u8; 16] = name.try_into().unwrap_or_default();
    Ipv6Addr::from(octets).to_canonical().to_string()
}

/// The summaries of this node since the last [`TopCounters::take`].
pub struct TopCounters(PerThread<TopLists<Summary>>);

impl TopCounters {
    pub(super) fn new(threads: usize) -> Self {
        Self(PerThread::new(threads))
    }

    /// Counts a stanza that a connection has received. `peer` is an account, or the domain of a
    /// component or a server.
    pub(crate) fn count_stanza(&self, peer: &BareJid, address: IpAddr) {
        let mut lists = self.0.own();
        if peer.node().is_some() {
            lists.accounts.add(peer.as_str().as_bytes(), 1);
        }
        lists.domains.add(peer.domain().as_str().as_bytes(), 1);
        lists.addresses.add(&address_bytes(address), 1);
    }

    /// Counts the stanzas of one step of a room, one for each receiver.
    pub(crate) fn count_deliveries(&self, room: &BareJid, deliveries: usize) {
        if deliveries > 0 {
            self.0
                .own()
                .rooms
                .add(room.as_str().as_bytes(), deliveries as u64);
        }
    }

    /// The sum of all threads.
    pub fn read(&self) -> TopLists<TopCounts> {
        self.sum(|_| {})
    }

    /// As [`TopCounters::read`], and begins again at zero.
    pub fn take(&self) -> TopLists<TopCounts> {
        self.sum(Summary::clear)
    }

    /// Adds the summaries of all threads. Each is copied under its lock, so its thread does not
    /// wait for the conversion to text.
    fn sum(&self, after_reading: fn(&mut Summary)) -> TopLists<TopCounts> {
        let mut sum = TopLists::<TopCounts>::default();
        for mut lists in self.0.each() {
            let copy = TopLists::clone(&lists);
            lists.each_mut().into_iter().for_each(after_reading);
            drop(lists);

            sum.accounts.add(&copy.accounts.to_counts(name_text));
            sum.rooms.add(&copy.rooms.to_counts(name_text));
            sum.domains.add(&copy.domains.to_counts(name_text));
            sum.addresses.add(&copy.addresses.to_counts(address_text));
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_bounds(found: &TopCounts, exact: &BTreeMap<String, u64>) {
        assert_eq!(found.total, exact.values().sum::<u64>());
        for (name, exact) in exact {
            let count = found.counts.get(name).copied().unwrap_or(0);
            assert!(
                count <= *exact && *exact <= count + found.error_max,
                "{name}: {count} for {exact}"
            );
        }
    }

    #[test]
    fn each_count_stays_within_its_bounds_among_many_names() {
        let mut exact = BTreeMap::<String, u64>::new();
        let mut sum = TopCounts::default();
        let mut summary = Summary::default();

        for period in 0..8_u64 {
            for number in 0..5_000_u64 {
                let name = match number % 25 {
                    0 => "heavy".to_owned(),
                    _ => format!("light{}", (number * 7_919 + period * 613) % 3_001),
                };
                summary.add(name.as_bytes(), 1 + number % 3);
                *exact.entry(name).or_default() += 1 + number % 3;
            }
            sum.add(&summary.to_counts(name_text));
            summary.clear();
        }
        assert_bounds(&sum, &exact);
        assert!(
            sum.error_max > 0 && sum.error_max <= sum.total / 100,
            "{}",
            sum.error_max
        );
        assert!(sum.counts.len() > COUNTERS);

        sum.truncate();
        assert_bounds(&sum, &exact);
        assert!(sum.counts.len() <= COUNTERS && sum.counts.contains_key("heavy"));
    }

    #[test]
    fn an_ipv6_address_counts_for_its_network() {
        let text = |address: &str| address_text(&address_bytes(address.parse().unwrap()));

        assert_eq!(text("2001:db8::1:2"), "2001:db8::");
        assert_eq!(text("192.0.2.1"), "192.0.2.1");
        assert_eq!(text("::ffff:192.0.2.1"), "192.0.2.1");
    }
}
