//! Finds missing and changed records of one [journal](super::journal). Records can come in any
//! order, and more than once.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::journal::{Head, SigningKey, digest, hash};
use super::members;

/// The members that place a record in its chain.
#[derive(Debug, Deserialize)]
struct Link {
    address: String,
    chain: u64,
    number: u64,
    previous: String,
    hash: String,
    at: u64,
}

/// Collects records and heads. It keeps two hashes of each record in memory. The default
/// checks no signature.
#[derive(Default)]
pub struct Verifier {
    /// The name of the journal, and all keys that the server has ever used.
    signer: Option<(String, Vec<SigningKey>)>,
    chains: BTreeMap<(String, u64), Chain>,
    problems: Vec<String>,
}

#[derive(Default)]
struct Chain {
    /// The records, by their numbers.
    records: BTreeMap<u64, RecordSummary>,
    /// The records up to this head need not be present.
    start: Head,
    heads: Vec<Head>,
}

/// The fields of one record that the verifier keeps.
#[derive(Clone, PartialEq, Eq)]
struct RecordSummary {
    /// The hash of the previous record.
    previous: String,
    hash: String,
    at: u64,
}

/// The result of a verification.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of distinct records.
    pub records: usize,
    /// The number of chains.
    pub chains: usize,
    /// One sentence for each chain with records that are newer than the heads. Its
    /// end can be missing.
    pub uncovered: Vec<String>,
    /// One sentence for each missing range and each changed record.
    pub problems: Vec<String>,
}

impl Verifier {
    /// A verifier that accepts only records of this journal, with the signature of
    /// one of these keys.
    pub fn new(journal: &str, keys: Vec<SigningKey>) -> Self {
        Self {
            signer: Some((journal.to_owned(), keys)),
            ..Self::default()
        }
    }

    fn is_signed(&self, fits: impl Fn(&str, &SigningKey) -> bool) -> bool {
        self.signer
            .as_ref()
            .is_none_or(|(journal, keys)| keys.iter().any(|key| fits(journal, key)))
    }

    /// Whether the server has written this stored head.
    pub fn is_authentic(&self, address: &str, head: &Head) -> bool {
        self.is_signed(|journal, key| key.sign_head(journal, address, head) == head.signature)
    }

    fn chain(&mut self, address: &str, chain: u64) -> &mut Chain {
        self.chains.entry((address.to_owned(), chain)).or_default()
    }

    /// Adds a record.
    pub fn add(&mut self, record: Value) {
        let link = match Link::deserialize(&record) {
            Ok(link) => link,
            Err(error) => {
                return self.problems.push(format!(
                    "the event {} is no record: {error}",
                    record["event_id"]
                ));
            }
        };
        let Link {
            address,
            chain,
            number,
            previous,
            hash: own,
            at,
        } = link;
        let is_signed = self.is_signed(|journal, key| {
            record["journal"] == journal && record["signature"] == key.sign(&own)
        });
        let before = Head {
            chain,
            number: number.saturating_sub(1),
            hash: previous,
            ..Head::default()
        };
        let follows_head = number == 1
            || self.is_signed(|journal, key| {
                record["previous_head"]
                    == digest(key.sign_head(journal, &address, &before).as_bytes())
            });
        let mut record = members(record);
        record.retain(|name, _| name != "hash" && name != "signature");
        // A chain begins with the number 1.
        let is_changed = number == 0 || !is_signed || hash(&record) != own;
        let summary = RecordSummary {
            previous: before.hash,
            hash: own,
            at,
        };
        let differs = *self
            .chain(&address, chain)
            .records
            .entry(number)
            .or_insert_with(|| summary.clone())
            != summary;
        if is_changed {
            self.problems
                .push(format!("{address}: record {number} was changed"));
        } else if differs {
            self.problems
                .push(format!("{address}: record {number} exists in two versions"));
        } else if !follows_head {
            self.problems.push(format!(
                "{address}: the stored head was changed before record {number}"
            ));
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

    /// Checks all chains. The heads must cover all records before the time `covered_until`.
    pub fn finish(self, covered_until: u64) -> Report {
        let mut report = Report {
            chains: self.chains.len(),
            problems: self.problems,
            ..Report::default()
        };
        let mut last_address = None;
        for ((address, _), chain) in &self.chains {
            if last_address.replace(address) == Some(address) {
                report.problems.push(format!(
                    "{address}: a second chain begins, because the stored head was lost"
                ));
            }
            let end = chain
                .heads
                .iter()
                .map(|head| head.number)
                .fold(chain.start.number, u64::max);
            report.records += chain.records.len();
            if let Some((first, record)) = chain.records.range(end.saturating_add(1)..).next() {
                let list = if record.at < covered_until {
                    &mut report.problems
                } else {
                    &mut report.uncovered
                };
                list.push(format!(
                    "{address}: no head covers the records from {first} on"
                ));
            }
            report.problems.extend(
                chain
                    .problems(end)
                    .iter()
                    .map(|problem| format!("{address}: {problem}")),
            );
        }
        report
    }
}

impl Chain {
    fn problems(&self, end: u64) -> Vec<String> {
        let missing = |first: u64, last: u64| {
            if first == last {
                format!("record {first} is missing")
            } else {
                format!("records {first} to {last} are missing")
            }
        };
        let mut problems = vec![];
        let mut last = self.start.number;
        let mut last_hash = &self.start.hash;
        if self.heads.iter().all(|head| head.number < last) && last > 0 {
            problems.push(format!(
                "the stored head was lost or set back after record {last}"
            ));
        }
        for (&number, record) in self.records.iter().filter(|it| *it.0 > self.start.number) {
            if number - last > 1 {
                problems.push(missing(last + 1, number - 1));
            } else if record.previous != *last_hash {
                problems.push(format!("record {number} does not follow record {last}"));
            }
            last = number;
            last_hash = &record.hash;
        }
        problems.extend((last < end).then(|| missing(last + 1, end)));
        let differs = |head: &&Head| {
            self.records
                .get(&head.number)
                .is_some_and(|it| it.hash != head.hash)
        };
        let changed = self.heads.iter().filter(differs);
        problems.extend(
            changed.map(|head| format!("record {} or an earlier one was changed", head.number)),
        );
        problems
    }
}
