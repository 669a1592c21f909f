//! The options of a node, which a change of the cluster's settings replaces.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_proto::options::Options;

/// The number of replacements in the life of a process.
const REPLACEMENTS_MAX: usize = 16_384;

/// Dereferences to the newest options. Earlier ones stay in memory, so a reader needs neither a lock nor a reference count.
pub struct LiveOptions {
    first: Options,
    later: OnceLock<Box<[OnceLock<Box<Options>>]>>,
    /// The number of filled entries in `later`.
    count: AtomicUsize,
}

impl LiveOptions {
    pub(crate) fn new(first: Options) -> Self {
        Self { first, later: OnceLock::new(), count: AtomicUsize::new(0) }
    }

    /// Returns false after [`REPLACEMENTS_MAX`] calls. Calls must not overlap.
    pub(crate) fn replace(&self, options: Options) -> bool {
        let later = self.later.get_or_init(|| (0..REPLACEMENTS_MAX).map(|_| OnceLock::new()).collect());
        let next = later.get(self.count.load(Ordering::Acquire));
        let is_set = next.is_some_and(|next| next.set(Box::new(options)).is_ok());
        self.count.fetch_add(is_set.into(), Ordering::Release);
        is_set
    }
}

impl Deref for LiveOptions {
    type Target = Options;

    #[inline]
    fn deref(&self) -> &Options {
        let last = self.count.load(Ordering::Acquire).checked_sub(1);
        last.and_then(|last| self.later.get()?.get(last)?.get()).map_or(&self.first, Box::as_ref)
    }
}

impl Borrow<Options> for LiveOptions {
    fn borrow(&self) -> &Options {
        self
    }
}
