//! A recovered site has all that its standby had, and replaces the old site.

use super::{Invariant, RunConditions};
use crate::history::{History, Kind, Message};
use crate::invariants::{archives, recorded_violations};

/// The name of the promise.
pub(crate) const RECOVERY: &str = "recovery-keeps-data";

pub(super) const KEEPS_DATA: Invariant = Invariant {
    name: RECOVERY,
    description: "after a recovery, everything older than the standby's lag exists, new messages arrive, and no peer accepts the old site",
    source: "docs/sites.md: loss of a site",
    check,
};

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let mut found = recorded_violations(history, RECOVERY);
    let Some(rollback) = history
        .sites
        .as_ref()
        .and_then(|sites| sites.rollback.as_ref())
    else {
        return found;
    };
    let sides = |message: &Message| {
        history
            .homes_of(message)
            .map(|(from, to)| (from == rollback.site, to == rollback.site))
    };
    found.extend(archives::errors(history, |message| {
        message.composed_at <= rollback.lag.end && sides(message) != Some((false, false))
    }));
    let new = || {
        history
            .messages
            .iter()
            .filter(|it| it.kind == Kind::Pair && it.composed_at > rollback.lag.end)
    };
    for (direction, what) in [
        ((true, false), "from"),
        ((false, true), "to"),
        ((true, true), "within"),
    ] {
        let mut messages = new()
            .filter(|message| sides(message) == Some(direction))
            .peekable();
        if messages.peek().is_some() && messages.all(|message| message.arrived_at.is_none()) {
            found.push(format!(
                "no new message {what} the recovered site has arrived"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Archive, Rollback};
    use crate::invariants::testing::{at, message, terms, with_sites};

    #[test]
    fn only_messages_from_the_lost_site_within_the_lag_may_be_missing() {
        let found = |homes: [usize; 2], seconds| {
            let sent = Message {
                composed_at: at(seconds),
                acked_at: Some(at(seconds)),
                ..message(Kind::Pair)
            };
            let mut history = History {
                messages: vec![sent],
                ..with_sites(&homes)
            };
            history.sites.as_mut().unwrap().rollback = Some(Rollback {
                site: 1,
                lag: at(10)..at(15),
            });
            history.final_state.restarted = true;
            history.final_state.archives = vec![
                (Archive::Account(0), vec![0]),
                (Archive::Account(1), vec![]),
            ];
            check(&history, &terms()).len()
        };
        assert_eq!(
            [
                found([1, 0], 9),
                found([1, 0], 12),
                found([0, 1], 12),
                found([1, 0], 20)
            ],
            [1, 0, 1, 1]
        );
    }
}
