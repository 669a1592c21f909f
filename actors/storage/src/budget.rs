//! Limits the requests that wait for a store, by number and by bytes. So a slow store
//! costs bounded memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_store::{Query, StoreError, Write};

/// The maximum number of waiting requests.
pub(super) const REQUESTS_MAX: usize = 65_536;
/// The waiting requests of a store.
#[derive(Debug)]
pub(super) struct Budget {
    bytes_max: usize,
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

/// The capacity that one request has reserved. Dropping the permit releases it.
#[derive(Debug)]
pub(super) struct Permit {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    /// A budget of `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            requests: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
        })
    }

    /// Reserves capacity for a request of this size.
    pub(super) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Permit, StoreError> {
        let requests = self.requests.fetch_add(1, Ordering::Relaxed);
        let waiting = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        // The permit exists before the check, so a refusal drops it and restores both counters.
        let permit = Permit {
            budget: Arc::clone(self),
            bytes,
        };

        // A single large request is accepted if no other one waits.
        if requests >= REQUESTS_MAX || (waiting > 0 && waiting + bytes > self.bytes_max) {
            return Err(StoreError::Unavailable("its queue is full".to_owned()));
        }
        Ok(permit)
    }

    /// The number of waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }
}

impl Permit {
    /// The size of its request.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.requests.fetch_sub(1, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The approximate size of a query in memory.
pub(super) fn bytes_of_query(query: &Query) -> usize {
    64 + query.key().owner.len()
}

/// The approximate size of these writes in memory.
pub(super) fn bytes_of(writes: &[Write]) -> usize {
    writes
        .iter()
        .map(|write| 64 + write.key().owner.len() + payload(write))
        .sum()
}

/// The bytes of the values and field names in a write.
fn payload(write: &Write) -> usize {
    match write {
        Write::Put(_, value) | Write::Require(_, value) | Write::Append(_, _, value) => value.len(),
        Write::SetField(_, field, value) => field.len() + value.len(),
        Write::Swap(swap) => swap.expected.as_ref().map_or(0, Vec::len) + swap.value.len(),
        Write::RemoveField(_, field) => field.len(),
        Write::Trim(..) | Write::RemoveEntry(..) | Write::Remove(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_requests_release_their_place() {
        let budget = Budget::new(1_000);
        let first = budget.reserve(1_000).unwrap();
        assert!(budget.reserve(1).is_err());
        assert_eq!(budget.waiting(), 1);
        drop(first);
        assert!(budget.reserve(1).is_ok());
        assert_eq!(budget.waiting(), 0);
    }

    #[test]
    fn the_number_of_requests_is_bounded_too() {
        let budget = Budget::new(1_000);
        let all: Vec<_> = (0..REQUESTS_MAX)
            .map(|_| budget.reserve(0).unwrap())
            .collect();
        assert!(budget.reserve(0).is_err());
        drop(all);
        assert!(budget.reserve(0).is_ok());
    }
}
