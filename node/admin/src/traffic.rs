//! Time series of this node's last hour, sampled from `/metrics`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_actors::tasks::{Next, Tasks};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AdminState;
use muster_runtime::metrics;

/// The interval between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of samples in an hour.
const SAMPLES: usize = 360;

/// How a sample is derived from a metric.
#[derive(Clone, Copy)]
enum SeriesKind {
    /// The current value.
    Gauge,
    /// The increase per second.
    Rate,
}

/// A quantity that each node samples.
pub struct Series {
    /// Its key in the API.
    pub name: &'static str,
    /// The unit of its samples, for display.
    pub unit: &'static str,
    /// The metric that it comes from, with the beginning of its labels.
    metric: &'static str,
    kind: SeriesKind,
}

/// All sampled quantities.
pub const SERIES: [Series; 14] = [
    Series {
        name: "messages",
        unit: "stanzas/s",
        metric: "muster_stanzas_total{kind=\"message\"",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "presences",
        unit: "stanzas/s",
        metric: "muster_stanzas_total{kind=\"presence\"",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "requests",
        unit: "stanzas/s",
        metric: "muster_stanzas_total{kind=\"iq\"",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "logins",
        unit: "logins/s",
        metric: "muster_logins_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "login_failures",
        unit: "logins/s",
        metric: "muster_login_failures_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "refused",
        unit: "refusals/s",
        metric: "muster_refused_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "store_requests",
        unit: "requests/s",
        metric: "muster_storage_seconds_count",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "store_seconds",
        unit: "seconds/s",
        metric: "muster_storage_seconds_sum",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "store_errors",
        unit: "errors/s",
        metric: "muster_storage_errors_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "link_bytes",
        unit: "bytes/s",
        metric: "muster_link_bytes_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "cpu",
        unit: "cores",
        metric: "process_cpu_seconds_total",
        kind: SeriesKind::Rate,
    },
    Series {
        name: "load",
        unit: "share of capacity",
        metric: "muster_load",
        kind: SeriesKind::Gauge,
    },
    Series {
        name: "memory",
        unit: "bytes",
        metric: "process_resident_memory_bytes",
        kind: SeriesKind::Gauge,
    },
    Series {
        name: "connections",
        unit: "connections",
        metric: "muster_connections",
        kind: SeriesKind::Gauge,
    },
];

/// The samples of the last hour, oldest first.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<History>);

#[derive(Default)]
struct History {
    /// When the last sample was taken, in seconds since 1970.
    at: u64,
    last: BTreeMap<&'static str, f64>,
    samples: VecDeque<[f32; SERIES.len()]>,
}

/// The last hour of one node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeTraffic {
    /// The time of the last value, in seconds since 1970.
    until: u64,
    /// The seconds between two values.
    step: u64,
    /// The values of each metric, oldest first. Rates are per second.
    series: BTreeMap<String, Vec<f64>>,
}

/// Takes samples as long as the node runs.
pub fn sample(tasks: &Tasks, state: Arc<AdminState>) {
    tasks.every("traffic", SAMPLE_INTERVAL, async move || {
        state.traffic.add(&metrics::render());
        Ok(Next::Interval)
    });
}

/// The sum of all series of a metric. `name` may end within the labels.
fn sum(text: &str, name: &str) -> f64 {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let is_match = name.contains('{') || rest.starts_with([' ', '{']);
        is_match.then(|| rest.rsplit_once(' ')?.1.parse::<f64>().ok())?
    };
    text.lines().filter_map(value).sum()
}

impl Traffic {
    #[allow(clippy::cast_possible_truncation)] // a drawing needs no more digits
    fn add(&self, text: &str) {
        let mut history = self.0.lock();
        let is_first = history.last.is_empty();
        let mut figures = [0.0; SERIES.len()];
        for (series, figure) in SERIES.iter().zip(&mut figures) {
            let value = sum(text, series.metric);
            let before = history.last.insert(series.name, value).unwrap_or(value);
            *figure = match series.kind {
                SeriesKind::Gauge => value as f32,
                SeriesKind::Rate => {
                    ((value - before).max(0.0) / SAMPLE_INTERVAL.as_secs_f64()) as f32
                }
            };
        }
        history.at = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        if is_first {
            return;
        }
        if history.samples.len() >= SAMPLES {
            history.samples.pop_front();
        }
        history.samples.push_back(figures);
    }

    pub(crate) fn last_hour(&self) -> NodeTraffic {
        let history = self.0.lock();
        let series = SERIES.iter().enumerate().map(|(index, series)| {
            let values = history
                .samples
                .iter()
                .map(|sample| (f64::from(sample[index]) * 1e5).round() / 1e5);
            (series.name.to_owned(), values.collect())
        });
        NodeTraffic {
            until: history.at,
            step: SAMPLE_INTERVAL.as_secs(),
            series: series.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_become_rates_and_gauges_stay() {
        let traffic = Traffic::default();
        let text = |messages: u32| {
            format!(
                "# TYPE muster_stanzas_total counter\nmuster_stanzas_total{{kind=\"message\"}} {messages}\n\
                 muster_stanzas_total{{kind=\"iq\"}} 7\nmuster_connections 3\nmuster_connections_refused_total 9\n"
            )
        };
        traffic.add(&text(100));
        traffic.add(&text(150));
        let seen = traffic.last_hour();
        assert_eq!(seen.series["messages"], [5.0]);
        assert_eq!(seen.series["requests"], [0.0]);
        assert_eq!(seen.series["connections"], [3.0]);
    }
}
