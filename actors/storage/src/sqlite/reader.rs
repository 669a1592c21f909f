//! The reader's thread: answers queries from a snapshot, without waiting for the writer.

use std::sync::mpsc::Receiver;

use muster_cluster::Slot;
use rusqlite::Connection;

use super::super::budget::Permit;
use super::{Queries, Request, Shared, Worker, errors, search, statements};

/// The maximum number of requests that are answered from one snapshot.
const GROUP_MAX: usize = 256;

/// Queries that wait for the next snapshot.
struct ReadRequest {
    queries: Queries,
    slot: Slot,
    permit: Permit,
}

/// Serves requests until the thread is told to close or its sender is dropped.
pub(super) fn run(
    connection: &Connection,
    requests: &Receiver<Request>,
    writer: &Worker,
    shared: &Shared,
) {
    let mut group: Vec<ReadRequest> = Vec::new();
    while let Ok(first) = requests.recv() {
        let rest = requests.try_iter().take(GROUP_MAX - 1);
        let mut close = None;

        for request in std::iter::once(first).chain(rest) {
            match request {
                Request::Query {
                    queries,
                    slot,
                    permit,
                } => {
                    if shared.loads.follows_a_write(slot) {
                        forward(
                            Request::Query {
                                queries,
                                slot,
                                permit,
                            },
                            &[slot],
                            writer,
                            shared,
                        );
                    } else if queries
                        .all()
                        .iter()
                        .any(|query| search::is_behind(connection, query).unwrap_or_default())
                    {
                        // Only the writer can extend the index. Earlier queries are answered first.
                        serve(connection, &mut group, shared);
                        forward(
                            Request::Query {
                                queries,
                                slot,
                                permit,
                            },
                            &[slot],
                            writer,
                            shared,
                        );
                    } else {
                        group.push(ReadRequest {
                            queries,
                            slot,
                            permit,
                        });
                    }
                }
                Request::Write {
                    batch,
                    batch_id,
                    slots,
                    answer,
                    permit,
                } => {
                    // Earlier queries must not see this write.
                    serve(connection, &mut group, shared);
                    let touched = slots.clone();
                    forward(
                        Request::Write {
                            batch,
                            batch_id,
                            slots,
                            answer,
                            permit,
                        },
                        &touched,
                        writer,
                        shared,
                    );
                }
                Request::Close { done } => {
                    close = Some(done);
                    break;
                }
                request @ (Request::Load { .. } | Request::Swap { .. } | Request::Claim { .. }) => {
                    writer.send(request);
                }
            }
        }

        serve(connection, &mut group, shared);
        if let Some(done) = close {
            let _ = done.send(());
            return;
        }
    }
}

/// Passes a request to the writer. It counts there before it stops counting at the reader, so no
/// later request of its slots can overtake it.
fn forward(request: Request, slots: &[Slot], writer: &Worker, shared: &Shared) {
    shared.loads.forwarded(slots);
    writer.send(request);
    shared.loads.reader_done(slots);
}

/// Answers the collected queries from one snapshot, and empties `group`.
fn serve(connection: &Connection, group: &mut Vec<ReadRequest>, shared: &Shared) {
    if group.is_empty() {
        return;
    }

    // One snapshot for all queries takes the lock once. Otherwise each query is a
    // transaction of its own.
    let is_single = matches!(
        group[..],
        [ReadRequest {
            queries: Queries::One(..),
            ..
        }]
    );
    let snapshot = !is_single && statements::run(connection, "BEGIN", &[]).is_ok();

    for ReadRequest {
        queries,
        slot,
        permit,
    } in group.drain(..)
    {
        let replies = queries
            .execute(connection)
            .map_err(|error| errors::request_error(&error));
        shared.record_read(&replies);
        drop(permit);
        queries.answer(replies);
        shared.loads.reader_done(&[slot]);
    }

    if snapshot {
        let _ = statements::run(connection, "COMMIT", &[]);
    }
}
