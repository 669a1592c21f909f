//! A batch that contains several slots, for a store whose slots lie on several servers. The batch is atomic within each slot.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::runtime::Handle;

use super::super::budget::Permit;
use super::super::pending::AnswerSender;
use super::super::{Batch, BatchId, Pending, slots};
use super::{RequestBody, WorkerPool};

type Part = (u16, Batch);

/// Writes the slot of the fence first, and the others if the fence holds. Without a fence all slots are written at once.
pub(super) fn write(
    runtime: &Handle,
    workers: &WorkerPool,
    (batch, batch_id): (&Batch, Option<BatchId>),
    touched: &[u16],
    answer: AnswerSender<()>,
    permit: Permit,
) {
    let fenced = batch.fence.is_some();
    let mut now = split(batch, touched);
    let later = if fenced { now.split_off(1) } else { vec![] };
    // These parts are sent before the task is spawned, so they keep the order of the calls.
    let sent: Vec<_> = now.into_iter().map(|part| send(workers, batch_id, part)).collect();
    let workers = workers.clone();
    runtime.spawn(async move {
        let _permit = permit;
        let mut outcome = join_all(sent).await.into_iter().collect::<Result<Vec<()>, _>>().map(drop);
        if outcome.is_ok() {
            let sent: Vec<_> = later.into_iter().map(|part| send(&workers, batch_id, part)).collect();
            outcome = join_all(sent).await.into_iter().collect::<Result<Vec<()>, _>>().map(drop);
        }
        answer.send(outcome);
    });
}

fn send(workers: &WorkerPool, batch_id: Option<BatchId>, (slot, part): Part) -> Pending<()> {
    let (answer, pending) = Pending::channel();
    workers.of(slot).send(RequestBody::Write(Arc::new(part), batch_id, answer), slot, None);
    pending
}

/// Splits the batch by slots, in the order of `touched`. The slot of the fence comes first.
fn split(batch: &Batch, touched: &[u16]) -> Vec<Part> {
    let mut fence = batch.fence;
    let mut parts: Vec<Part> =
        touched.iter().map(|slot| (*slot, Batch { fence: fence.take(), ..Batch::default() })).collect();
    for write in &batch.writes {
        let slot = slots::slot(write.key());
        let (_, part) = parts.iter_mut().find(|(of, _)| *of == slot).expect("every slot is listed");
        part.writes.push(write.clone());
    }
    parts
}
