//! An unreachable site costs the other sites neither memory nor time.

use muster_testbed::SITE_NAMES;

use super::{Invariant, RunConditions, delay, holds, messages_in};
use crate::history::History;

pub(super) const CONTAINED: Invariant = Invariant {
    name: "unreachable-site-costs-nothing",
    description: "memory does not grow with the backlog of a cut, and a dead site delays no traffic between the other sites",
    source: "docs/sites.md: cuts",
    check,
};

/// The allocator and the caches of the store vary by up to this many bytes.
const MEMORY_NOISE: u64 = 8 * 1024 * 1024;

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    let Some(sites) = &history.sites else {
        return Vec::new();
    };
    let grown = sites
        .growth
        .iter()
        .filter(|(backlog, memory)| *backlog == 0 || *memory > MEMORY_NOISE.max(backlog / 2));
    let mut found: Vec<_> = grown
        .map(|(backlog, memory)| {
            format!("a backlog grew by {backlog} bytes, and the memory of its site by {memory}")
        })
        .collect();
    for (hold, dead) in holds(history).filter_map(|hold| Some((hold, hold.dead?))) {
        let alive = || (0..sites.count).filter(move |site| *site != dead);
        for (from, to) in alive().flat_map(|from| alive().map(move |to| (from, to))) {
            let messages = messages_in(history, hold)
                .iter()
                .filter(|it| history.fixed_sites_of(it) == Some((from, to)));
            let what = format!("messages from {} to {}", SITE_NAMES[from], SITE_NAMES[to]);
            found.extend(delay(
                &what,
                messages.map(|it| (it.composed_at, it.arrived_at)),
                hold,
                conditions,
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Hold, Incident, Kind, Message};
    use crate::invariants::testing::{at, message, terms, with_sites};

    #[test]
    fn growing_memory_and_delays_between_living_sites_are_found() {
        let late = Message {
            arrived_at: Some(at(5)),
            ..message(Kind::Pair)
        };
        let mut history = History {
            messages: vec![late],
            ..with_sites(&[0, 1, 2])
        };
        for (dead, wrong) in [(1, 0), (2, 1)] {
            let holds = vec![Hold {
                time: at(0)..at(10),
                dead: Some(dead),
            }];
            history.incidents = vec![Incident {
                holds,
                ..Incident::default()
            }];
            assert_eq!(check(&history, &terms()).len(), wrong);
        }
        history.incidents.clear();
        history.sites.as_mut().unwrap().growth = vec![(24 << 20, 1 << 20), (24 << 20, 24 << 20)];
        assert_eq!(check(&history, &terms()).len(), 1);
    }
}
