//! Reads all records in one transaction. Writers continue meanwhile, and the write-ahead log
//! grows until it ends.

use std::ops::ControlFlow;

use muster_store::Collection;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::super::{Config, Position, Record, ScanError, Visitor};
use super::schema;

const TABLES: [&str; 3] = [
    "SELECT collection, owner, NULL, value FROM documents",
    "SELECT collection, owner, field, value FROM fields",
    "SELECT collection, owner, id, value FROM entries",
];
const ONE_MAP: &str = "SELECT collection, owner, field, value FROM fields WHERE collection = ?1";

/// Visits the records of one snapshot: all, or those of `map`.
pub(crate) fn scan(
    config: &Config,
    map: Option<Collection>,
    visit: Visitor<'_>,
) -> Result<ControlFlow<()>, ScanError> {
    let connection = schema::open_to_read(config)?;
    if schema::version(&connection, config)? == 0 {
        return Ok(ControlFlow::Continue(()));
    }
    read(&connection, map, visit).map_err(|error| ScanError::Interrupted(error.to_string()))
}

fn read(
    connection: &Connection,
    map: Option<Collection>,
    visit: Visitor<'_>,
) -> rusqlite::Result<ControlFlow<()>> {
    let snapshot = connection.unchecked_transaction()?;
    let statements: &[&str] = if map.is_some() { &[ONE_MAP] } else { &TABLES };
    for sql in statements {
        let mut statement = snapshot.prepare(sql)?;
        let mut rows = statement.query(params_from_iter(map))?;
        while let Some(row) = rows.next()? {
            let position = match row.get_ref(2)? {
                ValueRef::Null => Position::Document,
                ValueRef::Integer(id) => Position::Entry(id.unsigned_abs()),
                field => Position::Field(field.as_str()?),
            };
            let record = Record {
                collection: row.get_ref(0)?.as_str()?,
                owner: row.get_ref(1)?.as_str()?,
                position,
                value: row.get_ref(3)?.as_blob()?,
            };

            if visit(record).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}
