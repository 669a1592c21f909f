//! The output of all commands, and the global options `--json` and `--yes`.

use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use clap::Args;
use muster_api::Done;
use muster_base::escape;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Failure, to_failure};

static OPTIONS: OnceLock<GlobalOptions> = OnceLock::new();

#[derive(Args, Clone, Copy, Default)]
pub(super) struct GlobalOptions {
    /// Print the result as JSON
    #[arg(long, global = true, help_heading = "Global options")]
    pub(super) json: bool,
    /// Do not ask for a confirmation
    #[arg(short, long, global = true, help_heading = "Global options")]
    pub(super) yes: bool,
}

impl GlobalOptions {
    /// Makes these the options of the process.
    pub(super) fn install(self) {
        OPTIONS.get_or_init(|| self);
    }
}

pub(super) fn options() -> GlobalOptions {
    OPTIONS.get().copied().unwrap_or_default()
}

/// The stream for text. With `--json`, standard output has only JSON.
pub(super) fn text_stream() -> Box<dyn Write> {
    if options().json {
        Box::new(io::stderr())
    } else {
        Box::new(io::stdout())
    }
}

/// Prints the result of a command: as JSON with `--json`, and otherwise with the function.
pub(super) fn print(result: &impl Serialize, print_text: impl FnOnce()) {
    if options().json {
        let text = format!("{:#}", json!(result));
        super::progress::suspend(|| _ = writeln!(io::stdout(), "{}", escape::lines(&text)))
    } else {
        print_text()
    }
}

/// Prints a response in the layout for its type. A node of another version can send a response that
/// does not fit the type, and that one is printed as JSON.
pub(super) fn typed<T: DeserializeOwned>(response: &Value, print_text: impl FnOnce(T)) {
    match T::deserialize(response) {
        Ok(result) => print_text(result),
        Err(_) => say!("{response:#}"),
    }
}

/// Prints a result only with `--json`. The advice of the command then goes to standard error.
pub(super) fn json(result: &impl Serialize) {
    print(result, || ());
}

/// Prints a line about a change that has no result. JSON has an empty object, as in the API.
pub(super) fn done(line: &str) {
    print(&Done {}, || say!("{line}"));
}

/// Asks a user at a terminal, and fails unless the user agrees. Scripts are not asked.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    if options().yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    eprint!("{} [y/N] ", escape::lines(question));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(to_failure)?;
    let agrees = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    agrees
        .then_some(())
        .ok_or_else(|| to_failure("nothing was changed"))
}

/// Aligns cells in columns. Cells are escaped, so a user's text cannot imitate a row.
pub(super) fn table<Row: AsRef<[String]>>(rows: impl IntoIterator<Item = Row>) -> String {
    /// A longer cell does not widen its column.
    const CHARS_MAX: usize = 80;
    let escaped = |row: Row| row.as_ref().iter().map(|cell| escape::line(cell)).collect();
    let rows: Vec<Vec<String>> = rows.into_iter().map(escaped).collect();
    let width = |column: usize| {
        let cells = rows
            .iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count());
        cells.filter(|chars| *chars <= CHARS_MAX).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..rows.iter().map(Vec::len).max().unwrap_or(0))
        .map(width)
        .collect();
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The elements of an array. Other values have none.
pub(super) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The name of a variant in the API.
pub(super) fn name(variant: impl Serialize) -> String {
    text(&json!(variant))
}

/// A value without quotes.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
