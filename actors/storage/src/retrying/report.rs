//! Metrics and log lines about outages of the store.

use std::time::Duration;

use muster_store::StoreError;
use tokio::time::Instant;

/// Interval of log lines during an outage.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

muster_metrics::declare! {
    Counter muster_storage_retries_total(): "Attempts to write that the store did not answer; they are repeated.";
    Counter muster_storage_writes_late_total(): "Writes that succeeded after a retry.";
    Counter muster_storage_writes_refused_total(reason = ["full", "time", "stale", "failed"]):
        "Writes refused with a temporary error, by reason (full, time, stale, failed).";
    Gauge muster_storage_queue_bytes() = 0: "Bytes of queries and writes that wait for the store.";
    Gauge muster_storage_queue_oldest_seconds() = 0: "Age of the oldest query or write that waits for the store.";
}

/// The state of an outage.
#[derive(Default)]
pub(super) struct OutageReporter {
    outage: Option<Outage>,
    /// When a refusal because of a full queue was last logged.
    full: Option<Instant>,
}

struct Outage {
    since: Instant,
    reason: String,
    logged_at: Instant,
    late: u64,
    refused: u64,
    /// The last answered write succeeded.
    is_recovering: bool,
}

impl OutageReporter {
    /// Records that a write has failed and waits for a retry.
    pub(super) fn record_retry(&mut self, reason: &str, now: Instant) {
        muster_storage_retries_total().increment(1);
        match &mut self.outage {
            Some(outage) => {
                reason.clone_into(&mut outage.reason);
                outage.is_recovering = false;
            }
            None => {
                tracing::warn!(%reason, "the store does not accept writes; they wait, and everything that needs no store continues");
                let reason = reason.to_owned();
                let outage =
                    Outage { since: now, reason, logged_at: now, late: 0, refused: 0, is_recovering: false };
                self.outage = Some(outage);
            }
        }
    }

    /// Records the final result of a write, perhaps after retries.
    pub(super) fn record_result(&mut self, outcome: &Result<(), StoreError>, repeated: bool) {
        let why = match outcome {
            Ok(()) => {
                let Some(outage) = &mut self.outage else { return };
                outage.is_recovering = true;
                if repeated {
                    muster_storage_writes_late_total().increment(1);
                    outage.late += 1;
                }
                return;
            }
            Err(StoreError::Unavailable(_)) => "time",
            Err(StoreError::Stale) => "stale",
            Err(StoreError::Failed(_) | StoreError::Damaged(_)) => "failed",
        };
        muster_storage_writes_refused_total(why).increment(1);
        self.outage.iter_mut().for_each(|outage| outage.refused += 1);
    }

    /// A request was refused because the queue is full.
    pub(super) fn refused(&mut self, bytes: usize, waiting: usize) {
        muster_storage_writes_refused_total("full").increment(1);
        self.outage.iter_mut().for_each(|outage| outage.refused += 1);
        self.full(bytes, waiting);
    }

    /// Logs from time to time that the queue is full.
    pub(super) fn full(&mut self, bytes: usize, waiting: usize) {
        if self.full.is_none_or(|told| told.elapsed() >= LOG_INTERVAL) {
            self.full = Some(Instant::now());
            tracing::error!(
                bytes,
                waiting,
                "the queue to the store is full (storage.queue_bytes_max); senders are told to wait"
            );
        }
    }

    /// Updates the gauges. Ends the outage when no write waits for a retry.
    #[allow(clippy::cast_precision_loss)] // gauges are floating point
    pub(super) fn tick(&mut self, waiting: usize, bytes: usize, oldest: Duration, backing_off: usize) {
        muster_storage_queue_bytes().set(bytes as f64);
        muster_storage_queue_oldest_seconds().set(oldest.as_secs_f64());
        let Some(outage) = &mut self.outage else { return };
        let seconds = outage.since.elapsed().as_secs();
        if outage.is_recovering && backing_off == 0 {
            let (late, refused) = (outage.late, outage.refused);
            tracing::info!(seconds, late, refused, "the store accepts writes again");
            self.outage = None;
        } else if waiting > 0 && outage.logged_at.elapsed() >= LOG_INTERVAL {
            outage.logged_at = Instant::now();
            let (reason, refused) = (&outage.reason, outage.refused);
            let oldest = oldest.as_secs();
            tracing::warn!(seconds, waiting, bytes, oldest, refused, %reason, "the store still does not accept writes");
        }
    }
}
