//! Declares the metrics of the server. Each metric has one declaration beside the code that uses
//! it. `/metrics` and `docs/metrics.md` follow these declarations.
//!
//! This crate imports no other crate of the project, so the cluster, the store and the
//! actors can all use it.
//!
//! Begin with [`declare!`]. `Outage` logs a repeated failure only at its beginning and its end.

mod outage;

pub use metrics::{Counter, Gauge, Histogram};
pub use outage::Outage;
#[doc(hidden)]
pub use {inventory, metrics as facade};

use metrics::{Key, Label, Level, Metadata, Recorder, Unit};

/// Declares metrics. Each becomes a function that takes the values of its labels and
/// returns the series.
///
/// ```text
/// declare! {
///     pub Counter muster_sent_bytes_total(direction = ["in", "out"]): "Bytes, by direction.";
///     Gauge muster_queued() = 0: "Requests that wait.";
///     Histogram muster_query_seconds(server): "The duration of queries, by server.";
/// }
/// muster_sent_bytes_total("in").increment(512);
/// ```
///
/// The end of the name states the unit. A counter starts at zero for each combination of the listed
/// values of its labels. So an alert sees the first increase. A gauge does the same if it says
/// `= 0`. Other series appear with their first use.
///
/// Each call searches the recorder, and allocates if the metric has labels. Code that runs for each
/// message keeps the series.
#[macro_export]
macro_rules! declare {
    (@find Counter) => { |recorder, key, source| recorder.register_counter(key, source) };
    (@find Gauge) => { |recorder, key, source| recorder.register_gauge(key, source) };
    (@find Histogram) => { |recorder, key, source| recorder.register_histogram(key, source) };
    ($($(#[$attribute:meta])* $visible:vis $kind:ident $name:ident($($label:ident $(= $values:expr)?),* $(,)?)
        $(= $zero:literal)?: $help:literal;
    )+) => {$(
        #[doc = $help]
        $(#[$attribute])*
        $visible fn $name($($label: impl Into<$crate::facade::SharedString>),*) -> $crate::$kind {
            static NAME: $crate::facade::Key = $crate::facade::Key::from_static_name(stringify!($name));
            let labels = vec![$($crate::facade::Label::new(stringify!($label), $label)),*];
            $crate::series(&NAME, labels, $crate::declare!(@find $kind))
        }
        $crate::inventory::submit!($crate::Metric {
            name: stringify!($name),
            kind: $crate::Kind::$kind,
            help: $help,
            labels: &[$((stringify!($label), || ::std::iter::empty()$(.chain($values))?.collect())),*],
            starts_at_zero: matches!($crate::Kind::$kind, $crate::Kind::Counter) $(|| $zero == 0)?,
        });
    )+};
}

/// The declaration of a metric.
pub struct Metric {
    /// The name in `/metrics`.
    pub name: &'static str,
    /// The type in `/metrics`.
    pub kind: Kind,
    /// The description for operators.
    pub help: &'static str,
    /// The name and the listed values of each label.
    pub labels: &'static [(&'static str, LabelValues)],
    /// Whether [`register`] creates its series.
    pub starts_at_zero: bool,
}
inventory::collect!(Metric);

type LabelValues = fn() -> Vec<&'static str>;

/// See [`Metric::kind`].
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A number that only rises.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of values.
    Histogram,
}

impl Metric {
    /// The unit. By the convention of Prometheus, it is the last word of the name
    /// before any `_total`.
    pub fn unit(&self) -> Unit {
        let last_word = self.name.trim_end_matches("_total").rsplit('_').next();
        last_word.and_then(Unit::from_string).unwrap_or(Unit::Count)
    }
}

/// All metrics of the program, in no particular order.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    inventory::iter::<Metric>()
}

/// Describes all metrics to the current recorder, and creates the series that start at zero.
/// Existing series keep their values.
pub fn register() {
    for metric in all() {
        match metric.kind {
            Kind::Counter => metrics::describe_counter!(metric.name, metric.unit(), metric.help),
            Kind::Gauge => metrics::describe_gauge!(metric.name, metric.unit(), metric.help),
            Kind::Histogram => {
                metrics::describe_histogram!(metric.name, metric.unit(), metric.help)
            }
        }

        if metric.starts_at_zero {
            create_series(metric, Vec::new());
        }
    }
}

/// Creates each listed series that begins with these labels.
fn create_series(metric: &Metric, labels: Vec<Label>) {
    match (metric.labels.get(labels.len()), metric.kind) {
        (Some(&(name, values)), _) => {
            for value in values() {
                create_series(metric, [&labels[..], &[Label::new(name, value)]].concat());
            }
        }
        (None, Kind::Counter) => metrics::counter!(metric.name, labels).increment(0),
        (None, Kind::Gauge) => metrics::gauge!(metric.name, labels).increment(0),
        (None, Kind::Histogram) => drop(metrics::histogram!(metric.name, labels)),
    }
}

#[doc(hidden)]
pub fn series<T>(
    name: &'static Key,
    labels: Vec<Label>,
    find: fn(&dyn Recorder, &Key, &Metadata) -> T,
) -> T {
    static SOURCE: Metadata = Metadata::new("muster", Level::INFO, None);
    let labelled = (!labels.is_empty()).then(|| Key::from_parts(name.name(), labels));
    metrics::with_recorder(|recorder| find(recorder, labelled.as_ref().unwrap_or(name), &SOURCE))
}
