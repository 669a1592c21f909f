//! Metrics and log lines about outages of the store.

use std::time::Duration;

use muster_metrics::Outage;
use muster_store::StoreError;

use crate::outage;

muster_metrics::declare! {
    Counter muster_storage_retries_total(): "Attempts to write that the store did not answer; they are repeated.";
    Counter muster_storage_writes_refused_total(reason = ["full", "time", "stale", "failed"]):
        "Writes refused with a temporary error, by reason (full, time, stale, failed).";
    Gauge muster_storage_queue_bytes() = 0: "Bytes of queries and writes that wait for the store.";
    Gauge muster_storage_queue_oldest_seconds() = 0: "Age of the oldest query or write that waits for the store.";
}

/// The state of an outage.
pub(super) struct OutageReporter {
    pub(super) outage: Outage,
    full_queue: Outage,
    /// The last answered write succeeded.
    is_recovering: bool,
}

impl Default for OutageReporter {
    fn default() -> Self {
        Self {
            outage: Outage::default(),
            full_queue: Outage::of("store queue", ""),
            is_recovering: false,
        }
    }
}

impl OutageReporter {
    /// Records that a write has failed and waits for a retry.
    pub(super) fn record_retry(&mut self, reason: &str) {
        muster_storage_retries_total().increment(1);
        self.is_recovering = false;
        outage::record_failure(&self.outage, reason);
    }

    /// Records the final result of a write, perhaps after retries.
    pub(super) fn record_result(&mut self, outcome: &Result<(), StoreError>) {
        let why = match outcome {
            Ok(()) => {
                self.is_recovering = true;
                return;
            }
            Err(StoreError::Unavailable(_)) => "time",
            Err(StoreError::Stale) => "stale",
            Err(StoreError::Failed(_) | StoreError::Damaged(_)) => "failed",
        };
        muster_storage_writes_refused_total(why).increment(1);
    }

    /// A request was refused because the queue is full.
    pub(super) fn refused(&mut self, bytes: usize, waiting: usize) {
        muster_storage_writes_refused_total("full").increment(1);
        self.full(bytes, waiting);
    }

    /// Logs that the queue is full.
    pub(super) fn full(&mut self, bytes: usize, waiting: usize) {
        if self.full_queue.begins() {
            tracing::error!(
                bytes,
                waiting,
                "the queue to the store is full (storage.queue_bytes_max); senders are told to wait"
            );
        }
    }

    /// Logs that the queue is no longer full.
    pub(super) fn has_room(&self) {
        if let Some(seconds) = self.full_queue.ends() {
            tracing::info!(seconds, "the queue to the store has room again");
        }
    }

    /// Updates the gauges. Ends the outage when no write waits for a retry.
    #[allow(clippy::cast_precision_loss)] // gauges are floating point
    pub(super) fn tick(&self, bytes: usize, oldest: Duration, backing_off: usize) {
        muster_storage_queue_bytes().set(bytes as f64);
        muster_storage_queue_oldest_seconds().set(oldest.as_secs_f64());

        // If all writes have expired, no further one may follow. The connections
        // then report the end.
        if self.outage.is_failing()
            && backing_off == 0
            && (self.is_recovering || self.outage.is_seen_by_others())
        {
            outage::record_success(&self.outage);
        }
    }
}
