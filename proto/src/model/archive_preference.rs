//! The choice of the messages that an account archives.

use serde::{Deserialize, Serialize};

/// The messages that an account archives unless its user chooses otherwise (XEP-0441 §2.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Preference {
    /// All messages.
    #[default]
    Always,
    /// Messages from and to contacts.
    Roster,
    /// No messages.
    Never,
}
