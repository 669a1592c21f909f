//! The wall, the journal and the unread counts of the load `platform`.

use super::{Invariant, RunConditions};
use crate::history::{History, Kind, MessageId};

/// The invariants of a run with that load.
pub const ALL: &[Invariant] = &[
    Invariant {
        name: "wall-holds",
        description: "no message, presence, request, invitation, call or profile crosses a wall, directly or through a room",
        source: "docs/rules.md",
        check: |history, _| {
            history
                .final_state
                .platform
                .iter()
                .flat_map(|it| it.wall_violations.clone())
                .collect()
        },
    },
    Invariant {
        name: "journal-is-complete",
        description: "each acknowledged message has one record at its sender and one at its receiver or room, and all chains are intact",
        source: "docs/journal.md",
        check: journal,
    },
    Invariant {
        name: "unread-counts-are-right",
        description: "each list of conversations counts exactly the archived texts after the read position",
        source: "XEP-0430; docs/conversations.md",
        check: |history, _| {
            history
                .final_state
                .platform
                .iter()
                .flat_map(|it| it.unread_violations.clone())
                .collect()
        },
    },
];

/// The message and the event of each record that the journal must have.
pub(crate) fn required_records(history: &History) -> Vec<(MessageId, String)> {
    let mut required = vec![];
    for (number, message) in history.messages.iter().enumerate() {
        let events: &[&str] = match message.kind {
            _ if message.acked_at.is_none() || message.refused_at.is_some() => &[],
            _ if history.may_be_rolled_back(message) => &[],
            Kind::Room => &["message_sent", "room_message"],
            Kind::Pair | Kind::Offline | Kind::Federated => &["message_sent", "message"],
        };
        required.extend(events.iter().map(|event| (number, event.to_string())));
    }
    required
}

fn journal(history: &History, _: &RunConditions) -> Vec<String> {
    let Some(state) = &history.final_state.platform else {
        return vec![];
    };
    let mut found = state.chain_violations.clone();
    for (message, event, count) in &state.records {
        if *count == 0 || *count > 1 && !history.may_be_handled_twice(&history.messages[*message]) {
            found.push(format!(
                "message {message} was acknowledged, and has {count} records of the event {event}"
            ));
        }
    }
    found.extend(
        state
            .records
            .is_empty()
            .then(|| "no message needs a record: add the load `pairs`".to_owned()),
    );
    found
}
