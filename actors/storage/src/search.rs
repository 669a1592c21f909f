//! The full-text index of archives: the parts that SQLite and PostgreSQL share.
//!
//! Searches build the index, so an archive that nobody searches has none. Each query adds the
//! oldest entries that the index lacks. The index has a row for each entry up to some id, and a
//! query returns all newer entries unfiltered.
//!
//! Triggers keep the index true. The removal of an entry removes its row. A write of an entry
//! within the indexed range leaves a *stale* row without tokens. Queries return the entries of
//! stale rows, and index them again.
//!
//! A text is split into *n-grams*: from each character of a word, the fewest characters that have
//! three bytes. These are three Latin letters, two Cyrillic ones, or one Chinese character. A text
//! that contains a term has all its n-grams, in every language.
//!
//! A *token* is a hash of an n-gram, the archive, and the period of the entry's id. So a lookup
//! reads only one period of one archive. The database sees only tokens, so no search term can
//! contain its syntax.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use muster_store::{Key, Page, Search};

use super::compression;

/// Entries with their ids.
pub(super) type Entries = Vec<(u64, Vec<u8>)>;

/// The index is extended when it lacks this number of entries. Reading fewer is
/// cheaper than a write.
pub(super) const STEP_MIN: usize = 32;
/// The maximum number of entries that one query adds to the index.
const STEP_MAX: usize = 256;
/// A query adds no further entry after this number of tokens, because writes wait meanwhile.
const STEP_TOKENS_MAX: usize = 16_384;
/// An entry with more n-grams gets [`ANY`] in their place.
const ENTRY_GRAMS_MAX: usize = 4_096;
/// A search looks up at most this number of its n-grams.
const SEARCH_GRAMS_MAX: usize = 12;
/// The maximum number of periods in one lookup.
const PERIODS_MAX: usize = 16;

// The stored tokens depend on the following values and on `hash`. A change needs a new index.

/// The minimum length of an n-gram in bytes.
const GRAM_BYTES_MIN: usize = 3;
/// A period has the ids that differ only in these low bits: about 25 days.
const PERIOD_BITS: u32 = 41;
/// The n-gram of entries that every search returns.
const ANY: &str = "";

/// The operators of a database's query language.
#[derive(Clone, Copy)]
pub(super) struct Operators {
    pub(super) and: &'static str,
    pub(super) or: &'static str,
}

/// The n-grams of a text.
fn grams(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().flat_map(|word| {
        word.char_indices().filter_map(move |(start, _)| {
            (start + GRAM_BYTES_MIN..=word.len()).find_map(|end| word.get(start..end))
        })
    })
}

/// Continues a hash with more bytes (FNV-1a).
fn hash(state: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(state, |state, byte| {
        (state ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The hash of one period of an archive.
fn scope(archive: &Key, period: u64) -> u64 {
    let parts = [
        archive.collection.as_bytes(),
        archive.owner.as_bytes(),
        &period.to_be_bytes(),
    ];
    parts.into_iter().fold(0xcbf2_9ce4_8422_2325, hash)
}

/// Joins the tokens of these n-grams. Each token has eight lower-case letters or digits.
fn join<'a>(scope: u64, grams: impl IntoIterator<Item = &'a str>, separator: &str) -> String {
    const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut tokens = String::new();
    for gram in grams {
        if !tokens.is_empty() {
            tokens.push_str(separator);
        }
        // The upper bits of the product depend on all bits of the hash.
        let bits = hash(scope, gram.as_bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
        tokens.extend((0..8).map(|digit| char::from(DIGITS[(bits >> (5 * digit)) as usize % 32])));
    }
    tokens
}

/// Whether the index can serve a search. It cannot if all terms are shorter than an n-gram.
pub(super) fn uses_index(search: &Search) -> bool {
    search.terms.iter().any(|term| term.len() >= GRAM_BYTES_MIN)
}

/// The maximum number of entries that a query adds to the index. A reader of large entries
/// asks for small pages.
pub(super) fn step(page: &Page) -> usize {
    page.limit.clamp(STEP_MIN, STEP_MAX)
}

/// Computes the tokens of stored entries: one string for each entry, with spaces between its
/// tokens. It stops after [`STEP_TOKENS_MAX`] tokens, so the result can be shorter than `entries`.
pub(super) fn tokens(archive: &Key, search: &Search, entries: &[(u64, Vec<u8>)]) -> Vec<String> {
    let mut count = 0;
    let of_entry = |(id, stored): &(u64, Vec<u8>)| {
        if count >= STEP_TOKENS_MAX {
            return None;
        }

        let expanded = compression::expanded(archive.collection, &archive.owner, *id, stored);
        let text = (search.text_of)(expanded.as_deref().unwrap_or(stored));
        let grams: BTreeSet<_> = grams(&text).collect();
        count += grams.len();

        let grams = if grams.len() > ENTRY_GRAMS_MAX {
            BTreeSet::from([ANY])
        } else {
            grams
        };
        Some(join(scope(archive, id >> PERIOD_BITS), grams, " "))
    };

    entries.iter().map_while(of_entry).collect()
}

/// The part of a page that lies after the `indexed` ids.
pub(super) fn unindexed(page: &Page, indexed: &RangeInclusive<u64>) -> Page {
    Page {
        after: page.after.max(Some(*indexed.end())),
        ..page.clone()
    }
}

/// The expressions that find the entries of a page among the `indexed` ids, in the direction
/// of the page. Each covers twice as many periods as the one before, so the search for a
/// frequent term ends early.
pub(super) fn lookups<'a>(
    archive: &'a Key,
    page: &Page,
    search: &'a Search,
    indexed: &RangeInclusive<u64>,
    operators: Operators,
) -> impl Iterator<Item = String> + use<'a> {
    let all = Vec::from_iter(
        search
            .terms
            .iter()
            .flat_map(|term| grams(term))
            .collect::<BTreeSet<_>>(),
    );
    let stride = all.len().div_ceil(SEARCH_GRAMS_MAX).max(1);
    let wanted: Vec<_> = all.into_iter().step_by(stride).collect();

    let first = page.after.unwrap_or_default().max(*indexed.start());
    let last = page.before.unwrap_or(u64::MAX).min(*indexed.end());
    let mut periods = first >> PERIOD_BITS..=last >> PERIOD_BITS;
    let newest = page.newest;
    // A lookup reads all matches of its periods, also those outside the page.
    let is_outside = page.after >= Some(*indexed.end())
        || page.before.is_some_and(|before| before <= *indexed.start());
    let mut count = usize::from(!is_outside);

    std::iter::from_fn(move || {
        let next = std::iter::from_fn(|| {
            if newest {
                periods.next_back()
            } else {
                periods.next()
            }
        });
        let alternatives = next.take(count).map(|period| {
            let scope = scope(archive, period);
            let all = join(scope, wanted.iter().copied(), operators.and);
            format!("({all}){}{}", operators.or, join(scope, [ANY], ""))
        });

        let expression = alternatives.collect::<Vec<_>>().join(operators.or);
        count = PERIODS_MAX.min(count * 2);
        (!expression.is_empty()).then_some(expression)
    })
}

/// Combines the entries that several statements have found into one sorted page.
pub(super) fn merge(page: &Page, mut found: Entries) -> Entries {
    found.sort_unstable_by_key(|(id, _)| *id);
    found.dedup_by_key(|(id, _)| *id);

    if page.newest {
        found.drain(..found.len().saturating_sub(page.limit));
    }
    found.truncate(page.limit);
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::search::{archive, search};

    #[test]
    fn an_n_gram_has_the_fewest_characters_with_three_bytes() {
        assert_eq!(
            Vec::from_iter(grams("lark ok мир 東京 aä")),
            ["lar", "ark", "ми", "ир", "東", "京", "aä"]
        );
    }

    #[test]
    fn a_page_outside_the_index_needs_no_lookup() {
        let operators = Operators { and: "&", or: "|" };
        let count = |after, before| {
            let page = Page {
                after,
                before,
                ..Page::default()
            };
            lookups(
                &archive("a@x"),
                &page,
                &search("lark"),
                &(10..=20),
                operators,
            )
            .count()
        };
        assert_eq!([count(Some(19), None), count(Some(20), None)], [1, 0]);
        assert_eq!([count(None, Some(11)), count(None, Some(10))], [1, 0]);
    }

    #[test]
    fn stored_tokens_never_change_and_differ_between_archives_and_periods() {
        let of =
            |owner, id| tokens(&archive(owner), &search(""), &[(id, b"lark".to_vec())]).concat();
        assert_eq!(of("romeo@x", 1), "w7zkd566 ph5fp6bt");
        assert_eq!(of("romeo@x", 1), of("romeo@x", 2));
        assert_ne!(of("romeo@x", 1), of("juliet@x", 1));
        assert_ne!(of("romeo@x", 1), of("romeo@x", 1 << PERIOD_BITS));
    }
}
