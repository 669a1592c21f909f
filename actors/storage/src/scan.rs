//! Reads all records of a store, for backups. A scan has its own connection, writes nothing, and
//! does not delay the nodes.

use std::ops::ControlFlow;

use muster_store::Collection;
use muster_store::catalogue::{Flag, has_flag};

use super::config::{Config, Kind};
use super::{StartError, compression, postgres, redis, sqlite};

/// A document, one field of a map, or one entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The name of the collection. It can be one that only a newer version knows.
    pub collection: &'a str,
    /// The owner, as in [`muster_store::Key`].
    pub owner: &'a str,
    /// The shape of the collection, and the position of the value in it.
    pub position: Position<'a>,
    /// The value as a query returns it. Archived messages are not compressed.
    pub value: &'a [u8],
}

/// The position of a value under its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position<'a> {
    /// The document.
    Document,
    /// The field of a map with this name.
    Field(&'a str),
    /// The entry of a log with this id.
    Entry(u64),
}

/// Takes each record, and says whether the scan continues.
pub type Visitor<'v> = &'v mut dyn FnMut(Record<'_>) -> ControlFlow<()>;

/// The reason why a scan is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The store cannot be opened.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The store failed during the scan.
    #[error("the store could not be read to its end: {0}")]
    Interrupted(String),
}

/// Visits every record that queries can find, in no particular order. The view, epochs and batch
/// ids are no records.
///
/// SQLite and PostgreSQL show one snapshot. Redis shows each key as it is when the scan reads it,
/// and can show a record twice. A store for archives is read after the main store.
///
/// # Errors
/// The store cannot be opened, or has failed. Some records may have been visited.
pub async fn scan(config: &Config, visit: Visitor<'_>) -> Result<(), ScanError> {
    scan_stores(config, None, visit).await
}

/// As [`scan`], for the fields of one map of all owners. It reads no archive.
///
/// # Errors
/// As for [`scan`].
pub async fn scan_map(
    config: &Config,
    map: Collection,
    visit: Visitor<'_>,
) -> Result<(), ScanError> {
    scan_stores(config, Some(map), visit).await
}

async fn scan_stores(
    config: &Config,
    map: Option<Collection>,
    visit: Visitor<'_>,
) -> Result<(), ScanError> {
    let stores = [(config, false)]
        .into_iter()
        .chain(config.archive.as_deref().map(|store| (store, true)));
    for (store, has_archives) in stores {
        // Archives that were written before the second store was configured are still in the
        // first, and unused.
        let is_here = |collection: &str| {
            config.archive.is_none() || has_flag(collection, Flag::WithArchives) == has_archives
        };
        if map.is_some_and(|map| !is_here(map)) {
            continue;
        }

        let mut visit = |record: Record<'_>| {
            if !is_here(record.collection) {
                return ControlFlow::Continue(());
            }

            let expanded = match record.position {
                Position::Entry(id) => {
                    compression::expanded(record.collection, record.owner, id, record.value)
                }
                Position::Document | Position::Field(_) => None,
            };
            visit(Record {
                value: expanded.as_deref().unwrap_or(record.value),
                ..record
            })
        };

        let flow = match store.kind {
            Kind::Memory => ControlFlow::Continue(()),
            Kind::Sqlite => sqlite::scan(store, map, &mut visit)?,
            Kind::Redis => redis::scan(store, map, &mut visit).await?,
            Kind::Postgres => postgres::scan(store, map, &mut visit).await?,
        };
        if flow.is_break() {
            break;
        }
    }
    Ok(())
}
