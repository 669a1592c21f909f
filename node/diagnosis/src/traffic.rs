//! Time series of the last hour, sampled from `/metrics`.
//!
//! All nodes sample at the same times of the wall clock, so their values can be added. Each node
//! sends its samples to all nodes, which keep them after its end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_api::rpc::query_all;
use muster_base::metrics;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::state::Diagnosis;

/// The seconds between two samples.
const STEP: u64 = 10;
/// The number of samples in an hour.
const SAMPLES: usize = 360;
/// The number of samples in each request to the other nodes, so that a failed one leaves no gap.
const SAMPLES_SENT: usize = 6;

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

/// One value for each of [`SERIES`].
type Sample = [f32; SERIES.len()];

/// The samples of the last hour.
#[derive(Default)]
pub(crate) struct Traffic {
    own: Mutex<History>,
    /// The samples that the nodes have sent, by name and time.
    copies: Mutex<BTreeMap<String, BTreeMap<u64, Sample>>>,
}

/// The samples of this process.
#[derive(Default)]
struct History {
    /// The time of the last sample, in seconds since 1970.
    at: u64,
    /// The values of the metrics at the last reading.
    last: Option<(Instant, [f64; SERIES.len()])>,
    /// Oldest first.
    samples: VecDeque<Sample>,
}

/// Consecutive values of one node, from the last hour.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeTraffic {
    /// The time of the last value, in seconds since 1970.
    until: u64,
    /// The seconds between two values.
    step: u64,
    /// The values of each metric, oldest first. Rates are per second.
    pub series: BTreeMap<String, Vec<f64>>,
}

/// Values that a node has sent to the other nodes.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TrafficCopy {
    node: String,
    traffic: NodeTraffic,
}

impl NodeTraffic {
    fn new<'a>(until: u64, samples: impl Iterator<Item = &'a Sample> + Clone) -> Self {
        let series = SERIES.iter().enumerate().map(|(index, series)| {
            let values = samples
                .clone()
                .map(|sample| (f64::from(sample[index]) * 1e5).round() / 1e5);
            (series.name.to_owned(), values.collect())
        });
        Self {
            until,
            step: STEP,
            series: series.collect(),
        }
    }

    /// The time before the first value.
    fn began(&self) -> u64 {
        let count = self.series.values().map(Vec::len).max().unwrap_or(0);
        self.until.saturating_sub(count as u64 * self.step)
    }

    /// The samples with their times.
    fn samples(&self) -> impl Iterator<Item = (u64, Sample)> {
        let times = (self.began()..=self.until).step_by(STEP as usize).skip(1);
        times.enumerate().map(|(index, at)| {
            let value = |series: &Series| self.series.get(series.name)?.get(index).copied();
            (
                at,
                SERIES.each_ref().map(|it| value(it).unwrap_or(0.0) as f32),
            )
        })
    }
}

/// Takes samples as long as the node with this name runs.
pub fn sample(system: System, state: Arc<Diagnosis>, node: String) {
    let step = Duration::from_secs(STEP);
    system
        .tasks()
        .clone()
        .every("traffic", step, async move || {
            let nearest = (seconds_now() + STEP / 2) / STEP * STEP;
            if state
                .traffic
                .add(&metrics::render(), nearest, Instant::now())
            {
                let copy = TrafficCopy {
                    node: node.clone(),
                    traffic: state.traffic.last(SAMPLES_SENT),
                };
                query_all(&system, &crate::requests::CopyTraffic(copy)).await;
            }

            let passed = Duration::from_millis(muster_actors::now().0 % (STEP * 1_000));
            Ok(Next::After(step - passed))
        });
}

fn seconds_now() -> u64 {
    muster_actors::now().0 / 1_000
}

/// The time of the newest sample that all answering nodes have. A node that is more than one
/// sample late is not awaited.
pub fn complete_until(answers: &BTreeMap<String, Option<NodeTraffic>>) -> u64 {
    let due = seconds_now() / STEP * STEP;
    let is_complete = answers.values().flatten().all(|it| it.until >= due);
    if is_complete { due } else { due - STEP }
}

/// The samples that the answers lack: those of earlier processes, and of nodes without an answer.
pub fn earlier(
    state: &Diagnosis,
    answers: &BTreeMap<String, Option<NodeTraffic>>,
) -> Vec<TrafficCopy> {
    state.traffic.copies_until(|node| {
        let answer = answers.get(node).and_then(Option::as_ref);
        answer.map_or(u64::MAX, NodeTraffic::began)
    })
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
    /// Adds the sample of the time `at` from the text of the metrics, if it is due.
    #[allow(clippy::cast_possible_truncation)] // a drawing needs no more digits
    fn add(&self, text: &str, at: u64, now: Instant) -> bool {
        let mut history = self.own.lock();
        let previous = std::mem::replace(&mut history.at, at);
        if previous == at {
            return false;
        }
        let values = SERIES.each_ref().map(|series| sum(text, series.metric));
        let Some((read_at, before)) = history.last.replace((now, values)) else {
            return false;
        };

        let seconds = now.duration_since(read_at).as_secs_f64().max(1.0);
        let sample: Sample = std::array::from_fn(|index| match SERIES[index].kind {
            SeriesKind::Gauge => values[index] as f32,
            SeriesKind::Rate => ((values[index] - before[index]).max(0.0) / seconds) as f32,
        });

        // After a stall, the average fills the missed samples. A jump of the clock fills none.
        let steps = (at.saturating_sub(previous) / STEP).clamp(1, (seconds as u64).div_ceil(STEP));
        let history = &mut history.samples;
        history.extend(std::iter::repeat_n(sample, SAMPLES.min(steps as usize)));
        history.drain(..history.len().saturating_sub(SAMPLES));
        true
    }

    /// The newest samples of this process.
    fn last(&self, count: usize) -> NodeTraffic {
        let history = self.own.lock();
        let first = history.samples.len().saturating_sub(count);
        NodeTraffic::new(history.at, history.samples.range(first..))
    }

    pub(crate) fn last_hour(&self) -> NodeTraffic {
        self.last(SAMPLES)
    }

    /// Keeps the samples of a node, and forgets all that are older than an hour.
    pub(crate) fn add_copy(&self, TrafficCopy { node, traffic }: TrafficCopy) {
        let mut copies = self.copies.lock();
        copies.entry(node).or_default().extend(traffic.samples());

        let oldest = seconds_now().saturating_sub(SAMPLES as u64 * STEP);
        copies.retain(|_, samples| {
            // The number also limits the samples of a node whose clock is ahead.
            while samples.len() > SAMPLES || samples.keys().next().is_some_and(|at| *at < oldest) {
                samples.pop_first();
            }
            !samples.is_empty()
        });
    }

    /// The copies of each node up to a time. Each gap begins a new copy.
    pub(crate) fn copies_until(&self, end: impl Fn(&str) -> u64) -> Vec<TrafficCopy> {
        let mut all = Vec::new();
        for (node, samples) in &*self.copies.lock() {
            let samples = Vec::from_iter(samples.range(..=end(node)));
            for run in samples.chunk_by(|one, next| one.0 + STEP == *next.0) {
                let until = *run[run.len() - 1].0;
                all.push(TrafficCopy {
                    node: node.clone(),
                    traffic: NodeTraffic::new(until, run.iter().map(|it| it.1)),
                });
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The samples of a node that has counted so many messages at these seconds after `start`.
    fn sampled(start: u64, readings: &[(u64, u32)]) -> NodeTraffic {
        let traffic = Traffic::default();
        let began = Instant::now();
        for (seconds, messages) in readings {
            let text = format!(
                "# TYPE muster_stanzas_total counter\nmuster_stanzas_total{{kind=\"message\"}} {messages}\n\
                 muster_stanzas_total{{kind=\"iq\"}} 7\nmuster_connections 3\nmuster_connections_refused_total 9\n"
            );
            traffic.add(
                &text,
                start + seconds,
                began + Duration::from_secs(*seconds),
            );
        }
        traffic.last_hour()
    }

    #[test]
    fn counters_become_rates_and_gauges_stay() {
        let seen = sampled(1_000, &[(0, 100), (10, 150)]);
        assert_eq!(seen.series["messages"], [5.0]);
        assert_eq!(seen.series["requests"], [0.0]);
        assert_eq!(seen.series["connections"], [3.0]);
    }

    #[test]
    fn a_stall_neither_raises_a_rate_nor_moves_the_past() {
        let seen = sampled(1_000, &[(0, 0), (10, 50), (40, 80)]);
        assert_eq!(seen.series["messages"], [5.0, 1.0, 1.0, 1.0]);
        assert_eq!(seen.began(), 1_000);
    }

    #[test]
    fn the_last_hour_of_earlier_processes_is_kept_with_its_gaps() {
        let now = seconds_now() / STEP * STEP;
        let process = |age: u64| sampled(now - age, &[(0, 0), (10, 50), (20, 60)]);
        let state = Diagnosis::default();
        for age in [4_000, 300, 200, 20] {
            state.traffic.add_copy(TrafficCopy {
                node: "a".into(),
                traffic: process(age),
            });
        }
        let ages = |answer| {
            let copies = earlier(&state, &BTreeMap::from([("a".into(), answer)]));
            for copy in &copies {
                assert_eq!(copy.traffic.series["messages"], [5.0, 1.0]);
            }
            Vec::from_iter(copies.iter().map(|it| now - it.traffic.began()))
        };

        assert_eq!(ages(Some(process(20))), [300, 200]);
        assert_eq!(ages(None), [300, 200, 20]);
    }
}
