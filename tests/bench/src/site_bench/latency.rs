//! The latency of local and remote messages, with default settings.

use std::slice;

use super::clusters::{self, TwoSites, chat};
use super::{Options, ROUND_TRIPS, Row, median, percent_above};
use crate::load::{Pace, Report};

const CLIENTS: usize = 20;
const LOCAL_PERCENT_MAX: f64 = 10.0;
const REMOTE_EXTRA_MS_MAX: f64 = 20.0;

pub(super) fn measure(options: &Options) -> anyhow::Result<Vec<Row>> {
    let lone = clusters::start(clusters::config(options, "lone")?, 0..CLIENTS)?;
    let two = TwoSites::start(&clusters::config(options, "latency")?, CLIENTS..2 * CLIENTS)?;
    let pace = Pace::Open(options.rate);
    let mut rows = Vec::new();
    let mut alone = Vec::new();
    let mut at_site = Vec::new();
    for run in 0..usize::from(options.runs) {
        two.wan
            .set_round_trip(0, 1, ROUND_TRIPS[run % ROUND_TRIPS.len()]);
        // The order alternates, so that a trend in the load of the machine
        // affects both sides alike.
        let mut sides = [(&lone, &mut alone), (&two.sites[0], &mut at_site)];
        sides.rotate_left(run % 2);
        for (cluster, reports) in sides {
            reports.push(chat(
                slice::from_ref(cluster),
                0..CLIENTS,
                pace,
                options.seconds,
            )?);
        }
    }
    let p50 = |reports: &[Report]| {
        median(
            reports
                .iter()
                .filter_map(|it| Some(it.latency_ms.as_ref()?.p50)),
        )
    };
    let alone = p50(&alone);
    let at_site = p50(&at_site);
    let more = percent_above(at_site, alone);
    let row = Row::new(
        "local latency, median: site / lone cluster",
        format!("{at_site:.3} / {alone:.3} ms ({more:+.0} %)"),
    );
    rows.push(row.with_aim("at most +10 %", more <= LOCAL_PERCENT_MAX));
    for round_trip in ROUND_TRIPS {
        two.wan.set_round_trip(0, 1, round_trip);
        let report = chat(
            &two.sites,
            CLIENTS..2 * CLIENTS,
            pace,
            options.seconds * 3.0,
        )?;
        let latency = report.latency_ms.unwrap_or_default();
        let one_way = round_trip.as_secs_f64() * 500.0;
        let p50 = latency.p50 - one_way;
        let p99 = latency.p99 - one_way;
        let figure = format!(
            "remote latency above the one-way delay, round trip {} ms: median / p99",
            round_trip.as_millis()
        );
        let row = Row::new(figure, format!("{p50:.1} / {p99:.1} ms"));
        rows.push(row.with_aim("at most 20 ms", p99 <= REMOTE_EXTRA_MS_MAX));
    }
    Ok(rows)
}
