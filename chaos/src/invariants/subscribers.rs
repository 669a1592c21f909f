//! The messages of a room reach its subscribers, also those that were away.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::{History, Kind, Message, SUBSCRIBED_ROOM, SessionId};

/// The name of [`REACHED`], for the load that subscribes.
pub(crate) const NAME: &str = "rooms-reach-subscribers";

pub(super) const REACHED: Invariant = Invariant {
    name: NAME,
    description: "an acknowledged message to a room reaches each subscriber once and in order, at the latest at the next login",
    source: "docs/mucsub.md",
    check,
};

/// The end of a session can be on its way for this time.
const IN_FLIGHT: Duration = Duration::from_secs(2);

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    let mut found = recorded_violations(history, NAME);
    if conditions.has_only_single_faults {
        found.extend(missed(history));
        found.extend(disorder(history));
    }
    found
}

fn is_for_subscribers(message: &Message) -> bool {
    message.kind == Kind::Room && message.to == SUBSCRIBED_ROOM
}

/// The acknowledged messages that a subscriber has not received.
pub(crate) fn missed(history: &History) -> Vec<String> {
    let received: HashSet<_> = (history.receipts.iter())
        .map(|it| (it.message, history.sessions[it.session].client))
        .collect();

    let mut found = Vec::new();
    for (number, message) in history.messages.iter().enumerate() {
        if is_for_subscribers(message) && message.acked_at.is_some() && message.refused_at.is_none()
        {
            let subscribers = history.subscribers.iter();
            let missing = subscribers.filter(|client| !received.contains(&(number, **client)));
            found.extend(missing.map(|it| format!("message {number} never came to client {it}")));
        }
    }
    found
}

/// The messages that a subscriber has received in two sessions, or after a later one of their writer.
fn disorder(history: &History) -> Vec<String> {
    let mut sessions = HashMap::new();
    let mut newest = HashMap::new();
    let mut found = Vec::new();

    for receipt in &history.receipts {
        let (number, message) = (receipt.message, &history.messages[receipt.message]);
        let client = history.sessions[receipt.session].client;
        if !is_for_subscribers(message) {
            continue;
        }

        if let Some(earlier) = sessions.insert((number, client), receipt.session) {
            if earlier != receipt.session && !has_ended_in_a_fault(history, earlier) {
                found.push(format!("message {number} came to client {client} again"));
            }
            continue;
        }

        let newest = newest.entry((message.from, client)).or_insert(number);
        if *newest > number {
            found.push(format!(
                "message {number} came to client {client} after {newest}"
            ));
        }
        *newest = number.max(*newest);
    }
    found
}

/// A fault can lose the last acknowledgement of a session, so the server must repeat its messages.
fn has_ended_in_a_fault(history: &History, session: SessionId) -> bool {
    history.sessions[session].to.is_some_and(|end| {
        let mut incidents = history.incidents.iter();
        incidents.any(|it| it.from < end + IN_FLIGHT && it.whole.is_none_or(|whole| end < whole))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Incident, SessionRecord};
    use crate::invariants::testing::{at, life, message, receipt, terms};

    /// Two messages, and two sessions of one subscriber. The first has ended after ten seconds.
    fn history(receipts: &[(usize, usize)]) -> History {
        let said = Message {
            to: SUBSCRIBED_ROOM,
            acked_at: Some(at(1)),
            ..message(Kind::Room)
        };
        let ended = SessionRecord {
            to: Some(at(10)),
            ..life(7)
        };
        History {
            messages: vec![said; 2],
            sessions: vec![ended, life(7)],
            receipts: Vec::from_iter(receipts.iter().map(|it| receipt(it.0, it.1))),
            subscribers: [7].into(),
            ..History::default()
        }
    }

    #[test]
    fn missing_late_and_repeated_messages_are_found() {
        let found = |receipts| check(&history(receipts), &terms()).join(", ");
        assert_eq!(found(&[(0, 0), (1, 1)]), "");
        assert_eq!(found(&[(0, 0)]), "message 1 never came to client 7");
        assert_eq!(
            found(&[(1, 0), (0, 1)]),
            "message 0 came to client 7 after 1"
        );
        assert_eq!(
            found(&[(0, 0), (0, 1), (1, 1)]),
            "message 0 came to client 7 again"
        );
    }

    #[test]
    fn a_session_that_ends_in_a_fault_may_get_its_messages_again() {
        let mut history = history(&[(0, 0), (0, 1), (1, 1)]);
        history.incidents.push(Incident {
            from: at(9),
            whole: Some(at(20)),
            ..Incident::default()
        });
        assert_eq!(check(&history, &terms()), Vec::<String>::new());
    }
}
