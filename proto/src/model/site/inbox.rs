//! The inbox of one partition: it decides when each received entry is routed, and when
//! the cursor advances.
//!
//! Entries are routed in order. Only the stored cursors and [attempts](super::attempts) outlive a
//! connection, so an inbox needs no replica. The outbox repeats all entries behind the cursor, and
//! their receivers recognise them by their ids.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::entry::{BACKLOG_AGE_MIN, Content};
use super::link::{Cursor, WINDOW_BYTES};
use super::{Partition, SiteId};
use crate::model::rules::{FILTER_WINDOW, FILTER_WINDOW_BYTES};
use crate::store::{Select, Store, StoreError, table};

table! {
    /// The last handled entry of each producer of an inbox.
    pub(super) SITE_INBOX: Document<Vec<Cursor>> = "site-inbox", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of open entries, and the distance of their numbers. It limits the numbers that a
/// delivery tracker keeps.
const OPEN_MAX: u64 = 64;
/// No further entry is routed while the open ones have this size.
const OPEN_BYTES_MAX: usize = 256 * 1024;
/// After this time, later entries may pass an open entry by more than `OPEN_MAX` numbers.
pub const OVERTAKE_AFTER: Duration = Duration::from_millis(250);
/// After this time an entry no longer counts as open, so a slow receiver cannot stop the partition.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(2);
/// The number of producers whose cursors are kept.
const PRODUCERS_MAX: usize = 64;

/// An entry that waits in an inbox.
#[derive(Clone, Debug, PartialEq)]
pub struct Received {
    /// Its id.
    pub cursor: Cursor,
    /// Its content.
    pub content: Content,
    /// Its size.
    pub bytes: usize,
    /// An earlier connection may have carried it.
    pub may_be_repeated: bool,
    /// See [`super::replay`].
    pub is_replay: bool,
    /// Its age at its arrival.
    pub age: Duration,
    /// The time of its arrival.
    pub at: Duration,
}

impl Received {
    /// Its age at that time of the connection.
    pub fn age_at(&self, now: Duration) -> Duration {
        self.age.saturating_add(now.saturating_sub(self.at))
    }

    fn is_notice(&self) -> bool {
        matches!(self.content, Content::Notice { .. })
    }
}

/// The inbox for one connection. All times count from the start of that connection.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The stored cursors, newest last.
    cursors: Vec<Cursor>,
    waiting: VecDeque<Received>,
    waiting_bytes: usize,
    /// The routed entries that are not safe yet, by number: the time of routing and the size. All
    /// have the same producer.
    open: BTreeMap<u64, (Duration, usize)>,
    /// The last routed entry, and whether it is a notice.
    routed: Option<(Cursor, bool)>,
}

/// The owner of the records of the inbox for that site and partition.
pub fn owner(site: SiteId, partition: Partition) -> String {
    format!("inbox-{}-{}.site.invalid", site.0, partition.0)
}

impl Inbox {
    /// The stored inbox. With damaged cursors, the outbox repeats all entries that it has.
    pub fn select(site: SiteId, partition: Partition) -> Select<Self> {
        let stored = SITE_INBOX.get(owner(site, partition));
        stored.map(|cursors| Self {
            cursors: cursors.unwrap_or_default(),
            ..Self::default()
        })
    }

    /// The stored cursors.
    pub fn cursors(&self) -> &[Cursor] {
        &self.cursors
    }

    /// Whether the sender has exceeded its window so far that the connection must not be read.
    pub fn is_full(&self) -> bool {
        self.waiting_bytes > 2 * WINDOW_BYTES || self.open.len() > WINDOW_BYTES / 64
    }

    /// Adds an entry, unless the inbox has had it.
    pub fn receive(&mut self, entry: Received) {
        let newest = self
            .waiting
            .back()
            .map(|last| last.cursor)
            .or(self.routed.map(|(cursor, _)| cursor));
        if !newest
            .iter()
            .chain(&self.cursors)
            .any(|known| known.covers(entry.cursor))
        {
            self.waiting_bytes += entry.bytes;
            self.waiting.push_back(entry);
        }
    }

    /// Whether entries wait to be routed.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The next entry, if it may be routed now. It is open until [`Inbox::settle`].
    /// `asks`: a rule asks a filter.
    pub fn next(&mut self, now: Duration, asks: bool) -> Option<Received> {
        if !self.may_route(self.waiting.front()?, now, asks) {
            return None;
        }
        let entry = self.waiting.pop_front()?;
        debug_assert!(
            self.routed
                .is_none_or(|(last, _)| !last.covers(entry.cursor)),
            "entries are routed once and in order"
        );
        debug_assert!(
            self.open.is_empty()
                || self
                    .routed
                    .is_some_and(|(last, _)| last.producer == entry.cursor.producer),
            "a producer begins after all entries of the previous one are safe"
        );

        self.waiting_bytes -= entry.bytes;
        self.open.insert(entry.cursor.number, (now, entry.bytes));
        self.routed = Some((entry.cursor, entry.is_notice()));
        Some(entry)
    }

    /// The last waiting entry that shares an [attempt](super::attempts) with the one
    /// from [`Inbox::next`].
    pub fn end_of_attempt(&self, first: Cursor) -> Cursor {
        let limit = Cursor {
            number: first.number.saturating_add(OPEN_MAX - 1),
            ..first
        };
        self.waiting
            .iter()
            .map(|entry| entry.cursor)
            .take_while(|it| limit.covers(*it))
            .last()
            .unwrap_or(first)
    }

    /// Whether the next entry waits for a write of the cursor.
    pub fn is_cursor_awaited(&self) -> bool {
        self.waiting
            .front()
            .is_some_and(|entry| self.needs_stored_cursor(entry))
    }

    /// A notice must not be repeated after later stanzas, and a receiver stores the id of
    /// one producer only.
    fn needs_stored_cursor(&self, entry: &Received) -> bool {
        self.routed.is_some_and(|(last, is_notice)| {
            last.producer != entry.cursor.producer || is_notice && !entry.is_notice()
        })
    }

    fn may_route(&self, entry: &Received, now: Duration, asks: bool) -> bool {
        if self.needs_stored_cursor(entry) {
            return self.is_settled();
        }
        if entry.is_notice() {
            return self.open.is_empty();
        }

        // A backlog keeps the small window, by which slow clients pace it.
        let (count_max, bytes_max) = if asks && entry.age_at(now) < BACKLOG_AGE_MIN {
            (FILTER_WINDOW, FILTER_WINDOW_BYTES as usize)
        } else {
            (OPEN_MAX, OPEN_BYTES_MAX)
        };

        let mut count = 0;
        let mut bytes = 0;
        for (number, (since, size)) in self.open.iter().rev() {
            let age = now.saturating_sub(*since);
            if age >= OVERDUE_AFTER {
                break;
            }
            if age < OVERTAKE_AFTER && entry.cursor.number.saturating_sub(*number) >= count_max {
                return false;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        count < count_max && bytes < bytes_max
    }

    /// Everything that the entry of that number has caused is safe.
    pub fn settle(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// The time for which the oldest open stanza or order has been open. A notice
    /// can take any time.
    pub fn open_time(&self, now: Duration) -> Duration {
        let oldest = self
            .open
            .values()
            .next()
            .filter(|_| !matches!(self.routed, Some((_, true))));
        oldest.map_or(Duration::ZERO, |(since, _)| now.saturating_sub(*since))
    }

    /// The position up to which all entries are safe, if it is not stored yet.
    pub fn unstored(&self) -> Option<Cursor> {
        let (last, _) = self.routed?;
        let number = self
            .open
            .keys()
            .next()
            .map_or(Some(last.number), |oldest| oldest.checked_sub(1))?;
        let safe = Cursor { number, ..last };
        (!self.cursors.iter().any(|stored| stored.covers(safe))).then_some(safe)
    }

    /// Whether the stored cursor covers all routed entries.
    pub fn is_settled(&self) -> bool {
        self.open.is_empty() && self.unstored().is_none()
    }

    /// The store has this cursor, so it can be confirmed.
    pub fn stored(&mut self, cursor: Cursor) {
        if let Some(cursors) = advanced(&self.cursors, cursor) {
            self.cursors = cursors;
        }
    }
}

/// Stores a cursor from [`Inbox::unstored`] by compare-and-set. So the late write of an earlier
/// connection moves no cursor back.
///
/// # Errors
/// The store has failed.
pub async fn store_cursor(
    store: &(impl Store + ?Sized),
    owner: &str,
    cursor: Cursor,
) -> Result<(), StoreError> {
    let advance =
        |stored: Option<&Vec<Cursor>>| Ok(advanced(stored.map_or(&[], Vec::as_slice), cursor));
    SITE_INBOX.update(store, owner, advance).await.map(drop)
}

/// The cursors with this one. `None`: they cover it already.
fn advanced(cursors: &[Cursor], cursor: Cursor) -> Option<Vec<Cursor>> {
    if cursors.iter().any(|known| known.covers(cursor)) {
        return None;
    }

    let others = cursors
        .iter()
        .copied()
        .filter(|other| other.producer != cursor.producer);
    let mut cursors: Vec<_> = others.chain([cursor]).collect();
    cursors.drain(..cursors.len().saturating_sub(PRODUCERS_MAX));
    Some(cursors)
}
