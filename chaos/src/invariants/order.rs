//! Messages from one sender to one receiver keep their order.

use std::collections::{HashMap, HashSet};

use super::{Invariant, RunConditions};
use crate::history::{History, Kind};

pub(super) const PER_PAIR: Invariant = Invariant {
    name: "order-per-pair",
    description: "what one session says to another arrives in the order in which it was said",
    source: "RFC 6120 §10.1: in-order processing",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut last = HashMap::new();
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for receipt in &history.receipts {
        let message = &history.messages[receipt.message];
        let Some((said_in, _)) = message.written else {
            continue;
        };
        // A repeated message is a violation of another invariant.
        if message.kind == Kind::Room || !seen.insert((receipt.session, receipt.message)) {
            continue;
        }
        // A new session gets messages to its full address at once, and stored messages
        // after its presence.
        let is_stored = message.composed_at < history.sessions[receipt.session].from
            && (history.needs_catch_up(message)
                || history.sites.is_some() && history.replaces_lost_session(receipt.session));
        if is_stored || history.may_be_handled_twice(message) {
            continue;
        }
        let before = last.insert((said_in, receipt.session), receipt.message);
        if let Some(before) = before.filter(|before| *before > receipt.message) {
            last.insert((said_in, receipt.session), before);
            found.push(format!(
                "message {} from client {} came to client {} after {before}, at {:.3} s",
                receipt.message,
                message.from,
                message.to,
                receipt.at.as_secs_f64()
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{life, message, receipt, terms};
    use std::time::Duration;

    #[test]
    fn late_messages_are_out_of_order() {
        let mut history = History {
            messages: vec![message(Kind::Pair); 3],
            sessions: vec![life(0), life(1)],
            receipts: vec![receipt(0, 1), receipt(2, 1), receipt(1, 1), receipt(1, 1)],
            ..History::default()
        };
        for message in history.messages.iter_mut() {
            message.written = Some((0, Duration::ZERO));
        }
        let found = check(&history, &terms());
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("after 2"), "{found:?}");
    }
}
