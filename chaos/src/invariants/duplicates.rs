//! No session receives a stanza twice.

use std::collections::HashMap;

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::{History, Kind};

pub(super) const NONE_RESUMED: Invariant = Invariant {
    name: "no-duplicates",
    description: "within one session, however often it is resumed, no message comes twice",
    source: "XEP-0198 §5: only what was not acknowledged is sent again",
    check,
};

/// The name of the promise that the load `probes` checks.
pub(crate) const NOTHING_TWICE: &str = "nothing-twice";

pub(super) const NONE_OF_ANY_KIND: Invariant = Invariant {
    name: NOTHING_TWICE,
    description: "with or without stream management, no stanza comes twice, and each request gets one true response",
    source: "RFC 6120 §8.2.3; docs/faults.md",
    check: |history, conditions| {
        if conditions.has_only_single_faults && history.poison_deaths.is_empty() {
            recorded_violations(history, NOTHING_TWICE)
        } else {
            Vec::new()
        }
    },
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut seen = HashMap::new();
    let mut found = Vec::new();
    // Between domains, a server resends unacknowledged stanzas after a lost connection, so
    // duplicates are allowed.
    let is_within = |message: usize| history.messages[message].kind != Kind::Federated;
    for receipt in history
        .receipts
        .iter()
        .filter(|receipt| is_within(receipt.message))
    {
        if let Some(before) = seen.insert((receipt.session, receipt.message), receipt.at) {
            let message = &history.messages[receipt.message];
            if history.may_be_handled_twice(message) || history.may_be_repeated_by_room(message) {
                continue;
            }
            found.push(format!(
                "message {} from client {} came twice to client {}: at {:.3} s and {:.3} s",
                receipt.message,
                message.from,
                history.sessions[receipt.session].client,
                before.as_secs_f64(),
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

    #[test]
    fn twice_in_one_session_is_wrong_and_once_in_each_of_two_is_not() {
        let history = History {
            messages: vec![message(Kind::Pair); 2],
            sessions: vec![life(0), life(0)],
            receipts: vec![receipt(0, 0), receipt(0, 1), receipt(1, 1), receipt(1, 1)],
            ..History::default()
        };
        let found = check(&history, &terms());
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("message 1 "), "{found:?}");
    }
}
