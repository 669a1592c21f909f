//! The pictures of a run: availability by the second with its faults, and times
//! to resume, by fault.

use std::collections::BTreeMap;

use muster_testbed::SITE_NAMES;
use muster_testbed::chart::{Axis, Band, COLOURS, Canvas, Mark, Plot, Scale, stacked};

use super::figures::{FaultImpact, availability};
use crate::history::{History, Kind, NodeSample};

const WIDTH: f64 = 960.0;
/// The number of columns of the histogram. Each bound is [`FACTOR`] times the previous one.
const COLUMNS: i32 = 19;
const FIRST_COLUMN: f64 = 0.01;
const FACTOR: f64 = 1.5;

/// Availability, delivered messages, disconnected clients, and memory over the run.
#[must_use]
pub fn timeline(history: &History) -> String {
    let seconds = availability(history);
    let end = history
        .samples
        .last()
        .map_or(1.0, |sample| sample.at.as_secs_f64());
    let served = seconds
        .iter()
        .map(|(at, all, prompt)| (*at, 100.0 * *prompt as f64 / *all as f64))
        .collect();
    let availability = plot(
        history,
        end,
        &format!(
            "Availability: {}messages that arrived within a second",
            if history.sites.is_some() {
                "local "
            } else {
                ""
            }
        ),
        "percent of those sent in each second",
        100.0,
        &[("", COLOURS[0], Mark::Area, served)],
        260.0,
    );
    let delays = delays(history);
    let most = delays.iter().map(|(_, delay)| *delay).fold(0.1, f64::max);
    let away = away(history, end);
    let most_away = away.iter().map(|(_, count)| *count).fold(1.0, f64::max);
    let waiting = plot(
        history,
        end,
        "The longest that a message took",
        "seconds, by the second in which it was sent",
        most,
        &[("", COLOURS[1], Mark::Line, delays)],
        180.0,
    );
    let away = plot(
        history,
        end,
        "Sessions without a connection",
        "sessions that wait to be resumed",
        most_away,
        &[("", COLOURS[3], Mark::Area, away)],
        170.0,
    );
    let mut all = vec![availability, waiting, away];
    if history.sites.is_some() {
        let backlog = |nodes: &[Option<NodeSample>]| {
            nodes.iter().flatten().map(|node| node.backlog as f64).sum()
        };
        let largest = |nodes: &[Option<NodeSample>]| {
            nodes
                .iter()
                .flatten()
                .map(|node| node.rss_kib as f64 / 1024.0)
                .fold(0.0, f64::max)
        };
        all.push(by_site(
            history,
            end,
            ("Backlog", "entries in the outboxes of each site"),
            backlog,
        ));
        all.push(by_site(
            history,
            end,
            ("Memory", "resident, MiB, of the largest node of each site"),
            largest,
        ));
    } else {
        all.push(memory(history, end));
    }
    stacked(&all)
}

/// A plot with a title and a label that has one line for each site.
fn by_site(
    history: &History,
    end: f64,
    (title, label): (&str, &str),
    value: fn(&[Option<NodeSample>]) -> f64,
) -> Canvas {
    let sites = [history]
        .into_iter()
        .chain(history.others.iter().map(|(_, other)| other));
    let points = |site: &History| {
        site.samples
            .iter()
            .map(|it| (it.at.as_secs_f64(), value(&it.nodes)))
            .collect()
    };
    let series: Vec<SeriesSpec<'_>> = sites
        .enumerate()
        .map(|(at, site)| (SITE_NAMES[at], COLOURS[at], Mark::Line, points(site)))
        .collect();
    let most = series
        .iter()
        .flat_map(|line| &line.3)
        .map(|(_, value)| *value)
        .fold(1.0, f64::max);
    plot(history, end, title, label, most, &series, 180.0)
}

/// Keeps the lowest and the highest point of each column of pixels, so that the picture of a
/// long run stays small.
fn thinned(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let mut kept = Vec::new();
    for column in points.chunks(points.len().div_ceil(WIDTH as usize).max(1)) {
        let by_value = |one: &&(f64, f64), other: &&(f64, f64)| one.1.total_cmp(&other.1);
        kept.extend(
            column
                .iter()
                .min_by(by_value)
                .into_iter()
                .chain(column.iter().max_by(by_value)),
        );
    }
    kept.sort_by(|one: &(f64, f64), other| one.0.total_cmp(&other.0));
    kept.dedup();
    kept
}

/// The longest delay of a message by the second of its composition. Messages to offline
/// accounts are excluded.
fn delays(history: &History) -> Vec<(f64, f64)> {
    let mut longest = std::collections::BTreeMap::new();
    for message in history
        .messages
        .iter()
        .filter(|message| message.kind != Kind::Offline)
    {
        let Some(arrived) = message.arrived_at else {
            continue;
        };
        let took = arrived.saturating_sub(message.composed_at).as_secs_f64();
        let most: &mut f64 = longest.entry(message.composed_at.as_secs()).or_default();
        *most = most.max(took);
    }
    longest
        .into_iter()
        .map(|(second, took)| (second as f64, took))
        .collect()
}

type SeriesSpec<'a> = (&'a str, &'a str, Mark, Vec<(f64, f64)>);

fn plot(
    history: &History,
    end: f64,
    title: &str,
    label: &str,
    most: f64,
    series: &[SeriesSpec<'_>],
    height: f64,
) -> Canvas {
    let x = Axis::new("seconds since the beginning", Scale::linear(0.0, end));
    let y = Axis::new(label, Scale::linear(0.0, most).rounded());
    let mut plot = Plot::new(title, x, y, (WIDTH, height));
    for incident in &history.incidents {
        let to = incident
            .healed
            .or(incident.whole)
            .map_or(end, |to| to.as_secs_f64());
        let label = incident.fault.to_owned();
        let colour = colour(incident.fault).to_owned();
        plot.band(Band {
            from: incident.from.as_secs_f64(),
            to,
            label,
            colour,
        });
    }
    for (label, colour, mark, points) in series {
        plot.add(label, colour, *mark, thinned(points));
    }
    plot.draw()
}

/// How many sessions were without a connection, four times a second.
fn away(history: &History, end: f64) -> Vec<(f64, f64)> {
    let at = |step: u32| f64::from(step) / 4.0;
    let count = |at: f64| {
        let gone = |from: f64, to: f64| from <= at && at < to;
        history
            .disconnections
            .iter()
            .filter(|one| gone(one.from.as_secs_f64(), one.to.as_secs_f64()))
            .count() as f64
    };
    (0..(end * 4.0) as u32)
        .map(|step| (at(step), count(at(step))))
        .collect()
}

fn memory(history: &History, end: f64) -> Canvas {
    let nodes = history
        .samples
        .first()
        .map_or(0, |sample| sample.nodes.len());
    let of = |node: usize| {
        let held = |sample: &crate::history::Sample| {
            let seen = sample.nodes.get(node)?.as_ref()?;
            Some((sample.at.as_secs_f64(), seen.rss_kib as f64 / 1024.0))
        };
        history.samples.iter().filter_map(held).collect::<Vec<_>>()
    };
    let lines: Vec<_> = (0..nodes).map(of).collect();
    let most = lines
        .iter()
        .flatten()
        .map(|(_, mib)| *mib)
        .fold(1.0, f64::max);
    let names: Vec<_> = (0..nodes).map(|node| format!("node-{node}")).collect();
    let series: Vec<SeriesSpec<'_>> = lines
        .into_iter()
        .enumerate()
        .filter(|(_, line)| !line.is_empty())
        .map(|(node, line)| {
            (
                names[node].as_str(),
                COLOURS[node % COLOURS.len()],
                Mark::Line,
                line,
            )
        })
        .collect();
    plot(
        history,
        end,
        "Memory",
        "resident, MiB",
        most,
        &series,
        180.0,
    )
}

/// The time until sessions were resumed, as one histogram for each kind of fault.
#[must_use]
pub fn resumption(impact: &BTreeMap<&'static str, FaultImpact>) -> String {
    let mut canvases = Vec::new();
    for (fault, impact) in impact
        .iter()
        .filter(|(_, impact)| !impact.resumed_after.is_empty())
    {
        let edges: Vec<_> = (0..=COLUMNS)
            .map(|column| FIRST_COLUMN * FACTOR.powi(column))
            .collect();
        let within = |low: f64, high: f64| {
            impact
                .resumed_after
                .iter()
                .filter(|took| (low..high).contains(*took))
                .count() as f64
        };
        let low = |index: usize| if index == 0 { 0.0 } else { edges[index] };
        let high = |index: usize| edges.get(index + 1).copied().unwrap_or(f64::INFINITY);
        let bars: Vec<_> = (0..edges.len())
            .map(|index| (edges[index], within(low(index), high(index))))
            .collect();
        let most = bars.iter().map(|(_, count)| *count).fold(1.0, f64::max);
        let ends = Scale::logarithmic(FIRST_COLUMN, FIRST_COLUMN * FACTOR.powi(COLUMNS));
        let x = Axis::new(
            "seconds from the loss of a connection to the session going on",
            ends,
        );
        let y = Axis::new("sessions", Scale::linear(0.0, most).rounded());
        let title = format!(
            "{fault}: {} sessions were resumed",
            impact.resumed_after.len()
        );
        let mut plot = Plot::new(&title, x, y, (WIDTH, 190.0));
        plot.add("", colour(fault), Mark::Bars, bars);
        canvases.push(plot.draw());
    }
    stacked(&canvases)
}

/// The same colour for a fault wherever it is drawn.
fn colour(fault: &str) -> &'static str {
    let place = crate::faults::all()
        .position(|known| known.name == fault)
        .unwrap_or_default();
    COLOURS[(place + 1) % COLOURS.len()]
}
