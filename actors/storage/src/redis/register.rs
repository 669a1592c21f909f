//! The keys of the view register in Redis. Scripts change them.

use super::super::remote::REGISTER_SLOT as SLOT;

/// The key of the view.
pub(super) fn key(prefix: &str) -> String {
    format!("{prefix}:{{{SLOT}}}:view")
}

/// The key of the lease, in the same slot.
pub(super) fn lease_key(prefix: &str) -> String {
    format!("{prefix}:{{{SLOT}}}:lease")
}
