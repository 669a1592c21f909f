//! The embedded store: one SQLite file in WAL mode, shared by the processes of one machine.
//!
//! Each process has two threads: a writer with group commit, and a reader, so that a query does
//! not wait for a disk.

mod disk;
mod dispatch;
mod errors;
#[cfg(test)]
mod outages;
mod queries;
mod reader;
mod register;
mod scan;
mod schema;
mod search;
mod statements;
#[cfg(test)]
mod tests;
mod worker;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use muster_cluster::{Epoch, Incarnation, Slot, ViewRegister, priority};
use muster_metrics::Outage;
use muster_store::{Query, Reply, StoreError};
use rusqlite::Connection;
use tokio::sync::oneshot;

use super::budget::{self, Budget, Permit};
use super::config::{Config, Synchronous};
use super::pending::AnswerSender;
use super::{Backend, Batch, BatchId, Pending, StartError, Storage, query_each, slots};
use dispatch::ThreadLoads;
use queries::Queries;
pub(super) use scan::scan;
use worker::Worker;

/// The shortest time from the start of a commit to the start of the next, if only
/// the records of messages wait.
///
/// A commit with `fsync` costs as much CPU time as about ten entries. So a busy node must not
/// commit as often as its disk allows.
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// A batch with this many records of messages does not wait, because a slot has only one
/// batch in progress.
const BACKLOG_WRITES: usize = 16;

/// The embedded store.
pub struct Sqlite {
    shared: Arc<Shared>,
    writer: Worker,
    reader: Worker,
}

/// State that callers and both threads share.
struct Shared {
    budget: Arc<Budget>,
    loads: ThreadLoads,
    reads: Outage,
    writes: Outage,
    closed: AtomicBool,
}

/// A request to a thread.
enum Request {
    /// Queries of one slot.
    Query {
        queries: Queries,
        slot: Slot,
        permit: Permit,
    },
    /// A batch and the slots it touches.
    Write {
        batch: Arc<Batch>,
        batch_id: Option<BatchId>,
        slots: Vec<Slot>,
        answer: AnswerSender<()>,
        permit: Permit,
    },
    /// Reads the view register.
    Load {
        answer: AnswerSender<Option<Vec<u8>>>,
    },
    /// Replaces the view in the register.
    Swap {
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
        answer: AnswerSender<bool>,
    },
    /// Takes the lease key.
    Claim {
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
        answer: AnswerSender<bool>,
    },
    /// Ends the thread after all earlier requests.
    Close { done: oneshot::Sender<()> },
}

impl Request {
    fn is_for_register(&self) -> bool {
        matches!(
            self,
            Self::Load { .. } | Self::Swap { .. } | Self::Claim { .. }
        )
    }

    /// The bytes that the request counts for in a transaction.
    fn bytes(&self) -> usize {
        if let Self::Query { permit, .. } | Self::Write { permit, .. } = self {
            permit.bytes()
        } else {
            0
        }
    }

    /// Whether the request only records a few accepted messages. Their delivery does not
    /// wait for the commit.
    fn can_wait(&self) -> bool {
        let Self::Write { batch, .. } = self else {
            return false;
        };
        (1..BACKLOG_WRITES).contains(&batch.writes.len()) && batch.only_records_messages()
    }
}

impl Sqlite {
    /// Opens the file, brings it to this version's schema, and starts both threads.
    ///
    /// # Errors
    /// The file cannot be used; the error names the fix.
    pub fn open(config: &Config) -> Result<Self, StartError> {
        let interval = match config.synchronous {
            Synchronous::Normal => Duration::ZERO,
            Synchronous::Full => COMMIT_INTERVAL,
        };

        Self::with_connections(
            schema::open(config)?,
            schema::open_to_read(config)?,
            config,
            interval,
        )
    }

    fn with_connections(
        writing: Connection,
        reading: Connection,
        config: &Config,
        commit_interval: Duration,
    ) -> Result<Self, StartError> {
        let shared = Arc::new(Shared {
            budget: Budget::new(config.queue_bytes_max),
            loads: ThreadLoads::default(),
            reads: crate::outage::observer(config),
            writes: crate::outage::observer(config),
            closed: AtomicBool::new(false),
        });

        let known = Arc::clone(&shared);
        let writer = Worker::start("store-write", move |requests| {
            writer::run(&writing, requests, &known, commit_interval)
        })?;

        let known = Arc::clone(&shared);
        let forward = writer.clone();
        let reader = Worker::start("store-read", move |requests| {
            // The reader answers all waiting queries from one snapshot, so it need not run at once.
            priority::lower_priority();
            reader::run(&reading, requests, &forward, &known);
        })?;

        Ok(Self {
            shared,
            writer,
            reader,
        })
    }
}

#[async_trait]
impl Storage for Sqlite {
    fn query(&self, query: Query) -> Pending<Reply> {
        let (answer, pending) = Pending::channel();
        self.send_queries(slots::of_query(&query), Queries::One(query, answer));
        pending
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let Some(slot) = slots::of_queries(&queries) else {
            return query_each(self, queries);
        };

        let (answer, pending) = Pending::channel();
        self.send_queries(slot, Queries::Several(queries, answer));
        pending
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        self.send(None, Arc::new(batch))
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        Arc::new(register::Register::new(self.writer.clone()))
    }

    fn is_reachable(&self) -> bool {
        let Shared {
            reads,
            writes,
            closed,
            ..
        } = &*self.shared;
        !(reads.is_failing() || writes.is_failing() || closed.load(Ordering::Relaxed))
    }

    fn waiting(&self) -> usize {
        self.shared.budget.waiting()
    }

    async fn close(&self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        // The reader ends first, because the requests that it passes on need the writer.
        for worker in [&self.reader, &self.writer] {
            let (done, ended) = oneshot::channel();
            worker.send(Request::Close { done });
            let _ = ended.await;
        }
    }
}

impl Backend for Sqlite {
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()> {
        self.send(Some(batch_id), batch)
    }
}

impl Sqlite {
    /// Passes the queries of one slot to the thread that keeps their order.
    fn send_queries(&self, slot: Slot, queries: Queries) {
        let permit = match self
            .shared
            .admit(queries.all().iter().map(budget::bytes_of_query).sum())
        {
            Ok(permit) => permit,
            Err(error) => return queries.answer(Err(error)),
        };

        let worker = if self.shared.loads.query(slot) {
            &self.reader
        } else {
            &self.writer
        };
        worker.send(Request::Query {
            queries,
            slot,
            permit,
        });
    }

    /// Passes a batch to the writer, or first to the reader if a query of its slots waits there.
    fn send(&self, batch_id: Option<BatchId>, batch: Arc<Batch>) -> Pending<()> {
        let permit = match self.shared.admit(budget::bytes_of(&batch.writes)) {
            Ok(permit) => permit,
            Err(error) => return Pending::ready(Err(error)),
        };

        let (answer, pending) = Pending::channel();
        let slots = slots::of_batch(&batch);
        let worker = if self.shared.loads.write(&slots) {
            &self.reader
        } else {
            &self.writer
        };
        worker.send(Request::Write {
            batch,
            batch_id,
            slots,
            answer,
            permit,
        });
        pending
    }
}

impl Shared {
    fn admit(&self, bytes: usize) -> Result<Permit, StoreError> {
        if self.closed.load(Ordering::SeqCst) {
            return Err(StoreError::Unavailable("it was closed".to_owned()));
        }
        self.budget.reserve(bytes)
    }

    /// Records the result of the last query. Queries succeed while a disk is full.
    fn record_read<T>(&self, outcome: &Result<T, StoreError>) {
        crate::outage::record(&self.reads, outcome);
    }

    /// Records the result of the writer's last transaction.
    fn record_write(&self, outcome: &Result<(), StoreError>) {
        crate::outage::record(&self.writes, outcome);
    }
}
