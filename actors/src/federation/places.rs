//! How many connections to other servers one node makes at once.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use muster_proto::federation::parent_domain;

/// The limit of connection attempts that a node makes at once. Without a limit, a user could make the node flood other servers.
const ALL_MAX: usize = 256;
/// The limit of connections to domains with the same parent. The owner of a domain can create any number of names below
/// it. If none of them answers, other domains must still be reachable.
const RELATED_MAX: usize = 32;

/// The connections that are being made, by the parents of their domains.
#[derive(Default)]
pub(super) struct Places(Mutex<HashMap<String, usize>>);

/// One of them, until it is dropped.
pub(super) struct Place {
    places: Arc<Places>,
    parent: String,
}

impl Places {
    /// A place for a connection to a domain, if there is one.
    pub(super) fn take(self: &Arc<Self>, domain: &str) -> Option<Place> {
        let parent = parent_domain(domain).to_owned();
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all: usize = taken.values().sum();
        let related = taken.get(&parent).copied().unwrap_or_default();
        if all >= ALL_MAX || related >= RELATED_MAX {
            return None;
        }
        taken.insert(parent.clone(), related + 1);
        Some(Place { places: self.clone(), parent })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.0.lock().unwrap_or_else(PoisonError::into_inner);
        match taken.get_mut(&self.parent) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(taken.remove(&self.parent)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_owner_of_many_names_leaves_places_for_others() {
        let places = Arc::<Places>::default();
        let taken: Vec<_> =
            (0..100).filter_map(|number| places.take(&format!("a.x{number}.evil.example"))).collect();
        assert_eq!(taken.len(), RELATED_MAX);
        assert!(places.take("evil.example").is_none() && places.take("good.example").is_some());
        drop(taken);
        assert!(places.take("evil.example").is_some());
        assert!(places.0.lock().unwrap().is_empty());
    }

    #[test]
    fn there_are_places_for_so_many() {
        let places = Arc::<Places>::default();
        let taken: Vec<_> =
            (0..300).filter_map(|number| places.take(&format!("x{number}.example"))).collect();
        assert_eq!(taken.len(), ALL_MAX);
    }
}
