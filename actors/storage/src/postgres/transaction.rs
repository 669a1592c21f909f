//! Writes several batches in one transaction with two round trips. The first checks batch ids and fencing tokens. The second
//! writes the batches that passed.

use muster_store::StoreError;
use tokio_postgres::Error;

use super::super::{Batch, BatchId, slots};
use super::session::{Session, Step, Value, pipeline};
use super::statements::{self, Sql, signed};

/// The result of checking the id and the fencing token of a batch before its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchCheck {
    /// The batch must be written.
    Due,
    /// The batch was written before.
    Known,
    /// Another node owns the slot.
    Stale,
}

/// Writes the batches. Returns the outcome of each.
///
/// # Errors
/// The transaction failed, and none of them was written. After a lost connection the outcome is unknown.
pub(super) async fn write(
    session: &Session,
    batches: &[(&Batch, Option<BatchId>)],
) -> Result<Vec<Result<(), StoreError>>, Error> {
    let touched: Vec<_> = batches.iter().map(|(batch, _)| slots::of_batch(batch)).collect();
    let mut steps = vec![session.command("BEGIN")];
    for ((batch, mark), slots) in batches.iter().zip(&touched) {
        steps.extend(marked(session, Sql::Mark, slots, *mark));
        steps.extend(batch.fence.map(|fence| {
            session.run(Sql::FencingToken, vec![Value::Slot(fence.slot), Value::Number(signed(fence.epoch))])
        }));
    }
    let mut answers = pipeline(steps).await?.into_iter().skip(1);
    let standings: Vec<_> = batches
        .iter()
        .zip(&touched)
        .map(|((batch, mark), slots)| {
            // The first slot decides, because a batch id is recorded in all slots of the batch at once.
            let marks: Vec<_> = answers.by_ref().take(if mark.is_some() { slots.len() } else { 0 }).collect();
            let is_known = marks.first().is_some_and(Vec::is_empty);
            let holds = batch.fence.is_none() || answers.next().is_some_and(|rows| rows[0].get(0));
            match (is_known, holds) {
                (true, _) => BatchCheck::Known,
                (false, true) => BatchCheck::Due,
                (false, false) => BatchCheck::Stale,
            }
        })
        .collect();
    let any_stale = standings.contains(&BatchCheck::Stale);
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (((batch, mark), slots), standing) in batches.iter().zip(&touched).zip(&standings) {
        match standing {
            BatchCheck::Due => {
                if any_stale {
                    // A stale batch of the same writer may have rolled the recorded batch id back.
                    steps.extend(marked(session, Sql::Mark, slots, *mark));
                }
                batch.writes.iter().for_each(|write| statements::apply(session, write, &mut steps));
            }
            // Rolls the recorded batch id back, so that a retry is also refused as stale.
            BatchCheck::Stale => {
                steps.extend(marked(session, Sql::Unmark, slots, *mark));
            }
            BatchCheck::Known => {}
        }
    }
    steps.push(session.command("COMMIT"));
    pipeline(steps).await?;
    let outcome = |standing| if standing == BatchCheck::Stale { Err(StoreError::Stale) } else { Ok(()) };
    Ok(standings.into_iter().map(outcome).collect())
}

/// One statement for each slot, or none if the batch has no id.
fn marked<'a>(session: &'a Session, sql: Sql, slots: &[u16], mark: Option<BatchId>) -> Vec<Step<'a>> {
    let Some(mark) = mark else { return Vec::new() };
    let [writer, number] = [mark.writer.cast_signed(), signed(mark.number)].map(Value::Number);
    slots.iter().map(|slot| session.run(sql, vec![Value::Slot(*slot), writer, number])).collect()
}
