//! The eight promises of sites. Each holds trivially in a run without sites.

mod autonomy;
mod convergence;
mod crossings;
mod delivery;
mod isolation;
mod kept_state;
mod one_home;
mod recovery;

use std::time::Duration;

pub(crate) use convergence::SITES_CONVERGE;
pub(crate) use delivery::DELIVERED_ACROSS_SITES;
pub(crate) use kept_state::STATE_KEPT;
pub(crate) use one_home::ONE_HOME;
pub(crate) use recovery::RECOVERY;

use super::{Invariant, RunConditions};
use crate::history::{History, Hold, Message};

/// All of them.
pub const ALL: &[Invariant] = &[
    autonomy::WORKS_ALONE,
    delivery::ONCE,
    crossings::ONCE,
    one_home::ONE,
    convergence::SOON,
    kept_state::KEPT,
    recovery::KEEPS_DATA,
    isolation::CONTAINED,
];

/// The limit for the p99 latency of traffic that a fault must not affect, unless the
/// run has a higher one.
const LATENCY_MAX: Duration = Duration::from_secs(1);
/// A shorter period has too few events to judge.
const HOLD_MIN: Duration = Duration::from_secs(4);

/// The periods with only cuts or only a dead site that are long enough to judge.
fn holds(history: &History) -> impl Iterator<Item = &Hold> {
    let all = history
        .incidents
        .iter()
        .flat_map(|incident| &incident.holds);
    all.filter(|hold| hold.time.end - hold.time.start >= HOLD_MIN)
}

/// The messages that were composed in a period.
fn messages_in<'a>(history: &'a History, hold: &Hold) -> &'a [Message] {
    let position = |time: Duration| {
        history
            .messages
            .partition_point(|message| message.composed_at < time)
    };
    &history.messages[position(hold.time.start)..position(hold.time.end)]
}

/// Checks that events, given by their beginning and their end, do not wait for the end of a fault.
///
/// 99 of 100 must meet the latency limit. The limit can be longer than the fault, so one of them
/// must also end during the fault.
fn delay(
    what: &str,
    events: impl Iterator<Item = (Duration, Option<Duration>)>,
    hold: &Hold,
    conditions: &RunConditions,
) -> Option<String> {
    let events: Vec<_> = events.collect();
    // The next step of the fault can kill a node, and with it the last events.
    let last_events = hold
        .time
        .end
        .saturating_sub((HOLD_MIN / 2).max(conditions.latency_max / 4));
    let latency = |(from, to): &(Duration, Option<Duration>)| match to {
        Some(to) => Some(to.saturating_sub(*from)),
        None => (*from < last_events).then_some(Duration::MAX),
    };
    let mut latencies: Vec<_> = events.iter().filter_map(latency).collect();
    latencies.sort_unstable();
    let p99 = latencies
        .get(latencies.len().saturating_sub(1) * 99 / 100)
        .copied()
        .unwrap_or_default();
    let began_early = events
        .iter()
        .any(|(from, _)| *from + HOLD_MIN / 2 < hold.time.end);
    let problem = if began_early
        && !events
            .iter()
            .any(|(_, to)| to.is_some_and(|to| to < hold.time.end))
    {
        "none was complete before the fault ended".to_owned()
    } else if p99 == Duration::MAX {
        "one in a hundred was never complete".to_owned()
    } else if p99 > LATENCY_MAX.max(conditions.latency_max) {
        format!("one in a hundred took {} ms or more", p99.as_millis())
    } else {
        return None;
    };
    Some(format!(
        "{:.2} s: {what}: {problem}",
        hold.time.start.as_secs_f64()
    ))
}
