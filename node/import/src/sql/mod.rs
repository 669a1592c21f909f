//! Tables of Prosody and ejabberd, from a dump, an SQLite file or a database server.

mod checkpoint;
mod dump;
mod lexer;
mod mysql;
mod postgres;
mod server;
mod sqlite;
mod summaries;

use std::borrow::Cow;
use std::fmt;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

pub use checkpoint::{Checkpoint, Checkpoints, Coverage, Scope};
pub use dump::is_dump;
pub use server::is_url;
pub use summaries::{Margins, Summary};

use self::checkpoint::{Layout, MessageTable};
use self::summaries::ArchiveIndex;
use crate::collector::Collector;
use crate::input::{self, Parsed, RECORD_BYTES_MAX, TOO_LARGE, utf8};
use crate::{Damage, Error, ejabberd, prosody};

/// The number of rows of each table in which [`Database::survey`] looks for the domain.
const SURVEY_ROWS: u32 = 1000;

const DUMP: &str = "SQL dump";
const POSTGRES: &str = "PostgreSQL database";
const MYSQL: &str = "MySQL database";
/// The kinds of storage that have the same data: the database servers and their dumps.
pub const SERVER_STORAGES: [&str; 3] = [DUMP, POSTGRES, MYSQL];

/// The bytes of a value, or `None` for NULL.
type Cell<'a> = Option<Cow<'a, [u8]>>;

/// A row. It displays as its position.
pub struct Row<'a> {
    /// The name of the table, in lower case.
    pub table: &'a str,
    columns: &'a [String],
    cells: &'a [Cell<'a>],
    position: Position<'a>,
}

#[derive(Clone, Copy)]
enum Position<'a> {
    Line(&'a Path, u64),
    Number(u64),
    /// The column with the id of the row, and its value.
    Id(&'static str, i64),
}

impl<'a> Row<'a> {
    /// The names of the columns.
    pub fn columns(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.columns.iter().map(String::as_str)
    }

    /// The bytes in a column. NULL is empty. Returns `None` if the table has no such column.
    pub fn bytes(&self, column: &str) -> Option<&[u8]> {
        let cell = self
            .cells
            .get(self.columns.iter().position(|name| name == column)?)?;
        Some(cell.as_deref().unwrap_or_default())
    }

    /// The text in a column.
    pub fn text(&self, column: &str) -> Parsed<&str> {
        let bytes = self.bytes(column).ok_or("The table lacks a column.")?;
        if bytes.len() > RECORD_BYTES_MAX {
            Err(TOO_LARGE)
        } else {
            utf8(bytes)
        }
    }

    /// The text in a column, for a report.
    pub fn lossy(&self, column: &str) -> Cow<'_, str> {
        String::from_utf8_lossy(self.bytes(column).unwrap_or_default())
    }

    /// The integer in a column.
    pub fn integer(&self, column: &str) -> Parsed<i64> {
        self.text(column)?
            .parse()
            .map_err(|_| "A number is invalid.")
    }
}

impl fmt::Display for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Position::Line(path, line) => write!(f, "{}:{line}", path.display()),
            Position::Number(number) => write!(f, "table {}, row {number}", self.table),
            Position::Id(column, id) => write!(f, "table {}, {column} {id}", self.table),
        }
    }
}

/// A result of a scan.
enum Event<'a> {
    Row(&'a Row<'a>),
    /// The damage, the kind, the place and the reason of something unreadable.
    Bad(Damage, String, String, String),
    /// This number of bytes or rows has been read.
    Advanced(u64),
}

/// Receives events, and can end the scan.
type Visitor<'a> = &'a mut dyn FnMut(Event<'_>) -> Result<ControlFlow<()>, Error>;

/// Receives the names of the columns and the cells of each row.
type RowVisitor<'a> = &'a mut dyn FnMut(&[String], &[Cell<'_>]) -> Result<(), Error>;

/// A connection within one read-only transaction.
trait Connection: Send {
    /// The names of the tables.
    fn tables(&mut self) -> Result<Vec<String>, Error>;

    /// Streams the result of a query. Returns the reason if a damaged page has ended it early.
    fn query(&mut self, query: &str, visit: RowVisitor<'_>) -> Result<Option<String>, Error>;

    /// Whether an index of the table begins with this column of ascending ids.
    fn has_index(&mut self, _table: &str, _column: &str) -> Result<bool, Error> {
        Ok(true)
    }

    /// The tables that can change during the transaction.
    fn tables_outside_snapshot(&mut self) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Reads the rows of a table. `clause` is empty, or limits them with `WHERE` or `LIMIT`.
    fn scan(&mut self, name: &str, clause: &str, visit: Visitor<'_>) -> Result<(), Error> {
        let table = name.to_lowercase();
        let mut number = 0;
        let damage = self.query(
            &format!("SELECT * FROM {} {clause}", quoted(name)),
            &mut |columns, cells| {
                number += 1;
                let _ = visit(Event::Row(&Row {
                    table: &table,
                    columns,
                    cells,
                    position: Position::Number(number),
                }))?;
                visit(Event::Advanced(1)).map(drop)
            },
        )?;
        let Some(reason) = damage else { return Ok(()) };
        visit(Event::Bad(
            ejabberd::table_damage(&table, None),
            format!("rest of table {table}"),
            format!("after row {number}"),
            reason,
        ))
        .map(drop)
    }

    /// The number of rows of a table.
    fn count(&mut self, name: &str) -> Result<u64, Error> {
        let query = format!("SELECT count(*) FROM {}", quoted(name));
        Ok(first_column(self, &query)?
            .first()
            .and_then(|rows| rows.parse().ok())
            .unwrap_or(0))
    }
}

/// A name for a query.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text for a query.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The first value of each row of a small result.
fn first_column(
    connection: &mut (impl Connection + ?Sized),
    query: &str,
) -> Result<Vec<String>, Error> {
    let mut values = Vec::new();
    connection.query(query, &mut |_, cells| {
        values.extend(
            cells
                .iter()
                .take(1)
                .flatten()
                .map(|cell| String::from_utf8_lossy(cell).into_owned()),
        );
        Ok(())
    })?;
    Ok(values)
}

enum Tables {
    Dump(PathBuf),
    Connected(Box<dyn Connection>),
}

/// The server that wrote a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schema {
    Prosody,
    /// ejabberd with one database for each domain. The data may show that domain.
    Ejabberd(Option<String>),
    /// ejabberd with the column `server_host`.
    EjabberdWithHosts,
}

/// A database of either server.
pub struct Database {
    /// The path, or the URL without a password.
    pub location: String,
    /// The name of the file without its extension, or the name of the database.
    pub name: String,
    /// The kind of storage, for the operator.
    pub storage: &'static str,
    tables: Tables,
}

impl Database {
    /// Opens an SQLite file or a dump.
    ///
    /// # Errors
    /// The SQLite file cannot be opened. A dump is not opened yet.
    pub fn open(path: &Path, is_sqlite: bool) -> Result<Self, Error> {
        let (storage, tables) = if is_sqlite {
            (
                "SQLite file",
                Tables::Connected(Box::new(sqlite::open(path)?)),
            )
        } else {
            (DUMP, Tables::Dump(path.to_owned()))
        };
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Ok(Self {
            location: path.display().to_string(),
            name,
            storage,
            tables,
        })
    }

    /// Connects to a server of PostgreSQL, MySQL or MariaDB.
    ///
    /// # Errors
    /// The URL is invalid, or the server cannot be reached or refuses the login.
    pub fn connect(url: &str) -> Result<Self, Error> {
        match url.split_once("://") {
            Some(("postgres" | "postgresql", _)) => {
                let server = server::Server::parse(url)?;
                Ok(Self {
                    tables: Tables::Connected(Box::new(postgres::connect(&server)?)),
                    location: server.to_string(),
                    name: server.database,
                    storage: POSTGRES,
                })
            }
            Some(("mysql" | "mariadb", rest)) => {
                let server = mysql::Server::parse(rest)?;
                Ok(Self {
                    tables: Tables::Connected(Box::new(mysql::connect(&server)?)),
                    location: server.to_string(),
                    name: server.database,
                    storage: MYSQL,
                })
            }
            _ => Err(Error(
                "The URL of a database must begin with postgres://, mysql:// or mariadb://.".into(),
            )),
        }
    }

    /// Reads until the schema and the domain are known. Returns `None` if neither
    /// server has rows here.
    ///
    /// # Errors
    /// The database or the dump cannot be read, or only resembles that of ejabberd.
    pub fn survey(&mut self) -> Result<Option<Schema>, Error> {
        let mut schema = None;
        let mut recognition = Ok(());
        let mut visit = |event: Event<'_>| {
            let is_open =
                |schema: &Option<Schema>| matches!(schema, None | Some(Schema::Ejabberd(None)));
            match event {
                Event::Row(row)
                    if is_open(&schema) && prosody::sql::TABLES.contains(&row.table) =>
                {
                    schema = Some(Schema::Prosody);
                }
                Event::Row(row) if is_open(&schema) => {
                    let found = ejabberd::sql::schema(row);
                    if found.is_some() && recognition.is_ok() {
                        recognition = recognise(row, &self.location);
                    }
                    schema = found.or(schema.take());
                }
                _ => {}
            }
            Ok(if is_open(&schema) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        };
        match &mut self.tables {
            Tables::Dump(path) => dump::scan(path, &mut visit)?,
            Tables::Connected(connection) => {
                for table in connection
                    .tables()?
                    .iter()
                    .filter(|table| is_read(&table.to_lowercase()))
                {
                    connection.scan(table, &format!("LIMIT {SURVEY_ROWS}"), &mut visit)?;
                }
            }
        }

        // Prosody can share its database with any other application.
        if schema != Some(Schema::Prosody) {
            recognition?;
        }
        Ok(schema)
    }

    /// The size of a dump in bytes. A database adds its rows to the total when it is read.
    pub fn bytes(&self) -> u64 {
        if let Tables::Dump(path) = &self.tables {
            input::size(path)
        } else {
            0
        }
    }

    /// Passes each row of the wanted tables to `read`, and reports the other tables.
    /// `domain` is that of rows which name none, or empty.
    ///
    /// # Errors
    /// The source cannot be read, or a temporary file cannot be written.
    pub fn read(
        self,
        wanted: &[&str],
        domain: &str,
        scope: &Scope,
        out: &mut Collector<'_>,
        read: &mut dyn FnMut(&Row<'_>, &mut Collector<'_>) -> std::io::Result<()>,
    ) -> Result<(), Error> {
        let unknown = |table: &str, host: &str, rows, out: &mut Collector<'_>| {
            if rows > 0 && !table.starts_with("sqlite_") && !ejabberd::TRANSIENT.contains(&table) {
                ejabberd::report_table(table, host, &self.location, rows, out);
            }
        };
        let mut visit = |event: Event<'_>, out: &mut Collector<'_>| {
            match event {
                Event::Row(row) if wanted.contains(&row.table) => {
                    recognise(row, &self.location)?;
                    read(row, out).map_err(|error| Error::temporary(&out.directory, &error))?;
                }
                Event::Row(row) => {
                    unknown(row.table, ejabberd::sql::owner_host(row, domain), 1, out)
                }
                Event::Bad(damage, what, place, reason) => out.skip(damage, what, place, reason),
                Event::Advanced(amount) => out.advance(amount)?,
            }
            Ok(ControlFlow::Continue(()))
        };
        let mut connection = match self.tables {
            Tables::Dump(_) if matches!(scope, Scope::Archives { .. }) => return Ok(()),
            Tables::Dump(path) => return dump::scan(&path, &mut |event| visit(event, out)),
            Tables::Connected(connection) => connection,
        };
        let mut tables = connection.tables()?;
        let is_wanted = |table: &String| wanted.contains(&table.to_lowercase().as_str());
        let mut messages = tables.iter().filter(|it| is_wanted(it));
        let messages = messages.find_map(|it| Some((it.clone(), Layout::of(it)?)));
        tables.retain(|table| messages.as_ref().is_none_or(|(name, _)| name != table));

        let checkpoints = match scope {
            Scope::Since(checkpoints) => checkpoints,
            Scope::Archives {
                excerpts,
                owners,
                ids_within,
            } => {
                let (Some((name, layout)), Some(partitions)) =
                    (&messages, excerpts.get(&self.location))
                else {
                    return Ok(());
                };
                if let Some(margins) = ids_within {
                    let conditions = layout.of_owners(partitions, owners);
                    let index = ArchiveIndex::new(&mut *connection, name, partitions, domain);
                    return index.read_ids(&conditions, *margins, &mut out.coverage.ids);
                }
                let mut table = MessageTable::new(&mut *connection, &self.location, name, layout);
                return table.read_archives(partitions, owners, out, &mut visit);
            }
        };
        if let Some(table) = connection
            .tables_outside_snapshot()?
            .into_iter()
            .find(is_wanted)
        {
            out.coverage.warnings.push(format!(
                "The engine of the table {table} in {} has no transactions. So only a run after the stop \
                 of the old server reads consistent data.",
                self.location
            ));
        }

        for table in std::mem::take(&mut tables) {
            let name = table.to_lowercase();
            match connection.count(&table) {
                rows if wanted.contains(&name.as_str()) => {
                    out.progress.total += rows?;
                    tables.push(table);
                }
                // Only the rows show which domains lose data.
                Ok(rows) if ejabberd::is_missed(&name) => {
                    out.progress.total += rows;
                    tables.push(table);
                }
                // The user may have no right to read the tables of another application.
                rows => unknown(&name, "", rows.unwrap_or(1), out),
            }
        }
        if let Some((name, layout)) = &messages {
            let mut table = MessageTable::new(&mut *connection, &self.location, name, layout);
            table.read_since(checkpoints.get(&self.location), out, &mut visit)?;

            let excerpt = out.coverage.excerpts.get(&self.location);
            if let Some(partitions) = excerpt.filter(|_| name.eq_ignore_ascii_case("archive")) {
                let index = ArchiveIndex::new(&mut *connection, name, partitions, domain);
                index.summarise(&mut out.coverage.summaries)?;
            }
        }
        tables
            .iter()
            .try_for_each(|table| connection.scan(table, "", &mut |event| visit(event, out)))
    }
}

/// Refuses a database whose tables only have the names of ejabberd's.
fn recognise(row: &Row<'_>, location: &str) -> Result<(), Error> {
    let Some(column) = ejabberd::sql::foreign_column(row) else {
        return Ok(());
    };
    Err(Error(format!(
        "{location} is not a database of ejabberd: its table {} has the column {column:?}. Muster cannot read the \
         database of MongooseIM or of another server, because it could mix up domains or let banned users in. \
         If you have added that column to ejabberd's table, drop it in a copy of the database.",
        row.table
    )))
}

fn is_read(table: &str) -> bool {
    prosody::sql::TABLES.contains(&table) || ejabberd::sql::TABLES.contains(&table)
}
