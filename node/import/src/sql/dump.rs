//! Reads the rows in the output of `sqlite3 .dump`, `pg_dump` and `mysqldump`.
//!
//! Only `CREATE TABLE`, `INSERT` and `COPY` are interpreted. After bad syntax, the scan
//! continues on a later line.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::rc::Rc;

use super::lexer::{self, Lexer};
use super::{Cell, Event, Position, Row, Visitor};
use crate::input::{Cursor, RECORD_BYTES_MAX, TOO_LARGE, Window};
use crate::{Damage, Error, ejabberd};

/// The number of tables whose columns are kept, and of columns in a table.
const NAMES_MAX: usize = 2000;
/// The first and the last lines of each program.
const ENDINGS: [(&str, &str); 4] = [
    ("BEGIN TRANSACTION;", "COMMIT;"),
    (
        "-- PostgreSQL database dump",
        "-- PostgreSQL database dump complete",
    ),
    ("-- MariaDB dump", "-- Dump completed"),
    ("-- MySQL dump", "-- Dump completed"),
];

/// Whether a file that begins with these bytes is a dump.
pub fn is_dump(head: &[u8]) -> bool {
    let mut lexer = Lexer {
        input: Cursor(head),
        has_escapes: false,
    };
    while lexer.symbol(";") {}
    let keywords = "pragma begin create insert set drop use lock start delete copy";
    lexer.symbol("\\restrict")
        || lexer.symbol("\\connect")
        || keywords.split(' ').any(|it| lexer.keyword(it))
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Statement,
    /// Before a row of an `INSERT`.
    Values,
    /// Before a line of a `COPY`.
    Copy,
}

/// The declarations of the statements that were read so far.
struct Parser {
    state: State,
    has_escapes: bool,
    declared: HashMap<String, Rc<[String]>>,
    /// The memory of `declared`. Tables beyond [`RECORD_BYTES_MAX`] are not kept.
    declared_bytes: usize,
    has_several_databases: bool,
    table: String,
    columns: Rc<[String]>,
}

/// Visits all rows of a dump.
pub(super) fn scan(path: &Path, visit: Visitor<'_>) -> Result<(), Error> {
    let unreadable = |error| Error::unreadable(path, &error);
    let mut window = Window::open(path).map_err(unreadable)?;
    let (declared, has_several_databases, table, columns) = Default::default();
    let mut missing = endings(window.view());
    let mut has_seen_end = false;
    let has_escapes = is_from_mariadb(window.view());
    let mut parser = Parser {
        state: State::Statement,
        has_escapes,
        declared,
        declared_bytes: 0,
        has_several_databases,
        table,
        columns,
    };
    let bad = |parser: &Parser, line, reason: &str| {
        let (damage, what) = if parser.state == State::Statement {
            (Damage::Unknown, "statement".to_owned())
        } else {
            (
                ejabberd::table_damage(&parser.table, None),
                format!("row of table {}", parser.table),
            )
        };
        Event::Bad(
            damage,
            what,
            format!("{}:{line}", path.display()),
            reason.to_owned(),
        )
    };
    while !window.view().is_empty() {
        if !has_seen_end && window.shows_all() {
            has_seen_end = true;
            let tail = &window.view()[window.view().len().saturating_sub(65_536)..];
            missing.retain(|last| !contains(tail, last));
        }

        let offset = window.offset;
        let line = window.line;
        let mut lexer = Lexer {
            input: Cursor(window.view()),
            has_escapes: parser.has_escapes,
        };
        let mut is_broken = false;
        match parser.step(&mut lexer, &window) {
            Ok(None) => {}
            Ok(Some(cells)) => {
                let table = &parser.table;
                let columns = &parser.columns;
                let _ = visit(Event::Row(&Row {
                    table,
                    columns,
                    cells: &cells,
                    position: Position::Line(path, line),
                }))?;
            }
            Err(reason) => {
                is_broken = reason.is_none();
                if is_broken {
                    window.count_failure(&lexer.input);
                }
                let is_large = is_broken && window.until(b"\n").is_err();
                let broken = if is_large {
                    TOO_LARGE
                } else {
                    "Its syntax is invalid. The rest of the line is left out too."
                };
                let _ = visit(bad(&parser, line, reason.unwrap_or(broken)))?;
            }
        }
        if parser.has_several_databases {
            return Err(Error(format!(
                "{} has several databases. Dump each into a file of its own.",
                path.display()
            )));
        } else if is_broken {
            parser.recover(&mut window).map_err(unreadable)?;
        } else {
            window
                .advance(window.view().len() - lexer.input.0.len())
                .map_err(unreadable)?;
        }
        if visit(Event::Advanced(window.offset - offset))?.is_break() {
            return Ok(());
        }
    }
    if !missing.is_empty() || parser.state == State::Copy {
        let place = format!("{}:{}", path.display(), window.line);
        let _ = visit(Event::Bad(
            Damage::Unknown,
            "rest of the dump".into(),
            place,
            "The file ends too early.".into(),
        ))?;
    }
    Ok(())
}

/// The last lines that a dump with this beginning needs.
fn endings(view: &[u8]) -> Vec<&'static str> {
    let head = &view[..view.len().min(256)];
    let expected = ENDINGS.iter().filter(|(first, _)| contains(head, first));
    expected.map(|(_, last)| *last).collect()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

/// Only `mysqldump` writes conditional comments. Other tools for MariaDB at least quote
/// names with backticks.
fn is_from_mariadb(view: &[u8]) -> bool {
    let before_data = Cursor(&view[..view.len().min(4096)]).take_while(|byte| byte != b'\'');
    let has = |text: &str| contains(before_data, text);
    !has("PRAGMA")
        && ["/*!", "/*M!", "MySQL dump", "MariaDB dump", " `"]
            .into_iter()
            .any(has)
}

impl Parser {
    /// Reads a statement, a row or white space. The error has a reason if the lexer is
    /// after the bad row.
    fn step<'a>(
        &mut self,
        lexer: &mut Lexer<'a>,
        window: &Window,
    ) -> Result<Option<Vec<Cell<'a>>>, Option<&'static str>> {
        let start = lexer.input.0;
        let cells = if self.state == State::Copy {
            let line = lexer.input.through("\n");
            let line = line
                .or_else(|| start.starts_with(b"\\.").then_some(b"\\."))
                .ok_or(None)?;
            if line.trim_ascii_end() == b"\\." {
                self.state = State::Statement;
                return Ok(None);
            }
            lexer::copied(line)
        } else {
            lexer.space().ok_or(None)?;
            if lexer.input.0.len() < start.len() {
                return Ok(None);
            } else if self.state == State::Statement {
                return self.statement(lexer).map(|()| None).ok_or(None);
            } else if lexer.symbol(",") {
                return Ok(None);
            } else if !lexer.symbol("(") {
                self.state = State::Statement;
                return Ok(None);
            }
            let row = lexer.input.0;
            lexer.values(0).ok_or_else(|| {
                window.count_failure(&lexer.input);
                lexer.input = Cursor(row);
                lexer.skip_to(b")")?;
                let is_one_line = !row[..row.len() - lexer.input.0.len()].contains(&b'\n');
                is_one_line.then_some("A value is not a literal.")
            })?
        };
        match self.columns.len() {
            0 if self.table.starts_with("sqlite_") => Ok(None),
            0 => Err(Some(
                "The dump does not name the columns. Make a dump that includes the schema.",
            )),
            count if count != cells.len() => Err(Some("It has the wrong number of values.")),
            _ => Ok(Some(cells)),
        }
    }

    fn statement(&mut self, lexer: &mut Lexer<'_>) -> Option<()> {
        let optional = |lexer: &mut Lexer<'_>, words: &str| {
            for word in words.split(' ') {
                _ = lexer.keyword(word);
            }
        };
        if lexer.symbol("\\") || lexer.keyword("delimiter") {
            lexer.input.take_while(|byte| byte != b'\n');
            return Some(());
        } else if lexer.keyword("insert") || lexer.keyword("replace") {
            optional(lexer, "or replace delayed ignore into");
            self.table = lexer.name()?;
            let declared = || Some(self.declared.get(&self.table).cloned().unwrap_or_default());
            self.columns = if lexer.symbol("(") {
                columns(lexer)
            } else {
                declared()
            }?;
            optional(lexer, "overriding system value");
            return lexer.keyword("values").then(|| self.state = State::Values);
        } else if lexer.keyword("copy") {
            self.table = lexer.name()?;
            self.columns = if lexer.symbol("(") {
                columns(lexer)?
            } else {
                Rc::default()
            };
            (lexer.keyword("from") && lexer.keyword("stdin") && lexer.symbol(";")).then_some(())?;
            return lexer.input.through("\n").map(|_| self.state = State::Copy);
        } else if lexer.keyword("set")
            && lexer.keyword("standard_conforming_strings")
            && lexer.symbol("=")
        {
            self.has_escapes = lexer.keyword("off");
        } else if lexer.keyword("create") && (lexer.keyword("unlogged"), lexer.keyword("table")).1 {
            optional(lexer, "if not exists");
            let table = lexer.name()?;
            let has_room =
                self.declared.len() < NAMES_MAX && self.declared_bytes < RECORD_BYTES_MAX;
            if lexer.symbol("(") && has_room {
                let is_main = table == "users" || table == "prosody";
                let columns = columns(lexer)?;
                let bytes = columns.iter().map(|it| size_of_val(it) + it.len());
                self.declared_bytes += bytes.sum::<usize>();
                self.has_several_databases |=
                    self.declared.insert(table, columns).is_some() && is_main;
            }
        }
        lexer.skip_to(b";").map(drop)
    }

    /// Moves to the next line that begins a row or a statement with rows.
    fn recover(&mut self, window: &mut Window) -> io::Result<()> {
        loop {
            window.seek(b"\n")?;
            window.advance(1)?;
            let line = Cursor(window.view())
                .take_while(|byte| byte != b'\n')
                .trim_ascii_start();
            let begins = |text: &str| {
                line.get(..text.len())
                    .is_some_and(|it| it.eq_ignore_ascii_case(text.as_bytes()))
            };
            if self.state == State::Copy || self.state == State::Values && begins("(") {
                return Ok(());
            } else if window.view().is_empty()
                || ["INSERT ", "REPLACE ", "CREATE ", "COPY "]
                    .into_iter()
                    .any(begins)
            {
                self.state = State::Statement;
                return Ok(());
            }
        }
    }
}

/// The names in a list of columns or of their definitions, through the closing parenthesis.
fn columns(lexer: &mut Lexer<'_>) -> Option<Rc<[String]>> {
    let mut names = Vec::new();
    while names.len() < NAMES_MAX {
        let mut constraints =
            "primary unique key index constraint foreign check fulltext".split(' ');
        let start = lexer.input.0;
        let is_constraint = constraints.any(|word| lexer.keyword(word));
        // PostgreSQL does not quote a column `key`.
        let is_column =
            is_constraint && (lexer.keyword("text") || lexer.symbol(",") || lexer.symbol(")"));
        lexer.input = Cursor(start);
        if !is_constraint || is_column {
            names.push(lexer.name()?);
        }
        if lexer.skip_to(b",)")? == b')' {
            return Some(names.into());
        }
    }
    None
}
