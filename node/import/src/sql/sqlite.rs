//! Reads an SQLite file without creating or changing a file beside it.

use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{ErrorCode, OpenFlags};

use super::{Cell, Connection, RowVisitor};
use crate::{Error, input};

/// How long a running server may keep the file locked.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Sqlite {
    connection: rusqlite::Connection,
    path: PathBuf,
}

pub(super) fn open(path: &Path) -> Result<Sqlite, Error> {
    let mut header = [0; 20];
    input::open(path)
        .and_then(|mut file| file.read_exact(&mut header))
        .map_err(|it| Error::unreadable(path, &it))?;
    let size = |suffix: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        match std::fs::symlink_metadata(&name) {
            Ok(metadata) if !metadata.is_file() => {
                Err(Error::unreadable(Path::new(&name), &input::NOT_REGULAR))
            }
            metadata => Ok(metadata.map_or(0, |it| it.len())),
        }
    };
    size("-journal")?;
    // https://sqlite.org/wal.html: an ordinary reader creates the log and its index, and
    // writes to the index.
    let (parameters, is_private) = match (header[18] == 2, size("-wal")? > 0, size("-shm")? > 0) {
        (false, false, _) => ("", false),
        (true, false, _) => ("immutable=1", false),
        (_, true, true) => ("readonly_shm=1", false),
        (_, true, false) => ("vfs=unix-none", true),
    };
    let uri = format!(
        "file:{}?{parameters}",
        percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC)
    );
    let connect = || {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
            | OpenFlags::SQLITE_OPEN_URI
            | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = rusqlite::Connection::open_with_flags(uri, flags)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
        if is_private {
            // In this mode, the index of the log is in memory.
            connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
        }
        connection.execute_batch("PRAGMA cell_size_check = ON; BEGIN")?;
        Ok::<_, rusqlite::Error>(connection)
    };
    Ok(Sqlite {
        connection: connect().map_err(|error| Error::unreadable(path, &error))?,
        path: path.to_owned(),
    })
}

impl Connection for Sqlite {
    /// Views, virtual tables and generated columns would run code from the file, so
    /// they are not read.
    fn tables(&mut self) -> Result<Vec<String>, Error> {
        let query = "SELECT name FROM sqlite_master AS t WHERE type = 'table' AND rootpage > 0 \
                     AND NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(t.name) WHERE hidden = 2) ORDER BY name";
        let names = || {
            self.connection
                .prepare(query)?
                .query_map([], |row| row.get(0))?
                .collect::<Result<_, _>>()
        };
        names().map_err(|error| Error::unreadable(&self.path, &error))
    }

    fn query(&mut self, query: &str, visit: RowVisitor<'_>) -> Result<Option<String>, Error> {
        let unreadable = |error| Error::unreadable(&self.path, &error);
        let mut statement = self.connection.prepare(query).map_err(unreadable)?;
        // `column_names` panics on a name that is not UTF-8, so the names come from a query.
        let table = query
            .split_once("* FROM \"")
            .and_then(|it| it.1.split_once('"'))
            .map_or("", |it| it.0);
        let columns = || {
            let mut names = self
                .connection
                .prepare("SELECT lower(name) FROM pragma_table_xinfo(?)")?;
            names
                .query_map([table], |row| row.get(0))?
                .collect::<Result<_, _>>()
        };
        let columns: Vec<String> = columns().map_err(unreadable)?;
        let count = statement.column_count();
        let mut rows = statement.query([]).map_err(unreadable)?;
        loop {
            match rows.next() {
                Ok(None) => return Ok(None),
                Ok(Some(row)) => {
                    let cells: Vec<_> = (0..count)
                        .map(|index| cell(row.get_ref(index).ok()?))
                        .collect();
                    visit(&columns, &cells)?;
                }
                Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) => {
                    return Ok(Some(
                        "The file is damaged. `sqlite3 FILE .recover` may save more rows."
                            .to_owned(),
                    ));
                }
                Err(error) => return Err(unreadable(error)),
            }
        }
    }
}

fn cell(value: ValueRef<'_>) -> Cell<'_> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(number) => Some(number.to_string().into_bytes().into()),
        ValueRef::Real(number) => Some(number.to_string().into_bytes().into()),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(bytes.into()),
    }
}
