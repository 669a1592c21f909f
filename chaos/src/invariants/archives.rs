//! Archives contain each acknowledged message once, in order.

use std::collections::{HashMap, HashSet};

use super::{Invariant, RunConditions};
use crate::history::{Archive, History, Message, MessageId};

pub(super) const COMPLETE: Invariant = Invariant {
    name: "archived-once",
    description: "after a restart of everything, each acknowledged message is in the archives of both accounts or of its persistent room, once and in order",
    source: "XEP-0313 §5.1; docs/archive.md",
    check,
};

pub(super) const IDS_WORK: Invariant = Invariant {
    name: "archive-ids-work",
    description: "after a restart of everything, each archive id that a client has received works as `after` in a query",
    source: "XEP-0313 §3.5, §4.3; docs/faults.md",
    check: ids_work,
};

fn ids_work(history: &History, _: &RunConditions) -> Vec<String> {
    if history.archive_ids.is_empty() && !history.final_state.archives.is_empty() {
        return vec!["no message had an archive id".to_owned()];
    }
    let refused = history.final_state.refused_ids.iter();
    refused
        .map(|(archive, id)| format!("the archive of {archive:?} does not accept the id {id}"))
        .collect()
}

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    // `delivered-across-sites` checks the others.
    errors(history, |message| {
        history
            .homes_of(message)
            .is_none_or(|(from, to)| from == to)
    })
}

/// The selected messages that are missing, repeated or misplaced in an archive.
pub(super) fn errors(history: &History, is_selected: impl Fn(&Message) -> bool) -> Vec<String> {
    if !history.final_state.restarted {
        return Vec::new();
    }
    let archives: HashMap<_, HashSet<_>> = history
        .final_state
        .archives
        .iter()
        .map(|(owner, found)| (*owner, found.iter().collect()))
        .collect();
    let mut found: Vec<String> = history
        .final_state
        .archives
        .iter()
        .flat_map(|(owner, archive)| disorder(history, *owner, archive, &is_selected))
        .collect();
    for (number, message) in history.messages.iter().enumerate() {
        if message.acked_at.is_none()
            || message.refused_at.is_some()
            || !is_selected(message)
            || history.may_be_rolled_back(message)
        {
            continue;
        }
        for owner in history.archives_of(message) {
            match archives.get(&owner) {
                Some(archive) if archive.contains(&number) => {}
                Some(_) => found.push(format!(
                    "message {number} was acknowledged, and is not archived for {owner:?}"
                )),
                None => found.push(format!("the archive of {owner:?} could not be read")),
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

/// Messages that are there twice, or before an earlier one of the same sender.
fn disorder(
    history: &History,
    owner: Archive,
    archive: &[MessageId],
    is_selected: &dyn Fn(&Message) -> bool,
) -> Vec<String> {
    let mut last = HashMap::new();
    let mut found = Vec::new();
    for number in archive {
        let Some(message) = history
            .messages
            .get(*number)
            .filter(|message| !history.may_be_handled_twice(message))
        else {
            continue;
        };
        if let Some(before) = last
            .insert(message.from, *number)
            .filter(|before| *before >= *number && is_selected(message))
        {
            found.push(format!(
                "message {number} comes after {before} in the archive of {owner:?}"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Kind;
    use crate::invariants::testing::{message, terms};
    use std::time::Duration;

    #[test]
    fn missing_repeated_and_swapped_messages_are_found() {
        let mut history = History {
            messages: vec![message(Kind::Pair); 3],
            ..History::default()
        };
        for message in history.messages.iter_mut() {
            message.acked_at = Some(Duration::ZERO);
        }
        history.final_state.restarted = true;
        for (archive, wrong) in [
            (vec![0, 1, 2], 0),
            (vec![0, 2], 1),
            (vec![0, 1, 1, 2], 1),
            (vec![1, 0, 2], 1),
        ] {
            history.final_state.archives = vec![
                (Archive::Account(0), vec![0, 1, 2]),
                (Archive::Account(1), archive.clone()),
            ];
            assert_eq!(check(&history, &terms()).len(), wrong, "{archive:?}");
        }
        history.final_state.archives.pop();
        assert_eq!(
            check(&history, &terms()),
            ["the archive of Account(1) could not be read"]
        );
    }
}
