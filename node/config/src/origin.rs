//! The origin of each key: its line in the file, or the variable that overrides it.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigErrors;

/// Where a key was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A line of the file, from 1.
    Line(usize),
    /// An environment variable.
    Variable(String),
}

/// Records the line of every key, such as `node.id` or `listener.0.address`.
pub(super) fn record_lines(text: &str, table: &DeTable<'_>, errors: &mut ConfigErrors) {
    record_table(&Lines::new(text), "", table, errors);
}

fn record_table(lines: &Lines, prefix: &str, table: &DeTable<'_>, errors: &mut ConfigErrors) {
    for (key, value) in table.iter() {
        let path = format!("{prefix}{}", key.get_ref());
        errors.record_origin(&path, Origin::Line(lines.of(key.span().start)));
        record_value(lines, &path, value, errors);
    }
}

fn record_value(
    lines: &Lines,
    path: &str,
    value: &Spanned<DeValue<'_>>,
    errors: &mut ConfigErrors,
) {
    match value.get_ref() {
        DeValue::Table(table) => record_table(lines, &format!("{path}."), table, errors),
        DeValue::Array(array) => {
            for (index, value) in array.iter().enumerate() {
                let path = format!("{path}.{index}");
                errors.record_origin(&path, Origin::Line(lines.of(value.span().start)));
                record_value(lines, &path, value, errors);
            }
        }
        DeValue::String(_)
        | DeValue::Integer(_)
        | DeValue::Float(_)
        | DeValue::Boolean(_)
        | DeValue::Datetime(_) => {}
    }
}

/// The line of a byte of the text, from 1.
pub(super) fn line_of(text: &str, offset: usize) -> usize {
    Lines::new(text).of(offset)
}

/// The offsets of the line ends in a text.
struct Lines(Vec<usize>);

impl Lines {
    fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    fn of(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}
