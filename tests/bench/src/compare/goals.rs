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

/// The name of another server, and the label of a ratio to it.
type Peer = (&'static str, &'static str);

const EJABBERD: Peer = ("ejabberd", "of ejabberd's");
const PROSODY: Peer = ("prosody", "of Prosody's");
/// The ratios that Muster had before most features existed. A higher one is a regression.
const EARLIER_BUILDS: Peer = ("ejabberd", "of ejabberd's, as in earlier builds");

const fn peer(case: &'static str, (peer, label): Peer, times: f64) -> Goal {
    Goal { label, figure: (case, 0, "muster"), divisor: Some((case, 0, peer)), at_most: 1.0 / times }
}

const fn ratio(label: &'static str, figure: MetricRef, by: MetricRef, at_most: f64) -> Goal {
    Goal { label, figure, divisor: Some(by), at_most }
}

const fn absolute(label: &'static str, figure: MetricRef, at_most: f64) -> Goal {
    Goal { label, figure, divisor: None, at_most }
}

const GOALS: &[Goal] = &[
    peer("chat-managed-plain-100", EJABBERD, 14.0),
    peer("chat-managed-plain-100", PROSODY, 10.0),
    peer("chat-managed-tls-1000", EJABBERD, 12.0),
    peer("chat-managed-tls-1000", PROSODY, 9.0),
    peer("chat-plain-100", EJABBERD, 11.0),
    peer("chat-plain-100", PROSODY, 8.0),
    ratio("of the floor's", ("chat-plain-100", 0, "muster"), ("chat-plain-100", 0, "floor"), 3.0),
    peer("chat-plain-1000", EJABBERD, 11.0),
    peer("chat-plain-1000", PROSODY, 8.0),
    ratio("of the floor's", ("chat-plain-1000", 0, "muster"), ("chat-plain-1000", 0, "floor"), 3.0),
    peer("chat-tls-100", EJABBERD, 9.0),
    peer("chat-tls-100", PROSODY, 6.0),
    peer("chat-tls-1000", EJABBERD, 9.0),
    peer("chat-tls-1000", PROSODY, 6.0),
    peer("room-plain-10x50", EJABBERD, 10.0),
    peer("room-plain-10x50", PROSODY, 10.0),
    peer("room-plain-10x50", EARLIER_BUILDS, 4.5),
    peer("room-plain-1x500", EJABBERD, 10.0),
    peer("room-plain-1x500", PROSODY, 10.0),
    peer("room-tls-10x50", EJABBERD, 8.0),
    peer("room-tls-10x50", PROSODY, 8.0),
    peer("presence-plain-1x50", EJABBERD, 8.0),
    peer("presence-plain-1x50", PROSODY, 8.0),
    peer("presence-plain-1x50", EARLIER_BUILDS, 5.8),
    peer("login-tls", EJABBERD, 6.0),
    peer("login-tls", PROSODY, 6.0),
    peer("login-plain", EJABBERD, 8.0),
    peer("login-plain", PROSODY, 8.0),
    ratio("p50, of the floor's", ("rate-plain-1000", 0, "muster"), ("rate-plain-1000", 0, "floor"), 2.0),
    ratio("p99, of the floor's", ("rate-plain-1000", 2, "muster"), ("rate-plain-1000", 2, "floor"), 2.0),
    absolute("KiB per session", ("idle-plain", 0, "muster"), 8.0),
    absolute("KiB per session", ("idle-tls", 0, "muster"), 20.0),
    absolute("MiB without sessions", ("idle-plain", 1, "muster"), 20.0),
    ratio(
        "through a component, of a message within the domain",
        ("component-plain-100", 0, "muster"),
        ("chat-plain-100", 0, "muster"),
        2.0,
    ),
    ratio(
        "to another domain, both servers, of a message within the domain",
        ("domains-plain-100", 0, "muster-domains"),
        ("chat-plain-100", 0, "muster"),
        2.0,
    ),
    ratio(
        "with stream management, of without",
        ("chat-managed-plain-100", 0, "muster"),
        ("chat-plain-100", 0, "muster"),
        1.15,
    ),
    ratio(
        "managed, three nodes, of one node's",
        ("chat-managed-plain-100", 0, "muster-3"),
        ("chat-managed-plain-100", 0, "muster"),
        3.0,
    ),
    ratio(
        "three nodes, of one node's",
        ("chat-plain-100", 0, "muster-3"),
        ("chat-plain-100", 0, "muster"),
        3.0,
    ),
    ratio(
        "five nodes, of three nodes'",
        ("scale-managed", 0, "muster-5"),
        ("scale-managed", 0, "muster-3"),
        1.1,
    ),
    ratio(
        "KiB per session with its replica, of without",
        ("idle-managed", 0, "muster-3"),
        ("idle-managed", 0, "muster"),
        2.0,
    ),
    ratio(
        "KiB per session over a WebSocket, of TCP",
        ("idle-websocket", 0, "muster"),
        ("idle-plain", 0, "muster"),
        1.5,
    ),
    absolute("CPU µs per message", ("archive-chat-450", 0, "muster-mam"), 30.0),
    ratio(
        "of ejabberd's",
        ("archive-chat-450", 0, "muster-mam"),
        ("archive-chat-450", 0, "ejabberd-mam"),
        0.1,
    ),
    ratio("of Prosody's", ("archive-chat-450", 0, "muster-mam"), ("archive-chat-450", 0, "prosody-mam"), 0.1),
    absolute("bytes stored", ("archive-chat-450", 1, "muster-mam"), 400.0),
    absolute("CPU µs per page", ("archive-conversation", 0, "muster-mam"), 500.0),
    absolute("p99 ms", ("archive-conversation", 2, "muster-mam"), 10.0),
    absolute("CPU ms for 2,000 messages", ("archive-catch-up", 0, "muster-mam"), 30.0),
    absolute("ms to resume, p50", ("failover-1000", 0, "muster-3"), 700.0),
    absolute("ms to resume, p99", ("failover-1000", 1, "muster-3"), 3000.0),
];

/// All goals, those for real use first.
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
    [&ratios, &statements[..], GOALS].concat()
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
