//! The move of an account or a room to another site: its stored progress.
//!
//! The old home performs the steps. Each step can be repeated, so another node
//! continues after a crash.

use serde::{Deserialize, Serialize};

use super::{HomeRecord, HomeState};
use crate::model::topology::SiteId;

/// The steps of a move, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveStep {
    /// The other sites hold new stanzas. The home handles those that they have sent before.
    Draining,
    /// The home holds new stanzas, too, and ends the streams of an account.
    Stopping,
    /// The entity cannot be loaded any more. The occupants of a room are stored.
    Saving,
    /// The data is sent to the new home. The move can be cancelled up to here.
    Copying,
    /// The record names the new home. The old home removes its data.
    Cleaning,
    /// The address stays. The other site removes what it has received.
    Cancelling,
    /// The home delivers the stanzas that it has held. This step is only
    /// reported, and never stored.
    Releasing,
}

/// An unfinished move, at the old home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The new home.
    pub to: SiteId,
    /// The present step.
    pub step: MoveStep,
    /// The new home has confirmed the data up to here.
    #[serde(default)]
    pub position: Position,
    /// Why the last attempt of the step has failed.
    #[serde(default)]
    pub problem: Option<String>,
}

/// A position in the data of an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// The name of the table in progress. A node that does not know it begins with the first table.
    pub table: String,
    /// All tables are copied.
    pub is_end: bool,
    /// The last copied field or id of that table. Empty at its beginning.
    pub after: String,
    /// The number of all copied documents, fields and entries.
    pub rows: u64,
}

/// The copy that a site receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IncomingCopy {
    /// The version of the record during the copy.
    pub version: u64,
    /// No more data of this copy is accepted.
    pub is_complete: bool,
}

impl IncomingCopy {
    /// Whether this is the complete copy of a move that began at this record of the
    /// old home, or later.
    pub fn follows(self, old: HomeRecord) -> bool {
        // A discarded copy has the version of its cancellation.
        self.is_complete
            && (self.version > old.version
                || self.version == old.version && old.state == HomeState::Copying)
    }
}

/// The state of a move, for administrators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The present home.
    pub home: SiteId,
    /// The home after the move. `None`: no move is in progress.
    pub to: Option<SiteId>,
    /// The present step.
    pub step: Option<MoveStep>,
    /// See [`Position::rows`].
    pub rows: u64,
    /// See [`Move::problem`].
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_copy_of_the_last_move_follows_a_record() {
        let follows = |version, is_complete, state| {
            IncomingCopy {
                version,
                is_complete,
            }
            .follows(HomeRecord {
                version: 5,
                home: SiteId(1),
                state,
            })
        };
        assert!(follows(5, true, HomeState::Copying) && follows(7, true, HomeState::Active));
        assert!(!follows(5, false, HomeState::Copying) && !follows(3, true, HomeState::Active));
        assert!(
            !follows(5, true, HomeState::Active),
            "the copy was discarded"
        );
    }
}
