//! Marks on rare branches, so that a test can prove that it has reached its case. A
//! release has no marks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::thread::LocalKey;

#[doc(hidden)]
pub use muster_metrics::inventory;

/// Counts that this thread has reached a mark: `reached!("name")`, or
/// `reached!("name", if condition)`.
///
/// A release does not evaluate the condition. The random histories of the simulation
/// must reach each mark.
#[macro_export]
macro_rules! reached {
    ($name:literal $(, if $condition:expr)?) => {
        if cfg!(debug_assertions) $(&& $condition)? {
            ::std::thread_local!(static COUNT: ::std::cell::Cell<u64> = const { ::std::cell::Cell::new(0) });
            #[cfg(debug_assertions)]
            $crate::marks::inventory::submit!($crate::marks::Mark($name, &COUNT));
            COUNT.set(COUNT.get() + 1);
        }
    };
}

/// The name of a mark, and its count.
#[doc(hidden)]
pub struct Mark(pub &'static str, pub &'static LocalKey<Cell<u64>>);
inventory::collect!(Mark);

/// Returns all marks of the program. Each has the number of times that this thread has reached it
/// since the last call.
pub fn take_counts() -> BTreeMap<&'static str, u64> {
    inventory::iter::<Mark>()
        .map(|Mark(name, count)| (*name, count.take()))
        .collect()
}
