//! The service in each second of a run with overload, as a table and as a picture.

use std::fmt::Write as _;

use muster_testbed::chart::{Axis, Band, COLOURS, Mark, Plot, Scale, stacked};

use crate::history::{History, ServiceSecond};

const SIZE: (f64, f64) = (760.0, 200.0);
/// The picture begins this number of seconds before the first fault.
const SECONDS_BEFORE: f64 = 10.0;

/// One row of comma-separated values for each second since the start of the run.
pub(super) fn table(history: &History) -> String {
    let mut text = "second,online,waiting,logins,offered,goodput,p95_seconds\n".to_owned();
    for (
        at,
        ServiceSecond {
            online,
            waiting,
            logins,
            offered,
            goodput,
            p95,
        },
    ) in history.service().iter().enumerate()
    {
        let p95 = p95
            .map(|p95| format!("{:.3}", p95.as_secs_f64()))
            .unwrap_or_default();
        let _ = writeln!(
            text,
            "{at},{online},{waiting},{logins},{offered},{goodput},{p95}"
        );
    }
    text
}

/// The clients, the goodput and the latency from the first fault until the last quotas are lifted.
pub(super) fn picture(history: &History) -> String {
    let began = history
        .incidents
        .first()
        .map_or(0.0, |incident| incident.from.as_secs_f64());
    let last_step = history
        .incidents
        .last()
        .and_then(|incident| incident.steps.last());
    let end = last_step.map_or(0.0, |step| step.at.as_secs_f64() - began);
    let seconds = history.service();
    let plot =
        |title: &str, label: &str, colour: usize, value: fn(&ServiceSecond) -> Option<f64>| {
            let points = seconds
                .iter()
                .enumerate()
                .filter_map(|(at, it)| Some((at as f64 - began, value(it)?)));
            let points: Vec<_> = points
                .filter(|(at, _)| (-SECONDS_BEFORE..end).contains(at))
                .collect();
            let most = points.iter().map(|(_, value)| *value).fold(1.0, f64::max);
            let x = Axis::new(
                "seconds since the fault",
                Scale::linear(-SECONDS_BEFORE, end),
            );
            let mut plot = Plot::new(
                title,
                x,
                Axis::new(label, Scale::linear(0.0, most).rounded()),
                SIZE,
            );
            for incident in &history.incidents {
                let from = incident.from.as_secs_f64() - began;
                let to = incident
                    .steps
                    .get(1)
                    .map_or(end, |step| step.at.as_secs_f64() - began);
                plot.band(Band {
                    from,
                    to,
                    label: incident.what.clone(),
                    colour: COLOURS[7].to_owned(),
                });
            }
            plot.add("", COLOURS[colour], Mark::Line, points);
            plot.draw()
        };
    stacked(&[
        plot("Clients online", "connections", 0, |second| {
            Some(second.online as f64)
        }),
        plot(
            "Goodput",
            "acknowledged and delivered messages a second",
            2,
            |second| Some(second.goodput as f64),
        ),
        plot("Latency of connected users", "seconds, p95", 1, |second| {
            second.p95.map(|p95| p95.as_secs_f64())
        }),
    ])
}
