//! Each name has one home. The faults `site-same-name` and `site-move` record the violations.

use super::Invariant;
use crate::invariants::recorded_violations;

/// The name of the promise.
pub(crate) const ONE_HOME: &str = "one-home";

pub(super) const ONE: Invariant = Invariant {
    name: ONE_HOME,
    description: "of concurrent creations of one name exactly one succeeds, all sites lead to its home, and every move ends",
    source: "docs/sites.md: homes and names",
    check: |history, _| recorded_violations(history, ONE_HOME),
};
