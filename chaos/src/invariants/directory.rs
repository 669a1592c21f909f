//! Logins survive the failure of one server of the directory.

use super::{Invariant, recorded_violations};

/// The name of the promise.
pub(crate) const DIRECTORY_LOGINS: &str = "directory-logins";

pub(super) const LOGINS: Invariant = Invariant {
    name: DIRECTORY_LOGINS,
    description: "every login succeeds while one LDAP server answers, and fails as temporary while none does",
    source: "docs/directory.md: several servers",
    check: |history, _| recorded_violations(history, DIRECTORY_LOGINS),
};
