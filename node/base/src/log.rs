//! Log lines: text for people or JSON for programs, each with the node's name, on standard error.
//!
//! Any value can contain foreign text. So the formatter quotes, escapes and shortens values, and
//! no caller needs to.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::panic::PanicHookInfo;
use std::sync::OnceLock;

use muster_config::{Log, LogFormat};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields, MakeWriter};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use super::{audit_log, escape, recent_warnings};

/// The length at which a value is cut.
const VALUE_CHARS_MAX: usize = 2_048;
/// The same for the audit log. One value there lists up to 100 addresses, and a long address must
/// not hide the others.
const AUDIT_VALUE_CHARS_MAX: usize = 256 * 1024;

static LEVEL: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Starts logging. Only the first call in a process counts.
pub fn start(log: &Log, node: &str) {
    let (level, handle) = reload::Layer::new(filter(&log.level));
    let format = LineFormat {
        node: node.to_owned(),
        is_json: matches!(log.format, LogFormat::Json),
    };
    let audit = AuditCopy(LineFormat {
        is_json: true,
        ..format.clone()
    });
    if subscriber(level, format, std::io::stderr)
        .with(audit)
        .with(recent_warnings::Recorder)
        .try_init()
        .is_ok()
    {
        // Only the first handle belongs to the installed subscriber.
        LEVEL.get_or_init(|| handle);
        std::panic::set_hook(Box::new(log_panic));
    }
}

fn subscriber(
    level: impl Layer<Registry> + Send + Sync,
    format: LineFormat,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> impl Subscriber + Send + Sync {
    // A log on a full disk loses lines. If the layer reported that error, it would write to the
    // same disk and panic.
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .log_internal_errors(false);
    let lines = lines.fmt_fields(format.clone()).event_format(format);
    tracing_subscriber::registry()
        .with(level)
        .with(filter_fn(is_permitted))
        .with(lines)
}

/// Below the level of warnings, libraries log requests and queries with their passwords. No setting
/// enables those levels.
fn is_permitted(metadata: &Metadata<'_>) -> bool {
    match metadata.target().split([':', '_']).next() {
        Some("muster") => true,
        // Their warnings quote answers and repeat at each attempt. `muster_ldap` and
        // `muster_storage` report an outage once.
        Some("ldap3" | "redis") => false,
        _ => *metadata.level() <= Level::WARN,
    }
}

/// Replaces the standard hook, which writes the text of a panic unescaped.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let at = panic.location().map(tracing::field::display);
    tracing::error!(target: "muster::panic", thread = thread.name(), at, why = panic.payload_as_str(), "a thread panicked");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        for frame in backtrace.to_string().lines() {
            tracing::error!(target: "muster::panic", "{frame}");
        }
    }
}

/// Changes the level.
pub fn set_level(level: &str) {
    if let Some(Err(error)) = LEVEL.get().map(|handle| handle.reload(filter(level))) {
        tracing::warn!(%error, "the log level could not be changed");
    }
}

fn filter(level: &str) -> EnvFilter {
    EnvFilter::new(format!("muster::panic=error,muster::audit=info,{level}"))
}

/// Passes the lines of the audit log to its stored copy.
struct AuditCopy(LineFormat);

impl<S: Subscriber> Layer<S> for AuditCopy {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "muster::audit" {
            let fields = self.0.fields(event, audit_log::VALUE_CHARS_MAX).text;
            audit_log::record(
                &self.0.node,
                &format!("{{{}}}", fields.trim_start_matches(',')),
            );
        }
    }
}

/// Writes each event as exactly one line.
#[derive(Clone)]
struct LineFormat {
    /// A node's name needs no escapes: the configuration allows a-z, 0-9, - and . only.
    node: String,
    is_json: bool,
}

impl LineFormat {
    fn fields(&self, values: impl RecordFields, chars_max: usize) -> Fields {
        let mut fields = Fields {
            is_json: self.is_json,
            chars_max,
            text: String::new(),
            target: None,
        };
        values.record(&mut fields);
        fields
    }
}

/// Formats the fields of a span.
impl<'w> FormatFields<'w> for LineFormat {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'w>, values: R) -> fmt::Result {
        out.write_str(&self.fields(values, VALUE_CHARS_MAX).text)
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, Self> for LineFormat {
    fn format_event(
        &self,
        cx: &FmtContext<'_, S, Self>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let node = &self.node;
        let level = event.metadata().level();
        let target = event.metadata().target();
        let fields = self.fields(
            event,
            if target == "muster::audit" {
                AUDIT_VALUE_CHARS_MAX
            } else {
                VALUE_CHARS_MAX
            },
        );
        let target = fields.target.as_deref().unwrap_or(target);
        let fields = fields.text;
        let span = cx.parent_span().and_then(|span| {
            let name = span.name();
            let extensions = span.extensions();
            let fields = extensions.get::<FormattedFields<Self>>()?;
            Some(if self.is_json {
                format!(r#","span":{{"name":"{name}"{fields}}}"#)
            } else {
                format!("{name}{{{}}}: ", fields.trim_start())
            })
        });
        let span = span.unwrap_or_default();
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        if self.is_json {
            write!(
                out,
                r#"{{"node":"{node}","timestamp":"{time}","level":"{level}""#
            )?;
            writeln!(out, r#"{fields},"target":"{target}"{span}}}"#)
        } else {
            writeln!(out, "{node} {time} {level:>5} {span}{target}:{fields}")
        }
    }
}

/// The formatted fields of an event or a span.
struct Fields {
    is_json: bool,
    chars_max: usize,
    /// Each field begins with its separator.
    text: String,
    /// The target of a library that uses the crate `log`.
    target: Option<String>,
}

impl Fields {
    fn push(&mut self, field: &Field, value: impl fmt::Display) {
        self.text += &match field.name() {
            name if name.starts_with("log.") => return,
            name if self.is_json => format!(",\"{name}\":{value}"),
            "message" => format!(" {value}"),
            name => format!(" {name}={value}"),
        };
    }

    /// The value without the credentials of URLs, and cut at the limit.
    fn shortened(&self, value: &str) -> String {
        let mut value = without_url_secrets(value);
        if let Some((end, _)) = value.char_indices().nth(self.chars_max) {
            value.replace_range(end.., "…");
        }
        value
    }
}

/// The text without the credentials of its URLs.
pub fn without_url_secrets(text: &str) -> String {
    text.split_inclusive(char::is_whitespace)
        .flat_map(without_credentials)
        .collect()
}

/// The parts of a word. A URL loses its user, its password and its query.
fn without_credentials(word: &str) -> [&str; 3] {
    let (text, space) = word.split_at(word.trim_end().len());
    let Some((scheme, rest)) = text.find("://").map(|at| text.split_at(at + 3)) else {
        return [word, "", ""];
    };
    // A password can contain `?`, and a query can contain `@`. Then nothing remains.
    let start = rest.rfind('@').map_or(0, |at| at + 1);
    let end = rest.find('?').unwrap_or(rest.len());
    [scheme, rest.get(start..end).unwrap_or_default(), space]
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = self.shortened(&format!("{value:?}"));
        let is_syntax =
            |c: char| matches!(c, '=' | '"' | '\\' | '{' | '}') || escape::is_control(c);
        let has_words = field.name() != "message" && value.contains(char::is_whitespace);
        let is_quoted = self.is_json || has_words || value.is_empty() || value.contains(is_syntax);
        self.push(
            field,
            if is_quoted {
                escape::quoted(&value)
            } else {
                value
            },
        );
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "log.target" => self.target = Some(value.to_owned()),
            _ => self.push(field, escape::quoted(&self.shortened(value))),
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, serde_json::Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_of(is_json: bool, events: impl FnOnce()) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = LineFormat {
            node: "a".into(),
            is_json,
        };
        let subscriber = subscriber(
            filter("trace,reqwest=trace"),
            format,
            file.reopen().unwrap(),
        );
        tracing::subscriber::with_default(subscriber, events);
        std::fs::read_to_string(file).unwrap()
    }

    #[test]
    fn foreign_text_forges_neither_a_line_nor_a_field() {
        for (text, quoted) in [
            ("x who=admin", r#""x who=admin""#),
            (
                "\\\"}\r\n\u{1b}\u{85}\u{2028}\u{202e}ж",
                r#""\\\"}\r\n\u001b\u0085\u2028\u202eж""#,
            ),
        ] {
            let event = || {
                let _span = tracing::error_span!("of", jid = %text).entered();
                tracing::info!(target: "muster::audit", shown = %text, text, peer = %"::1", count = 1, "{text}");
            };
            let expected = "Z  INFO of{jid=Q}: muster::audit: Q shown=Q text=Q peer=::1 count=1\n";
            let line = log_of(false, event);
            assert!(line.ends_with(&expected.replace('Q', quoted)), "{line}");

            let line = log_of(true, event);
            assert_eq!(line.matches(escape::is_control).count(), 1, "{line}");
            let json: serde_json::Value = serde_json::from_str(&line).unwrap();
            assert_eq!(
                [
                    &json["message"],
                    &json["shown"],
                    &json["text"],
                    &json["span"]["jid"]
                ],
                [text; 4]
            );
            assert_eq!(json["count"], 1);
        }
    }

    #[test]
    fn the_log_omits_long_values_the_credentials_of_urls_and_the_details_of_libraries() {
        let long = "ж".repeat(VALUE_CHARS_MAX);
        let log = log_of(false, || {
            tracing::info!(target: "reqwest", "secret");
            tracing::warn!(target: "reqwest", "redis://u:secret@db/1 https://h/p?pass=secret https://h?a=@secret failed");
            tracing::trace!("{long}secret");
            tracing::info!(target: "muster::audit", "{long} last");
        });
        assert!(
            log.contains(" redis://db/1 https://h/p https:// failed") && log.contains("ж…\n"),
            "{log}"
        );
        assert!(log.contains(" last") && !log.contains("secret"), "{log}");
    }
}
