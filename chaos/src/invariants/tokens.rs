//! Tokens are valid at all nodes until they are revoked.

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::History;

/// The name of the promise.
pub(crate) const TOKENS: &str = "tokens-hold";

pub(super) const HOLD: Invariant = Invariant {
    name: TOKENS,
    description: "every node accepts a token that one of them gave, and none accepts it after it was ended",
    source: "XEP-0484 §3.4, §3.6; docs/compliance.md",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut found = recorded_violations(history, TOKENS);
    if let Some(logins) = history.final_state.tokens
        && (logins.accepted == 0 || logins.refused == 0)
    {
        found.push(format!(
            "{} log-ins with a valid token and {} with an ended one were answered: too few to tell",
            logins.accepted, logins.refused
        ));
    }
    found
}
