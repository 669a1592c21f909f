//! The result of the last pass, for administrators. It is kept in memory, because an unchanged
//! directory must cause no writes.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The skipped entries that a report names. Further ones are only counted.
const SKIPPED_MAX: usize = 100;

/// The state of the synchronisation of one domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = SyncReport)]
pub struct Report {
    /// The end of the last pass, in seconds since 1970.
    pub last_pass: Option<u64>,
    /// The end of the last pass without an error.
    pub last_success: Option<u64>,
    /// The server that the last pass has read.
    pub server: Option<String>,
    /// Why the last pass has failed.
    pub error: Option<String>,
    /// Whether the last pass has left work for the next one, which follows at once.
    pub is_behind: bool,
    /// The users who have access.
    pub users: usize,
    /// The accounts of users whom the directory has disabled.
    pub disabled: usize,
    /// The accounts of users who are no longer in the directory.
    pub removed: usize,
    /// The groups.
    pub groups: usize,
    /// The mass removal that waits for an administrator.
    pub hold: Option<Hold>,
    /// The number of entries that were skipped in whole or in part.
    pub skipped_count: usize,
    /// The first 100 of them.
    pub skipped: Vec<Skipped>,
    /// Subtrees on other servers, which were not searched.
    pub referrals: Vec<String>,
}

/// An entry that was skipped in whole or in part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = SkippedEntry)]
pub struct Skipped {
    /// Its distinguished name, or the address of its account.
    pub entry: String,
    /// The reason.
    pub reason: String,
}

/// A mass removal that waits for an administrator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = MassRemoval)]
pub struct Hold {
    /// A confirmation names this number. It changes when the removal grows.
    pub id: u32,
    /// Its start, in seconds since 1970.
    pub since: u64,
    /// The number of users who would lose their accounts.
    pub users: usize,
    /// The number of users who would leave a group.
    pub members: usize,
    /// Some of those accounts and groups.
    pub examples: Vec<String>,
}

impl Report {
    pub(crate) fn skip(&mut self, entry: impl Display, reason: impl Display) {
        self.skipped_count += 1;
        if self.skipped.len() < SKIPPED_MAX {
            self.skipped.push(Skipped {
                entry: entry.to_string(),
                reason: reason.to_string(),
            });
        }
    }
}

impl Display for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let users = |count| {
            if count == 1 {
                "1 user".to_owned()
            } else {
                format!("{count} users")
            }
        };
        let parts = [
            (self.users, "would lose access"),
            (self.members, "would leave groups"),
        ];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts: Vec<_> = parts
            .map(|(count, loss)| format!("{} {loss}", users(*count)))
            .collect();
        f.write_str(&parts.join(", and "))
    }
}
