//! The messages that this node has sent as the holder of a lock in the store, and that
//! are not handled yet.
//!
//! An operation on an account holds such a lock. The next holder asks all nodes whether messages of
//! the previous one are still on their way: see `services/accounts/locks.rs`.

use std::sync::{Arc, Weak};

use muster_cluster::map::HashMap;
use parking_lot::Mutex;

/// Each message has a clone.
pub(crate) type LockReference = Arc<()>;

/// The locks that have such messages, by name.
#[derive(Default)]
pub(crate) struct LockMessages(Mutex<HashMap<Box<str>, Weak<()>>>);

impl LockMessages {
    /// The lock has open messages until all clones of the result are dropped.
    pub(crate) fn open(&self, lock: &str) -> LockReference {
        let mut locks = self.0.lock();
        locks.retain(|_, messages| messages.strong_count() > 0);

        let messages = locks.get(lock).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(lock.into(), Arc::downgrade(&messages));
        messages
    }

    pub(crate) fn has_open(&self, lock: &str) -> bool {
        self.0
            .lock()
            .get(lock)
            .is_some_and(|messages| messages.strong_count() > 0)
    }
}
