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
    New,
    /// The batch was written before.
    Duplicate,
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
    for ((batch, batch_id), slots) in batches.iter().zip(&touched) {
        steps.extend(batch_id_statements(session, Sql::Mark, slots, *batch_id));
        steps.extend(batch.fence.map(|fence| {
            session.run(Sql::FencingToken, vec![Value::Slot(fence.slot), Value::Number(signed(fence.epoch))])
        }));
    }
    let mut answers = pipeline(steps).await?.into_iter().skip(1);
    let checks: Vec<_> = batches
        .iter()
        .zip(&touched)
        .map(|((batch, batch_id), slots)| {
            // The first slot decides, because a batch id is recorded in all slots of the batch at once.
            let marks: Vec<_> =
                answers.by_ref().take(if batch_id.is_some() { slots.len() } else { 0 }).collect();
            let is_known = marks.first().is_some_and(Vec::is_empty);
            let holds = batch.fence.is_none() || answers.next().is_some_and(|rows| rows[0].get(0));
            match (is_known, holds) {
                (true, _) => BatchCheck::Duplicate,
                (false, true) => BatchCheck::New,
                (false, false) => BatchCheck::Stale,
            }
        })
        .collect();
    let any_stale = checks.contains(&BatchCheck::Stale);
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (((batch, batch_id), slots), check) in batches.iter().zip(&touched).zip(&checks) {
        match check {
            BatchCheck::New => {
                if any_stale {
                    // A stale batch of the same writer may have rolled the recorded batch id back.
                    steps.extend(batch_id_statements(session, Sql::Mark, slots, *batch_id));
                }
                batch.writes.iter().for_each(|write| statements::apply(session, write, &mut steps));
            }
            // Rolls the recorded batch id back, so that a retry is also refused as stale.
            BatchCheck::Stale => {
                steps.extend(batch_id_statements(session, Sql::Unmark, slots, *batch_id));
            }
            BatchCheck::Duplicate => {}
        }
    }
    steps.push(session.command("COMMIT"));
    pipeline(steps).await?;
    let outcome = |check| if check == BatchCheck::Stale { Err(StoreError::Stale) } else { Ok(()) };
    Ok(checks.into_iter().map(outcome).collect())
}

/// One statement for each slot, or none if the batch has no id.
fn batch_id_statements<'a>(
    session: &'a Session,
    sql: Sql,
    slots: &[u16],
    batch_id: Option<BatchId>,
) -> Vec<Step<'a>> {
    let Some(batch_id) = batch_id else { return Vec::new() };
    let [writer, number] = [batch_id.writer.cast_signed(), signed(batch_id.number)].map(Value::Number);
    slots.iter().map(|slot| session.run(sql, vec![Value::Slot(*slot), writer, number])).collect()
}
