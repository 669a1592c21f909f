//! The open queries and writes of a room, and the requests that wait for them (`persist.rs`).

use std::collections::VecDeque;

use super::missed_messages::ArchiveCopy;
use crate::entities::machine::Suspension;
use crate::stanza::Stanza;

/// The number of requests that can wait for the store at a time. Further requests are refused with
/// a request to try again later.
const WAITING_MAX: usize = 64;

/// Pending requests to the store. They are not part of the state and end with the process.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingStoreRequests {
    /// The number of open queries and writes.
    pending: usize,
    busy: bool,
    waiting: VecDeque<(Stanza, Suspension)>,
    /// Subject or invitations changed after the document was written.
    stale: bool,
    /// The document is being written with a newer subject or newer invitations.
    refreshing: bool,
    /// A check of the archive's limits is in progress.
    checking: bool,
    /// The present change is a destruction that copies the archive.
    pub(super) copy: Option<Box<ArchiveCopy>>,
}

impl PendingStoreRequests {
    pub(super) fn is_done(&self) -> bool {
        self.pending == 0 && self.waiting.is_empty()
    }

    /// Whether a change of configuration or affiliations waits for the store. The next change waits
    /// too, so that it is checked against the result.
    pub(super) fn is_busy(&self) -> bool {
        self.busy
    }

    /// Forgets the pending requests before a new owner node repeats them. Its replica can be a
    /// clone of a room that waited for the store, and those answers never arrive here.
    pub(super) fn forget_requests(&mut self) {
        self.pending = 0;
        self.busy = false;
        self.refreshing = false;
        self.copy = None;
        self.waiting.clear();
    }

    /// Counts a query or a write that does not block later changes.
    pub(super) fn begin(&mut self) {
        self.pending += 1;
    }

    pub(super) fn end(&mut self) {
        self.pending = self.pending.saturating_sub(1);
    }

    /// Counts a query or a write for which later changes wait.
    pub(super) fn begin_change(&mut self) {
        debug_assert!(!self.busy, "a change begins only after the previous one");
        self.busy = true;
        self.begin();
    }

    pub(super) fn end_change(&mut self) {
        self.end();
        self.busy = false;
    }

    /// Whether one more request can wait. Strangers can fill only half of the queue.
    pub(super) fn has_space(&self, is_stranger: bool) -> bool {
        let waiting_max = if is_stranger {
            WAITING_MAX / 2
        } else {
            WAITING_MAX
        };
        self.waiting.len() < waiting_max
    }

    pub(super) fn defer(&mut self, request: Stanza, suspension: Suspension) {
        self.waiting.push_back((request, suspension));
    }

    /// Takes the oldest waiting request, unless the room is busy.
    pub(super) fn next_deferred(&mut self) -> Option<(Stanza, Suspension)> {
        if self.busy {
            return None;
        }

        // The destruction has ended, or has failed.
        self.copy = None;
        self.waiting.pop_front()
    }

    /// Sets whether the stored document lacks the newest subject or invitations.
    pub(super) fn set_stale(&mut self, is_stale: bool) {
        self.stale = is_stale;
    }

    /// Lets the next write of the document begin before the present one has ended.
    pub(super) fn overtake_refresh(&mut self) {
        self.refreshing = false;
    }

    /// Counts a write of the stale document, and returns `true`. Returns `false` if the document is
    /// current, or if another write is in progress.
    pub(super) fn begin_refresh(&mut self) -> bool {
        if !self.stale || self.busy || self.refreshing {
            return false;
        }

        self.stale = false;
        self.refreshing = true;
        self.begin();
        true
    }

    pub(super) fn end_refresh(&mut self) {
        self.end();
        self.refreshing = false;
    }

    /// Whether a check of the archive's limits is in progress.
    pub(super) fn is_checking_archive(&mut self) -> &mut bool {
        &mut self.checking
    }
}
