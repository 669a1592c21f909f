//! The limits of a link, and the frames on the connection of one partition.
//!
//! The inbox sends a [`Confirmation`] with all its cursors first. The outbox then sends [`Batch`]es
//! from that position on, and the inbox confirms each cursor that it has stored. Empty frames of
//! both kinds are heartbeats.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::time::Timestamp;
pub use crate::model::topology::LinkLimits;

/// The bytes that an outbox sends without a confirmation: about 7,000 chat messages.
pub const WINDOW_BYTES: usize = 4 << 20;
/// An outbox adds no further entry to a batch of this size.
pub const BATCH_BYTES: usize = 256 * 1024;
/// The maximum size of a frame: a full batch and one entry of the largest size.
pub const FRAME_BYTES_MAX: usize = 2 * super::entry::CONTENT_BYTES_MAX;

/// The id of an entry. As a position, it stands for this entry and all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// A random number. An outbox takes a new one whenever it is loaded, because a restored store
    /// has forgotten used numbers.
    pub producer: u64,
    /// The number of the entry. Numbers rise, and can have gaps.
    pub number: u64,
}

impl Cursor {
    /// Whether this position includes that entry.
    pub fn covers(self, entry: Self) -> bool {
        self.producer == entry.producer && self.number >= entry.number
    }
}

/// A frame of an inbox, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Confirmation {
    /// Stored cursors.
    pub cursors: Vec<Cursor>,
}

/// A frame of an outbox: this header as JSON, a line feed, and the bytes of the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Batch {
    /// The producer of all entries.
    pub producer: u64,
    /// The wall clock of the sender. The age of an entry follows from it, so the clocks of two
    /// sites are never compared.
    pub now: Timestamp,
    /// The milliseconds since the sender opened the connection.
    pub elapsed: u64,
    /// An earlier connection may have carried the entries up to this number.
    pub repeated_until: u64,
    /// The receiving site has once confirmed the entries up to this number: see [`super::replay`].
    pub delivered_until: u64,
    /// The number and the length of each entry.
    pub entries: Vec<(u64, usize)>,
}

impl Batch {
    /// The frame with these entries, each with its number.
    pub fn encode(mut self, entries: &[(u64, Vec<u8>)]) -> Vec<u8> {
        self.entries = entries
            .iter()
            .map(|(number, entry)| (*number, entry.len()))
            .collect();
        let mut frame = serde_json::to_vec(&self).unwrap_or_default();
        frame.push(b'\n');
        for (_, entry) in entries.iter() {
            frame.extend_from_slice(entry);
        }
        frame
    }

    /// The header of a frame, and the bytes of each of its entries. `None`: the frame is malformed.
    pub fn decode(frame: &[u8]) -> Option<(Self, Vec<&[u8]>)> {
        let end = memchr::memchr(b'\n', frame)?;
        let batch: Self = serde_json::from_slice(&frame[..end]).ok()?;
        let mut rest = &frame[end + 1..];
        let entries = batch
            .entries
            .iter()
            .map(|(_, length)| rest.split_off(..*length));
        let entries = entries.collect::<Option<_>>()?;
        Some((batch, entries))
    }
}

/// Measures how much longer than usual a batch was on its way, for example in the buffers of a
/// stalled connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransitTime {
    /// The lowest difference between the two ends' times since the connection began, in
    /// microseconds, and the last sender's time.
    fastest: Option<(i128, u64)>,
}

impl TransitTime {
    /// The additional delay of a batch with this [`Batch::elapsed`]. `now` is the receiver's time
    /// since the connection began.
    pub fn excess(&mut self, elapsed: u64, now: Duration) -> Duration {
        let difference = now.as_micros().cast_signed() - i128::from(elapsed) * 1_000;
        // The lowest difference rises by a thousandth of the time, because two clocks can run
        // at different speeds.
        let aged = self
            .fastest
            .map(|(fastest, at)| fastest + i128::from(elapsed.saturating_sub(at)));
        let fastest = aged.map_or(difference, |aged| aged.min(difference));
        self.fastest = Some((fastest, elapsed));
        Duration::from_micros(u64::try_from(difference - fastest).unwrap_or(u64::MAX))
    }
}
