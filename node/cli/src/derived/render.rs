//! Turns a response of the API into text. Its schema gives the order of members, and marks times.

use indicatif::HumanBytes;
use muster_base::escape;
use muster_proto::datetime::stamp;
use muster_proto::machine::Timestamp;
use serde_json::Value;

use super::schema::Schema;
use crate::output::{self, elements};

/// A value on one line. Null is empty.
fn cell(value: &Value, schema: Schema) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Number(number) => match (number.as_u64(), schema.description().to_lowercase()) {
            (Some(at), unit) if unit.contains("milliseconds since 1970") => {
                stamp(Timestamp(at - at % 1_000))
            }
            (Some(at), unit) if unit.contains("seconds since 1970") => {
                stamp(Timestamp(at.saturating_mul(1_000)))
            }
            (Some(bytes), unit) if unit.contains("in bytes") => HumanBytes(bytes).to_string(),
            _ if number.is_f64() => format!("{:.1}", number.as_f64().unwrap_or_default()),
            _ => number.to_string(),
        },
        Value::Array(all) => all
            .iter()
            .map(|one| cell(one, schema.item()))
            .collect::<Vec<_>>()
            .join(", "),
        Value::Object(all) => {
            // The quotes keep a user's text from imitating other members.
            let pairs = all
                .iter()
                .map(|(name, one)| match cell(one, schema.member(name)) {
                    text if text.contains([' ', '"']) => format!("{name}={}", Value::from(text)),
                    text => format!("{name}={text}"),
                });
            pairs.collect::<Vec<_>>().join(" ")
        }
    }
}

/// A list as a table, without its empty columns. `columns` can name members of members, such as
/// `error.text`. Default: all members.
pub(super) fn table(entries: &[Value], schema: Schema, columns: &str) -> String {
    let mut names: Vec<_> = columns.split_whitespace().collect();
    if names.is_empty() {
        names.extend(schema.members().iter().map(|(name, ..)| *name));
    }
    let mut rows = vec![vec![]; entries.len() + 1];
    for name in names {
        let schema = name.split('.').fold(schema, Schema::member);
        let text = |entry| {
            cell(
                name.split('.')
                    .fold(entry, |value: &Value, step| &value[step]),
                schema,
            )
        };
        let cells: Vec<_> = entries.iter().map(text).collect();
        if cells.iter().any(|text| !text.is_empty()) {
            rows[0].push(name.replace(['_', '.'], " ").to_uppercase());
            for (row, text) in rows[1..].iter_mut().zip(cells) {
                row.push(if text.is_empty() {
                    "-".to_owned()
                } else {
                    text
                });
            }
        }
    }
    output::table(rows)
}

/// An object with one member on each line. Its lists of objects follow as tables.
pub(super) fn details(object: &Value, schema: Schema) -> String {
    let mut lines = Vec::new();
    let mut tables = String::new();
    for (name, schema, _) in schema.members() {
        let label = name.replace('_', " ");
        let value = &object[name];
        if value[0].is_object() {
            tables += &format!(
                "\n\n{label}:\n{}",
                table(elements(value), schema.item(), "")
            )
        } else {
            lines.push([label, cell(value, schema)])
        }
    }
    lines.retain(|[_, text]| !text.is_empty());
    (output::table(lines) + &tables).trim_start().to_owned()
}

/// Replaces each `{name}` with a member of `values`, and omits lines that need a missing one.
/// A line with `{name*}` is repeated for each element of a list.
pub(super) fn fill(template: &str, values: &Value, schema: Schema) -> String {
    let expand = |line: &str| {
        let mut parts = line.split('{');
        let mut lines = vec![parts.next().unwrap_or_default().to_owned()];
        for (name, rest) in parts.filter_map(|part| part.split_once('}')) {
            let all = match name.strip_suffix('*') {
                Some(list) => elements(&values[list]),
                None if values[name].is_null() => &[],
                None => std::slice::from_ref(&values[name]),
            };
            let ends: Vec<_> = all
                .iter()
                .map(|one| escape::line(&cell(one, schema.member(name))) + rest)
                .collect();
            lines = lines
                .iter()
                .flat_map(|start| ends.iter().map(move |end| format!("{start}{end}")))
                .collect();
        }
        lines
    };
    template
        .lines()
        .flat_map(expand)
        .collect::<Vec<_>>()
        .join("\n")
}
