//! The failed logins of other devices at the same address do not lock out a user.

use super::{Invariant, recorded_violations};

/// The name of the promise.
pub(crate) const NO_LOCKOUT: &str = "no-lockout";

pub(super) const ACCEPTED: Invariant = Invariant {
    name: NO_LOCKOUT,
    description: "without a fault, no node refuses a correct password, although devices at the same address repeat a wrong one",
    source: "docs/security.md: rate limits before login",
    check: |history, _| recorded_violations(history, NO_LOCKOUT),
};
