//! All occupants of a room see its messages in the same order.

use std::collections::{HashMap, HashSet};

use super::{Invariant, RunConditions};
use crate::history::{History, Kind, MessageId, SessionId};

pub(super) const PER_ROOM: Invariant = Invariant {
    name: "order-per-room",
    description: "all occupants of a room see its messages in the same order",
    source: "XEP-0045 §7.4: the room reflects each message to all; its owner is the sequencer (ARCHITECTURE.md)",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    // By room: the messages that each session saw, in order and without repetitions.
    let mut rooms: HashMap<usize, HashMap<SessionId, Vec<MessageId>>> = HashMap::new();
    let mut counted = HashSet::new();
    for receipt in &history.receipts {
        let message = &history.messages[receipt.message];
        if message.kind == Kind::Room && counted.insert((receipt.session, receipt.message)) {
            let seen = rooms
                .entry(message.to)
                .or_default()
                .entry(receipt.session)
                .or_default();
            seen.push(receipt.message);
        }
    }
    let mut found = Vec::new();
    for (room, sights) in &rooms {
        let mut sights: Vec<_> = sights.iter().collect();
        // Each session is compared with all that saw more. A single one is not enough, because
        // sessions end with their site.
        sights.sort_by_key(|(life, seen)| (std::cmp::Reverse(seen.len()), **life));
        for (at, (_, longer)) in sights.iter().enumerate() {
            let places: HashMap<_, _> = longer
                .iter()
                .enumerate()
                .map(|(place, message)| (*message, place))
                .collect();
            for (life, seen) in &sights[at + 1..] {
                let mut last = None;
                for (message, place) in seen
                    .iter()
                    .filter_map(|message| Some((message, places.get(message)?)))
                {
                    if last.is_some_and(|last| last > place) {
                        let client = history.sessions[**life].client;
                        found.push(format!(
                            "room {room}: client {client} saw message {message} later than others"
                        ));
                    }
                    last = last.max(Some(place));
                }
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{life, message, receipt, terms};

    #[test]
    fn two_who_see_two_messages_in_another_order_are_noticed() {
        let mut history = History {
            messages: vec![message(Kind::Room); 3],
            sessions: vec![life(0), life(1), life(2)],
            ..History::default()
        };
        history.receipts = [(0, 0), (1, 0), (2, 0), (0, 1), (2, 1), (0, 2)]
            .map(|(message, life)| receipt(message, life))
            .to_vec();
        assert!(
            check(&history, &terms()).is_empty(),
            "who misses some sees the others in order"
        );
        history.receipts.push(receipt(1, 1));
        assert_eq!(check(&history, &terms()).len(), 1);
    }
}
