//! The progress of the delivery of stored messages. The [parent module](super) defines the terms.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use muster_backoff::Backoff;

use crate::base::write_queue::QueueState;
use crate::entities::machine::{ClusterTime, Env, SessionId};
use crate::entities::session::{Offline, Resource, Resources};
use crate::entities::sm_queue::SmQueue;
use crate::stanza::Stanza;
use crate::store::Page;

// queue: Reads of offline messages | one for each account | FIFO | {RETRY} | New messages overtake them within {UNREADABLE_TIME_MAX}.

/// The maximum number of messages in one read from the store.
const PAGE_MESSAGES_MAX: usize = 100;
/// The number of messages on the first page, when their size is not known yet.
const FIRST_PAGE_MESSAGES: usize = 8;
/// More messages are read from the store when the client has less than this
/// number of bytes to read.
const AHEAD_BYTES: usize = 256 * 1024;
/// The pauses before a failed query for stored messages is repeated.
const RETRY: Backoff = Backoff::millis(2_000, 8_000);
/// How long new messages wait behind stored messages that cannot be read.
const UNREADABLE_TIME_MAX: Duration = Duration::from_secs(20);

/// The state of a delivery. It is not replicated: another owner determines it again.
#[derive(Clone, Debug, Default)]
pub(in crate::entities::session) struct OfflineDelivery {
    /// A delivery is in progress: newer messages wait behind it.
    is_active: bool,
    /// The next page is taken from `unwritten` at the end of this step.
    reads_unwritten: bool,
    /// The messages that the store has not written yet, with their ids.
    unwritten: VecDeque<(u64, Stanza)>,
    /// The number of writes of a former owner that are being repeated. They can
    /// contain stored messages.
    repeated_writes: usize,
    /// The ids of deleted messages, until no pending query can return them.
    removed: BTreeSet<u64>,
    /// The last query for stored messages has failed. It is repeated at this time.
    retry_at: Option<ClusterTime>,
    /// The time of the first of the failed queries.
    failed_since: ClusterTime,
    /// The delivery waits until a client has read most of its messages.
    paused: Option<Receivers>,
    /// The number of bytes that were sent since all messages were last confirmed.
    bytes: usize,
    /// The mean size of a message on the last page, in bytes.
    message_bytes: usize,
    /// The reports that connections without stream management still owe.
    awaited: Vec<AwaitedReport>,
    /// The id of the message that is being delivered, or 0.
    current_id: u64,
}

/// The clients that get the stored messages.
#[derive(Clone, Debug)]
pub(super) struct Receivers {
    /// The clients that were available when the delivery started.
    pub(super) first: Vec<SessionId>,
    /// Messages up to this id go only to the clients in `first`, and later ones to all readers.
    pub(super) until: u64,
}

/// A report that a connection must send when it has written stored messages.
#[derive(Clone, Debug)]
struct AwaitedReport {
    sid: SessionId,
    /// The id of the last message that the report covers.
    id: u64,
}

/// Messages as the store returns them: the id and the XML of each.
type Messages = Vec<(u64, Vec<u8>)>;

/// Reading pages.
impl OfflineDelivery {
    /// Whether a delivery is in progress, even if it is paused.
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Whether a new message must wait behind stored ones (RFC 6120 §10.1).
    pub(in crate::entities::session) fn has_older_messages(
        &self,
        offline: &Offline,
        env: &Env<'_>,
    ) -> bool {
        // A queue that is not `Normal` means that the store accepts no writes or is far behind.
        let is_delayed = self.is_storing() || env.queue != QueueState::Normal;
        !self.is_overtaken() && (self.is_active || offline.count() > 0 && is_delayed)
    }

    /// Begins or continues the delivery, and returns the page that the caller must read from the
    /// store. `None`: the delivery has ended, is paused, or continues from memory.
    pub(super) fn next_query(
        &mut self,
        receivers: Receivers,
        offline: &Offline,
        resources: &Resources,
    ) -> Option<(Page, Receivers)> {
        self.is_active = offline.count() > 0 && !receivers.first.is_empty();
        if !self.is_active {
            return None;
        }

        let after = offline.last_sent();
        let has_read_most = |sid: &SessionId| {
            let managed = resources.managed(*sid);
            managed.map_or(self.bytes, |(_, managed)| managed.bytes) < AHEAD_BYTES
        };
        let takes_more = receivers.first.iter().any(has_read_most);
        self.reads_unwritten =
            takes_more && self.unwritten_after(after).len() as u64 >= offline.count();
        // The delivery stays active while it is paused. `continue_delivery` continues it after an
        // acknowledgement or a report, and `deliver_unwritten` at the end of this step.
        if !takes_more || self.reads_unwritten {
            self.paused = Some(receivers);
            return None;
        }

        let page = Page {
            after: Some(after),
            limit: self.page_messages(),
            ..Page::default()
        };
        Some((page, receivers))
    }

    /// The page after this id, if [`Self::next_query`] has found all waiting messages in memory.
    pub(super) fn take_unwritten_page(&mut self, after: u64) -> Option<(Messages, Receivers)> {
        if !std::mem::take(&mut self.reads_unwritten) {
            return None;
        }

        let receivers = self.paused.take()?;
        let page = self.unwritten_after(after).take(self.page_messages());
        Some((
            page.map(|(id, message)| (*id, message.to_xml())).collect(),
            receivers,
        ))
    }

    /// Ends a pause, and returns the receivers that are still readers. The delivery ends if
    /// there are none.
    pub(super) fn end_pause(&mut self, resources: &Resources) -> Option<Receivers> {
        let mut receivers = self.paused.take()?;
        receivers
            .first
            .retain(|sid| resources.get(*sid).is_some_and(Resource::wants_messages));
        self.is_active &= !receivers.first.is_empty();
        Some(receivers)
    }

    /// A page has arrived.
    pub(super) fn on_page(&mut self) {
        self.is_active = false;
        self.retry_at = None;
    }

    /// Counts the bytes of a page that is sent to clients.
    pub(super) fn count_sent(&mut self, messages: &[(u64, Vec<u8>)]) {
        let bytes = messages.iter().map(|(_, text)| text.len()).sum::<usize>();
        self.bytes += bytes;
        self.message_bytes = (bytes / messages.len()).max(1);
    }

    /// The id of the stored message that is being delivered, or 0. A client's queue keeps this id,
    /// so that an acknowledgement confirms the stored message.
    pub(in crate::entities::session) fn current_id(&self) -> u64 {
        self.current_id
    }

    /// Sets [`Self::current_id`], and returns its former value.
    pub(in crate::entities::session) fn replace_current_id(&mut self, id: u64) -> u64 {
        std::mem::replace(&mut self.current_id, id)
    }

    /// The number of messages for the next page, so that the page has about [`AHEAD_BYTES`].
    fn page_messages(&self) -> usize {
        match self.message_bytes {
            0 => FIRST_PAGE_MESSAGES,
            bytes => (AHEAD_BYTES / bytes).clamp(1, PAGE_MESSAGES_MAX),
        }
    }
}

/// Failed queries.
impl OfflineDelivery {
    /// A page could not be read. Sets the timer for the next query.
    pub(super) fn on_failure(&mut self, env: &Env<'_>) {
        self.is_active = false;
        if self.retry_at.is_none() {
            self.failed_since = env.now;
        }

        let waited = env.now.since(self.failed_since);
        self.retry_at = Some(env.now.after(RETRY.pause_after(waited, env.random)));
    }

    /// Whether the last query has failed.
    pub(in crate::entities::session) fn has_failed(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Forgets the failure if its timer has begun no new delivery.
    pub(super) fn after_retry(&mut self) {
        if !self.is_active {
            self.retry_at = None;
        }
    }

    /// The time of the next query after a failed one.
    pub(in crate::entities::session) fn timer(&self) -> Option<ClusterTime> {
        self.retry_at.filter(|_| !self.is_active)
    }

    /// Whether the stored messages have been unreadable for so long that new
    /// messages overtake them.
    pub(super) fn is_overtaken(&self) -> bool {
        self.retry_at
            .is_some_and(|at| at >= self.failed_since.after(UNREADABLE_TIME_MAX))
    }
}

/// Writes to the store.
impl OfflineDelivery {
    /// Whether messages may be in the process of being stored.
    pub(super) fn is_storing(&self) -> bool {
        !self.unwritten.is_empty() || self.repeated_writes > 0
    }

    /// Records how many writes of a former owner the entity still repeats.
    pub(in crate::entities::session) fn set_repeated_writes(&mut self, writes: usize) {
        self.repeated_writes = writes;
    }

    /// Keeps a message in memory until it is written, so that it can be delivered during an
    /// outage of the store.
    pub(in crate::entities::session) fn keep_unwritten(&mut self, id: u64, message: Stanza) {
        self.unwritten.push_back((id, message));
    }

    /// The store has written the messages up to this id.
    pub(super) fn on_stored(&mut self, id: u64) {
        while self
            .unwritten
            .pop_front_if(|(other, _)| *other <= id)
            .is_some()
        {}
        if self.unwritten.is_empty() {
            self.unwritten.shrink_to_fit();
        }
    }

    /// The unwritten messages with higher ids.
    fn unwritten_after(&self, id: u64) -> impl ExactSizeIterator<Item = &(u64, Stanza)> {
        self.unwritten
            .range(self.unwritten.partition_point(|(other, _)| *other <= id)..)
    }

    /// Removes and returns the unwritten messages with higher ids.
    pub(super) fn take_unwritten_after(&mut self, id: u64) -> VecDeque<(u64, Stanza)> {
        let kept = self.unwritten.len() - self.unwritten_after(id).len();
        self.unwritten.split_off(kept)
    }

    /// Marks a message as deleted, so that no page delivers it. `false`: it was marked already.
    pub(in crate::entities::session) fn mark_removed(&mut self, id: u64) -> bool {
        self.removed.insert(id)
    }

    pub(super) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Drops the copies in memory of the marked messages.
    pub(in crate::entities::session) fn drop_removed(&mut self) {
        self.unwritten.retain(|(id, _)| !self.removed.contains(id));
    }

    /// Forgets the marks, because no pending query can return their messages.
    pub(in crate::entities::session) fn forget_removed(&mut self) {
        self.removed.clear();
    }
}

/// Confirmations of clients.
impl OfflineDelivery {
    /// A connection without stream management owes a report for the messages up to this id.
    pub(super) fn await_report(&mut self, sid: SessionId, id: u64) {
        self.awaited.retain(|report| report.sid != sid);
        self.awaited.push(AwaitedReport { sid, id });
    }

    /// A connection has written the messages up to this id.
    pub(super) fn on_report(&mut self, sid: SessionId, id: u64) {
        self.awaited
            .retain(|report| report.sid != sid || report.id > id);
    }

    /// Whether a client may still confirm messages.
    pub(super) fn is_awaited(&self, offline: &Offline, resources: &Resources) -> bool {
        let confirmed = offline.confirmed();
        let is_there =
            |report: &AwaitedReport| report.id > confirmed && resources.get(report.sid).is_some();
        let holds = |managed: &SmQueue| managed.queue.iter().any(|it| it.offline_id > confirmed);

        self.awaited.iter().any(is_there) || resources.queues().any(holds)
    }

    /// The clients have confirmed all messages that were sent.
    pub(super) fn on_all_confirmed(&mut self) {
        self.bytes = 0;
    }

    /// The unconfirmed messages wait again, so a paused delivery ends.
    pub(super) fn on_requeued(&mut self) {
        self.bytes = 0;
        self.awaited = Vec::new();
        if self.paused.take().is_some() {
            self.is_active = false;
        }
    }
}
