//! Sites and clients learn the truth after each fault. The loads `contacts` and `rooms` compare
//! their clients' knowledge with it.
//!
//! `order-per-room` checks the other half of this promise: the occupants of all
//! sites see one order.

use super::Invariant;
use crate::invariants::recorded_violations;

/// The name of the promise.
pub(crate) const SITES_CONVERGE: &str = "sites-converge";

pub(super) const SOON: Invariant = Invariant {
    name: SITES_CONVERGE,
    description: "within a minute after the backlog is delivered, home registries, presence and occupant lists are right without any action of a client",
    source: "docs/sites.md: cuts",
    check: |history, _| recorded_violations(history, SITES_CONVERGE),
};
