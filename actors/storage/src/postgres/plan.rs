//! Orders a group of requests so that few round trips suffice. Requests of one
//! slot keep their order.

use std::collections::HashSet;

use muster_cluster::Slot;

use super::super::remote::{Request, RequestBody};

/// Requests that are sent together, as indices into the group: first all queries, then all writes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Round {
    /// Queries. No earlier write in the round concerns their slots.
    pub(super) queries: Vec<usize>,
    /// Writes. No two of them have a slot in common.
    pub(super) writes: Vec<usize>,
}

/// The rounds of a group, and the indices of the requests to the view register.
pub(super) fn rounds(group: &[Request]) -> (Vec<Round>, Vec<usize>) {
    let mut rounds = Vec::new();
    let mut register = Vec::new();
    let mut waiting = Vec::new();
    for (at, request) in group.iter().enumerate() {
        match &request.body {
            RequestBody::Query(..) => waiting.push((at, false)),
            RequestBody::Write(..) => waiting.push((at, true)),
            RequestBody::Load(_) | RequestBody::Swap { .. } | RequestBody::Claim { .. } => {
                register.push(at)
            }
            RequestBody::Close(_) => {}
        }
    }

    while !waiting.is_empty() {
        let mut round = Round::default();
        let mut written = HashSet::new();
        let mut postponed = HashSet::new();
        waiting.retain(|(at, writes)| {
            let is_blocked = |slot: Slot| postponed.contains(&slot) || written.contains(&slot);
            if group[*at].slots().any(is_blocked) {
                postponed.extend(group[*at].slots());
                return true;
            }

            if *writes {
                written.extend(group[*at].slots());
                round.writes.push(*at);
            } else {
                round.queries.push(*at);
            }
            false
        });
        rounds.push(round);
    }
    (rounds, register)
}
