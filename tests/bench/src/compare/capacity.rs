//! The figures and the plot of the case `capacity`.

use muster_testbed::chart::{Axis, Mark, Plot, Scale, stacked};

use super::Results;
use super::case::{Metric, metric};
use super::charts::PLOT;
use super::real_use::{database_ms, link_kb, of, p50_ms, per_second};
use crate::load::Report;
use crate::load::capacity::{LOGINS, MESSAGES, SHARE, USERS_PER_NODE};

/// The name of the case.
pub(super) const CASE: &str = "capacity";
/// The plot relates each cluster to this size, the smallest that survives the death of a node.
const BASE_NODES: f64 = 3.0;

pub(super) const METRICS: &[Metric] = &[
    metric("messages per second", per_second::<MESSAGES>),
    metric("logins per second", per_second::<LOGINS>),
    metric("p50 ms of a message", p50_ms::<MESSAGES>),
    metric(
        "% of the quotas used for messages",
        quota_percent::<MESSAGES>,
    ),
    metric("% of the quotas used for logins", quota_percent::<LOGINS>),
    metric("database CPU ms per message", database_ms::<MESSAGES>),
    metric("database CPU ms per login", database_ms::<LOGINS>),
    metric("link kB per message", link_kb::<MESSAGES>),
    metric("link kB per login", link_kb::<LOGINS>),
];

/// The number of nodes. Each user has two clients.
fn nodes(report: &Report) -> f64 {
    (report.clients / 2 / USERS_PER_NODE) as f64
}

fn quota_percent<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| {
        Some(100.0 * phase.server_cores / (SHARE * nodes(report)))
    })
}

/// The rates of Muster by the number of nodes, relative to three nodes. The quotas make absolute
/// rates meaningless.
pub(super) fn plot(results: &Results) -> Option<String> {
    let rows = results
        .rows
        .iter()
        .filter(|row| row.case == CASE && row.server.starts_with("muster"));
    let reports: Vec<&Report> = rows.map(|row| &row.report).collect();
    let base = reports.iter().find(|report| nodes(report) == BASE_NODES)?;
    let relative = |rate: fn(&Report) -> f64| -> Vec<(f64, f64)> {
        reports
            .iter()
            .map(|report| (nodes(report), rate(report) / rate(base)))
            .collect()
    };

    let x = Axis::new(
        "nodes, each with the same CPU quota and load",
        Scale::linear(0.0, 10.0),
    );
    let y = Axis::new("rate relative to three nodes", Scale::linear(0.0, 4.0));
    let mut plot = Plot::new("Growth with the number of nodes", x, y, PLOT);
    plot.add(
        "proportional",
        "#999999",
        Mark::Line,
        vec![(0.0, 0.0), (10.0, 10.0 / BASE_NODES)],
    );
    plot.add(
        "messages",
        "#1b6ca8",
        Mark::Line,
        relative(per_second::<MESSAGES>),
    );
    plot.add(
        "logins",
        "#3a8f4d",
        Mark::Line,
        relative(per_second::<LOGINS>),
    );
    Some(stacked(&[plot.draw()]))
}
