//! Charts of a comparison: CPU time and memory as bars, and latencies as curves.

use muster_testbed::chart::{Anchor, Axis, Canvas, Mark, Plot, Scale, stacked};
use muster_testbed::measure::Percentiles;

use super::case::{Case, Metric};
use super::table::{Figures, figures};
use super::{Results, capacity, real_use};

const WIDTH: f64 = 760.0;
const LABELS: f64 = 150.0;
const VALUES: f64 = 170.0;
const BAR: f64 = 17.0;
const GAP: f64 = 12.0;
pub(super) const PLOT: (f64, f64) = (WIDTH, 320.0);

/// All pictures that this run has figures for, each with its name.
pub(super) fn all(cases: &[Case], results: &Results) -> Vec<(&'static str, String)> {
    let cpu = |metric: &Metric| {
        metric.name.starts_with("CPU µs") || metric.name.starts_with("CPU ms per log")
    };
    let memory = |metric: &Metric| metric.name.starts_with("KiB");
    let cost = |metric: &Metric| real_use::PICTURED.contains(&metric.name);
    let is_real_use = |case: &Case| case.name == real_use::CASE;
    let pictures = [
        (real_use::CASE, bars(cases, results, is_real_use, cost)),
        ("cpu", bars(cases, results, |case| !is_real_use(case), cpu)),
        (
            "memory",
            bars(cases, results, |case| !is_real_use(case), memory),
        ),
        ("latency", latency(results)),
        (capacity::CASE, capacity::plot(results)),
    ];
    pictures
        .into_iter()
        .filter_map(|(name, picture)| Some((name, picture?)))
        .collect()
}

/// A group of bars for each case, each group to its own scale. A bar shows a median, and its label
/// also has the range.
fn bars(
    cases: &[Case],
    results: &Results,
    wanted: impl Fn(&Case) -> bool,
    metrics: impl Fn(&Metric) -> bool,
) -> Option<String> {
    let mut canvases = Vec::new();
    for case in cases.iter().filter(|case| wanted(case)) {
        for metric in case.metrics.iter().filter(|metric| metrics(metric)) {
            canvases.extend(group(
                &format!("{}: {}", case.name, metric.name),
                &figures(results, case, metric),
            ));
        }
    }
    (!canvases.is_empty()).then(|| stacked(&canvases))
}

fn group(title: &str, found: &[Figures]) -> Option<Canvas> {
    let most = found
        .iter()
        .map(|figures| figures.median)
        .fold(0.0, f64::max);
    if most <= 0.0 {
        return None;
    }
    let mut canvas = Canvas::new(WIDTH, BAR * (found.len() as f64 + 1.0) + GAP);
    canvas.text(8.0, BAR - 3.0, Anchor::Start, "title", title);
    for (row, figures) in found.iter().enumerate() {
        let y = BAR * (row as f64 + 1.0);
        let length = (WIDTH - LABELS - VALUES) * figures.median / most;
        canvas.text(LABELS - 8.0, y + BAR - 4.0, Anchor::End, "", figures.server);
        let [median, least, most] = [figures.median, figures.least, figures.most].map(ShortNumber);
        let value = format!("{median}  ({least} to {most})");
        canvas.rectangle(
            (LABELS, y + 2.0),
            (length.max(1.0), BAR - 4.0),
            colour(figures.server),
            &value,
        );
        canvas.text(
            LABELS + length + 6.0,
            y + BAR - 4.0,
            Anchor::Start,
            "",
            &value,
        );
    }
    Some(canvas)
}

/// A number with three digits.
struct ShortNumber(f64);

impl std::fmt::Display for ShortNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digits = if self.0 >= 100.0 {
            0
        } else {
            usize::from(self.0 < 10.0) + 1
        };
        write!(f, "{:.digits$}", self.0)
    }
}

/// The latency at a fixed rate, from p50 to p99.9.
fn latency(results: &Results) -> Option<String> {
    const CASE: &str = "rate-plain-1000";
    const TICKS: [&str; 4] = ["p50", "p95", "p99", "p99.9"];
    let curves: Vec<(&str, Vec<f64>)> = results
        .versions
        .keys()
        .filter_map(|server| {
            let rows = results
                .rows
                .iter()
                .filter(|row| row.case == CASE && row.server == *server);
            let found: Vec<&Percentiles> = rows
                .filter_map(|row| row.report.latency_ms.as_ref())
                .collect();
            let middle = |value: fn(&Percentiles) -> f64| {
                let mut values: Vec<f64> = found.iter().map(|latency| value(latency)).collect();
                values.sort_by(f64::total_cmp);
                values.get(values.len() / 2).copied()
            };
            let points = [
                middle(|l| l.p50)?,
                middle(|l| l.p95)?,
                middle(|l| l.p99)?,
                middle(|l| l.p999)?,
            ];
            Some((*server, points.to_vec()))
        })
        .collect();
    let most = curves
        .iter()
        .flat_map(|(_, points)| points)
        .copied()
        .fold(0.0, f64::max);
    let least = curves
        .iter()
        .flat_map(|(_, points)| points)
        .copied()
        .fold(f64::INFINITY, f64::min);
    if most <= 0.0 {
        return None;
    }
    let mut x = Axis::new(
        "of all messages: half, 95 %, 99 %, 99.9 % are faster",
        Scale::linear(0.0, 3.0),
    );
    x.format = |value| {
        let whole = (value - value.round()).abs() < 1e-6;
        TICKS
            .get(value.round() as usize)
            .filter(|_| whole)
            .map_or_else(String::new, ToString::to_string)
    };
    let y = Axis::new(
        "milliseconds",
        Scale::logarithmic((least / 2.0).max(0.01), most * 2.0),
    );
    let mut plot = Plot::new(
        "From sending to receiving, 1,000 messages a second",
        x,
        y,
        PLOT,
    );
    for (server, points) in curves {
        let points = points
            .into_iter()
            .enumerate()
            .map(|(at, value)| (at as f64, value))
            .collect();
        plot.add(server, colour(server), Mark::Line, points);
    }
    Some(stacked(&[plot.draw()]))
}

fn colour(server: &str) -> &'static str {
    match server {
        "muster" | "muster-sqlite" | "muster-mam" => "#1b6ca8",
        "muster-postgres" => "#4a8fc4",
        "muster-3" | "muster-3-postgres" => "#6aaed6",
        "muster-hosted" => "#2a9d9d",
        "muster-domains" => "#3a8f4d",
        "floor" => "#999999",
        "ejabberd" | "ejabberd-postgres" | "ejabberd-mam" => "#c0504d",
        "ejabberd-3-postgres" => "#d99694",
        _ => "#8064a2",
    }
}
