//! The goals of Muster, and whether a run has met them. Most are ratios between figures of the same run.

use std::fmt::Write as _;

use super::Results;
use super::case::Case;
use super::real_use;
use super::table::figures;

/// Identifies a result: the name of the case, the number of the metric, and the server.
type MetricRef = (&'static str, usize, &'static str);

/// A goal.
#[derive(Clone, Copy)]
struct Goal {
    label: &'static str,
    figure: MetricRef,
    /// The divisor, if the goal is a ratio.
    divisor: Option<MetricRef>,
    at_most: f64,
}

const fn ratio(label: &'static str, figure: MetricRef, by: MetricRef, at_most: f64) -> Goal {
    Goal { label, figure, divisor: Some(by), at_most }
}

const fn absolute(label: &'static str, figure: MetricRef, at_most: f64) -> Goal {
    Goal { label, figure, divisor: None, at_most }
}

/// All goals.
fn all() -> Vec<Goal> {
    let figure = |name: &str, server| {
        let metric = real_use::METRICS.iter().position(|metric| metric.name == name);
        (real_use::CASE, metric.expect("a test checks the names"), server)
    };
    let (chat, room) = ("CPU ms per chat message, saturated", "CPU ms per room message, saturated");
    let (one, three) = ("muster-sqlite", "muster-3-postgres");
    let (ejabberd, prosody) = ("ejabberd-postgres", "prosody-files");
    // A fifth of the better peer is a fifth of each.
    let ratios = [
        ("chat, saturated: one node, of ejabberd's", chat, one, ejabberd, 5.0),
        ("chat, saturated: one node, of Prosody's", chat, one, prosody, 5.0),
        ("chat, saturated: three nodes, of one ejabberd's", chat, three, ejabberd, 3.0),
        ("room, saturated: one node, of ejabberd's", room, one, ejabberd, 5.0),
        ("room, saturated: one node, of Prosody's", room, one, prosody, 5.0),
        ("room, saturated: three nodes, of one ejabberd's", room, three, ejabberd, 3.0),
    ]
    .map(|(label, name, server, peer, times)| {
        ratio(label, figure(name, server), figure(name, peer), 1.0 / times)
    });
    let statements = [
        ("SQL statements per chat message, saturated", 3.0),
        ("SQL statements per chat message, low rate", 6.0),
    ]
    .map(|(name, at_most)| absolute(name, figure(name, three), at_most));
    let growth = [
        ("chat, saturated: three nodes, of one node's", chat, three, "muster-postgres", 1.6),
        ("room, saturated: three nodes, of one node's", room, three, "muster-postgres", 1.6),
        ("chat, saturated: ten nodes, of three nodes'", chat, "muster-10-postgres", three, 1.25),
        ("room, saturated: ten nodes, of three nodes'", room, "muster-10-postgres", three, 1.25),
    ]
    .map(|(label, name, more, fewer, at_most)| {
        ratio(label, figure(name, more), figure(name, fewer), at_most)
    });
    [&ratios[..], &statements[..], &growth[..]].concat()
}

/// A table of the goals for which this run has results.
pub(super) fn write(cases: &[Case], results: &Results) -> String {
    let find = |(name, metric, server): MetricRef| {
        let case = cases.iter().find(|case| case.name == name)?;
        let figures = figures(results, case, case.metrics.get(metric)?);
        figures.into_iter().find(|figures| figures.server == server).map(|figures| figures.median)
    };
    let mut rows = String::new();
    for Goal { label, figure, divisor, at_most } in &all() {
        let Some(value) = find(*figure) else { continue };
        let value = match divisor.map(find) {
            None => value,
            Some(Some(base)) if base > 0.0 => value / base,
            Some(_) => continue,
        };
        let met = if value <= *at_most { "yes" } else { "**no**" };
        let [value, at_most] = [value, *at_most].map(|number| show(number, divisor.is_some()));
        let _ = writeln!(rows, "| {} | {label} | {value} | {at_most} | {met} |", figure.0);
    }
    match rows.is_empty() {
        true => rows,
        false => format!("\n| case | figure | measured | aim | met |\n|---|---|---:|---:|---|\n{rows}"),
    }
}

/// Formats a value. A small ratio is written as 1/n.
fn show(value: f64, is_ratio: bool) -> String {
    if is_ratio && value > 0.0 && value < 0.5 {
        format!("1/{:.1}", 1.0 / value)
    } else {
        format!("{value:.2}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::case;

    #[test]
    fn every_aim_names_a_figure_that_there_is() {
        let cases = case::all();
        for goal in all() {
            for (name, metric, _) in [Some(goal.figure), goal.divisor].into_iter().flatten() {
                let case = cases.iter().find(|case| case.name == name);
                assert!(case.is_some_and(|case| metric < case.metrics.len()), "{name}");
            }
        }
    }

    #[test]
    fn a_part_is_shown_as_one() {
        assert_eq!(show(1.0 / 14.0, true), "1/14.0");
        assert_eq!(show(1.15, true), "1.15");
        assert_eq!(show(0.48, false), "0.48");
    }
}
