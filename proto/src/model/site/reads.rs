//! Reads of the stores of other sites, for lists, searches and the copy of the primary site's data.

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::SiteId;
use super::homes::HomeRecord;
use crate::model::registries::Registries;
use crate::ns;
use crate::store::Reply;
use crate::xml::{Build, el};

/// A part of a map ends after this number of bytes.
const PART_BYTES_MAX: usize = 1024 * 1024;

/// The merged answer of all sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gathered<T = Reply> {
    /// Maps are united, and counts are added.
    pub reply: T,
    /// The names of the sites whose part is missing.
    pub unanswered: Vec<String>,
}

/// A [`Reply`] on a link between sites. Values are in base64.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplyPart {
    /// See [`Reply::Document`].
    Document(Option<String>),
    /// Some fields of a map, and whether more follow.
    Map(Vec<(String, String)>, bool),
    /// See [`Reply::Page`].
    Page(Vec<(u64, String)>),
    /// See [`Reply::Count`].
    Count(u64),
}

/// The elements that name the sites whose part of a list is missing.
pub fn unanswered_elements(sites: &[String]) -> impl Iterator<Item = Element> {
    sites
        .iter()
        .map(|site| el("unanswered", ns::UNANSWERED).with("site", site))
}

impl ReplyPart {
    /// The part of this site's reply that follows the field `after`. `None`: such a reply
    /// does not cross links.
    pub fn of(reply: Reply, after: Option<&str>) -> Option<Self> {
        Some(match reply {
            Reply::Document(value) => Self::Document(value.map(|value| STANDARD.encode(value))),
            Reply::Page(entries) => Self::Page(
                entries
                    .into_iter()
                    .map(|(id, value)| (id, STANDARD.encode(value)))
                    .collect(),
            ),
            Reply::Count(count) => Self::Count(count),
            Reply::Map(fields) => {
                let mut part = vec![];
                let mut bytes = 0;
                for (name, value) in fields
                    .into_iter()
                    .filter(|(name, _)| Some(name.as_str()) > after)
                {
                    if bytes >= PART_BYTES_MAX {
                        return Some(Self::Map(part, true));
                    }
                    bytes += name.len() + value.len();
                    part.push((name, STANDARD.encode(value)));
                }
                Self::Map(part, false)
            }
            Reply::Done | Reply::Size(_) => return None,
        })
    }

    /// The reply, and whether more fields follow. `None`: a value is not base64.
    pub fn decode(self) -> Option<(Reply, bool)> {
        fn values<K>(entries: Vec<(K, String)>) -> Option<Vec<(K, Vec<u8>)>> {
            entries
                .into_iter()
                .map(|(key, value)| Some((key, STANDARD.decode(value).ok()?)))
                .collect()
        }
        Some(match self {
            Self::Document(value) => (
                Reply::Document(value.map(|value| STANDARD.decode(value)).transpose().ok()?),
                false,
            ),
            Self::Map(fields, has_more) => (Reply::Map(values(fields)?), has_more),
            Self::Page(entries) => (Reply::Page(values(entries)?), false),
            Self::Count(count) => (Reply::Count(count), false),
        })
    }
}

impl From<Reply> for Gathered {
    fn from(reply: Reply) -> Self {
        Self {
            reply,
            unanswered: vec![],
        }
    }
}

impl Registries {
    /// The record of an account or a room that some site has.
    pub fn home_record(&self, address: &BareJid) -> Option<HomeRecord> {
        let table = self.sites.is_enabled().then(|| self.sites.table())??;
        self.sites
            .homes()
            .get(address.as_str())
            .filter(|record| record.is_in_use(&table))
    }

    /// The home of an account or a room that another site has.
    pub fn foreign_home(&self, address: &BareJid) -> Option<SiteId> {
        Some(self.home_record(address)?.home).filter(|home| *home != self.sites.me())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::stored::CREDENTIALS;
    use crate::archive::ARCHIVE;
    use crate::machine::Read;
    use crate::room::ROOMS;
    use crate::sasl::tokens::TOKENS;
    use crate::session::offline::OFFLINE;
    use crate::store::Query;
    use crate::store::{FieldRange, Key};

    fn map(fields: &[(&str, &str)]) -> Reply {
        Reply::Map(
            fields
                .iter()
                .map(|(name, value)| ((*name).into(), value.as_bytes().into()))
                .collect(),
        )
    }

    #[test]
    fn a_large_map_crosses_in_parts() {
        let large = "x".repeat(PART_BYTES_MAX);
        let all = map(&[("a", "1"), ("b", &large), ("c", "3")]);
        let part = |after| ReplyPart::of(all.clone(), after).unwrap().decode().unwrap();
        assert!(part(None) == (map(&[("a", "1"), ("b", &large)]), true));
        assert_eq!(part(Some("b")), (map(&[("c", "3")]), false));
    }

    #[test]
    fn a_merged_list_is_sorted_and_has_each_name_once() {
        let range = FieldRange {
            limit: 3,
            ..FieldRange::default()
        };
        let list = Read::Store(Query::Names(ROOMS.key("a"), range));
        let merged = list.merge(
            map(&[("b", ""), ("d", "")]),
            map(&[("a", ""), ("b", ""), ("c", "")]),
        );
        assert_eq!(merged, map(&[("a", ""), ("b", ""), ("c", "")]));
    }

    #[test]
    fn no_site_reads_the_keys_or_the_messages_of_another() {
        for name in [CREDENTIALS.name, TOKENS.name, ARCHIVE.name, OFFLINE.name] {
            assert!(
                !Read::Store(Query::Document(Key::new(name, "juliet@capulet.lit"))).is_permitted()
            );
        }
    }
}
