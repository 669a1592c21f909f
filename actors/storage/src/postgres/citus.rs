//! Citus distributes the tables by slot. It also places, moves and splits their shards.
//!
//! A group of requests takes one call for each Citus worker. The calls go [directly](super::direct)
//! to the workers. The function names the tables of the shards, because Citus would plan most
//! statements again for each execution. The function first checks that its worker still has these
//! shards. After a refusal, a new session reads the placement again.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use muster_cluster::Slot;
use tokio_postgres::{Client, Error};

use super::super::slots::SLOTS;
use super::connection::{Connection, WorkerConnections};
use super::errors::{self, WORKER_UNAVAILABLE};
use super::server::Server;
use super::sql::{STARTED, exists, run};

/// The fields of each [`Shard`]. For an unreachable worker, the cast fails and quotes the reason.
const SHARDS: &str = "SELECT shard.shardid, groupid,
    (CASE WHEN success THEN '' ELSE '$unavailable' END || result)::BIGINT, tables, names, nodename, nodeport
    FROM pg_dist_shard AS shard JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node USING (groupid)
    JOIN run_command_on_all_nodes($$SELECT $started$$) USING (nodeid)
    JOIN (SELECT shardminvalue, array_agg(relname::TEXT) AS tables, array_agg(shard_name(logicalrelid, shardid)) AS names
        FROM pg_dist_shard JOIN pg_dist_partition USING (logicalrelid) JOIN pg_class ON pg_class.oid = logicalrelid
        WHERE NOT relispartition AND pg_table_is_visible(logicalrelid)
        AND colocationid = (SELECT colocationid FROM pg_dist_partition WHERE logicalrelid = 'slots'::regclass)
        GROUP BY shardminvalue) AS colocated USING (shardminvalue)
    WHERE shard.logicalrelid = 'slots'::regclass";

/// Takes the lock that Citus takes for a write. A move of a shard waits for it. 5 is `ShareLock`.
/// At a higher isolation level, [`CHECK`] would not see a move that ends during the wait.
///
/// A query needs the lock too. The old worker can commit a move later than the new one, which then
/// already takes writes.
pub(super) const LOCK: &str = "PERFORM lock_shard_metadata(5, _shards);
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'set default_transaction_isolation to read committed';
    END IF;";

/// Refuses a call for a shard that has left this worker. Its old tables remain there for a while.
pub(super) const CHECK: &str = "IF cardinality(_shards) <> (SELECT count(*) FROM pg_dist_placement
        WHERE shardid = ANY (_shards) AND groupid + 0 = (SELECT groupid FROM pg_dist_local_group)) THEN
        RAISE connection_exception USING MESSAGE = 'a shard has moved to another worker';
    END IF;";

/// Fails unless the coordinator still has each of `_workers`. See [`Placement::workers`].
pub(super) const CONFIRM_WORKERS: &str = "BEGIN
    IF NOT string_to_array(_workers, chr(10))
        <@ ARRAY(SELECT groupid || ' ' || nodename || ' ' || nodeport FROM pg_dist_node WHERE noderole = 'primary') THEN
        RAISE connection_exception USING MESSAGE = 'another server has replaced a worker';
    END IF; END";

/// The parts of all tables for one range of hashes.
pub(super) struct Shard {
    /// Its id in the table `slots`.
    pub(super) id: i64,
    /// The group id of its worker.
    pub(super) worker: i32,
    /// The start time of its worker. See [`STARTED`].
    pub(super) started: i64,
    /// The host name and the port of its worker.
    address: (String, u16),
    /// The name of its part of each table.
    names: BTreeMap<String, String>,
}

impl Shard {
    /// Connects to the worker of this shard. Fails if the address leads to a server with another
    /// start time, or without the tables.
    async fn connect(&self, server: &Server, database: &str) -> Result<(i32, Connection), String> {
        let (host, port) = &self.address;
        let failed = |error: Error| format!("{host}:{port}: {}", errors::text(&error));
        let client = server
            .connect_to_worker(host, *port, database)
            .await
            .map_err(failed)?;

        let text = format!(
            "SELECT {STARTED} = {} AND to_regclass('slots') IS NOT NULL",
            self.started
        );
        let is_same: bool = run(&client, &text, &[]).await.map_err(failed)?[0].get(0);
        if is_same {
            Ok((self.worker, client))
        } else {
            Err(format!("{host}:{port} is another server"))
        }
    }
}

/// The shards and their workers at one time.
pub(super) struct Placement {
    /// Sorted by id, and not empty.
    shards: Vec<Shard>,
    /// For each slot, an index into `shards`.
    of_slot: Vec<usize>,
}

impl Placement {
    /// Reads the placement. `None`: the tables are not distributed.
    ///
    /// # Errors
    /// Also if a worker with shards cannot be reached.
    pub(super) async fn read(client: &Client) -> Result<Option<Self>, Error> {
        if !is_distributed(client).await? {
            return Ok(None);
        }

        let text = SHARDS
            .replace("$started", STARTED)
            .replace("$unavailable", WORKER_UNAVAILABLE);
        let rows = run(client, &text, &[]).await?;
        let shards = rows.iter().map(|row| {
            let names = row
                .get::<_, Vec<String>>(3)
                .into_iter()
                .zip(row.get::<_, Vec<String>>(4));
            let address = (
                row.get(5),
                u16::try_from(row.get::<_, i32>(6)).unwrap_or_default(),
            );
            Shard {
                id: row.get(0),
                worker: row.get(1),
                started: row.get(2),
                address,
                names: names.collect(),
            }
        });

        let mut shards: Vec<_> = shards.collect();
        shards.sort_by_key(|shard| shard.id);
        let ids: Vec<_> = shards.iter().map(|shard| shard.id).collect();

        let text = format!(
            "SELECT ARRAY(SELECT array_position(ARRAY{ids:?}::BIGINT[], get_shard_id_for_distribution_column('slots', slot)) - 1
            FROM generate_series(0, {SLOTS} - 1) AS slot)"
        );
        // After a split between the two statements, a position is `NULL`, which is an error here.
        let positions: Vec<i32> = run(client, &text, &[]).await?[0].try_get(0)?;

        let of_slot = positions
            .iter()
            .map(|at| at.unsigned_abs() as usize)
            .collect();
        Ok(Some(Self { shards, of_slot }))
    }

    /// The shard that has this slot.
    pub(super) fn shard(&self, slot: Slot) -> &Shard {
        &self.shards[self.of_slot[slot.index()]]
    }

    /// One slot of each worker.
    pub(super) fn sample_slots(&self) -> Vec<Slot> {
        let mut slots = BTreeMap::new();
        for (slot, at) in Slot::all().zip(&self.of_slot) {
            slots.entry(self.shards[*at].worker).or_insert(slot);
        }
        slots.into_values().collect()
    }

    /// One line for each worker, with its group id, host name and port.
    pub(super) fn workers(&self) -> String {
        let describe = |slot: Slot| {
            let Shard {
                worker,
                address: (host, port),
                ..
            } = self.shard(slot);
            format!("{worker} {host} {port}")
        };
        Vec::from_iter(self.sample_slots().into_iter().map(describe)).join("\n")
    }

    /// Connects to the database with this name on each worker.
    ///
    /// # Errors
    /// A worker refuses the node, or its address leads to another server from here.
    pub(super) async fn connect(
        &self,
        server: &Server,
        database: &str,
    ) -> Result<WorkerConnections, String> {
        let attempts = self
            .sample_slots()
            .into_iter()
            .map(|slot| self.shard(slot).connect(server, database));
        Ok(try_join_all(attempts).await?.into_iter().collect())
    }

    /// A number that changes when another server has any of the shards.
    pub(super) fn identity(&self) -> i64 {
        let times: Vec<_> = self
            .shards
            .iter()
            .flat_map(|shard| shard.started.to_be_bytes())
            .collect();
        muster_cluster::hash64(&times).cast_signed()
    }

    /// A statement of PL/pgSQL that runs `code` with the tables of the shard `_shard[i]`. Moves do
    /// not change its text.
    pub(super) fn on_shard(&self, code: &str) -> String {
        binary_search(&self.shards, code)
    }
}

/// Builds nested `IF` statements that find the shard `_shard[i]` among `shards`, which are sorted
/// by id. Each branch has `code` with the table names of its shard.
fn binary_search(shards: &[Shard], code: &str) -> String {
    if let [shard] = shards {
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"_'".contains(it);
        let mut renamed = String::with_capacity(code.len());
        for part in code.split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            renamed.push_str(shard.names.get(word).map_or(word, String::as_str));
            renamed.push_str(&part[word.len()..]);
        }
        return renamed;
    }

    let (low, high) = shards.split_at(shards.len() / 2);
    let id = high[0].id;
    let low = binary_search(low, code);
    let high = binary_search(high, code);
    format!("IF _shard[i] < {id} THEN {low}; ELSE {high}; END IF")
}

/// A statement that distributes new tables if the database has Citus. `definitions` has their
/// `CREATE TABLE` statements.
pub(super) fn distribute(definitions: &str) -> String {
    let tables = definitions
        .split("CREATE TABLE ")
        .skip(1)
        .filter_map(|rest| rest.split(' ').next());
    let tables =
        Vec::from_iter(tables.filter(|table| !["register", "slots"].contains(table))).join(",");
    format!(
        "DO $$ BEGIN IF to_regclass('pg_dist_partition') IS NOT NULL THEN
            SET LOCAL citus.shard_replication_factor = 1;
            SET LOCAL citus.multi_shard_modify_mode = sequential;
            PERFORM create_distributed_table('slots', 'slot', colocate_with := 'none');
            PERFORM create_distributed_table(name, 'slot', colocate_with := 'slots')
                FROM unnest('{{{tables}}}'::TEXT[]::regclass[]) AS name;
        END IF; END $$"
    )
}

/// Whether Citus has distributed the tables. They must exist.
pub(super) async fn is_distributed(client: &Client) -> Result<bool, Error> {
    Ok(newest_placement(client).await?.is_some())
}

/// A number that rises with each move or split of a shard. `None`: the tables are not distributed.
pub(super) async fn newest_placement(client: &Client) -> Result<Option<i64>, Error> {
    if !exists(client, "pg_dist_partition").await? {
        return Ok(None);
    }
    let text = "SELECT max(placementid) FROM pg_dist_placement JOIN pg_dist_shard USING (shardid)
        WHERE logicalrelid = 'slots'::regclass AND shardminvalue IS NOT NULL";
    run(client, text, &[]).await?[0].try_get(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_gets_the_tables_of_its_shard() {
        let shard = |id: i64, worker| Shard {
            id,
            worker,
            started: 1,
            address: (String::new(), 0),
            names: [("slots".to_owned(), format!("slots_{id}"))].into(),
        };
        let mut placement = Placement {
            shards: vec![shard(7, 1), shard(9, 2)],
            of_slot: vec![1, 1, 0],
        };
        assert_eq!(
            placement.on_shard("f(slots, _slots, 'slots')"),
            "IF _shard[i] < 9 THEN f(slots_7, _slots, 'slots'); ELSE f(slots_9, _slots, 'slots'); END IF"
        );
        assert_eq!(placement.sample_slots(), [Slot(2), Slot(0)]);
        let before = placement.identity();
        placement.shards[1].started = 2;
        assert_ne!(placement.identity(), before);
    }
}
