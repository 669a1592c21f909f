//! Searches in the list of users (XEP-0055) and in the list of rooms (XEP-0045 §6.3, XEP-0433).
//!
//! With an index, the rarest condition yields the candidates. If all conditions are frequent, the
//! search reads the rooms in the requested order until its page is full. Users have no order, so
//! the first candidates of one condition are enough.
//!
//! Frequent conditions can have few common matches. If the page is still not full, the search
//! intersects the candidates of its conditions. An outsider pays nothing, and must request the
//! next page instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::entries::{self, Entry, RANK, address_of, has_word, rank};
use super::tables::{Listing, ROOMS};
use super::{LIST_ENTRIES, LIST_TERMS, index, names};
use crate::base::time::Timestamp;
use crate::model::profile::USER_SEARCH;
use crate::store::{FieldRange, Key, Reply, Select, Store, StoreError};

/// The number of candidates that a search checks before it intersects its conditions.
const CANDIDATES_MAX: usize = 5_000;
/// A condition with more candidates is left out of the intersection.
const INTERSECTED_MAX: usize = 50_000;
/// The number of candidates that are read first of each condition, to find a rare one.
const CANDIDATES_FIRST: usize = 256;
/// The number of words that are looked up in the index. All words are checked in the candidates.
const WORDS_MAX: usize = 4;
/// The number of entries that are read at once, if the first candidates have not filled the page.
const ENTRIES_AT_ONCE: usize = 500;
/// The number of records for which a user pays at most, whatever other sites report. A search with
/// an index reads fewer.
const RECORDS_MAX: usize = 400_000;
/// The beginning of the field of a reply that has a [`Summary`]. No sort key begins so.
const SUMMARY: char = '\n';

/// A search in one list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// The domain of the users, or the conference domain of the rooms.
    pub owner: String,
    /// The conditions.
    pub filter: Filter,
    /// The sort key after which the page begins. Empty: the page begins at the start of the list.
    pub after: String,
    /// Whether the list is read from its end. [`Search::after`] refers to that direction.
    pub is_backwards: bool,
    /// The number of matches that are needed.
    pub limit: usize,
    /// Whether the rooms that are listed only in their domain are left out. Other sites do not
    /// learn this, so [`Search::matches`] filters their replies.
    #[serde(skip)]
    pub is_of_outsider: bool,
    /// Whether [`Filter::PublicRooms`] also selects the hidden rooms, for an administrator.
    #[serde(default, with = "crate::wire::Since::<12>")]
    pub with_hidden: bool,
}

/// The list and the conditions of a [`Search`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Users. Each pair names a member of their entries, and the beginning of one of its
    /// words in lower case.
    Users(Vec<(String, String)>),
    /// All public rooms by address, without their numbers of occupants.
    PublicRooms,
    /// Some public rooms.
    Rooms(RoomFilter),
}

/// Conditions for public rooms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomFilter {
    /// Texts in lower case that must all occur. The index finds them only at the
    /// beginning of words.
    pub words: Vec<String>,
    /// Whether the words may be in the name, in the description, and in the address.
    pub places: [bool; 3],
    /// The lowest number of occupants.
    pub occupants_min: usize,
    /// Whether the largest room comes first. Otherwise rooms are sorted by address.
    pub by_occupants: bool,
    /// The time of the search, for numbers of occupants that expire.
    pub now: Timestamp,
}

/// The result of a [`Search`] at all sites.
#[derive(Debug, Default)]
pub struct Matches {
    /// The entries with their sort keys, in ascending order. They include the requested page,
    /// and can have more.
    pub entries: Vec<(String, Entry)>,
    /// Whether these are all matches of the list, so that they can be counted.
    pub is_whole: bool,
    /// Whether the search has reached its limit of candidates before it had enough matches.
    pub is_cut: bool,
    /// The sort key after which a search that is cut can continue. It can name a room that an
    /// outsider must not find, so it is no cursor for clients.
    pub cut_at: Option<String>,
    /// The number of records that were read, up to 400,000.
    pub records: usize,
}

/// How one site has searched. It is the name of a field of the reply, so that the replies of
/// sites can be united.
#[derive(Default, Serialize, Deserialize)]
struct Summary {
    is_whole: bool,
    /// The sort key up to which the matches are complete.
    cut_at: Option<String>,
    records: usize,
}

impl Search {
    /// The query, with [`Search::matches`] as its decoder.
    pub fn select(self) -> Select<Matches, Self> {
        Select::new(self.clone(), move |reply| Ok(self.matches(reply)))
    }

    /// Reads the reply of one site, or the united replies of several.
    pub fn matches(&self, reply: Reply) -> Matches {
        let mut matches = Matches {
            is_whole: true,
            ..Matches::default()
        };
        let mut cuts = vec![];
        let Reply::Map(fields) = reply else {
            return matches;
        };
        for (key, value) in fields {
            if let Some(json) = key.strip_prefix(SUMMARY) {
                let summary: Summary = serde_json::from_str(json).unwrap_or_default();
                matches.is_whole &= summary.is_whole;
                matches.records = matches
                    .records
                    .saturating_add(summary.records)
                    .min(RECORDS_MAX);
                cuts.extend(summary.cut_at);
            } else if let Some((number, json)) = value.split_first_chunk() {
                let occupants = usize::try_from(u64::from_be_bytes(*number)).unwrap_or(usize::MAX);
                let entry = Entry {
                    address: address_of(&key).to_owned(),
                    json: json.to_vec(),
                    occupants,
                };
                matches.entries.push((key, entry));
            }
        }
        if self.is_of_outsider {
            cuts.extend(self.remove_domain_rooms(&mut matches));
        }
        matches.is_cut = !cuts.is_empty();
        // The next page would skip the entries that one site has not reached.
        matches
            .entries
            .retain(|(key, _)| !cuts.iter().any(|cut| self.follows(key, cut)));
        let cuts = cuts.into_iter();
        matches.cut_at = if self.is_backwards {
            cuts.max()
        } else {
            cuts.min()
        };
        matches
    }

    /// Removes the rooms that an outsider must not find. Returns the sort key up to which the
    /// other matches are complete, if such rooms can have filled the page of another site.
    fn remove_domain_rooms(&self, matches: &mut Matches) -> Option<String> {
        let mut keys = Vec::from_iter(matches.entries.iter().map(|(key, _)| key));
        if self.is_backwards {
            keys.reverse();
        }
        let page_end = keys.get(self.limit.saturating_sub(1)).copied().cloned();

        let count = matches.entries.len();
        matches.entries.retain(|(_, it)| !it.listing().domain_only);
        page_end.filter(|_| !matches.is_whole && matches.entries.len() < count)
    }

    /// Whether a sort key comes after another in the direction of the search.
    fn follows(&self, key: &str, other: &str) -> bool {
        other.is_empty()
            || if self.is_backwards {
                key < other
            } else {
                key > other
            }
    }

    fn list(&self) -> Key {
        let is_of_users = matches!(self.filter, Filter::Users(_));
        if is_of_users {
            USER_SEARCH.key(&self.owner)
        } else {
            ROOMS.key(&self.owner)
        }
    }

    fn rooms(&self) -> Option<&RoomFilter> {
        if let Filter::Rooms(filter) = &self.filter {
            Some(filter)
        } else {
            None
        }
    }

    fn by_occupants(&self) -> Option<&RoomFilter> {
        self.rooms().filter(|filter| filter.by_occupants)
    }

    fn sort_key(&self, address: &str, occupants: usize) -> String {
        self.by_occupants()
            .map(|_| rank(occupants))
            .unwrap_or_default()
            + address
    }

    fn selects(&self, entry: &Entry) -> bool {
        if let Filter::Users(wanted) = &self.filter {
            let members = entry.members();
            return wanted
                .iter()
                .all(|(name, start)| members.get(name).is_some_and(|it| has_word(it, start)));
        }
        let Listing {
            public,
            domain_only,
            name,
            description,
            ..
        } = entry.listing();
        (public || self.with_hidden)
            && !(domain_only && self.is_of_outsider)
            && self.rooms().is_none_or(|filter| {
                let texts = [&name, &description, &entry.address]
                    .into_iter()
                    .zip(filter.places);
                let texts =
                    Vec::from_iter(texts.filter(|it| it.1).map(|(text, _)| text.to_lowercase()));
                entry.occupants >= filter.occupants_min
                    && filter
                        .words
                        .iter()
                        .all(|word| texts.iter().any(|text| text.contains(word)))
            })
    }

    /// For each condition that the index has, the beginning of its terms. Long words come first,
    /// because they are rare.
    fn conditions(&self) -> Vec<String> {
        let mut words: Vec<_> = match &self.filter {
            Filter::Users(wanted) => wanted
                .iter()
                .flat_map(|(name, start)| entries::user_words(name, start))
                .collect(),
            Filter::PublicRooms => vec![],
            Filter::Rooms(filter) => filter
                .words
                .iter()
                .flat_map(|it| entries::room_words(entries::without_domain(it)))
                .collect(),
        };
        words.sort_by_key(|word| Reverse(word.len()));
        words.truncate(WORDS_MAX);
        let needs_occupants = self
            .rooms()
            .is_some_and(|it| it.occupants_min > 0 && !it.by_occupants);
        words.extend(needs_occupants.then(|| RANK.to_owned()));
        words
    }

    /// Whether a sort key by occupants belongs to a room with too few.
    fn is_too_small(&self, key: &str) -> bool {
        let below = self
            .rooms()
            .and_then(|filter| filter.occupants_min.checked_sub(1));
        below.is_some_and(|below| *key >= *rank(below))
    }

    pub(super) async fn run(&self, store: &impl Store) -> Result<Reply, StoreError> {
        let mut scan = Scan {
            search: self,
            store,
            found: BTreeMap::new(),
            summary: Summary::default(),
        };
        if index::is_complete(store, &self.list()).await? {
            scan.use_index().await?;
            if scan.summary.cut_at.is_some() && !self.is_of_outsider {
                scan.intersect().await?;
            }
        } else {
            scan.read_all().await?
        }
        let summary = serde_json::to_string(&scan.summary).expect("a summary is plain data");
        scan.found.insert(format!("{SUMMARY}{summary}"), vec![]);
        Ok(Reply::Map(scan.found.into_iter().collect()))
    }
}

/// A search in progress at one site.
struct Scan<'a, S> {
    search: &'a Search,
    store: &'a S,
    /// The matches by sort key. Each value is the number of occupants in eight bytes, and the JSON.
    found: BTreeMap<String, Vec<u8>>,
    summary: Summary,
}

impl<S: Store> Scan<'_, S> {
    fn is_full(&self) -> bool {
        self.found.len() >= self.search.limit
    }

    fn add(&mut self, key: String, entry: &Entry) {
        if self.search.selects(entry) {
            self.found.insert(
                key,
                [&(entry.occupants as u64).to_be_bytes()[..], &entry.json].concat(),
            );
        }
    }

    async fn entries(
        &mut self,
        some: Option<&BTreeSet<String>>,
    ) -> Result<BTreeMap<String, Entry>, StoreError> {
        let now = self.search.rooms().map(|filter| filter.now);
        let entries = entries::read(self.store, &self.search.list(), some, now).await?;
        self.summary.records += entries.len();
        Ok(entries)
    }

    /// Reads a list without an index. Only rooms are counted, so a search for users ends
    /// when it has enough.
    async fn read_all(&mut self) -> Result<(), StoreError> {
        self.summary.is_whole = !matches!(self.search.filter, Filter::Users(_));
        for entry in self.entries(None).await?.into_values() {
            if self.summary.is_whole || !self.is_full() {
                self.add(
                    self.search.sort_key(&entry.address, entry.occupants),
                    &entry,
                );
            }
        }
        Ok(())
    }

    async fn use_index(&mut self) -> Result<(), StoreError> {
        let conditions = self.search.conditions();
        let is_of_users = matches!(self.search.filter, Filter::Users(_));
        for limit in [CANDIDATES_FIRST, CANDIDATES_MAX] {
            let mut first = None;
            for condition in &conditions {
                let (addresses, is_all) = self.candidates(condition, limit).await?;
                if is_all {
                    return self.check_addresses(addresses).await;
                }
                first.get_or_insert(addresses);
            }
            if let Some(addresses) = first.filter(|_| is_of_users) {
                self.check_addresses(addresses).await?;
                if self.is_full() || limit == CANDIDATES_MAX {
                    self.summary.cut_at = (!self.is_full()).then(|| char::MAX.to_string());
                    return Ok(());
                }
            }
        }
        self.read_in_order().await
    }

    /// Repeats a search that was cut, with the addresses that its conditions have in common. The
    /// result stays cut if each condition has too many candidates.
    async fn intersect(&mut self) -> Result<(), StoreError> {
        let mut common: Option<BTreeSet<String>> = None;
        for condition in self.search.conditions() {
            let (mut addresses, is_all) = self.candidates(&condition, INTERSECTED_MAX).await?;
            if is_all {
                addresses.retain(|it| common.as_ref().is_none_or(|common| common.contains(it)));
                common = Some(addresses);
            }
        }

        let Some(common) = common else { return Ok(()) };
        self.found.clear();
        self.summary.cut_at = None;
        self.check_addresses(common).await
    }

    /// The addresses in the first `limit` terms of a condition, and whether it
    /// has no further terms.
    async fn candidates(
        &mut self,
        condition: &str,
        limit: usize,
    ) -> Result<(BTreeSet<String>, bool), StoreError> {
        let mut range = FieldRange {
            prefix: condition.to_owned(),
            limit: limit.min(CANDIDATES_MAX) + 1,
            ..FieldRange::default()
        };
        let mut addresses = BTreeSet::new();
        for _ in (0..limit).step_by(CANDIDATES_MAX) {
            let mut terms = LIST_TERMS
                .names(&self.search.owner, range.clone())
                .read(self.store)
                .await?;
            self.summary.records += terms.len();
            terms.retain(|term| {
                !term
                    .strip_prefix(RANK)
                    .is_some_and(|key| self.search.is_too_small(key))
            });

            addresses.extend(terms.iter().map(|term| address_of(term).to_owned()));
            match terms.get(range.limit - 1) {
                Some(last) => range.after.clone_from(last),
                None => return Ok((addresses, true)),
            }
        }
        Ok((addresses, false))
    }

    /// Checks the candidates that follow the cursor, in the order of the search.
    async fn check_addresses(&mut self, addresses: BTreeSet<String>) -> Result<(), StoreError> {
        let search = self.search;
        let mut numbers = BTreeMap::new();
        if let Some(filter) = search.by_occupants() {
            for some in Vec::from_iter(addresses.iter().cloned()).chunks(CANDIDATES_MAX) {
                let some = BTreeSet::from_iter(some.iter().cloned());
                let read =
                    entries::read_occupants(self.store, &search.owner, Some(&some), filter.now);
                numbers.extend(read.await?);
            }
        }
        let key = |address: &String| {
            search.sort_key(address, numbers.get(address).copied().unwrap_or_default())
        };
        let mut keys = Vec::from_iter(addresses.iter().map(key));
        keys.retain(|key| search.follows(key, &search.after));
        keys.sort_unstable();
        if search.is_backwards {
            keys.reverse();
        }
        let (first, rest) = keys.split_at(search.limit.min(keys.len()));
        self.check(first).await?;
        for some in rest.chunks(ENTRIES_AT_ONCE) {
            self.check(some).await?;
        }
        Ok(())
    }

    /// Reads the entries with these sort keys, and adds the matches until the page is full.
    async fn check(&mut self, keys: &[String]) -> Result<(), StoreError> {
        if keys.is_empty() || self.is_full() {
            return Ok(());
        }
        let addresses = keys.iter().map(|key| address_of(key).to_owned()).collect();
        let entries = self.entries(Some(&addresses)).await?;
        for key in keys {
            if let Some(entry) = entries.get(address_of(key)).filter(|_| !self.is_full()) {
                self.add(key.clone(), entry);
            }
        }
        Ok(())
    }

    /// Checks all indexed entries that follow the cursor, until the page is full or the limit of
    /// candidates is reached.
    async fn read_in_order(&mut self) -> Result<(), StoreError> {
        let search = self.search;
        let by_occupants = self.search.by_occupants().is_some();
        let (map, prefix) = if by_occupants {
            (LIST_TERMS.table, RANK)
        } else if search.with_hidden {
            // The index has no hidden rooms.
            (ROOMS.table, "")
        } else {
            (LIST_ENTRIES.table, "")
        };
        let mut after = search.after.clone();
        let mut limit = search.limit.min(CANDIDATES_MAX);
        let mut checked = 0;
        if let Some(filter) = search
            .by_occupants()
            .filter(|it| search.is_backwards && it.occupants_min > 0)
            && (after.is_empty() || search.is_too_small(&after))
        {
            after = rank(filter.occupants_min - 1);
        }
        while !self.is_full() {
            if checked >= CANDIDATES_MAX {
                self.summary.cut_at = Some(after);
                break;
            }
            let cursor = if after.is_empty() {
                String::new()
            } else {
                format!("{prefix}{after}")
            };
            let range = FieldRange {
                prefix: prefix.to_owned(),
                after: cursor,
                limit,
            };
            let page = names(
                self.store,
                map.key(&search.owner),
                range,
                search.is_backwards,
            )
            .await?;
            self.summary.records += page.len();
            let mut keys = Vec::from_iter(page.iter().map(|name| name[prefix.len()..].to_owned()));
            keys.retain(|key| !(by_occupants && search.is_too_small(key)));
            self.check(&keys).await?;
            let Some(last) = keys.last().filter(|_| keys.len() == limit) else {
                break;
            };
            (after, checked) = (last.clone(), checked + limit);
            limit = ENTRIES_AT_ONCE.min(CANDIDATES_MAX - checked);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_site_cannot_report_unlimited_work() {
        let search = Search {
            owner: String::new(),
            filter: Filter::PublicRooms,
            after: String::new(),
            is_backwards: false,
            limit: 1,
            is_of_outsider: false,
            with_hidden: false,
        };
        let json = serde_json::to_string(&Summary {
            records: usize::MAX,
            ..Summary::default()
        })
        .unwrap();
        let reply = Reply::Map(vec![(format!("{SUMMARY}{json}"), vec![]); 2]);
        assert_eq!(search.matches(reply).records, RECORDS_MAX);
    }
}
