//! The positions in the log of an outbox.

use std::collections::{BTreeSet, VecDeque};

use muster_ids::Slot;
use serde::{Deserialize, Serialize};

use crate::entities::machine::Timestamp;
use crate::model::site::entry::{Header, Totals};
use crate::model::site::link::{Cursor, LinkLimits};

/// A new producer skips this many numbers, so that a late write of the previous owner cannot take
/// the place of a new entry.
pub(super) const PRODUCER_GAP: u64 = 1 << 20;

/// The entries of one producer. They end before the next segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// See [`Cursor::producer`].
    pub producer: u64,
    /// The number of its first entry.
    pub first: u64,
}

/// A confirmed position, and the time for which the link has been up since its confirmation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) number: u64,
    /// The bytes of all entries up to the position.
    pub(super) bytes: u64,
    pub(super) age_millis: u64,
}

/// The positions in a log. The store has them as JSON, without the newest entries
/// and confirmations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Log {
    pub(super) segments: Vec<Segment>,
    /// The number of the last entry.
    pub(super) last: u64,
    /// The totals of all entries.
    pub(super) tail: Totals,
    /// The other site has all entries up to this number.
    pub(super) confirmed: u64,
    /// The highest value of `confirmed`, which falls when the other site is recovered.
    pub(super) delivered: u64,
    /// The entries up to this number have expired.
    pub(super) expired: u64,
    /// The number of unconfirmed entries among them that never expire.
    pub(super) kept: u64,
    /// The totals before the first waiting entry. They can lag by a second.
    pub(super) head: Totals,
    /// The time of the first waiting entry.
    pub(super) head_at: Timestamp,
    /// The confirmed positions that are still in the store, oldest first.
    pub(super) checkpoints: VecDeque<Checkpoint>,
    /// The entries up to this position are removed from the store.
    pub(super) trimmed: Checkpoint,
    /// The slots of the senders whose presence or room traffic was refused or has expired, until
    /// its repair begins.
    pub(super) lost_slots: BTreeSet<Slot>,
}

impl Log {
    /// Builds the positions from the stored document and the newest entries.
    pub(super) fn read(stored: Option<Self>, newest: &[(u64, Vec<u8>)]) -> Self {
        let mut log = stored.unwrap_or_default();
        for (number, entry) in newest {
            if *number > log.last {
                let header = Header::split(entry);
                let after =
                    header.map(|(header, content)| header.before.with(content.len() as u64));
                log.push(
                    *number,
                    header.map_or(log.head_at, |(header, _)| header.at),
                    entry.len() as u64,
                );
                log.tail = after.unwrap_or(log.tail);
            }
        }
        if log.segments.is_empty() && log.last > 0 {
            log.segments.push(Segment {
                producer: 0,
                first: 0,
            });
        }
        log
    }

    /// The waiting entries follow this number.
    pub(super) fn start(&self) -> u64 {
        self.confirmed.max(self.expired)
    }

    pub(super) fn waiting_bytes(&self) -> u64 {
        self.tail.bytes.saturating_sub(self.head.bytes)
    }

    /// Whether the store has confirmed entries.
    pub(super) fn has_replay(&self) -> bool {
        self.trimmed.number < self.confirmed
    }

    pub(super) fn push(&mut self, number: u64, at: Timestamp, bytes: u64) {
        debug_assert!(number > self.last, "no number of an entry is used twice");
        if self.head == self.tail {
            self.head_at = at;
        }
        (self.last, self.tail) = (number, self.tail.with(bytes));
    }

    pub(super) fn confirm(&mut self, number: u64) {
        self.delivered = self.delivered.max(self.confirmed).max(number);
        self.confirmed = number;
        while self
            .checkpoints
            .pop_back_if(|checkpoint| checkpoint.number > number)
            .is_some()
        {}
        if number >= self.expired {
            self.kept = 0;
        }
        if number >= self.last {
            self.head = self.tail;
        }
    }

    /// Ages the confirmed entries. Returns whether the checkpoints must be stored.
    pub(super) fn age(&mut self, millis: u64, limits: &LinkLimits) -> bool {
        for checkpoint in self.checkpoints.iter_mut() {
            checkpoint.age_millis += millis;
        }
        let has_new = self.checkpoints.back().unwrap_or(&self.trimmed).number < self.confirmed;
        if has_new {
            self.checkpoints.push_back(Checkpoint {
                number: self.confirmed,
                bytes: self.head.bytes,
                age_millis: 0,
            });
        }
        let trimmed = self.trimmed.number;
        while let Some(oldest) = self.checkpoints.front().copied() {
            let is_too_large =
                self.head.bytes.saturating_sub(self.trimmed.bytes) > limits.partition_bytes_max();
            if oldest.age_millis / 1_000 < limits.replay_seconds && !is_too_large {
                break;
            }
            self.checkpoints.pop_front();
            self.trim(oldest);
        }
        has_new || trimmed != self.trimmed.number
    }

    /// Forgets the entries up to a position, and their producers except for the last one.
    pub(super) fn trim(&mut self, until: Checkpoint) {
        self.trimmed = until;
        let begun = self
            .segments
            .partition_point(|segment| segment.first <= until.number);
        self.segments.drain(..begun.saturating_sub(1));
    }

    pub(super) fn status(&self, written: u64) -> Status {
        debug_assert!(written <= self.last, "only an appended entry is sent");
        Status {
            segments: self.segments.clone(),
            trimmed: self.trimmed.number,
            confirmed: self.confirmed,
            delivered: self.delivered,
            written,
            last: self.last,
            entries: self.tail.entries.saturating_sub(self.head.entries) + self.kept,
            bytes: self.waiting_bytes(),
            oldest: self.head_at,
            lost_slots: self.lost_slots.iter().copied().collect(),
        }
    }
}

/// The state of an outbox, for its connection and for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The producers of the stored entries, oldest first.
    pub segments: Vec<Segment>,
    /// The entries up to this number are removed.
    pub trimmed: u64,
    /// The other site has the entries up to this number.
    pub confirmed: u64,
    /// The highest value of `confirmed`.
    pub delivered: u64,
    /// The store has the entries up to this number.
    pub written: u64,
    /// The number of the last entry.
    pub last: u64,
    /// The number of waiting entries.
    pub entries: u64,
    /// The bytes of their contents.
    pub bytes: u64,
    /// The time of the oldest, if there are any.
    pub oldest: Timestamp,
    /// The slots of the senders whose presence or room traffic was lost, and needs a repair.
    pub lost_slots: Vec<Slot>,
}

impl Status {
    /// The producer of the entry of that number.
    pub fn producer_of(&self, number: u64) -> u64 {
        self.segments
            .iter()
            .rfind(|segment| segment.first <= number)
            .map_or(0, |segment| segment.producer)
    }

    /// The number up to which an inbox with these cursors has the entries. `None`: it knows none
    /// of their producers.
    ///
    /// An inbox begins a producer only after the earlier ones. After a restore of this site, a
    /// cursor can exceed its segment.
    pub fn position_of(&self, cursors: &[Cursor]) -> Option<u64> {
        let mut end = self.written;
        for segment in self.segments.iter().rev() {
            if let Some(cursor) = cursors
                .iter()
                .find(|cursor| cursor.producer == segment.producer)
            {
                return Some(cursor.number.min(end));
            }
            end = end.min(segment.first.saturating_sub(1));
        }
        None
    }

    /// The waiting entries at this time.
    pub fn backlog(&self, now: Timestamp) -> Backlog {
        let oldest_seconds = if self.entries == 0 {
            0
        } else {
            now.0.saturating_sub(self.oldest.0) / 1_000
        };
        Backlog {
            entries: self.entries,
            bytes: self.bytes,
            oldest_seconds,
        }
    }
}

/// The entries that another site has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Their number.
    pub entries: u64,
    /// The bytes of their contents.
    pub bytes: u64,
    /// The age of the oldest; 0 if there are none.
    pub oldest_seconds: u64,
}

impl std::iter::Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(backlogs: I) -> Self {
        backlogs.fold(Self::default(), |sum, other| Self {
            entries: sum.entries + other.entries,
            bytes: sum.bytes + other.bytes,
            oldest_seconds: sum.oldest_seconds.max(other.oldest_seconds),
        })
    }
}
