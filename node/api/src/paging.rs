//! The parameters of lists, which are read page by page.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use muster_actors::{PageRange, System};
use muster_proto::machine::Read;
use muster_proto::store::FieldRange;
use serde::Deserialize;
use utoipa::IntoParams;

use super::error::ApiError;

/// The default and the maximum number of entries on one page.
pub const PAGE: usize = 50;
/// See [`PAGE`].
pub const PAGE_MAX: usize = 1_000;

/// The number of domains whose lists are read at once.
pub const DOMAINS_AT_ONCE: usize = 64;

/// The parameters of a page in a list that is sorted by address.
#[derive(Deserialize, IntoParams)]
pub struct Cursor {
    /// Only addresses with this prefix.
    #[serde(default)]
    prefix: String,
    /// Only addresses after this one: `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// The maximum number of entries: 50 by default, at most 1000.
    limit: Option<usize>,
}

impl Cursor {
    /// The range with one extra entry, which reveals a further page.
    pub fn range(&self, domains: Vec<String>) -> PageRange {
        let prefix = self.prefix.to_lowercase();
        let after = self.after.clone();
        PageRange {
            prefix,
            after,
            limit: self.limit() + 1,
            domains,
        }
    }

    /// The first entries, and the value of `after` for the next page.
    pub fn page<T>(&self, entries: BTreeMap<String, T>) -> (Vec<T>, Option<String>) {
        let next = entries
            .keys()
            .nth(self.limit() - 1)
            .filter(|_| entries.len() > self.limit())
            .cloned();
        (entries.into_values().take(self.limit()).collect(), next)
    }

    /// The longest page after another address.
    pub fn longest_after(&self, after: String) -> Self {
        Self {
            prefix: self.prefix.clone(),
            after,
            limit: Some(PAGE_MAX),
        }
    }

    /// The number of entries on the page.
    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(PAGE).clamp(1, PAGE_MAX)
    }
}

/// The filter of a list of addresses.
#[derive(Deserialize, IntoParams)]
pub struct DomainFilter {
    /// Only addresses of this domain.
    domain: Option<String>,
}

impl DomainFilter {
    /// The selected domains among these.
    pub fn select(&self, mut domains: Vec<String>) -> Vec<String> {
        domains.retain(|name| self.domain.as_ref().is_none_or(|domain| domain == name));
        domains
    }
}

/// The search in a list whose entries have an address and a name.
#[derive(Deserialize, IntoParams)]
pub struct TextFilter {
    /// Only entries that have each of these words in their name or address. A page can be short or
    /// empty although it has a `next`.
    #[serde(default)]
    search: String,
}

impl TextFilter {
    /// Whether every entry matches.
    pub fn is_empty(&self) -> bool {
        self.search.trim().is_empty()
    }

    /// Whether an entry matches. Many addresses share the part after the `@`, so only a word with
    /// an `@` is searched there.
    pub fn matches(&self, address: &str, name: &str) -> bool {
        let local = address.split('@').next().unwrap_or_default();
        let text = format!("{local} {name}").to_lowercase();
        let has = |word: &str| text.contains(word) || word.contains('@') && address.contains(word);
        self.search.to_lowercase().split_whitespace().all(has)
    }
}

/// A page of addresses from the sorted lists of these domains, and the value of `after`
/// for the next page.
pub async fn read_page(
    system: &System,
    query: fn(String, FieldRange) -> Read,
    cursor: &Cursor,
    domains: Vec<String>,
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let PageRange {
        prefix,
        after,
        limit,
        domains,
    } = cursor.range(domains);
    let mut found = BTreeMap::new();
    let names = FieldRange {
        prefix,
        after,
        limit,
    };
    for some in domains.chunks(DOMAINS_AT_ONCE) {
        let reads = some.iter().map(|domain| {
            system
                .providers()
                .read(query(domain.clone(), names.clone()))
        });
        for reply in try_join_all(reads).await? {
            found.extend(
                reply
                    .into_map()?
                    .into_iter()
                    .map(|(jid, _)| (jid.clone(), jid)),
            );
        }
        while found.len() > limit {
            found.pop_last();
        }
    }
    Ok(cursor.page(found))
}

/// The parameters of a page in a list that begins with the newest entry.
#[derive(Deserialize, IntoParams)]
pub struct HistoryCursor {
    /// Only older entries: `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// The maximum number of entries: 50 by default, at most 1000.
    limit: Option<usize>,
}

impl HistoryCursor {
    /// The number of entries on the page.
    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(PAGE).clamp(1, PAGE_MAX)
    }
}
