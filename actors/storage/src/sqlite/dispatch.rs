//! Chooses the thread for a request. Two threads serve requests, but those of one
//! slot keep their order.
//!
//! A query goes to the reader. If a write of its slot waits at the writer, the query follows it
//! there. A write goes to the writer. If a query of its slot waits at the reader, the write queues
//! behind it, and the reader passes it on.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use muster_cluster::Slot;

use super::super::slots::SLOTS;

/// The number of waiting requests of each slot at each thread.
pub(super) struct ThreadLoads {
    reader: Box<[AtomicU32]>,
    writer: Box<[AtomicU32]>,
}

impl Default for ThreadLoads {
    fn default() -> Self {
        let zeros = || (0..SLOTS).map(|_| AtomicU32::new(0)).collect();
        Self {
            reader: zeros(),
            writer: zeros(),
        }
    }
}

impl ThreadLoads {
    /// Counts a query. Returns whether it goes to the reader.
    pub(super) fn query(&self, slot: Slot) -> bool {
        let slot = slot.index();
        let to_reader = self.reader[slot].load(SeqCst) > 0 || self.writer[slot].load(SeqCst) == 0;
        let worker = if to_reader {
            &self.reader
        } else {
            &self.writer
        };

        worker[slot].fetch_add(1, SeqCst);
        to_reader
    }

    /// Counts a batch. Returns whether it goes to the reader first.
    pub(super) fn write(&self, slots: &[Slot]) -> bool {
        let to_reader = slots
            .iter()
            .any(|slot| self.reader[slot.index()].load(SeqCst) > 0);
        let worker = if to_reader {
            &self.reader
        } else {
            &self.writer
        };

        for slot in slots {
            worker[slot.index()].fetch_add(1, SeqCst);
        }
        to_reader
    }

    /// Whether a request of this slot waits at the writer.
    pub(super) fn follows_a_write(&self, slot: Slot) -> bool {
        self.writer[slot.index()].load(SeqCst) > 0
    }

    /// Counts a request that the reader forwards to the writer. It also counts at the reader until
    /// the reader has finished it.
    pub(super) fn forwarded(&self, slots: &[Slot]) {
        for slot in slots {
            self.writer[slot.index()].fetch_add(1, SeqCst);
        }
    }

    /// The reader has finished a request.
    pub(super) fn reader_done(&self, slots: &[Slot]) {
        for slot in slots {
            self.reader[slot.index()].fetch_sub(1, SeqCst);
        }
    }

    /// The writer has answered a request.
    pub(super) fn writer_done(&self, slots: &[Slot]) {
        for slot in slots {
            self.writer[slot.index()].fetch_sub(1, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_after_a_write_follows_it() {
        let workers = ThreadLoads::default();
        assert!(!workers.write(&[Slot(7)]));
        assert!(!workers.query(Slot(7)));
        assert!(workers.query(Slot(8)), "another slot does not wait");
        workers.writer_done(&[Slot(7)]);
        workers.writer_done(&[Slot(7)]);
        assert!(workers.query(Slot(7)));
    }

    #[test]
    fn requests_after_a_query_queue_behind_it() {
        let workers = ThreadLoads::default();
        assert!(workers.query(Slot(7)));
        assert!(workers.write(&[Slot(3), Slot(7)]));
        assert!(workers.query(Slot(7)));
        workers.reader_done(&[Slot(7)]);
        workers.forwarded(&[Slot(3), Slot(7)]);
        workers.reader_done(&[Slot(3), Slot(7)]);
        assert!(
            workers.follows_a_write(Slot(7)),
            "so the reader passes the second question on"
        );
        workers.forwarded(&[Slot(7)]);
        workers.reader_done(&[Slot(7)]);
        assert!(!workers.query(Slot(7)));
    }
}
