//! Turns batches into calls of [their statements](super::write_sql).
//!
//! All nodes lock rows in the same order, which prevents deadlocks: fencing tokens, batch ids, the
//! counters of changes of access, and then records. The exception is the document of a condition,
//! which is locked after the fencing tokens. If another node replaces it at that moment, the server
//! can abort one transaction, which is then repeated.

use std::collections::BTreeMap;

use muster_cluster::Slot;
use muster_store::{StoreError, Write};
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::super::remote::access_log::{self, ChangeId};
use super::super::{Batch, BatchId, FencingToken, compression, slots};
use super::citus::Placement;
use super::function::Call;
use super::long_fields::is_long;
use super::partitions;
use super::queries;
use super::session::PostgresSession;
use super::sql::signed;
use super::write_sql::Sql;

/// Writes batches that have no slot in common. Returns the outcome of each, with the numbers of its
/// changes of access.
///
/// # Errors
/// The transaction failed, and none of them was written. After a lost connection the outcome is
/// unknown. With Citus, other workers can have written their batches.
pub(super) async fn write(
    session: &PostgresSession,
    batches: &[(&Batch, Option<BatchId>)],
) -> Result<Vec<Result<Vec<ChangeId>, StoreError>>, Error> {
    let calls = match &session.placement {
        None => calls(batches),
        Some(placement) => calls_by_shard(placement, batches),
    };

    let rows = match session
        .write
        .execute(&session.client, &session.workers, &calls)
        .await
    {
        // No partition exists for an id, for example for that of an imported message.
        Err(error) if error.code() == Some(&SqlState::CHECK_VIOLATION) => {
            let appended = calls
                .iter()
                .filter(|call| call.statement == Sql::Archive as usize);
            let ids: Vec<_> = appended.map(|call| call.id).collect();
            partitions::create(session, &ids).await?;
            session
                .write
                .execute(&session.client, &session.workers, &calls)
                .await?
        }
        rows => rows?,
    };

    // The rows by slot: `NULL` for a stale batch, or the number of a change of access.
    let rows =
        BTreeMap::<i32, Option<i64>>::from_iter(rows.iter().map(|row| (row.get(0), row.get(1))));
    let number = |slot: Slot| Some((slot, (*rows.get(&slot.0.into())?)?.unsigned_abs()));

    let mut outcomes = Vec::with_capacity(batches.len());
    for (batch, id) in batches {
        let of_condition = batch.conditions().next().map(|(key, _)| slots::slot(key));
        let first_slot = batch.fence.map(|fence| fence.slot).or(of_condition);
        if first_slot.is_some_and(|slot| rows.get(&slot.0.into()) == Some(&None)) {
            outcomes.push(Err(StoreError::Stale));
            continue;
        }

        let slots = access_log::numbered_slots(batch, *id);
        let mut changes = Vec::from_iter(slots.iter().copied().filter_map(number));
        // An earlier attempt has written the batch.
        if let Some(id) = id.filter(|_| changes.len() < slots.len()) {
            let keys = Vec::from_iter(
                slots
                    .iter()
                    .map(|slot| (*slot, access_log::receipt_writer(id))),
            );
            let numbers = queries::marks(session, &keys).await?;
            changes = slots
                .into_iter()
                .zip(numbers)
                .filter(|(_, number)| *number > 0)
                .collect();
        }
        outcomes.push(Ok(changes));
    }

    Ok(outcomes)
}

/// The calls for each shard in turn. With Citus, a batch has one slot.
fn calls_by_shard<'a>(
    placement: &Placement,
    batches: &[(&'a Batch, Option<BatchId>)],
) -> Vec<Call<'a>> {
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    for batch in batches {
        let (writes, _) = batch;
        let shard = slots::of_batch(writes)
            .first()
            .map(|slot| placement.shard(*slot).id);
        shards.entry(shard).or_default().push(*batch);
    }
    shards.values().flat_map(|batches| calls(batches)).collect()
}

/// The calls for these batches, in the order of their locks.
fn calls<'a>(batches: &[(&'a Batch, Option<BatchId>)]) -> Vec<Call<'a>> {
    let mut calls = Vec::new();
    let mut records = Vec::new();
    for (batch, batch_id) in batches {
        let slots = slots::of_batch(batch);
        let Some(request) = slots.first().copied().map(Slot::index) else {
            continue;
        };

        let writer = batch_id.map(|id| id.writer);
        let id = batch_id.map_or(0, |id| signed(id.number));
        let check = |sql: Sql, slot| Call {
            statement: sql as usize,
            request,
            slot,
            writer,
            id,
            ..Call::default()
        };

        if let Some(FencingToken {
            slot,
            epoch,
            source,
        }) = batch.fence
        {
            let sql = if source.is_some() {
                Sql::PartFence
            } else {
                Sql::Fence
            };
            let tag = source.map(|source| source.0.into());
            calls.push(Call {
                epoch,
                tag,
                ..check(sql, slot)
            });
        }

        calls.extend(
            slots
                .iter()
                .filter(|_| batch_id.is_some())
                .map(|slot| check(Sql::Mark, *slot)),
        );

        let numbered = access_log::numbered_slots(batch, *batch_id);
        let number = |slot| Call {
            writer: batch_id.map(access_log::receipt_writer),
            ..check(Sql::Number, slot)
        };
        calls.extend(numbered.into_iter().map(number));

        for write in &batch.writes {
            if write.is_condition() {
                calls.push(Call {
                    request,
                    writer,
                    id,
                    ..call(write)
                })
            } else {
                records.push(Call {
                    request,
                    ..call(write)
                })
            }
        }
    }

    calls.sort_unstable_by_key(|call| (call.statement, call.slot));
    // Both sorts are stable, so the writes to one row keep their order. No write passes a
    // removal of several rows.
    records.sort_by_key(key);
    let is_of_one_row =
        |call: &Call<'_>| ![Sql::Trim as usize, Sql::Remove as usize].contains(&call.statement);
    for rows in
        records.chunk_by_mut(|a, b| key(a) == key(b) && is_of_one_row(a) && is_of_one_row(b))
    {
        rows.sort_by_key(|call| (call.field, call.id));
    }

    calls.append(&mut records);
    for run in calls.chunk_by_mut(can_join) {
        run[0].joined = run.len() - 1;
    }
    calls
}

/// The order of keys. It keeps the writes to one table together.
fn key<'a>(call: &Call<'a>) -> (bool, &'a str, Slot, &'a str) {
    (call.is_archive(), call.collection, call.slot, call.owner)
}

/// Whether one execution can handle both calls. An `INSERT` must not change a row twice.
fn can_join(a: &Call<'_>, b: &Call<'_>) -> bool {
    a.statement == b.statement
        && [
            Sql::Fence,
            Sql::Mark,
            Sql::Number,
            Sql::Append,
            Sql::Archive,
            Sql::SetField,
            Sql::Put,
        ]
        .iter()
        .any(|sql| *sql as usize == a.statement)
        && (key(a), a.field, a.id) != (key(b), b.field, b.id)
}

/// The call that performs a write.
fn call(write: &Write) -> Call<'_> {
    let call = |sql: Sql| Call::of(sql as usize, write.key());
    match write {
        Write::Put(_, value) => Call {
            value,
            ..call(Sql::Put)
        },
        Write::Swap(swap) => match &swap.expected {
            None => Call {
                value: &swap.value,
                ..call(Sql::PutIfAbsent)
            },
            Some(expected) => Call {
                value: &swap.value,
                expected,
                ..call(Sql::PutIfEqual)
            },
        },
        Write::SetField(key, field, value) if is_long(key, field) => Call {
            field,
            value,
            ..call(Sql::SetLongField)
        },
        Write::RemoveField(key, field) if is_long(key, field) => Call {
            field,
            ..call(Sql::RemoveLongField)
        },
        Write::SetField(_, field, value) => Call {
            field,
            value,
            ..call(Sql::SetField)
        },
        Write::RemoveField(_, field) => Call {
            field,
            ..call(Sql::RemoveField)
        },
        Write::Append(key, id, value) => {
            let sql = if compression::ARCHIVES.contains(&key.collection) {
                Sql::Archive
            } else {
                Sql::Append
            };
            Call {
                id: signed(*id),
                value,
                tag: compression::tag(key, value),
                ..call(sql)
            }
        }
        Write::Trim(_, id) => Call {
            id: signed(*id),
            ..call(Sql::Trim)
        },
        Write::RemoveEntry(_, id) => Call {
            id: signed(*id),
            ..call(Sql::RemoveEntry)
        },
        Write::Remove(_) => call(Sql::Remove),
        Write::Require(_, value) => Call {
            value,
            ..call(Sql::Require)
        },
    }
}
