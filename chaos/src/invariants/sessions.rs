//! No session is lost.

use super::{Invariant, RunConditions};
use crate::history::History;

pub(super) const NONE_LOST: Invariant = Invariant {
    name: "no-session-lost",
    description: "a client whose connection is lost resumes its session at any node, unless its account has moved or all nodes of its home site have died",
    source: "XEP-0198 §5; ARCHITECTURE.md, the promise: resumed at any node, under any single fault",
    check,
};

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    if !conditions.has_only_single_faults {
        return Vec::new();
    }
    let say = |refusal: &crate::history::FailedResumption| {
        let lost = refusal
            .lost
            .as_ref()
            .map(|(at, why)| format!(" at {:.2} s ({why})", at.as_secs_f64()));
        format!(
            "client {}, lost at {}{}, was refused by {} at {:.2} s: {}",
            history.sessions[refusal.life].client,
            history.node_name(refusal.left),
            lost.unwrap_or_default(),
            history.node_name(refusal.node),
            refusal.at.as_secs_f64(),
            refusal.why
        )
    };
    history
        .failed_resumptions
        .iter()
        .filter(|refusal| !history.may_lose_session(refusal))
        .map(say)
        .collect()
}
