//! Reads Prosody's tables: `prosody` has a row for each key of a document, and
//! `prosodyarchive` has the lists.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use super::lua::Value;
use super::{Entry, List, TRANSIENT, document_damage, document_reader};
use crate::account::filled;
use crate::collector::Collector;
use crate::input::{Parsed, RECORD_BYTES_MAX, TOO_LARGE};
use crate::model::Address;
use crate::sorter::{self, Sorter};
use crate::sql::Row;
use crate::stanzas;

/// The names of the tables.
pub const TABLES: [&str; 2] = ["prosody", "prosodyarchive"];

/// The stores that a database has, by host. Prosody can keep other stores in files.
#[derive(Default)]
pub struct Stores {
    known: HashSet<(String, String)>,
    has_accounts: bool,
}

impl Stores {
    /// All nodes use the same storage driver.
    fn key(host: &str, store: &str) -> (String, String) {
        let store = if matches!(List::of(store), Some(List::Items(_))) {
            "items"
        } else {
            store
        };
        (host.to_owned(), store.to_owned())
    }

    /// Notes a store that has rows in the database.
    pub fn add(&mut self, host: &str, store: &str) {
        self.has_accounts |= store == "accounts";
        self.known.insert(Self::key(host, store));
    }

    /// Whether files of this store remain from before a migration to SQL.
    pub fn replaces(&self, host: &str, store: &str) -> bool {
        self.has_accounts || !self.known.is_empty() && self.known.contains(&Self::key(host, store))
    }
}

/// The host, the user, the store, the key, the type and the value of a row of `prosody`.
type Field = [String; 6];

/// Reads the rows of one database.
pub struct Reader<'a> {
    fields: Sorter,
    stores: &'a mut Stores,
    roots: &'a [PathBuf],
}

impl<'a> Reader<'a> {
    /// `directory` is for temporary files. `roots` are the directories that may
    /// have uploaded files.
    pub fn new(directory: &Path, stores: &'a mut Stores, roots: &'a [PathBuf]) -> Self {
        Self {
            fields: Sorter::new(directory),
            stores,
            roots,
        }
    }

    /// Reads a row of one of the [`TABLES`].
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn row(&mut self, row: &Row<'_>, out: &mut Collector<'_>) -> io::Result<()> {
        let [host, user, store] = ["host", "user", "store"].map(|column| row.lossy(column));
        if TRANSIENT.contains(&&*store) {
            return Ok(());
        }
        let failure = match (row.table, document_reader(&store), List::of(&store)) {
            ("prosody", Some((what, _)), _) => {
                let columns = ["host", "user", "store", "key", "type", "value"];
                match columns
                    .iter()
                    .map(|column| row.text(column))
                    .collect::<Parsed<Vec<_>>>()
                {
                    Ok(field) => {
                        self.fields
                            .push(&sorter::key(0, &field[..3], 0, 0), &field)?;
                        None
                    }
                    Err(reason) => {
                        let damage = document_damage(&store, &Address::new(&*user, &*host));
                        Some((damage, format!("{what} of {user}@{host}"), reason))
                    }
                }
            }
            ("prosodyarchive", _, Some(list)) => {
                let owner = Address::new(&*user, &*host);
                let result = entry(row).and_then(|entry| list.read(&owner, entry, self.roots, out));
                result
                    .err()
                    .map(|reason| (list.damage(&owner), list.describe(&owner), reason))
            }
            _ => {
                super::unknown_store(&store, &host, out);
                return Ok(());
            }
        };
        self.stores.add(&host, &store);
        if let Some((damage, what, reason)) = failure {
            out.skip(damage, what, row, reason);
        }
        Ok(())
    }

    /// Joins the rows of each document and reads it.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn finish(self, out: &mut Collector<'_>) -> io::Result<()> {
        let mut sorted = self.fields.finish()?;
        while let Some((key, first)) = sorted.pop()? {
            let mut fields = vec![serde_json::from_slice::<Field>(&first)?];
            let mut bytes = first.len();
            while let Some((_, value)) = sorted.pop_within(sorter::prefix(&key))? {
                bytes += value.len();
                if bytes <= RECORD_BYTES_MAX {
                    fields.push(serde_json::from_slice(&value)?);
                }
            }
            let [host, user, store, ..] = &fields[0];
            let Some((what, reader)) = document_reader(store) else {
                continue;
            };
            let owner = Address::new(user, host);
            let damage = || document_damage(store, &owner);
            let mut list = Vec::new();
            let mut pairs = Vec::new();
            for [.., key, kind, text] in &fields {
                match Value::of_row(kind, text) {
                    // The row without a key has the entries whose keys are not text.
                    Ok(Value::Table(values, more)) if key.is_empty() => {
                        list = values;
                        pairs.extend(more);
                    }
                    Ok(value) => pairs.push((Value::Text(key.as_bytes().into()), value)),
                    Err(reason) => out.skip(
                        damage(),
                        format_args!("entry {key} in {what}"),
                        &owner,
                        reason,
                    ),
                }
            }
            let document = (bytes <= RECORD_BYTES_MAX)
                .then_some(Value::Table(list, pairs))
                .ok_or(TOO_LARGE);
            if let Err(reason) = document.and_then(|document| reader(&owner, &document, out)) {
                out.skip(damage(), what, &owner, reason);
            }
        }
        Ok(())
    }
}

/// Whether a row of `prosodyarchive` is an archived message.
pub fn is_message(row: &Row<'_>) -> bool {
    matches!(
        List::of(&row.lossy("store")),
        Some(List::Archive | List::RoomArchive)
    )
}

fn entry(row: &Row<'_>) -> Parsed<Entry> {
    Ok(Entry {
        key: filled(Some(row.text("key")?)),
        time: row.text("when")?.parse().ok().and_then(stanzas::seconds),
        with: filled(Some(row.text("with")?)),
        xml: Value::of_row(row.text("type")?, row.text("value")?)?.to_xml(false)?,
        order: row.integer("sort_id").unwrap_or(i64::MAX),
    })
}
