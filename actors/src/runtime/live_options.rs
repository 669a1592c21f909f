//! The options of a node, which a change of the cluster's settings replaces.
//!
//! The *registries* are the parts of the options that change in place, such as the hosted domains.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use muster_proto::options::Options;
use muster_proto::registries::Registries;

/// The newest options. It dereferences to the registries, which all versions share.
pub struct LiveOptions {
    registries: Registries,
    newest: ArcSwap<Options>,
}

impl LiveOptions {
    pub(crate) fn new(first: Options) -> Self {
        Self {
            registries: first.registries.clone(),
            newest: ArcSwap::from_pointee(first),
        }
    }

    /// The options for one step. This changes no reference count that threads share.
    #[inline]
    pub fn load(&self) -> Guard<Arc<Options>> {
        self.newest.load()
    }

    /// The options for work that waits.
    pub fn load_full(&self) -> Arc<Options> {
        self.newest.load_full()
    }

    pub(crate) fn replace(&self, options: Options) {
        self.newest.store(Arc::new(options));
    }
}

impl Deref for LiveOptions {
    type Target = Registries;

    fn deref(&self) -> &Registries {
        &self.registries
    }
}

/// The versions that one operation has borrowed. A long operation must see a new legal hold, so one
/// version is not enough.
#[derive(Default)]
pub(crate) struct BorrowedOptions(OnceLock<Box<(Arc<Options>, Self)>>);

impl BorrowedOptions {
    /// The newest options. Each version that this has returned stays alive as long as `self`.
    pub(crate) fn newest(&self, live: &LiveOptions) -> &Options {
        let (options, later) = &**self
            .0
            .get_or_init(|| Box::new((live.load_full(), Self::default())));

        if Arc::ptr_eq(options, &live.load()) {
            options
        } else {
            later.newest(live)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_change_any_number_of_times_and_unused_ones_are_freed() {
        let live = LiveOptions::new(Options::default());
        let operation = BorrowedOptions::default();
        let first = Arc::downgrade(&live.load());
        let borrowed = operation.newest(&live);
        for archive_days_max in 1..=20_000 {
            live.replace(Options {
                archive_days_max,
                ..borrowed.clone()
            });
        }
        assert_eq!(operation.newest(&live).archive_days_max, 20_000);
        drop(operation);
        assert!(first.upgrade().is_none());
    }
}
