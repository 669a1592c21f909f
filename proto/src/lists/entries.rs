//! The entries of the searchable lists, and their terms in the index.
//!
//! A field of the index is a term and an address. Each term ends with a line feed or a space, which no address contains.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ListReader, fields};
use crate::machine::Timestamp;
use crate::room::Listing;
use crate::store::{Key, Query, StoreError, collection};

/// The index has this many characters of a word.
const WORD_CHARS_MAX: usize = 32;
/// The beginning of the terms that sort rooms by their occupants.
pub(super) const RANK: &str = "#";

/// The number of occupants of a room in [`collection::ROOM_OCCUPANTS`].
#[derive(Default, Serialize, Deserialize)]
pub struct Occupants {
    /// The number.
    pub occupants: usize,
    /// The number counts as zero from this time on.
    pub until: Timestamp,
}

/// A user or a room in its list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The bare JID.
    pub address: String,
    /// The value in the list. For a room it is a [`Listing`].
    pub json: Vec<u8>,
    /// The occupants of an open room, if they were read. Otherwise zero.
    pub occupants: usize,
}

/// Whether a text, or one of its words, begins with `start`, which is in lower case.
pub fn has_word(text: &str, start: &str) -> bool {
    let text = text.to_lowercase();
    text.starts_with(start) || text.split(' ').any(|word| word.starts_with(start))
}

/// The address at the end of a field of the index, or of a sort key.
pub(super) fn address_of(name: &str) -> &str {
    name.rsplit(['\n', ' ']).next().unwrap_or_default()
}

/// The beginning of a sort key that puts the room with the most occupants first.
pub(super) fn rank(occupants: usize) -> String {
    format!("{:016x} ", !(occupants as u64))
}

fn term_start(kind: char, word: &str) -> String {
    [kind].into_iter().chain(word.chars().take(WORD_CHARS_MAX)).collect()
}

/// The beginnings of the terms for one member of a user's entry. `text` is in lower case.
pub(super) fn user_words(member: &str, text: &str) -> Vec<String> {
    let kind = member.chars().next().unwrap_or_default();
    text.split(' ').filter(|word| !word.is_empty()).map(|word| term_start(kind, word)).collect()
}

/// The beginnings of the terms for a text of a room, in lower case. In scripts without spaces, each character is a word.
pub(super) fn room_words(text: &str) -> Vec<String> {
    let is_word =
        |char: char| matches!(char, '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' | '\u{2e80}'..);
    let words = text.split(|char: char| is_word(char) || !char.is_alphanumeric());
    words.chain(text.matches(is_word)).filter(|it| !it.is_empty()).map(|it| term_start('w', it)).collect()
}

/// The part of a text before the first `@`. All rooms of a list have the same domain, so the index leaves it out.
pub(super) fn without_domain(text: &str) -> &str {
    text.split('@').next().unwrap_or_default()
}

impl Entry {
    /// The members of a user's entry. A damaged entry has none.
    pub(super) fn members(&self) -> BTreeMap<String, String> {
        serde_json::from_slice(&self.json).unwrap_or_default()
    }

    /// The terms of this entry of `list`. A hidden room has none.
    pub(super) fn terms(&self, list: &Key) -> BTreeSet<String> {
        let term = |word: String| word + "\n";
        if list.collection != collection::ROOMS {
            let words = |(member, text): (String, String)| user_words(&member, &text.to_lowercase());
            return self.members().into_iter().flat_map(words).map(term).collect();
        }
        let Listing { public: true, name, description, .. } = Listing::from_json(&self.json) else {
            return BTreeSet::new();
        };
        let text = format!("{name} {description} {}", without_domain(&self.address)).to_lowercase();
        room_words(&text).into_iter().map(term).chain([format!("{RANK}{}", rank(self.occupants))]).collect()
    }
}

fn selection(key: Key, addresses: Option<&BTreeSet<String>>) -> Query {
    match addresses {
        Some(addresses) => Query::Fields(key, addresses.clone()),
        None => Query::Map(key),
    }
}

/// The numbers of occupants of some rooms of a conference domain, or of all.
pub(super) async fn read_occupants(
    store: &impl ListReader,
    service: &str,
    addresses: Option<&BTreeSet<String>>,
    now: Timestamp,
) -> Result<BTreeMap<String, usize>, StoreError> {
    let stored = fields(store, selection(Key::new(collection::ROOM_OCCUPANTS, service), addresses)).await?;
    let number = |(address, json): (String, Vec<u8>)| {
        let Occupants { occupants, until } = serde_json::from_slice(&json).ok()?;
        (until > now).then_some((address, occupants))
    };
    Ok(stored.into_iter().filter_map(number).collect())
}

/// Some entries of a list, or all, by address. With a time, rooms have their number of occupants at that time.
pub(super) async fn read(
    store: &impl ListReader,
    list: &Key,
    addresses: Option<&BTreeSet<String>>,
    occupants_at: Option<Timestamp>,
) -> Result<BTreeMap<String, Entry>, StoreError> {
    let stored = fields(store, selection(list.clone(), addresses)).await?;
    let numbers = match occupants_at.filter(|_| list.collection == collection::ROOMS) {
        Some(now) => read_occupants(store, &list.owner, addresses, now).await?,
        None => BTreeMap::new(),
    };
    let entry = |(address, json): (String, Vec<u8>)| {
        let occupants = numbers.get(&address).copied().unwrap_or_default();
        (address.clone(), Entry { address, json, occupants })
    };
    Ok(stored.into_iter().map(entry).collect())
}
