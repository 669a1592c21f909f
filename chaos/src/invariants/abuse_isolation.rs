//! Hostile clients do not harm ordinary users.

use std::time::Duration;

use super::{Invariant, RunConditions};
use crate::history::{History, Incident, Kind};

pub(super) const UNHARMED: Invariant = Invariant {
    name: "ordinary-users-unharmed",
    description: "while nothing but hostile clients troubles the cluster, messages of ordinary users arrive soon, and none of them is cut",
    source: "docs/security.md: one account cannot hurt the others",
    check,
};

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    if history.hostile.is_empty() {
        return vec![];
    }
    let calm: Vec<&Incident> = history
        .incidents
        .iter()
        .filter(|incident| incident.fault == "calm")
        .collect();
    let is_calm = |at: Duration| {
        calm.iter().any(|incident| {
            incident.from <= at && incident.healed.is_some_and(|healed| at < healed)
        })
    };
    let messages = history
        .messages
        .iter()
        .filter(|message| message.kind == Kind::Pair && is_calm(message.composed_at));
    // Another invariant reports messages that never arrived.
    let mut latencies: Vec<Duration> = messages
        .filter_map(|message| Some(message.arrived_at?.saturating_sub(message.composed_at)))
        .collect();
    latencies.sort_unstable();
    let mut found = vec![];
    if let Some(p99) = latencies
        .get(latencies.len() * 99 / 100)
        .filter(|p99| **p99 > conditions.latency_max)
    {
        found.push(format!(
            "one in a hundred messages took {} ms or more",
            p99.as_millis()
        ));
    }
    let is_ordinary = |life: usize| !history.hostile.contains(&history.sessions[life].client);
    let cut = history
        .disconnections
        .iter()
        .filter(|absence| is_calm(absence.from) && is_ordinary(absence.life));
    found.extend(cut.map(|absence| {
        format!(
            "client {} lost its connection: {}",
            history.sessions[absence.life].client, absence.why
        )
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Disconnection, Message};
    use crate::invariants::testing::{life, message, terms};

    fn history(latency: u64) -> History {
        let calm = Incident {
            fault: "calm",
            healed: Some(Duration::from_secs(10)),
            ..Incident::default()
        };
        let sent = |number: u64| Message {
            composed_at: Duration::from_millis(number),
            arrived_at: Some(Duration::from_millis(
                number + if number < 195 { 5 } else { latency },
            )),
            ..message(Kind::Pair)
        };
        History {
            incidents: vec![calm],
            messages: (0..200).map(sent).collect(),
            sessions: vec![life(1), life(7)],
            hostile: vec![7],
            ..History::default()
        }
    }

    #[test]
    fn late_messages_are_noticed() {
        assert_eq!(check(&history(200), &terms()), [""; 0]);
        assert_eq!(
            check(&history(300), &terms()),
            ["one in a hundred messages took 300 ms or more"]
        );
    }

    #[test]
    fn only_ordinary_users_must_not_be_cut() {
        let absence = |life, seconds| Disconnection {
            life,
            from: Duration::from_secs(seconds),
            to: Duration::from_secs(seconds + 1),
            left: 0,
            cause: muster_testbed::client::LossCause::Other,
            why: "closed".into(),
            tried: vec![],
            found: 1,
            h: 0,
        };
        let disconnections = vec![absence(1, 5), absence(0, 15), absence(0, 5)];
        let history = History {
            disconnections,
            ..history(5)
        };
        assert_eq!(
            check(&history, &terms()),
            ["client 1 lost its connection: closed"]
        );
    }
}
