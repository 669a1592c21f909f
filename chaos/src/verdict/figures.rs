//! The effects of a run on its users: availability by the second, time to resume,
//! and delays, by fault.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::history::{Disconnection, History, Kind, Message};

/// A slower message counts against availability.
const AVAILABLE_LATENCY_MAX: Duration = Duration::from_secs(1);
/// The number of longest disconnections that are shown.
const LONGEST_MAX: usize = 10;
/// A message counts for a fault if it was sent within this time after it, and arrived
/// before the next fault.
const INFLUENCE: Duration = Duration::from_secs(10);

/// Count and effects of the faults of one kind.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FaultImpact {
    /// How often the fault was injected.
    pub times: usize,
    /// How long clients were without their session, in seconds, sorted: from the
    /// moment they noticed.
    pub resumed_after: Vec<f64>,
    /// The highest latency of each connected pair after each fault, in seconds, sorted. It shows
    /// how long their slots were unavailable.
    pub waited: Vec<f64>,
    /// The time until the cluster had recovered, in seconds, sorted.
    pub whole_after: Vec<f64>,
}

/// Whether a message belongs to a pair whose clients are in the same cluster, and at home there.
fn is_local_chat(history: &History, message: &Message) -> bool {
    message.kind == Kind::Pair
        && (history.sites.is_none()
            || history
                .fixed_sites_of(message)
                .is_some_and(|(from, to)| from == to))
}

/// Messages between local pairs by the second in which they were composed: how many, and how many
/// arrived within one.
#[must_use]
pub fn availability(history: &History) -> Vec<(f64, usize, usize)> {
    let mut seconds: Vec<(usize, usize)> = Vec::new();
    for message in history
        .messages
        .iter()
        .filter(|message| is_local_chat(history, message))
    {
        let second = usize::try_from(message.composed_at.as_secs()).unwrap_or(usize::MAX);
        seconds.resize(seconds.len().max(second + 1), (0, 0));
        let prompt = message
            .arrived_at
            .is_some_and(|at| at.saturating_sub(message.composed_at) <= AVAILABLE_LATENCY_MAX);
        seconds[second].0 += 1;
        seconds[second].1 += usize::from(prompt);
    }
    let numbered = seconds
        .into_iter()
        .enumerate()
        .filter(|(_, (all, _))| *all > 0);
    numbered
        .map(|(second, (all, prompt))| (second as f64, all, prompt))
        .collect()
}

/// The impact of each kind of fault.
#[must_use]
pub fn impacts(history: &History) -> BTreeMap<&'static str, FaultImpact> {
    let mut all: BTreeMap<&'static str, FaultImpact> = BTreeMap::new();
    let next = history
        .incidents
        .iter()
        .skip(1)
        .map(|next| next.from)
        .chain([Duration::MAX]);
    for (incident, next) in history.incidents.iter().zip(next) {
        let impact = all.entry(incident.fault).or_default();
        impact.times += 1;
        let end = incident.whole.unwrap_or(Duration::MAX);
        for absence in &history.disconnections {
            if (incident.from..=end).contains(&absence.from) {
                impact
                    .resumed_after
                    .push((absence.to - absence.from).as_secs_f64());
            }
        }
        impact.waited.extend(waits(history, incident.from, next));
        if let (Some(healed), Some(whole)) = (incident.healed, incident.whole) {
            impact
                .whole_after
                .push(whole.saturating_sub(healed).as_secs_f64());
        }
    }
    for impact in all.values_mut() {
        for values in [
            &mut impact.resumed_after,
            &mut impact.waited,
            &mut impact.whole_after,
        ] {
            values.sort_by(f64::total_cmp);
        }
    }
    all
}

/// The times without a connection that were longest, longest first.
#[must_use]
pub fn longest(history: &History) -> Vec<&Disconnection> {
    let mut all: Vec<_> = history.disconnections.iter().collect();
    all.sort_by_key(|absence| std::cmp::Reverse(absence.to.saturating_sub(absence.from)));
    all.truncate(LONGEST_MAX);
    all
}

/// For each direction of each pair that stayed connected: the longest that a message took.
fn waits(history: &History, from: Duration, next: Duration) -> Vec<f64> {
    let window = from..from + INFLUENCE;
    let gone: Vec<_> = history
        .disconnections
        .iter()
        .filter(|absence| absence.from < window.end && absence.to > window.start)
        .map(|absence| history.sessions[absence.life].client)
        .collect();
    let mut longest: BTreeMap<usize, f64> = BTreeMap::new();
    for message in history
        .messages
        .iter()
        .filter(|message| window.contains(&message.composed_at) && is_local_chat(history, message))
    {
        let there = !gone.contains(&message.from) && !gone.contains(&message.to);
        let arrived = message.arrived_at.filter(|arrived| *arrived < next);
        if let (Some(arrived), true) = (arrived, there) {
            let took = arrived.saturating_sub(message.composed_at).as_secs_f64();
            let most = longest.entry(message.from).or_default();
            *most = most.max(took);
        }
    }
    longest.into_values().collect()
}

/// A quantile of sorted values.
#[must_use]
pub fn quantile(sorted: &[f64], part: f64) -> Option<f64> {
    let last = sorted.len().checked_sub(1)?;
    sorted.get((last as f64 * part).round() as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_values_that_there_are() {
        let sorted: Vec<_> = (0..=100).map(f64::from).collect();
        assert_eq!(
            (quantile(&sorted, 0.5), quantile(&sorted, 0.99)),
            (Some(50.0), Some(99.0))
        );
        assert_eq!(quantile(&[], 0.5), None);
    }
}
