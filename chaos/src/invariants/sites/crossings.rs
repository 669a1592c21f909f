//! A message crosses each link at most once, and a local conversation stays at its site.

use muster_testbed::SITE_NAMES;

use super::{Invariant, RunConditions};
use crate::history::{Crossing, History};

pub(super) const ONCE: Invariant = Invariant {
    name: "crosses-once",
    description: "without faults, a message crosses a link at most once in each direction; local conversations are on no link and in no other store",
    source: "docs/sites.md: links, and where data is stored",
    check,
};

/// The counters also include heartbeats, confirmations and framing. Half of a crossing separates
/// those from a copy.
const TOLERANCE: f64 = 0.5;

fn check(history: &History, _: &RunConditions) -> Vec<String> {
    let Some(sites) = &history.sites else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for Crossing {
        what,
        expected,
        bytes,
        entries,
    } in &sites.crossings
    {
        if (bytes - expected).abs() > TOLERANCE || (entries - expected).abs() > TOLERANCE {
            found.push(format!(
                "{what}: {bytes:.2} crossings by bytes and {entries:.2} by entries, in place of {expected}"
            ));
        }
    }
    // The home must have the address. Otherwise the search proves nothing.
    for (address, home, stores) in sites
        .stored_at
        .iter()
        .filter(|(_, home, stores)| *stores != [*home])
    {
        let stores: Vec<_> = stores.iter().map(|site| SITE_NAMES[*site]).collect();
        found.push(format!(
            "{address} talks only within {}, and is in the stores of {stores:?}",
            SITE_NAMES[*home]
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{terms, with_sites};

    #[test]
    fn a_second_copy_and_a_foreign_store_are_found() {
        let mut history = with_sites(&[0, 1]);
        let sites = history.sites.as_mut().unwrap();
        let crossing = |(expected, bytes)| Crossing {
            what: String::new(),
            expected,
            bytes,
            entries: expected,
        };
        sites.crossings = [(0.0, 0.02), (1.0, 1.1), (0.0, 1.0), (1.0, 2.0)]
            .map(crossing)
            .to_vec();
        sites.stored_at = [vec![1], vec![0, 1], vec![]]
            .map(|stores| (String::new(), 1, stores))
            .to_vec();
        assert_eq!(check(&history, &terms()).len(), 4);
    }
}
