//! Each message to an absent phone causes one push notification.

use std::time::Duration;

use super::{Invariant, RunConditions};
use crate::history::{History, Incident, Kind, Message};

pub(super) const ONE: Invariant = Invariant {
    name: "pushed-once",
    description: "each acknowledged message to a phone that is away causes one notification, and no message causes two",
    source: "XEP-0357 §7; docs/compliance.md",
    check,
};

/// The app's server is a service of the cluster. It cannot store notifications during a long
/// outage, and loses them when all nodes die.
fn is_countable(history: &History, message: &Message) -> bool {
    const IN_FLIGHT: Duration = Duration::from_secs(2);
    let is_severe = |incident: &&Incident| {
        let is_primary_dead = incident.site_death.is_some_and(|(site, _)| site == 0);
        incident.fault.contains("outage")
            || ["crash-all", "poison"].contains(&incident.fault)
            || is_primary_dead
    };
    !history.may_be_rolled_back(message)
        && history.incidents.iter().filter(is_severe).all(|incident| {
            message.composed_at + IN_FLIGHT < incident.from
                || incident
                    .whole
                    .is_some_and(|whole| whole < message.composed_at)
        })
}

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let wrong = history
        .final_state
        .sleeper_pushes
        .iter()
        .filter(|(_, count)| *count != 1);
    let mut found: Vec<_> = wrong
        .map(|(phone, count)| format!("the sleeping client {phone} got {count} notifications"))
        .collect();
    for (phone, count) in &history.final_state.pushes {
        let to_phone = || {
            history
                .messages
                .iter()
                .filter(|message| message.kind == Kind::Offline && message.to == *phone)
        };
        let written = to_phone().filter(|message| message.written.is_some());
        let acked = written
            .clone()
            .filter(|message| message.acked_at.is_some() && message.refused_at.is_none());
        let acked = acked.filter(|message| is_countable(history, message));
        let least = acked.count() as u64;
        let most = written.count() as u64;
        match count {
            None => found.push(format!("the notifications of client {phone} could not be counted")),
            Some(count) if (least..=most).contains(count) => {}
            Some(count) => found.push(format!(
                "client {phone} got {count} notifications; {least} messages were acknowledged, {most} were sent"
            )),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::invariants::testing::{message, terms};

    #[test]
    fn missing_and_repeated_notifications_are_found() {
        let mut messages = vec![message(Kind::Offline); 4];
        for message in messages[..3].iter_mut() {
            message.written = Some((0, Duration::ZERO));
        }
        for message in messages[..2].iter_mut() {
            message.acked_at = Some(Duration::ZERO);
        }
        let mut history = History {
            messages,
            ..History::default()
        };
        for (count, wrong) in [
            (Some(1), 1),
            (Some(2), 0),
            (Some(3), 0),
            (Some(4), 1),
            (None, 1),
        ] {
            history.final_state.pushes = vec![(1, count)];
            assert_eq!(check(&history, &terms()).len(), wrong, "{count:?}");
        }
        history.final_state.pushes.clear();
        history.final_state.sleeper_pushes = vec![(2, 0), (3, 1), (4, 2)];
        assert_eq!(check(&history, &terms()).len(), 2);
    }
}
