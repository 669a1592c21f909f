//! When a search for words uses the store's full-text index.
//!
//! The index covers all chats of an archive, and adding an entry to it costs many times as much as
//! reading that entry. So a search first scans, and keeps scanning while it finds enough.

/// A search scans this number of entries for its start, and again for each match.
const ENTRIES_PER_MATCH: usize = 32;
/// The search in one chat starts with this number of entries instead.
const CHAT_ENTRIES: usize = 1_024;
/// The search in one chat stays with the index while one in this number of entries is of that chat.
const CHAT_SHARE: usize = 4;

/// The choice between a scan and the index, for each read of one search.
pub(super) struct Plan {
    /// The number of entries that were read.
    read: usize,
    /// The search scans until it has read this number of entries.
    scan_until: usize,
}

impl Plan {
    /// The plan of a search in one chat, or else in a whole archive.
    pub fn new(is_in_chat: bool) -> Self {
        let scan_until = if is_in_chat {
            CHAT_ENTRIES
        } else {
            ENTRIES_PER_MATCH
        };
        Self {
            read: 0,
            scan_until,
        }
    }

    /// Whether the next read uses the index.
    pub fn uses_index(&self) -> bool {
        self.read >= self.scan_until
    }

    /// Notes the entries of a read: all, those of the searched chats, and the matching ones.
    ///
    /// If the index has returned mostly other chats, the scan doubles its length before the next
    /// attempt. So other chats add only a logarithmic number of reads.
    pub fn record(&mut self, entries: usize, in_chat: usize, matches: usize) {
        if !self.uses_index() {
            self.scan_until += matches * ENTRIES_PER_MATCH;
        } else if in_chat * CHAT_SHARE < entries {
            self.scan_until = 2 * (self.read + entries);
        }
        self.read += entries;
    }
}
