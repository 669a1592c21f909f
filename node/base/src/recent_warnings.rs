//! The last warnings and errors of this process, for the support bundle. They are redacted
//! before they are kept.
//!
//! Each statement of the program has its own entries, so a frequent warning does not displace a
//! rare one. The number of statements bounds the memory.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use muster_proto::datetime;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::redaction::program_text;

/// The number of kept warnings of one statement. A further one replaces the oldest.
const STATEMENT_WARNINGS_MAX: usize = 10;
/// The length at which a value is cut, in characters.
const VALUE_CHARS_MAX: usize = 512;
/// The fields that keep their values. They name nodes, sites, domains and parts of the server. `at`
/// is the place of a panic.
const NAMING_FIELDS: &[&str] = &[
    "at", "domain", "filter", "member", "missing", "nodes", "peer", "receiver", "site", "table",
    "task", "thread",
];

/// The warnings of each statement, the oldest first.
static WARNINGS: Mutex<BTreeMap<Statement, VecDeque<Warning>>> = Mutex::new(BTreeMap::new());

/// The place in the program that logs a warning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Statement {
    target: &'static str,
    line: Option<u32>,
}

/// A line of the log at the level `WARN` or `ERROR`, without foreign text.
#[derive(Clone, Serialize)]
pub struct Warning {
    /// The time in UTC (RFC 3339).
    timestamp: String,
    level: &'static str,
    /// The message and the other fields.
    fields: BTreeMap<&'static str, Value>,
    #[serde(flatten)]
    statement: Statement,
    /// How many warnings the statement has logged since the start of the process, with this one.
    count: u64,
}

/// All kept warnings, the newest first.
pub fn all() -> Vec<Warning> {
    let mut warnings: Vec<_> = WARNINGS.lock().values().flatten().cloned().collect();
    warnings.sort_by(|one, other| one.timestamp.cmp(&other.timestamp));
    warnings.reverse();
    warnings
}

/// The layer of the log that keeps the warnings.
pub(crate) struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN {
            return;
        }

        let statement = Statement {
            target: metadata.target(),
            line: metadata.line(),
        };
        let timestamp = datetime::stamp(muster_actors::now());
        let mut fields = RedactedFields {
            is_own: statement.target.starts_with("muster"),
            values: BTreeMap::new(),
        };
        event.record(&mut fields);

        let mut warnings = WARNINGS.lock();
        let kept = warnings.entry(statement).or_default();
        let count = kept.back().map_or(1, |last| last.count + 1);
        if kept.len() == STATEMENT_WARNINGS_MAX {
            kept.pop_front();
        }
        kept.push_back(Warning {
            timestamp,
            level: metadata.level().as_str(),
            fields: fields.values,
            statement,
            count,
        });
    }
}

/// The fields of an event. Numbers and truth values stay, and text is redacted.
struct RedactedFields {
    /// Whether Muster has logged the event. [`NAMING_FIELDS`] can mean other things in a library.
    is_own: bool,
    values: BTreeMap<&'static str, Value>,
}

impl RedactedFields {
    fn record_text(&mut self, field: &Field, value: fmt::Arguments<'_>) {
        let is_name = self.is_own && NAMING_FIELDS.contains(&field.name());
        let mut text = if is_name {
            value.to_string()
        } else {
            program_text(value)
        };
        if let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) {
            text = format!("{}…", &text[..end]);
        }

        self.values.insert(field.name(), text.into());
    }
}

impl Visit for RedactedFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_text(field, format_args!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_text(field, format_args!("{value}"));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.values.insert(field.name(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.values.insert(field.name(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.values.insert(field.name(), value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.values.insert(field.name(), value.into());
    }
}
