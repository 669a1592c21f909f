//! Finds missing and changed records of one [journal](super::journal). Records can come in any order, and more than once.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::journal::{Head, hash};
use super::members;

/// The members that place a record in its chain.
#[derive(Debug, Deserialize)]
pub struct Link {
    /// The account or the room.
    pub address: String,
    /// See [`Head::chain`].
    pub chain: u64,
    /// See [`Head::number`].
    pub number: u64,
    /// The hash of the record before it.
    pub previous: String,
    /// Its own hash.
    pub hash: String,
}

/// Collects records and heads. It keeps two hashes of each record in memory.
#[derive(Default)]
pub struct Verifier {
    chains: BTreeMap<(String, u64), Chain>,
    problems: Vec<String>,
}

#[derive(Default)]
struct Chain {
    /// The previous and the own hash of each record, by its number.
    records: BTreeMap<u64, (String, String)>,
    /// The records up to this head need not be present.
    start: Head,
    heads: Vec<Head>,
}

/// The result of a verification.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of distinct records.
    pub records: usize,
    /// The number of chains.
    pub chains: usize,
    /// One sentence for each chain with records after its last head. No head proves that the server has written those.
    pub uncovered: Vec<String>,
    /// One sentence for each missing range and each changed record.
    pub problems: Vec<String>,
}

impl Verifier {
    fn chain(&mut self, address: &str, chain: u64) -> &mut Chain {
        self.chains.entry((address.to_owned(), chain)).or_default()
    }

    /// Adds a record.
    pub fn add(&mut self, record: Value) {
        let link = match Link::deserialize(&record) {
            Ok(link) => link,
            Err(error) => {
                return self.problems.push(format!("the event {} is no record: {error}", record["event_id"]));
            }
        };
        let (mut record, Link { address, chain, number, previous, hash: own }) = (members(record), link);
        record.remove("hash");
        // A chain begins with the number 1.
        let (is_changed, hashes) = (number == 0 || hash(&record) != own, (previous, own));
        let differs =
            *self.chain(&address, chain).records.entry(number).or_insert_with(|| hashes.clone()) != hashes;
        if is_changed {
            self.problems.push(format!("{address}: record {number} was changed"));
        } else if differs {
            self.problems.push(format!("{address}: record {number} exists in two versions"));
        }
    }

    /// Requires all records up to this head.
    pub fn expect(&mut self, address: &str, head: &Head) {
        self.chain(address, head.chain).heads.push(head.clone());
    }

    /// Begins a chain after this head, in place of its first record.
    pub fn start_after(&mut self, address: &str, head: &Head) {
        let chain = self.chain(address, head.chain);
        if head.number > chain.start.number {
            chain.start = head.clone();
        }
    }

    /// Checks all chains.
    pub fn finish(self) -> Report {
        let mut report = Report { chains: self.chains.len(), problems: self.problems, ..Report::default() };
        for ((address, _), chain) in self.chains {
            let end = chain.heads.iter().map(|head| head.number).fold(chain.start.number, u64::max);
            report.records += chain.records.len();
            let last = chain.records.keys().next_back().filter(|last| **last > end);
            report.uncovered.extend(
                last.map(|last| format!("{address}: no head covers the records {} to {last}", end + 1)),
            );
            report.problems.extend(chain.problems(end).iter().map(|problem| format!("{address}: {problem}")));
        }
        report
    }
}

impl Chain {
    fn problems(&self, end: u64) -> Vec<String> {
        let missing = |first: u64, last: u64| match first == last {
            true => format!("record {first} is missing"),
            false => format!("records {first} to {last} are missing"),
        };
        let (mut problems, mut last, mut last_hash) = (vec![], self.start.number, &self.start.hash);
        for (&number, (previous, hash)) in self.records.iter().filter(|it| *it.0 > self.start.number) {
            if number - last > 1 {
                problems.push(missing(last + 1, number - 1));
            } else if previous != last_hash {
                problems.push(format!("record {number} does not follow record {last}"));
            }
            (last, last_hash) = (number, hash);
        }
        problems.extend((last < end).then(|| missing(last + 1, end)));
        let differs = |head: &&Head| self.records.get(&head.number).is_some_and(|it| it.1 != head.hash);
        let changed = self.heads.iter().filter(differs);
        problems.extend(changed.map(|head| format!("record {} or an earlier one was changed", head.number)));
        problems
    }
}
