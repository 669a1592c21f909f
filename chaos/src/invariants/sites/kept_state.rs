//! Cuts and moves change no stored state. The loads record lost subscriptions,
//! affiliations and tokens.

use super::{Invariant, RunConditions};
use crate::history::History;
use crate::invariants::recorded_violations;

/// The name of the promise.
pub(crate) const STATE_KEPT: &str = "cuts-and-moves-keep-state";

pub(super) const KEPT: Invariant = Invariant {
    name: STATE_KEPT,
    description: "no cut or move changes a subscription, an affiliation or an archive id, or invalidates a token",
    source: "docs/sites.md: cuts and moves",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut found = recorded_violations(history, STATE_KEPT);
    // A message that a dead site had delivered but not stored is delivered again,
    // and gets a new id.
    let changed = history.final_state.changed_ids.iter().filter(|number| {
        let message = &history.messages[**number];
        !history.may_be_in_dead_session(message) && !history.may_be_repeated_by_room(message)
    });
    found.extend(
        changed
            .map(|number| format!("message {number} has another archive id than at its delivery")),
    );
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Incident, Kind};
    use crate::invariants::testing::{at, message, terms, with_sites};

    #[test]
    fn only_the_death_of_the_receiving_site_explains_a_new_archive_id() {
        let mut history = History {
            messages: vec![message(Kind::Pair)],
            ..with_sites(&[0, 1])
        };
        history.final_state.changed_ids = vec![0];
        for (site, wrong) in [(0, 1), (1, 0)] {
            history.incidents = vec![Incident {
                site_death: Some((site, at(1))),
                ..Incident::default()
            }];
            assert_eq!(check(&history, &terms()).len(), wrong);
        }
    }
}
