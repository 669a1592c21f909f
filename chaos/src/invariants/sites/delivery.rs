//! A message to another site is archived once and in order, or its sender gets an error.

use super::{Invariant, RunConditions};
use crate::history::History;
use crate::invariants::{archives, recorded_violations};

/// The name of the promise.
pub(crate) const DELIVERED_ACROSS_SITES: &str = "delivered-across-sites";

pub(super) const ONCE: Invariant = Invariant {
    name: DELIVERED_ACROSS_SITES,
    description: "an acknowledged message to another site is in its receiver's archive once and in its sender's order, or its sender gets an error",
    source: "docs/sites.md: links",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut found = recorded_violations(history, DELIVERED_ACROSS_SITES);
    found.extend(archives::errors(history, |message| {
        history
            .homes_of(message)
            .is_some_and(|(from, to)| from != to)
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Archive, Kind, Message};
    use crate::invariants::testing::{at, message, terms, with_sites};

    #[test]
    fn a_message_that_another_site_has_archived_twice_or_never_is_found() {
        let sent = Message {
            acked_at: Some(at(1)),
            ..message(Kind::Pair)
        };
        let mut history = History {
            messages: vec![sent; 2],
            ..with_sites(&[0, 1])
        };
        history.final_state.restarted = true;
        for (archive, wrong) in [(vec![0, 1], 0), (vec![0, 0, 1], 1), (vec![1], 1)] {
            history.final_state.archives = vec![
                (Archive::Account(0), vec![0, 1]),
                (Archive::Account(1), archive),
            ];
            assert_eq!(check(&history, &terms()).len(), wrong);
        }
    }
}
