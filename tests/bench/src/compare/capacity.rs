//! The figures and the plot of the case `capacity`.

use muster_testbed::chart::{Axis, Mark, Plot, Scale, stacked};

use super::Results;
use super::case::{Metric, metric};
use super::charts::{PLOT, colour};
use super::real_use::{of, p50_ms, per_second};
use crate::load::Report;
use crate::load::capacity::{LOGINS, MESSAGES, SHARE, USERS_PER_NODE};

/// The name of the case.
pub(super) const CASE: &str = "capacity";
/// The chat messages and room messages of a user in the busiest hour.
const MESSAGES_PER_HOUR: f64 = 25.0;
/// The logins of a user in that hour.
const LOGINS_PER_HOUR: f64 = 2.0;

pub(super) const METRICS: &[Metric] = &[
    metric("messages per second", per_second::<MESSAGES>),
    metric("logins per second", per_second::<LOGINS>),
    metric("users per core in the busiest hour", users_per_core),
    metric("p50 ms of a message", p50_ms::<MESSAGES>),
    metric("% of the quotas used for messages", quota_percent::<MESSAGES>),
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

/// The users whose busiest hour takes all the time of one core of a node.
fn users_per_core(report: &Report) -> f64 {
    let seconds =
        MESSAGES_PER_HOUR / per_second::<MESSAGES>(report) + LOGINS_PER_HOUR / per_second::<LOGINS>(report);
    3_600.0 / seconds / (SHARE * nodes(report))
}

fn quota_percent<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(100.0 * phase.server_cores / (SHARE * nodes(report))))
}

fn database_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.database_cpu_us? / 1000.0))
}

fn link_kb<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.link_bytes? / 1000.0))
}

/// The measured messages per second, by the number of nodes.
pub(super) fn plot(results: &Results) -> Option<String> {
    let points = |product: &str| -> Vec<(f64, f64)> {
        let rows = results.rows.iter().filter(|row| row.case == CASE && row.server.starts_with(product));
        rows.map(|row| (nodes(&row.report), per_second::<MESSAGES>(&row.report))).collect()
    };
    let lines = ["muster", "ejabberd"].map(|product| (product, points(product)));
    let most = lines.iter().flat_map(|(_, points)| points).map(|point| point.1).reduce(f64::max)?;
    let x = Axis::new(&format!("nodes, with {SHARE} cores each"), Scale::linear(0.0, 10.0));
    let y = Axis::new("messages a second", Scale::linear(0.0, most).rounded());
    let mut plot = Plot::new("Capacity with the same CPU quota and the same load for each node", x, y, PLOT);
    for (label, points) in lines.into_iter().filter(|(_, points)| !points.is_empty()) {
        plot.add(label, colour(label), Mark::Line, points);
    }
    Some(stacked(&[plot.draw()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_serves_the_same_users_if_the_rates_grow_with_the_nodes() {
        for nodes in [3, 9] {
            // A user's hour takes half a second of a node for messages, and as much for logins.
            let phase = |each: f64| Report { per_second: each * nodes as f64, ..Report::default() };
            let phases = vec![phase(50.0), phase(4.0)];
            let report = Report { clients: 2 * USERS_PER_NODE * nodes, phases, ..Report::default() };
            assert!((users_per_core(&report) - 3_600.0 / SHARE).abs() < 1.0);
        }
    }
}
