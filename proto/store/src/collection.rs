//! The names of the few tables that back ends store in a special way.

use super::Collection;

/// The messages of accounts.
pub const ARCHIVE: Collection = "archive";
/// The messages of rooms.
pub const HISTORY: Collection = "history";
/// The locks of operations, and the marker of a restore.
pub const LOCK: Collection = "lock";
/// The tables in the store for archives: messages, their sizes, and their ids at other servers and sites.
pub const WITH_ARCHIVES: [Collection; 5] = [ARCHIVE, HISTORY, "archive-size", "archive-ids", "site-archived"];
/// The maps from which nodes derive counts and search indexes.
pub const LISTS: [Collection; 5] = ["accounts", "disabled", "directory", "rooms", "room-occupants"];
/// The maps that grow with a domain and that requests read in pages. A store must find a page without reading all names.
pub const PAGED: [Collection; 8] =
    ["accounts", "disabled", "waiting", "directory", "rooms", "pubsub-nodes", "list-terms", "list-entries"];
