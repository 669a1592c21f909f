//! A message to a room reaches all of its occupants.

use std::collections::HashSet;
use std::time::Duration;

use super::{Invariant, RunConditions};
use crate::history::{History, Kind};

pub(super) const REACH_ALL: Invariant = Invariant {
    name: "rooms-reach-all",
    description: "an acknowledged message to a room reaches every session that was in it before and to the end",
    source: "XEP-0045 §7.4; ARCHITECTURE.md: a room survives with its occupants under any single fault",
    check,
};

/// An occupant that entered less than this before a message may have missed it.
const ENTERED_BEFORE: Duration = Duration::from_millis(500);

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    if !conditions.has_only_single_faults {
        return Vec::new();
    }
    let receipts: HashSet<_> = history
        .receipts
        .iter()
        .map(|receipt| (receipt.message, receipt.session))
        .collect();
    let stays: Vec<_> = history
        .sessions
        .iter()
        .enumerate()
        .filter_map(|(number, life)| {
            let (room, since) = life.room?;
            // A session that has died with its site must have all messages that were
            // composed well before.
            let gaps = history.gaps_of_occupant(number, room);
            (life.to.is_none() || gaps.iter().any(|gap| gap.end == Duration::MAX)).then_some((
                number,
                life.client,
                room,
                since,
                gaps,
            ))
        })
        .collect();
    let mut found = Vec::new();
    for (number, message) in history.messages.iter().enumerate() {
        let Some(acked) = message.acked_at.filter(|_| message.kind == Kind::Room) else {
            continue;
        };
        if message.refused_at.is_some() || history.may_be_rolled_back(message) {
            continue;
        }
        for (life, client, room, since, gaps) in &stays {
            let there = *room == message.to && *since + ENTERED_BEFORE < message.composed_at;
            if there
                && !gaps.iter().any(|gap| gap.contains(&message.composed_at))
                && !receipts.contains(&(number, *life))
            {
                found.push(format!(
                    "room {room}: message {number} from client {}, composed at {:.3} s, acknowledged at {:.3} s, \
                     never came to client {client}",
                    message.from,
                    message.composed_at.as_secs_f64(),
                    acked.as_secs_f64()
                ));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{life, message, receipt, terms};

    #[test]
    fn missing_room_messages_are_detected() {
        let mut said = message(Kind::Room);
        (said.to, said.composed_at, said.acked_at) =
            (4, Duration::from_secs(9), Some(Duration::from_secs(9)));
        let there = |since| crate::history::SessionRecord {
            room: Some((4, Duration::from_secs(since))),
            ..life(0)
        };
        let history = History {
            messages: vec![said],
            sessions: vec![there(1), there(1), there(10)],
            receipts: vec![receipt(0, 0)],
            ..History::default()
        };
        assert_eq!(
            check(&history, &terms()).len(),
            1,
            "the second; the third entered later"
        );
    }
}
