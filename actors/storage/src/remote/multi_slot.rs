//! A batch that contains several slots, for a store whose slots lie on several servers. The batch
//! is atomic within each slot.
//!
//! A writer can pause after the first part, until its slot has another owner. So each further part
//! carries the fencing token too. The slot of that part keeps the highest epoch of each *source*,
//! which is the slot of the token. It refuses a lower one. One epoch for all sources would also
//! refuse the current owners of other slots, while they learn of a new view.
//!
//! A refused part has the effect of a crash between the parts: the batch is not confirmed, and the
//! next owner repeats an accepted write. The epochs never expire. A slot has one for each source
//! that has written to it, so at most 16,383.
//!
//! The unordered parts of several sources reach their slot in any order. So each source counts as
//! a writer of its own there. Otherwise a part would look like the repetition of a later one.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use muster_cluster::{Slot, hash64};
use tokio::runtime::Handle;

use super::super::budget::Permit;
use super::super::condition_tokens::locks_of;
use super::super::pending::AnswerSender;
use super::super::{Batch, BatchId, FencingToken, Pending, slots};
use super::access_log::ACCESS_WRITER;
use super::{RequestBody, WorkerPool};

/// The writes of a batch in one slot.
struct Part {
    slot: Slot,
    batch: Batch,
    id: Option<BatchId>,
}

/// Writes the slot of the fence and those with a condition one after the other. If none is stale,
/// writes all other slots at once.
pub(super) fn write(
    runtime: &Handle,
    workers: &WorkerPool,
    batch: &Batch,
    batch_id: Option<BatchId>,
    touched: &[Slot],
    answer: AnswerSender<()>,
    permit: Permit,
) {
    let mut later = split(batch, batch_id, touched);
    let now = take_next(&mut later);

    // These parts are sent before the task is spawned, so they keep the order of the calls.
    let sent: Vec<_> = now.into_iter().map(|part| send(workers, part)).collect();

    let workers = workers.clone();
    runtime.spawn(async move {
        let _permit = permit;
        let mut outcome = join_all(sent)
            .await
            .into_iter()
            .collect::<Result<Vec<()>, _>>()
            .map(drop);
        while outcome.is_ok() && !later.is_empty() {
            let sent: Vec<_> = take_next(&mut later)
                .into_iter()
                .map(|part| send(&workers, part))
                .collect();
            outcome = join_all(sent)
                .await
                .into_iter()
                .collect::<Result<Vec<()>, _>>()
                .map(drop);
        }

        answer.send(outcome);
    });
}

/// Takes the parts that can be written at once.
fn take_next(parts: &mut Vec<Part>) -> Vec<Part> {
    let has_own_fence = |part: &Batch| part.fence.is_some_and(|fence| fence.source.is_none());

    if parts
        .first()
        .is_some_and(|part| has_own_fence(&part.batch) || !locks_of(&part.batch).is_empty())
    {
        vec![parts.remove(0)]
    } else {
        std::mem::take(parts)
    }
}

fn send(workers: &WorkerPool, Part { slot, batch, id }: Part) -> Pending<()> {
    let (answer, pending) = Pending::channel();
    workers
        .of(slot)
        .send(RequestBody::Write(Arc::new(batch), id, answer), slot, None);
    pending
}

/// Splits the batch by slots, in the order of `touched`. The slot of the fence comes first.
fn split(batch: &Batch, batch_id: Option<BatchId>, touched: &[Slot]) -> Vec<Part> {
    let fence_in = |slot| {
        batch.fence.map(|fence| FencingToken {
            slot,
            source: (slot != fence.slot).then_some(fence.slot),
            ..fence
        })
    };
    let ordered = BTreeSet::from_iter(slots::of_batch(batch));
    let id_in = |slot| match batch_id.zip(batch.fence) {
        Some((id, fence)) if !ordered.contains(&slot) => Some(of_source(id, fence.slot)),
        _ => batch_id,
    };
    let empty_part = |&slot| Part {
        slot,
        batch: Batch {
            fence: fence_in(slot),
            ..Batch::default()
        },
        id: id_in(slot),
    };
    let mut parts = Vec::from_iter(touched.iter().map(empty_part));

    for write in &batch.writes {
        let slot = slots::slot(write.key());
        let part = parts
            .iter_mut()
            .find(|part| part.slot == slot)
            .expect("every slot is listed");
        part.batch.writes.push(write.clone());
    }
    parts
}

/// The id of an unordered part. The numbers rise within its source.
fn of_source(id: BatchId, source: Slot) -> BatchId {
    let name = [&id.writer.to_le_bytes()[..], &source.0.to_le_bytes()].concat();
    BatchId {
        writer: hash64(&name).max(ACCESS_WRITER + 1),
        ..id
    }
}
