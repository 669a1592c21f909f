//! A cluster without sites, beside an older build.

use std::slice;

use anyhow::ensure;
use muster_testbed::{Testbed, TestbedConfig};

use super::clusters::{self, chat};
use super::{Options, Row, median, percent_above};
use crate::load::{Idle, Pace};

const CLIENTS: usize = 400;
const WINDOW: u32 = 2;
/// Two runs of one build differ by about this much.
const NOISE_PERCENT: f64 = 3.0;

pub(super) fn measure(options: &Options) -> anyhow::Result<Vec<Row>> {
    let Some(older) = &options.other else {
        return Ok(Vec::new());
    };
    let start = |name, muster: &std::path::Path| {
        let config = TestbedConfig {
            muster: muster.to_owned(),
            ..clusters::config(options, name)?
        };
        clusters::start(
            clusters::without_archives(config),
            0..options.sessions.max(CLIENTS),
        )
    };
    let mut builds = [start("this", &options.muster)?, start("older", older)?];
    // Memory comes first, because messages leave buffers behind.
    let bytes = [
        bytes_per_session(&mut builds[0], options)?,
        bytes_per_session(&mut builds[1], options)?,
    ];
    let mut cpu_us = [Vec::new(), Vec::new()];
    for run in 0..usize::from(options.runs) {
        for build in [run % 2, 1 - run % 2] {
            let report = chat(
                slice::from_ref(&builds[build]),
                0..CLIENTS,
                Pace::Closed(WINDOW),
                options.seconds,
            )?;
            cpu_us[build].push(report.server_cpu_us);
        }
    }
    let row = |figure: &str, [this, older]: [f64; 2], unit: &str| {
        let more = percent_above(this, older);
        let row = Row::new(
            format!("without sites, {figure}: this / older build"),
            format!("{this:.1} / {older:.1} {unit} ({more:+.1} %)"),
        );
        row.with_aim("no more, within 3 % of noise", more <= NOISE_PERCENT)
    };
    Ok(vec![
        row("CPU time for a message", cpu_us.map(median), "µs"),
        row("memory for a session", bytes, "bytes"),
    ])
}

/// Restarts a cluster, so that the import leaves no free memory, and measures its idle sessions.
fn bytes_per_session(cluster: &mut Testbed, options: &Options) -> anyhow::Result<f64> {
    let nodes = cluster.running();
    nodes.iter().try_for_each(|node| cluster.kill_node(*node))?;
    cluster.heal()?;
    cluster.wait_until_ready(&nodes)?;
    let (mut engine, parameters) =
        clusters::clients(slice::from_ref(cluster), 0..options.sessions, 0.1)?;
    let mut idle = Idle::new(parameters, options.sessions);
    engine.run(&mut idle)?;
    engine.close();
    let report = idle.report();
    ensure!(
        report.failed == 0,
        "{} clients have failed: {:?}",
        report.failed,
        report.why
    );
    Ok(report.rss_kib_per_session.unwrap_or(f64::NAN) * 1024.0)
}
