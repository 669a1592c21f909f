//! Reads all records in one transaction. Writers continue meanwhile, and the write-ahead log
//! grows until it ends.

use std::ops::ControlFlow;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::super::{Config, Position, Record, ScanError, Visitor};
use super::schema;

const TABLES: [&str; 3] = [
    "SELECT collection, owner, NULL, value FROM documents",
    "SELECT collection, owner, field, value FROM fields",
    "SELECT collection, owner, id, value FROM entries",
];

/// Visits the records of one snapshot.
pub(crate) fn scan(config: &Config, visit: Visitor<'_>) -> Result<ControlFlow<()>, ScanError> {
    let connection = schema::open_to_read(config)?;
    if schema::version(&connection, config)? == 0 {
        return Ok(ControlFlow::Continue(()));
    }
    read(&connection, visit).map_err(|error| ScanError::Interrupted(error.to_string()))
}

fn read(connection: &Connection, visit: Visitor<'_>) -> rusqlite::Result<ControlFlow<()>> {
    let snapshot = connection.unchecked_transaction()?;
    for sql in TABLES {
        let mut statement = snapshot.prepare(sql)?;
        let mut rows = statement.query([])?;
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
