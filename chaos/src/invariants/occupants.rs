//! Rooms know their occupants.

use std::collections::BTreeSet;

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::History;

pub(super) const KEPT: Invariant = Invariant {
    name: "rooms-keep-their-occupants",
    description: "nobody is put out of a room, and at rest those are in it whose sessions live: no ghosts, nobody missing",
    source: "XEP-0045 §7.1, §7.14; ARCHITECTURE.md: a room survives with its occupants under any single fault",
    check,
};

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    let mut found = if conditions.has_only_single_faults {
        recorded_violations(history, KEPT.name)
    } else {
        Vec::new()
    };
    for room in &history.final_state.rooms {
        let Some(are) = &room.actual else {
            if !room.expected.is_empty() {
                found.push(format!("{} did not say who is in it", room.address));
            }
            continue;
        };
        let should: BTreeSet<_> = room.expected.iter().collect();
        let are: BTreeSet<_> = are.iter().collect();
        for ghost in are.difference(&should) {
            found.push(format!("{}: {ghost} is a ghost", room.address));
        }
        for missing in should.difference(&are) {
            found.push(format!("{}: {missing} is missing", room.address));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FinalRoomState;
    use crate::invariants::testing::terms;

    #[test]
    fn ghosts_and_missing_ones_are_noticed() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let mut history = History::default();
        history.final_state.rooms.push(FinalRoomState {
            address: "room".into(),
            expected: names(&["a", "b"]),
            actual: Some(names(&["b", "c"])),
        });
        assert_eq!(
            check(&history, &terms()),
            ["room: c is a ghost", "room: a is missing"]
        );
    }
}
