//! The entries of the searchable lists, and their terms in the index.
//!
//! A field of the index is a term and an address. Each term ends with a line feed or a space, which
//! no address contains.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::tables::{Listing, ROOM_OCCUPANTS, ROOMS};
use crate::base::time::Timestamp;
use crate::model::profile::USER_SEARCH;
use crate::store::{Key, Map, Store, StoreError};

/// The index has this many characters of a word.
const WORD_CHARS_MAX: usize = 32;
/// The beginning of the terms that sort rooms by their occupants.
pub(super) const RANK: &str = "#";

/// The number of occupants of a room in [`ROOM_OCCUPANTS`].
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
    [kind]
        .into_iter()
        .chain(word.chars().take(WORD_CHARS_MAX))
        .collect()
}

/// The beginnings of the terms for one member of a user's entry. `text` is in lower case.
pub(super) fn user_words(member: &str, text: &str) -> Vec<String> {
    let kind = member.chars().next().unwrap_or_default();
    text.split(' ')
        .filter(|word| !word.is_empty())
        .map(|word| term_start(kind, word))
        .collect()
}

/// The beginnings of the terms for a text of a room, in lower case. In scripts without spaces, each
/// character is a word.
pub(super) fn room_words(text: &str) -> Vec<String> {
    let is_word = |char: char| matches!(char, '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' | '\u{2e80}'..);
    let words = text.split(|char: char| is_word(char) || !char.is_alphanumeric());
    words
        .chain(text.matches(is_word))
        .filter(|it| !it.is_empty())
        .map(|it| term_start('w', it))
        .collect()
}

/// The part of a text before the first `@`. All rooms of a list have the same domain, so the
/// index leaves it out.
pub(super) fn without_domain(text: &str) -> &str {
    text.split('@').next().unwrap_or_default()
}

impl Entry {
    /// The members of a user's entry. A damaged entry has none.
    pub fn members(&self) -> BTreeMap<String, String> {
        self.decode(USER_SEARCH)
    }

    /// The entry of a room. A damaged entry is hidden.
    pub fn listing(&self) -> Listing {
        self.decode(ROOMS)
    }

    fn decode<V: Default + 'static>(&self, list: Map<jid::BareJid, V>) -> V {
        let domain = self.address.rsplit('@').next().unwrap_or_default();
        list.decode_value(domain, &self.address, self.json.clone())
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// The terms of this entry of `list`. A hidden room has none.
    pub(super) fn terms(&self, list: &Key) -> BTreeSet<String> {
        let term = |word: String| word + "\n";
        if list.collection != ROOMS.name {
            let words =
                |(member, text): (String, String)| user_words(&member, &text.to_lowercase());
            return self
                .members()
                .into_iter()
                .flat_map(words)
                .map(term)
                .collect();
        }
        let Listing {
            public: true,
            name,
            description,
            ..
        } = self.listing()
        else {
            return BTreeSet::new();
        };
        let text = format!("{name} {description} {}", without_domain(&self.address)).to_lowercase();
        room_words(&text)
            .into_iter()
            .map(term)
            .chain([format!("{RANK}{}", rank(self.occupants))])
            .collect()
    }
}

/// The numbers of occupants of some rooms of a conference domain, or of all.
pub(super) async fn read_occupants(
    store: &impl Store,
    service: &str,
    addresses: Option<&BTreeSet<String>>,
    now: Timestamp,
) -> Result<BTreeMap<String, usize>, StoreError> {
    let select = addresses.map_or_else(
        || ROOM_OCCUPANTS.all(service),
        |it| ROOM_OCCUPANTS.get_many(service, it),
    );
    let current = select
        .read(store)
        .await?
        .into_iter()
        .filter(|(_, it)| it.until > now);
    Ok(current
        .map(|(address, it)| (address.to_string(), it.occupants))
        .collect())
}

/// Some entries of a list, or all, by address. With a time, rooms have their number of
/// occupants at that time.
pub(super) async fn read(
    store: &impl Store,
    list: &Key,
    addresses: Option<&BTreeSet<String>>,
    occupants_at: Option<Timestamp>,
) -> Result<BTreeMap<String, Entry>, StoreError> {
    let map = if list.collection == ROOMS.name {
        ROOMS.table
    } else {
        USER_SEARCH.table
    }
    .map();
    let stored = addresses
        .map_or_else(|| map.all(&list.owner), |it| map.get_many(&list.owner, it))
        .read(store)
        .await?;
    let numbers = match occupants_at.filter(|_| list.collection == ROOMS.name) {
        Some(now) => read_occupants(store, &list.owner, addresses, now).await?,
        None => BTreeMap::new(),
    };
    let entry = |(address, json): (String, Vec<u8>)| {
        let occupants = numbers.get(&address).copied().unwrap_or_default();
        (
            address.clone(),
            Entry {
                address,
                json,
                occupants,
            },
        )
    };
    Ok(stored.into_iter().map(entry).collect())
}
