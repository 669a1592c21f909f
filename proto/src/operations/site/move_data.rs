//! The data that the [move](crate::site::homes::moves) of an account or a room copies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::entities::hooks::{FEATURES, States};
use crate::entities::room::moved::has_foreign_stanza;
use crate::entities::session::offline::OFFLINE;
use crate::model::archive::imported::ARCHIVE_IDS;
use crate::model::archive::{ARCHIVE, HISTORY};
use crate::model::invitations::{INVITATIONS, Invitation};
use crate::store::catalogue::{Moved, RecordOwner, Shape, Table};
use crate::store::{Page, Select, Store, StoreError, Write, catalogue};

/// The number of fields or entries that one query reads.
const ROWS_PER_PAGE: usize = 128;
/// The limit for the sum of [`Row::state_bytes`] in one copy from a branch.
pub const STATE_BYTES_MAX: usize = 64 << 20;

/// The record of an address in one table, or its field in a map of its domain.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// The table. Its name identifies the part between sites, whose catalogues can differ.
    pub table: &'static Table,
    address: &'a BareJid,
}

impl<'a> Part<'a> {
    /// Everything that moves with an account or a room, in the order of the copy. The lists of
    /// the domain come last.
    pub fn all(address: &'a BareJid) -> Vec<Self> {
        let moved = catalogue::all().filter(|table| table.moved != Moved::No);
        let mut parts: Vec<_> = moved.map(|table| Self { table, address }).collect();
        parts.sort_by_key(|part| (part.domain().is_some(), part.table.moved, part.table.shape));
        parts
    }

    /// The owner of the map, if the part is one field.
    fn domain(self) -> Option<&'a str> {
        (self.table.owner == RecordOwner::Domain).then(|| self.address.domain().as_str())
    }

    /// The value of a part that has only one.
    fn value(self) -> Option<Select<Option<Vec<u8>>>> {
        match self.domain() {
            Some(domain) => Some(self.table.map().get(domain, self.address.as_str())),
            None => (self.table.shape == Shape::Document)
                .then(|| self.table.document().get(self.address)),
        }
    }

    /// The write that removes the part.
    pub fn removal(self) -> Option<Write> {
        (self.table.moved != Moved::Copied).then(|| match self.domain() {
            Some(domain) => self.table.map().remove(domain, self.address.as_str()),
            None => Write::Remove(self.table.key(self.address)),
        })
    }

    /// The number of fields or entries, or the bytes of a value plus one. It shows whether
    /// a copy is complete.
    pub fn size(self) -> Option<Select<u64>> {
        (self.table.moved != Moved::Copied).then(|| match self.value() {
            Some(value) => value.map(|value| value.map_or(0, |bytes| bytes.len() as u64 + 1)),
            None => self.table.map().count(self.address),
        })
    }

    /// The page after this field or id, and the name after which another page begins.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn rows(
        self,
        store: &(impl Store + ?Sized),
        after: &str,
    ) -> Result<(Vec<Row>, Option<String>), StoreError> {
        let row = |name, value: Vec<u8>| Row {
            collection: self.table.name.into(),
            name,
            value: STANDARD.encode(value),
        };
        if let Some(value) = self.value() {
            return Ok((
                Vec::from_iter(value.read(store).await?.map(|it| row(String::new(), it))),
                None,
            ));
        }
        if self.table.shape == Shape::Log {
            let page = Page {
                after: after.parse().ok(),
                limit: ROWS_PER_PAGE,
                ..Page::default()
            };
            let entries = self
                .table
                .log()
                .page(self.address, page)
                .read(store)
                .await?;
            let last = entries.get(ROWS_PER_PAGE - 1).map(|(id, _)| id.to_string());
            return Ok((
                entries
                    .into_iter()
                    .map(|(id, value)| row(id.to_string(), value))
                    .collect(),
                last,
            ));
        }
        let mut pages = self
            .table
            .map()
            .pages(self.address, ROWS_PER_PAGE)
            .after(after);
        let fields = pages.next(store).await?.unwrap_or_default();
        Ok((
            fields
                .into_iter()
                .map(|(name, value)| row(name, value))
                .collect(),
            pages.position(),
        ))
    }

    /// The value to store for a row of a branch. `None`: the row is refused.
    fn checked(self, field: &str, value: Vec<u8>) -> Option<Vec<u8>> {
        let name = self.table.name;
        let field = if self.domain().is_some() {
            self.address.as_str()
        } else {
            field
        };
        let decodes = || {
            if name == FEATURES.name {
                States::decodes(field, &value)
            } else {
                (self.table.decodes)(field, &value)
            }
        };
        // Readers trust the store. A value that they cannot decode either is only damaged,
        // and moves as it is.
        if (!jid::untrusted(decodes) && decodes()) || has_foreign_stanza(self.address, name, &value)
        {
            return None;
        }
        // Only the primary site grants memberships of groups.
        if name == INVITATIONS.name
            && let Ok(mut invitation) = serde_json::from_slice::<Invitation>(&value)
        {
            invitation.groups.clear();
            return serde_json::to_vec(&invitation).ok();
        }
        Some(value)
    }

    /// The write of a row of this part. `None`: the row is malformed, or its site is not trusted
    /// and may not send it.
    pub fn write(self, row: &Row, is_trusted: bool) -> Option<Write> {
        let Self { table, address } = self;
        let value = STANDARD.decode(&row.value).ok()?;
        let value = if is_trusted {
            value
        } else {
            self.checked(&row.name, value)?
        };
        Some(match (self.domain(), table.shape) {
            (Some(domain), _) => table.map().set(domain, address.as_str(), &value),
            (None, Shape::Document) => table.document().put(address, &value),
            (None, Shape::Log) => table.log().append(address, row.name.parse().ok()?, &value),
            (None, Shape::Map) => table.map().set(address, &row.name, &value),
        })
    }
}

/// A document, a field or an entry, as it crosses the link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The name of [`Part::table`].
    pub collection: String,
    /// The name of the field, or the id of the entry.
    pub name: String,
    /// The value in Base64.
    pub value: String,
}

impl Row {
    /// The approximate size as JSON, in bytes.
    pub fn bytes(&self) -> usize {
        self.value.len() + 2 * self.name.len() + 64
    }

    /// As [`Row::bytes`], but 0 for the tables of messages. A node never loads those as a whole.
    pub fn state_bytes(&self) -> usize {
        let of_messages = [ARCHIVE.name, ARCHIVE_IDS.name, HISTORY.name, OFFLINE.name];
        if of_messages.contains(&self.collection.as_str()) {
            0
        } else {
            self.bytes()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_copies_logins_late_and_lists_last() {
        let juliet = BareJid::new("juliet@capulet.lit").unwrap();
        let at = |name| {
            Part::all(&juliet)
                .iter()
                .position(|part| part.table.name == name)
        };
        assert!(
            ["archive", "roster", "tokens", "credentials", "accounts"]
                .map(|name| at(name).unwrap())
                .is_sorted()
        );
        assert_eq!(["uploads", "home", "move-held"].map(at), [None; 3]);
    }

    fn write(table: &str, field: &str, value: &str, is_trusted: bool) -> Option<Write> {
        let address = BareJid::new("a@b").unwrap();
        let row = Row {
            collection: table.into(),
            name: field.into(),
            value: STANDARD.encode(value),
        };
        Part {
            table: catalogue::find(table).unwrap(),
            address: &address,
        }
        .write(&row, is_trusted)
    }

    #[test]
    fn a_row_of_a_branch_has_normal_addresses_and_no_stanza_of_another_room() {
        let message = "<message xmlns='jabber:client' from='a@b/n'/>";
        let config = crate::room::config::Config::default();
        let document =
            serde_json::json!({ "config": config, "subject": message, "subject_at": 1, "invitations": [] })
                .to_string();
        for (table, field, value, (good, bad)) in [
            ("memberships", "a@b", "", ("a@", "A@")),
            ("offline", "1", message, ("a@", "A@")),
            (
                "features",
                "kept-sessions\nc@d/e",
                r#"{"occupant":"a@b/n","join":""}"#,
                ("a@", "A@"),
            ),
            ("history", "1", message, ("a@", "admin@")),
            ("history", "1", message, ("message", "iq type='set'")),
            ("room", "", &document, ("a@", "admin@")),
        ] {
            assert!(write(table, field, value, false).is_some(), "{table}");
            let [field, value] = [field, value].map(|text| text.replace(good, bad));
            assert!(write(table, &field, &value, false).is_none(), "{table}");
        }
        assert!(write("offline", "1", "damaged", false).is_some());
    }

    #[test]
    fn an_invitation_of_a_branch_loses_its_groups() {
        let stored = |it: Invitation, is_trusted| {
            write(
                "invitations",
                "id",
                &serde_json::to_string(&it).unwrap(),
                is_trusted,
            )
            .unwrap()
        };
        let with_groups = Invitation {
            groups: ["board".into()].into(),
            ..Invitation::default()
        };
        assert_eq!(
            stored(with_groups, false),
            stored(Invitation::default(), true)
        );
    }
}
