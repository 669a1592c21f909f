//! Counters that each thread of actors keeps for itself, so that no message waits
//! for another thread.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};

/// The alignment keeps two values out of one cache line.
#[repr(align(128))]
struct Shard<T>(Mutex<T>);

/// One value for each thread of actors. Only a reader of all values takes the lock
/// of another thread.
pub(super) struct PerThread<T>(Box<[Shard<T>]>);

/// The number of this thread, in the order of their first calls. Only threads of actors call it, so
/// their numbers have no gaps.
fn thread_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static NUMBER: usize = NEXT.fetch_add(1, Ordering::Relaxed);
    }
    NUMBER.with(|number| *number)
}

impl<T: Default> PerThread<T> {
    pub(super) fn new(threads: usize) -> Self {
        Self(
            (0..threads.max(1))
                .map(|_| Shard(Mutex::default()))
                .collect(),
        )
    }

    /// The value of the calling thread, which must be a thread of actors.
    pub(super) fn own(&self) -> MutexGuard<'_, T> {
        self.0[thread_number() % self.0.len()].0.lock()
    }

    /// Locks the values one after the other.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|shard| shard.0.lock())
    }
}
