//! Each of two federated clusters tolerates the faults of the other.

use std::time::Duration;

use super::{Invariant, RunConditions};
use crate::history::{History, Kind};

pub(super) const FEW_STREAMS: Invariant = Invariant {
    name: "no-stream-storm",
    description: "within 10 s, two clusters open at most 30 connections to each other, whatever fails",
    source: "docs/federation.md: one connection for each partition and local domain, and a pause after a failure",
    check: few_streams,
};

pub(super) const OTHERS_UNHARMED: Invariant = Invariant {
    name: "dead-peer-delays-nobody",
    description: "while another domain cannot be reached, 99 of 100 messages within the domain arrive within a second",
    source: "docs/federation.md: messages for another domain wait by themselves",
    check: others_unharmed,
};

const WINDOW: Duration = Duration::from_secs(10);
const STREAMS_MAX: usize = 30;
const LATENCY_MAX: Duration = Duration::from_secs(1);

fn few_streams(history: &History, _: &RunConditions) -> Vec<String> {
    let storms = history
        .streams
        .windows(STREAMS_MAX + 1)
        .find(|some| some[STREAMS_MAX] - some[0] < WINDOW);
    let say = |some: &[Duration]| {
        format!(
            "more than {STREAMS_MAX} connections were opened from {:.2} s on",
            some[0].as_secs_f64()
        )
    };
    storms.map(say).into_iter().collect()
}

fn others_unharmed(history: &History, conditions: &RunConditions) -> Vec<String> {
    let apart = history
        .incidents
        .iter()
        .filter(|incident| incident.fault == "apart");
    let apart: Vec<_> = apart
        .filter_map(|incident| Some(incident.from..incident.healed?))
        .collect();
    let messages = history.messages.iter().filter(|message| {
        message.kind == Kind::Pair && apart.iter().any(|time| time.contains(&message.composed_at))
    });
    // A message that never arrived is a violation of another invariant.
    let mut latencies: Vec<_> = messages
        .filter_map(|message| Some(message.arrived_at?.saturating_sub(message.composed_at)))
        .collect();
    latencies.sort_unstable();
    let limit = LATENCY_MAX.max(conditions.latency_max);
    let late = latencies
        .get(latencies.len() * 99 / 100)
        .filter(|latency| **latency > limit);
    let say = |latency: &Duration| {
        format!(
            "one in a hundred messages took {} ms or more",
            latency.as_millis()
        )
    };
    late.map(say).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Incident;
    use crate::invariants::testing::{message, terms};

    #[test]
    fn a_storm_is_noticed_and_slow_repetition_is_not() {
        let every = |millis: u64| History {
            streams: (0..40)
                .map(|number| Duration::from_millis(number * millis))
                .collect(),
            ..History::default()
        };
        assert_eq!(few_streams(&every(400), &terms()), [""; 0]);
        assert_eq!(few_streams(&every(100), &terms()).len(), 1);
    }

    #[test]
    fn only_messages_within_the_domain_must_be_fast_while_the_other_is_away() {
        let healed = Some(Duration::from_secs(10));
        let sent = |kind, millis| crate::history::Message {
            arrived_at: Some(Duration::from_millis(millis)),
            ..message(kind)
        };
        let history = |kind| History {
            incidents: vec![Incident {
                fault: "apart",
                healed,
                ..Incident::default()
            }],
            messages: vec![sent(Kind::Pair, 5), sent(kind, 3_000)],
            ..History::default()
        };
        assert_eq!(
            others_unharmed(&history(Kind::Federated), &terms()),
            [""; 0]
        );
        assert_eq!(
            others_unharmed(&history(Kind::Pair), &terms()),
            ["one in a hundred messages took 3000 ms or more"]
        );
    }
}
