//! Checks for a Citus of the operator. `contract::external` runs them.

use std::cell::Cell;
use std::ops::ControlFlow;

use futures_util::future::{join, join_all};
use muster_store::{Query, Reply, Write};

use super::super::session::PostgresSession;
use super::super::{Server, citus, errors, queries, scan};
use super::open;
use crate::contract::log;
use crate::{Batch, BatchId, Config, Record};

/// Moves one shard to another worker, if there is one.
const MOVE: &str = "SELECT citus_move_shard_placement(shardid, source, target, 'block_writes')
    FROM (SELECT shardid, own.nodeid AS source, other.nodeid AS target
        FROM pg_dist_shard JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node AS own USING (groupid), pg_dist_node AS other
        WHERE logicalrelid = 'slots'::regclass AND other.groupid <> own.groupid AND other.shouldhaveshards
        AND own.noderole = 'primary' AND other.noderole = 'primary' LIMIT 1) AS chosen";
/// Enough logs for all shards.
const LOGS: u64 = 500;

/// Queries and a scan find all writes from before, during and after the move of a shard. Does
/// nothing without Citus.
pub(crate) async fn a_move_loses_no_write(config: &Config) {
    let client = Server::new(config).unwrap().connect().await.unwrap();
    if !citus::is_distributed(&client).await.unwrap() {
        return;
    }
    let store = open(config).await;
    let rounds = Cell::new(0_u64);
    let has_moved = Cell::new(false);
    let reader = open(config).await;
    let write_round = async || {
        rounds.set(rounds.get() + 1);
        let writes = (0..LOGS).map(|n| {
            let number = rounds.get() * LOGS + n;
            let batch = Batch::unfenced(vec![Write::Append(
                log(&format!("{n}@moved")),
                number,
                vec![],
            )]);
            store.write_once(BatchId::new(u64::MAX - 1, number), batch.into())
        });
        join_all(writes).await.into_iter().for_each(Result::unwrap);

        // Another session reads, because a refused write would give this one the new placement.
        let counts = (0..LOGS).map(|n| reader.query(Query::Count(log(&format!("{n}@moved")))));
        for count in join_all(counts).await {
            assert_eq!(count, Ok(Reply::Count(rounds.get())));
        }
    };
    write_round().await;
    let moving = async {
        client.batch_execute(MOVE).await.unwrap();
        has_moved.set(true);
    };
    let writing = async {
        while !has_moved.get() {
            write_round().await;
        }
    };
    join(moving, writing).await;
    write_round().await;
    let mut found = 0;
    let mut count = |record: Record<'_>| {
        found += u64::from(record.owner.ends_with("@moved"));
        ControlFlow::Continue(())
    };
    assert!(scan(config, None, &mut count).await.unwrap().is_continue());
    assert_eq!((found, store.take_rollback()), (rounds.get() * LOGS, None));
}

/// A session reads nothing from a worker that still runs after the coordinator has replaced it.
/// Does nothing without Citus.
///
/// The new address names the same server in another spelling.
pub(crate) async fn a_replaced_worker_answers_no_query(config: &Config) {
    let server = Server::new(config).unwrap();
    let client = server.connect().await.unwrap();
    let mut session = PostgresSession::new(server.connect().await.unwrap())
        .await
        .unwrap();
    let Some(placement) = session.placement.clone() else {
        return;
    };
    let right = "SELECT has_function_privilege('citus_update_node'::regproc, 'EXECUTE')";
    let may_replace: bool = client.query_one(right, &[]).await.unwrap().get(0);
    assert!(
        may_replace,
        "run `GRANT EXECUTE ON FUNCTION citus_update_node TO` this user, as `postgres`"
    );

    let database: String = client
        .query_one("SELECT current_database()::TEXT", &[])
        .await
        .unwrap()
        .get(0);
    session.workers = placement.connect(&server, &database).await.unwrap();

    let query = Query::Count(log("replaced"));
    let worker = placement.shard(crate::slots::slot(query.key())).worker;
    let of_worker = format!("FROM pg_dist_node WHERE groupid = {worker} AND noderole = 'primary'");
    let host: String = client
        .query_one(&format!("SELECT nodename {of_worker}"), &[])
        .await
        .unwrap()
        .get(0);
    let alias = if host.parse::<std::net::Ipv4Addr>().is_ok() {
        format!("::ffff:{host}")
    } else {
        host.to_uppercase()
    };
    let replace = async |host: &str| {
        let update = format!("SELECT citus_update_node(nodeid, '{host}', nodeport) {of_worker}");
        client.batch_execute(&update).await.unwrap();
    };
    queries::read(&session, &[&query]).await.unwrap();

    replace(&alias).await;
    let result = queries::read(&session, &[&query]).await;
    replace(&host).await;

    assert_eq!(
        errors::text(&result.unwrap_err()),
        "another server has replaced a worker"
    );
}
