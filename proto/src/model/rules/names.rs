//! The patterns of names in a list of rules, such as `app1_*@example.org`. One pass over a name
//! finds the longest literal part of each pattern. Only a pattern with several parts needs a
//! further pass.

use std::collections::HashMap;

use aho_corasick::nfa::contiguous::NFA;
use foldhash::fast::RandomState;
use jid::BareJid;

use super::index::{Sides, occurring};

/// Marks both ends of a name. No name contains it (RFC 7622 §3.3.1).
const END: &str = "/";
/// Bytes of the name in a pattern.
const BYTES_MAX: usize = 100;
/// The patterns of one list that have a `*` between two literal parts.
const COMPOUND_MAX: usize = 256;

/// The rules of each pattern, by its literal parts.
type Patterns = HashMap<Vec<String>, Sides, RandomState>;

#[derive(Debug, Default)]
pub(super) struct NamePatterns {
    /// The patterns of each host, by the number of their longest part.
    by_host: HashMap<String, HashMap<usize, Patterns, RandomState>, RandomState>,
    /// The numbers of the longest parts. [`Self::finish`] replaces them by `search`.
    numbers: HashMap<String, usize>,
    search: Option<NFA>,
    compound: usize,
}

impl NamePatterns {
    /// The rules of a pattern. The error is for administrators.
    pub(super) fn entry(&mut self, pattern: &BareJid) -> Result<&mut Sides, String> {
        let name = pattern.node().map_or("", |name| name.as_str());
        if name.len() > BYTES_MAX {
            return Err(format!("a name with `*` may have {BYTES_MAX} bytes"));
        }

        let whole = [END, name, END].concat();
        let parts = whole.split('*').filter(|it| !["", END].contains(it));
        let parts = Vec::from_iter(parts.map(str::to_owned));
        let longest = parts.iter().max_by_key(|it| it.len());
        let count = self.numbers.len();
        let longest = longest.map_or(END, String::as_str).to_owned();
        let number = *self.numbers.entry(longest).or_insert(count);

        let host = self.by_host.entry(pattern.domain().to_string());
        let patterns = host.or_default().entry(number).or_default();
        self.compound += usize::from(parts.len() > 1 && !patterns.contains_key(&parts));
        if self.compound > COMPOUND_MAX {
            return Err(format!(
                "a list may have {COMPOUND_MAX} names with a `*` in the middle"
            ));
        }
        Ok(patterns.entry(parts).or_default())
    }

    /// Builds the search after the last [`Self::entry`].
    pub(super) fn finish(&mut self) -> Result<(), String> {
        let mut parts = Vec::from_iter(std::mem::take(&mut self.numbers));
        parts.sort_unstable_by_key(|(_, number)| *number);

        if !parts.is_empty() {
            let search = NFA::new(parts.iter().map(|(part, _)| part));
            self.search = Some(search.map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    /// Visits the rules of each pattern that matches `name@host`.
    pub(super) fn for_each_match(&self, name: &str, host: &str, mut visit: impl FnMut(&Sides)) {
        let Some(search) = &self.search else { return };
        let Some(of_host) = self.by_host.get(host) else {
            return;
        };

        let whole = [END, name, END].concat();
        let has_all = |parts: &[String]| {
            let mut parts = parts.iter();
            parts
                .try_fold(whole.as_str(), |rest, part| {
                    Some(rest.split_once(part.as_str())?.1)
                })
                .is_some()
        };
        for number in occurring(search, whole.as_bytes()) {
            for (parts, rules) in of_host.get(&number).into_iter().flatten() {
                if parts.len() <= 1 || has_all(parts) {
                    visit(rules);
                }
            }
        }
    }
}
