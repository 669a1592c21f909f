//! Acknowledged writes of the last seconds. A server that replicates after its answer can lose
//! them in a failover.
//!
//! The server has a *mark* for each writer and slot: the number of the last written batch. On each
//! new connection, a worker compares the marks with the acknowledged batches, and repeats the
//! missing ones. It serves no request before, because a new batch would raise the mark. A missing
//! batch that cannot be repeated counts in [`crate::Storage::losses`]. Changes of access come
//! first, and have [their own order](super::access_log).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use muster_cluster::Slot;
use muster_store::StoreError;
use parking_lot::Mutex;

use super::access_log::{ACCESS_WRITER, AccessChanges, ChangeId};
use super::worker_error::WorkerError;
use super::{Request, RequestBody};
use crate::{Batch, BatchId, Config, Pending, Risk, RiskKind, budget, slots};

muster_metrics::declare! {
    pub Counter muster_storage_missing_writes_total(outcome = ["repeated", "lost"]):
        "Acknowledged writes that the store lacked later, by outcome (repeated, lost). More can be lost than counted.";
}

/// Older writes are not repeated, because other nodes may have changed the data since.
pub(super) const AGE_MAX: Duration = Duration::from_secs(30 * 60);
/// A server keeps a mark for an hour. The absence of a mark above this age shows no loss.
const MARK_AGE_MAX: Duration = Duration::from_secs(55 * 60);
/// The number of removed batches whose ids are kept. A server loses its newest writes first, so
/// these ids reveal a longer loss.
const REMOVED_MAX: usize = 128;
/// The maximum number of marks or batches in one call to the server.
pub(super) const GROUP_MAX: usize = 512;
/// A group of repeated batches ends after this number of bytes.
const GROUP_BYTES: usize = 1024 * 1024;

/// The slot and the writer of a mark.
pub(crate) type MarkKey = (Slot, u64);

/// A new connection to a server. An error ends the connection. The worker limits the time of its
/// calls.
pub(crate) trait Replay: Send {
    /// The numbers of these marks, in the same order. A missing mark has 0.
    fn marks(
        &mut self,
        keys: &[MarkKey],
    ) -> impl Future<Output = Result<Vec<u64>, WorkerError>> + Send;

    /// Executes these writes, in order within each slot. Returns the outcome of each.
    fn repeat(
        &mut self,
        group: &[Request],
    ) -> impl Future<Output = Result<Vec<Result<(), StoreError>>, WorkerError>> + Send;
}

/// The recently acknowledged writes, in order. Workers that write to the same
/// slots must share them.
pub(crate) struct RecentWrites {
    time_max: Duration,
    bytes_max: usize,
    kept: Mutex<Kept>,
    pub(super) access: AccessChanges,
}

#[derive(Default)]
struct Kept {
    batches: VecDeque<(Acknowledgement, Arc<Batch>)>,
    /// The changes of access in these batches.
    changes: BTreeMap<Acknowledgement, Vec<ChangeId>>,
    /// The size of `batches`.
    bytes: usize,
    /// The last [`REMOVED_MAX`] batches that the limits have removed from `batches`.
    removed: VecDeque<Acknowledgement>,
    losses: u64,
    rollback: Option<Instant>,
    /// The server has had a standby for which no write waits. That standby can lag by any time.
    has_asynchronous_standby: bool,
}

/// Says which batch the server has acknowledged, and when.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acknowledgement {
    pub(super) mark: MarkKey,
    pub(super) number: u64,
    pub(super) at: Instant,
    /// A time before the first attempt.
    pub(super) created_at: Instant,
}

impl RecentWrites {
    /// Keeps the writes of this number of connections, within the configured limits.
    pub(crate) fn new(config: &Config, connections: usize) -> Arc<Self> {
        Arc::new(Self {
            time_max: config.recent_writes_time(),
            bytes_max: config.recent_writes_bytes_max.saturating_mul(connections),
            kept: Mutex::default(),
            access: AccessChanges::new(config.recent_writes_bytes_max),
        })
    }

    /// Adds an acknowledged batch. `slot` is its first slot, and `changes` are the numbers that the
    /// server has given it.
    pub(crate) fn push(
        &self,
        slot: Slot,
        batch: Arc<Batch>,
        id: BatchId,
        changes: Vec<ChangeId>,
        at: Instant,
    ) {
        let acknowledgement = Acknowledgement {
            mark: (slot, id.writer),
            number: id.number,
            at,
            created_at: id.created_at,
        };

        if !changes.is_empty() {
            self.access.record(&batch, &changes, at);
            self.kept.lock().changes.insert(acknowledgement, changes);
        }

        let mut kept = self.kept.lock();
        kept.bytes += budget::bytes_of(&batch.writes);
        kept.batches.push_back((acknowledgement, batch));
    }

    /// Reacts to the risks that a worker has found on its server. With an asynchronous standby, the
    /// batches stay for as long as they can be repeated.
    ///
    /// # Errors
    /// The server must not be used.
    pub(crate) fn heed(&self, risks: &[Risk]) -> Result<(), WorkerError> {
        static WARNING: Once = Once::new();
        let find = |kind| risks.iter().find(|risk| risk.kind == kind);

        if let Some(risk) = find(RiskKind::Failover) {
            self.kept.lock().has_asynchronous_standby = true;
            WARNING.call_once(|| {
                tracing::warn!(%risk, "the store has a standby for which no write waits; no node can start until that changes");
            });
        }

        find(RiskKind::Volatile).map_or(Ok(()), |risk| Err(WorkerError::NotDurable(risk.clone())))
    }

    /// How long a batch is kept.
    fn time_max(&self) -> Duration {
        if self.kept.lock().has_asynchronous_standby {
            AGE_MAX
        } else {
            self.time_max
        }
    }

    /// The slots of the batches that are too old at `now`.
    pub(crate) fn expired_slots(&self, now: Instant) -> BTreeSet<Slot> {
        let time_max = self.time_max();
        let kept = self.kept.lock();
        let expired = kept
            .batches
            .iter()
            .take_while(|(it, _)| now.duration_since(it.at) > time_max);
        expired.map(|(it, _)| it.mark.0).collect()
    }

    /// The server has answered at `now`. Removes the batches beyond the limits.
    pub(crate) fn trim(&self, now: Instant) {
        self.access.trim(now);
        let time_max = self.time_max();
        let Kept {
            batches,
            changes,
            bytes,
            removed,
            ..
        } = &mut *self.kept.lock();

        while let Some((acknowledgement, batch)) = batches
            .pop_front_if(|(it, _)| *bytes > self.bytes_max || now.duration_since(it.at) > time_max)
        {
            *bytes -= budget::bytes_of(&batch.writes);
            changes.remove(&acknowledgement);
            if removed.len() == REMOVED_MAX {
                removed.pop_front();
            }
            removed.push_back(acknowledgement);
        }
    }

    /// See [`crate::Storage::take_rollback`].
    pub(crate) fn take_rollback(&self) -> Option<Instant> {
        self.kept.lock().rollback.take()
    }

    /// See [`crate::Storage::losses`].
    pub(crate) fn losses(&self) -> u64 {
        self.kept.lock().losses
    }

    /// Repeats the batches that the server lacks. Several workers may do so at once, because
    /// each keeps the order.
    ///
    /// # Errors
    /// The server has failed. The next call continues the work.
    pub(crate) async fn replay(
        &self,
        server: &mut impl Replay,
        now: Instant,
    ) -> Result<(), WorkerError> {
        // Changes of access come first. They have one order for all nodes.
        let own = self
            .kept
            .lock()
            .changes
            .values()
            .flatten()
            .map(|(slot, _)| *slot)
            .collect();
        let access = self.access.missing(server, &own).await?;
        self.report_loss(access.lost);
        self.note_rollback(access.batches.iter().map(|(it, _)| it.at).min());
        self.repeat(server, access.batches.into()).await?;

        // The lock cannot be held while the server answers, so the rest works on copies.
        let (mut batches, changes, removed) = {
            let kept = self.kept.lock();
            (
                kept.batches.clone(),
                kept.changes.clone(),
                kept.removed.clone(),
            )
        };

        let keys: BTreeSet<_> = batches
            .iter()
            .map(|(it, _)| it)
            .chain(&removed)
            .map(|it| it.mark)
            .collect();
        let keys = Vec::from_iter(keys);
        let mut marks = BTreeMap::new();
        for some in keys.chunks(GROUP_MAX) {
            let numbers = server.marks(some).await?;
            marks.extend(some.iter().copied().zip(numbers));
        }

        let is_missing = |it: &Acknowledgement| match marks.get(&it.mark).copied() {
            None | Some(0) => now.duration_since(it.at) < MARK_AGE_MAX,
            Some(number) => number < it.number,
        };
        if let Some(first) = batches.iter().position(|(it, _)| is_missing(it)) {
            let last_kept = first.checked_sub(1).map(|before| batches[before].0.at);
            self.note_rollback(
                last_kept.or_else(|| batches[first].0.at.checked_sub(self.time_max())),
            );
        }

        batches.retain(|(it, _)| is_missing(it));
        // A missing batch is lost if it is no longer kept, or is too old to repeat.
        let mut lost: BTreeSet<_> = removed.into_iter().filter(is_missing).collect();
        while let Some((old, _)) =
            batches.pop_front_if(|(it, _)| now.duration_since(it.at) > AGE_MAX)
        {
            lost.insert(old);
        }
        self.record_loss(&lost);

        for (it, batch) in &mut batches {
            let ids = changes.get(it).map_or(&[][..], Vec::as_slice);
            if ids.iter().any(|id| self.access.is_contested(id)) {
                // The change is repeated after the other one, which its writer has not seen.
                self.report_loss(1)
            } else {
                *batch = Arc::new(self.access.uncovered(batch, ids, it.created_at))
            }
        }

        self.repeat(server, batches).await
    }

    /// Writes these batches again, in groups. A batch that the server refuses is reported as lost.
    async fn repeat(
        &self,
        server: &mut impl Replay,
        mut batches: VecDeque<(Acknowledgement, Arc<Batch>)>,
    ) -> Result<(), WorkerError> {
        if !batches.is_empty() {
            tracing::warn!(
                writes = batches.len(),
                "the store lacks its last writes, as after a failover; this node repeats them"
            );
        }

        while !batches.is_empty() {
            let (sent, group) = next_group(&mut batches);
            let outcomes = server.repeat(&group).await?;

            let mut lost = BTreeSet::new();
            for (acknowledgement, outcome) in sent.into_iter().zip(outcomes) {
                match outcome {
                    Ok(()) => muster_storage_missing_writes_total("repeated").increment(1),
                    Err(StoreError::Unavailable(reason)) => {
                        return Err(WorkerError::Server(reason));
                    }
                    Err(_) if acknowledgement.mark.1 == ACCESS_WRITER => self.report_loss(1),
                    Err(_) => _ = lost.insert(acknowledgement),
                }
            }
            self.record_loss(&lost);
        }
        Ok(())
    }

    /// Reports these batches and forgets them, so that each is reported once.
    fn record_loss(&self, lost: &BTreeSet<Acknowledgement>) {
        if lost.is_empty() {
            return;
        }

        let writes = {
            let Kept {
                batches,
                changes,
                bytes,
                removed,
                ..
            } = &mut *self.kept.lock();
            let before = batches.len() + removed.len();
            batches.retain(|(it, _)| !lost.contains(it));
            changes.retain(|it, _| !lost.contains(it));
            removed.retain(|it| !lost.contains(it));
            *bytes = batches
                .iter()
                .map(|(_, batch)| budget::bytes_of(&batch.writes))
                .sum();
            before - batches.len() - removed.len()
        };
        self.report_loss(writes as u64);
    }

    fn report_loss(&self, writes: u64) {
        if writes > 0 {
            self.kept.lock().losses += 1;
            muster_storage_missing_writes_total("lost").increment(writes);
            tracing::error!(
                writes,
                "the store has lost acknowledged writes that cannot be repeated"
            );
        }
    }

    /// Keeps the earliest time to which the store may have gone back, for [`Self::take_rollback`].
    fn note_rollback(&self, since: Option<Instant>) {
        let mut kept = self.kept.lock();
        kept.rollback = kept.rollback.into_iter().chain(since).min();
    }
}

/// Takes the first batches, as requests whose answers have no receiver.
fn next_group(
    batches: &mut VecDeque<(Acknowledgement, Arc<Batch>)>,
) -> (Vec<Acknowledgement>, Vec<Request>) {
    let mut sent = Vec::new();
    let mut group = Vec::new();
    let mut bytes = 0;

    while let Some((it, batch)) =
        batches.pop_front_if(|_| group.len() < GROUP_MAX && bytes < GROUP_BYTES)
    {
        bytes += budget::bytes_of(&batch.writes);

        let (slot, writer) = it.mark;
        let (answer, _) = Pending::channel();
        let id = BatchId::new(writer, it.number);
        let other_slots = slots::of_batch(&batch).split_off(1);
        group.push(Request {
            other_slots,
            ..Request::new(RequestBody::Write(batch, Some(id), answer), slot, None)
        });
        sent.push(it);
    }

    (sent, group)
}

#[cfg(test)]
mod tests {
    use muster_store::Write;

    use super::*;
    use crate::contract::{self, document};

    /// A server with one mark.
    struct Server {
        mark: u64,
        outcome: Result<(), StoreError>,
        repeated: Vec<u64>,
    }

    impl Replay for Server {
        async fn marks(&mut self, _: &[MarkKey]) -> Result<Vec<u64>, WorkerError> {
            Ok(vec![self.mark])
        }

        async fn repeat(
            &mut self,
            group: &[Request],
        ) -> Result<Vec<Result<(), StoreError>>, WorkerError> {
            for request in group {
                let RequestBody::Write(_, Some(id), _) = &request.body else {
                    panic!("no write")
                };
                self.repeated.push(id.number);
                self.mark = if self.outcome.is_ok() {
                    id.number
                } else {
                    self.mark
                };
            }
            Ok(vec![self.outcome.clone(); group.len()])
        }
    }

    #[test]
    fn writes_outlast_the_configured_time_beside_an_asynchronous_standby() {
        let recent = RecentWrites::new(&Config::default(), 1);
        let began = Instant::now();
        let later = began + Duration::from_secs(600);
        let batch = Batch::unfenced(vec![Write::Put(document("a@x"), vec![])]);
        let risk = Risk::of_standby("far", RiskKind::Failover, "");
        let mut server = Server {
            mark: 0,
            outcome: Ok(()),
            repeated: vec![],
        };

        assert_eq!(recent.heed(&[risk]), Ok(()));
        recent.push(Slot(7), Arc::new(batch), BatchId::new(1, 1), vec![], began);
        recent.trim(later);
        contract::run(recent.replay(&mut server, later)).unwrap();

        assert_eq!((server.repeated, recent.losses()), (vec![1], 0));
    }

    #[test]
    fn missing_writes_are_repeated_in_order_or_reported_once() {
        let by_time = Config {
            recent_writes_seconds_max: 2,
            ..Config::default()
        };
        let by_bytes = Config {
            recent_writes_bytes_max: 3_000,
            ..Config::default()
        };
        // The stored mark, the minutes of the outage, the answer to writes, the repeated
        // batches, and the losses.
        let cases = [
            (5, 1, Ok(()), vec![], 0),
            (2, 1, Ok(()), vec![3, 4, 5], 0),
            (1, 1, Ok(()), vec![3, 4, 5], 1),
            (4, 1, Err(StoreError::Stale), vec![5], 1),
            (
                4,
                1,
                Err(StoreError::Unavailable(String::new())),
                vec![5, 5],
                0,
            ),
            (4, 99, Ok(()), vec![], 1),
            (0, 99, Ok(()), vec![], 0),
        ];
        for config in [by_time, by_bytes] {
            for (mark, minutes, outcome, repeated, losses) in cases.clone() {
                let recent = RecentWrites::new(&config, 1);
                let began = Instant::now();
                let at = |second| began + Duration::from_secs(second);
                for number in 1..=5 {
                    let batch = Batch::unfenced(vec![Write::Put(document("a@x"), vec![0; 900])]);
                    recent.push(
                        Slot(7),
                        Arc::new(batch),
                        BatchId::new(1, number),
                        vec![],
                        at(number),
                    );
                    recent.trim(at(number));
                }
                let fails = matches!(outcome, Err(StoreError::Unavailable(_)));
                let mut server = Server {
                    mark,
                    outcome,
                    repeated: vec![],
                };
                for _ in 0..2 {
                    assert_eq!(
                        contract::run(recent.replay(&mut server, at(60 * minutes))).is_err(),
                        fails
                    );
                }
                assert_eq!(
                    (server.repeated, recent.losses()),
                    (repeated, losses),
                    "{mark} {minutes}"
                );
                if mark >= 4 {
                    assert_eq!(recent.take_rollback(), (mark == 4).then(|| at(4)));
                }
            }
        }
    }
}
