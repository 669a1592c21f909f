//! The names of the tables whose values the back ends interpret.

use super::Collection;

/// The messages of accounts.
pub const ARCHIVE: Collection = "archive";
/// The messages of rooms.
pub const HISTORY: Collection = "history";
/// The locks of operations, and the marker of a restore.
pub const LOCK: Collection = "lock";
