//! The two functions in the database: one runs a list of queries, and the other a list of writes.
//!
//! A list of any length takes one statement and one round trip. PostgreSQL caches the plans within
//! a function, so a connection has no prepared statements or settings, and works behind any pooler.

use std::fmt::Write as _;
use std::sync::Arc;

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use muster_cluster::{Epoch, Slot, hash64};
use muster_store::Key;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Row};

use super::super::{compression, slots};
use super::citus::{self, Placement};
use super::connection::WorkerConnections;
use super::sql::{DURABLE_COMMIT, SCHEMA_LOCK, STARTED, Value, run, signed};

/// One execution of a statement within a function, with its arguments. A statement reads
/// `field` as `_field[i]`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Call<'a> {
    /// The index of the statement in the list of its function.
    pub(super) statement: usize,
    /// The number of following calls that belong to this one. A statement with `$run`
    /// handles them all at once.
    pub(super) joined: usize,
    /// The index of the query, or the first slot of the batch.
    pub(super) request: usize,
    pub(super) slot: Slot,
    /// With Citus: the id of the shard of the slot. [`Function::execute`] sets it.
    pub(super) shard: i64,
    pub(super) owner: &'a str,
    pub(super) collection: &'a str,
    pub(super) field: &'a str,
    pub(super) value: &'a [u8],
    pub(super) expected: &'a [u8],
    pub(super) id: i64,
    pub(super) before: i64,
    pub(super) limit: i64,
    pub(super) tag: Option<u32>,
    pub(super) epoch: Epoch,
    pub(super) writer: Option<u64>,
}

impl<'a> Call<'a> {
    /// A call about this key.
    pub(super) fn of(statement: usize, key: &'a Key) -> Self {
        let owner = &*key.owner;
        let collection = key.collection;
        Self {
            statement,
            slot: slots::slot(key),
            owner,
            collection,
            ..Self::default()
        }
    }

    /// Whether the key is that of an archive of messages.
    pub(super) fn is_archive(&self) -> bool {
        compression::ARCHIVES.contains(&self.collection)
    }
}

/// A parameter of a function: an array with one element for each call.
struct Parameter {
    name: &'static str,
    /// The SQL type of an element.
    element_type: &'static str,
    array_type: Type,
    /// Takes the element from a call.
    element: for<'a> fn(&Call<'a>) -> Value<'a>,
}

/// A function has only those parameters that its text uses.
static PARAMETERS: [Parameter; 16] = [
    Parameter {
        name: "_statement",
        element_type: "INT",
        array_type: Type::INT4_ARRAY,
        element: |call| Value::index(call.statement),
    },
    Parameter {
        name: "_joined",
        element_type: "INT",
        array_type: Type::INT4_ARRAY,
        element: |call| Value::index(call.joined),
    },
    Parameter {
        name: "_request",
        element_type: "INT",
        array_type: Type::INT4_ARRAY,
        element: |call| Value::index(call.request),
    },
    Parameter {
        name: "_slot",
        element_type: "INT",
        array_type: Type::INT4_ARRAY,
        element: |call| Value::Int(Some(call.slot.0.into())),
    },
    Parameter {
        name: "_shard",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(Some(call.shard)),
    },
    Parameter {
        name: "_owner",
        element_type: "BYTEA",
        array_type: Type::BYTEA_ARRAY,
        element: |call| Value::Bytes(call.owner.as_bytes()),
    },
    Parameter {
        name: "_collection",
        element_type: "TEXT",
        array_type: Type::TEXT_ARRAY,
        element: |call| Value::Text(call.collection),
    },
    Parameter {
        name: "_field",
        element_type: "BYTEA",
        array_type: Type::BYTEA_ARRAY,
        element: |call| Value::Bytes(call.field.as_bytes()),
    },
    Parameter {
        name: "_value",
        element_type: "BYTEA",
        array_type: Type::BYTEA_ARRAY,
        element: |call| Value::Bytes(call.value),
    },
    Parameter {
        name: "_expected",
        element_type: "BYTEA",
        array_type: Type::BYTEA_ARRAY,
        element: |call| Value::Bytes(call.expected),
    },
    Parameter {
        name: "_id",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(Some(call.id)),
    },
    Parameter {
        name: "_before",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(Some(call.before)),
    },
    Parameter {
        name: "_limit",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(Some(call.limit)),
    },
    Parameter {
        name: "_tag",
        element_type: "INT",
        array_type: Type::INT4_ARRAY,
        element: |call| Value::Int(call.tag.map(u32::cast_signed)),
    },
    Parameter {
        name: "_epoch",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(Some(signed(call.epoch.0))),
    },
    Parameter {
        name: "_writer",
        element_type: "BIGINT",
        array_type: Type::INT8_ARRAY,
        element: |call| Value::Number(call.writer.map(u64::cast_signed)),
    },
];

/// Each statement follows one index in its order. Its plan is made once and must not depend on the
/// size of the tables then.
const SETTINGS: &str = "SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
    SET enable_bitmapscan = off SET enable_sort = off SET jit = off";

/// `$key` in a statement: the condition for the key of the call.
const KEY: &str = "slot = _slot[i] AND owner = _owner[i] AND collection = _collection[i]";

/// `$log` in a statement about an archive: the table and the condition for its entries.
const ARCHIVE: &str =
    "archives WHERE slot = _slot[i] AND archive = (SELECT number FROM archive_keys WHERE $key)";

/// `$run` in a statement: the indices `k` of the call and the joined ones, without those
/// of skipped batches.
const RUN: &str = "generate_series(i, i + _joined[i]) AS k WHERE _request[k] <> ALL (skipped)";
/// The same for a call without joined ones. Its plan is faster to start.
const RUN_OF_ONE: &str = "(SELECT i AS k) AS one WHERE true";

/// The source of a function.
pub(super) struct Source {
    /// The first part of its name.
    pub(super) name: &'static str,
    /// Its result and its volatility.
    pub(super) returns: &'static str,
    /// Its variables and its loop over `i`. `$statement` stands for the execution of call `i`,
    /// and `$durable` for [`DURABLE_COMMIT`].
    pub(super) body: &'static str,
    /// The text before each statement that does not begin with `DECLARE`.
    pub(super) prefix: &'static str,
    /// The statements. `$log` is the table and the condition for the log of the call. `$archive` is
    /// the same for archives only.
    pub(super) statements: &'static [&'static str],
}

impl Source {
    /// The PL/pgSQL code of the function, with all placeholders replaced. It first checks that the
    /// server is still the one that the connection has found.
    fn body(&self, placement: Option<&Placement>) -> String {
        let is_archive = format!(
            "_collection[i] IN ('{}')",
            compression::ARCHIVES.join("', '")
        );

        let mut cases = "CASE _statement[i]".to_owned();
        for (number, text) in self.statements.iter().enumerate() {
            let is_block = text.starts_with("DECLARE");
            let prefix = if is_block { "" } else { self.prefix };
            let code = format!("{prefix}{};", text.replace("$archive", ARCHIVE));
            let code = branch(&code, "$run", "_joined[i] = 0", [RUN_OF_ONE, RUN]);
            let code = branch(&code, "$log", &is_archive, [ARCHIVE, "entries WHERE $key"])
                .replace("$key", KEY);
            let _ = write!(cases, "\nWHEN {number} THEN {code}");
        }
        cases += "\nEND CASE";

        let body = self.body.replace("$durable", DURABLE_COMMIT);
        let body = match placement {
            None => body.replace("$statement", &cases),
            Some(placement) => {
                // A stable function has one snapshot, which is older than its lock. That snapshot
                // must have the shards too.
                let check = if self.returns.ends_with("STABLE") {
                    citus::CHECK
                } else {
                    ""
                };
                let body = body.replace("$statement", &placement.on_shard(&cases));
                format!("PERFORM {}(_shards); {check} {body}", lock_function().name)
            }
        };

        format!(
            "BEGIN IF {STARTED} <> _started THEN
                RAISE connection_exception USING MESSAGE = 'another server has taken over';
            END IF; {body}; END"
        )
    }
}

/// The servers on which a function exists.
#[derive(Clone, Copy)]
enum Distribution {
    /// The server of the connection.
    Local,
    /// All servers of Citus.
    Everywhere,
    /// All servers of Citus. The coordinator delegates each call to the worker that has
    /// the slot `_route`.
    ByRoute,
}

/// The name and the definition of a function.
struct Definition {
    name: String,
    text: String,
}

impl Definition {
    /// The name gets a hash of the text, so each version of Muster uses its own function.
    fn new(prefix: &str, text: String) -> Self {
        Self {
            name: format!("{prefix}_{:016x}", hash64(text.as_bytes())),
            text,
        }
    }

    /// Creates the function unless it exists.
    async fn create(&self, client: &Client, distribution: Distribution) -> Result<(), Error> {
        let Self { name, text } = self;
        let sql = "SELECT to_regproc($1) IS NOT NULL";
        let exists: bool = run(client, sql, &[Value::Text(name)]).await?[0].get(0);
        if exists {
            return Ok(());
        }

        let distribute = match distribution {
            Distribution::Local => String::new(),
            Distribution::Everywhere => {
                format!("SELECT create_distributed_function('{name}'::regproc::oid)")
            }
            Distribution::ByRoute => {
                format!(
                    "SELECT create_distributed_function('{name}'::regproc::oid, '_route', 'slots')"
                )
            }
        };
        let create =
            format!("SELECT {SCHEMA_LOCK}; CREATE OR REPLACE FUNCTION {name}{text}; {distribute}");
        client.batch_execute(&create).await
    }
}

/// A function that locks shards of Citus, and then checks in a new snapshot that they
/// are on this worker.
fn lock_function() -> Definition {
    let body = format!("BEGIN {} {} END", citus::LOCK, citus::CHECK);
    Definition::new(
        "muster_lock",
        format!("(_shards BIGINT[]) RETURNS VOID LANGUAGE plpgsql {SETTINGS} AS $${body}$$"),
    )
}

/// A function for the coordinator of Citus. It fails if one of these workers has
/// another address now.
fn confirm_function() -> Definition {
    let body = citus::CONFIRM_WORKERS;
    Definition::new(
        "muster_confirm",
        format!("(_workers TEXT) RETURNS VOID LANGUAGE plpgsql AS $${body}$$"),
    )
}

/// The functions that only Citus needs.
pub(super) struct CitusFunctions {
    confirm: String,
    workers: String,
}

impl CitusFunctions {
    /// Creates the functions unless they exist.
    pub(super) async fn create(client: &Client, placement: &Placement) -> Result<Self, Error> {
        let confirm = confirm_function();
        lock_function()
            .create(client, Distribution::Everywhere)
            .await?;
        confirm.create(client, Distribution::Local).await?;
        Ok(Self {
            confirm: format!("SELECT {}($1)", confirm.name),
            workers: placement.workers(),
        })
    }

    /// Fails if the coordinator has replaced a worker of the placement.
    pub(super) async fn confirm_workers(&self, coordinator: &Client) -> Result<(), Error> {
        run(coordinator, &self.confirm, &[Value::Text(&self.workers)])
            .await
            .map(drop)
    }
}

/// Code in which a condition chooses between two replacements of a placeholder.
fn branch(code: &str, placeholder: &str, condition: &str, replacements: [&str; 2]) -> String {
    let [then, otherwise] = replacements.map(|replacement| code.replace(placeholder, replacement));
    if then == otherwise {
        then
    } else {
        format!("IF {condition} THEN {then} ELSE {otherwise} END IF;")
    }
}

/// A function that exists in the database.
pub(super) struct Function {
    name: String,
    placeholders: String,
    started: i64,
    placement: Option<Arc<Placement>>,
    parameters: Vec<&'static Parameter>,
}

impl Function {
    /// Creates the function unless it exists. With Citus, the [`CitusFunctions`] must exist. Its
    /// calls succeed only on the server with this start time, or on the workers of the placement.
    pub(super) async fn create(
        client: &Client,
        source: &Source,
        started: i64,
        placement: Option<Arc<Placement>>,
    ) -> Result<Self, Error> {
        let body = source.body(placement.as_deref());
        let parameters: Vec<_> = PARAMETERS
            .iter()
            .filter(|parameter| body.contains(&format!("{}[", parameter.name)))
            .collect();

        let declared: Vec<_> = parameters
            .iter()
            .map(|parameter| format!("{} {}[]", parameter.name, parameter.element_type))
            .collect();
        let declared = declared.join(", ");
        let returns = source.returns;
        let routing = if placement.is_some() {
            "_route INT, _shards BIGINT[], "
        } else {
            ""
        };

        let text = format!(
            "(_started BIGINT, {routing}{declared}) RETURNS {returns} LANGUAGE plpgsql {SETTINGS} AS $${body}$$"
        );

        let definition = Definition::new(source.name, text);
        let distribution = if placement.is_some() {
            Distribution::ByRoute
        } else {
            Distribution::Local
        };
        definition.create(client, distribution).await?;

        let placeholders: Vec<_> = (1..=parameters.len())
            .map(|number| format!("${number}"))
            .collect();
        Ok(Self {
            name: definition.name,
            placeholders: placeholders.join(", "),
            started,
            placement,
            parameters,
        })
    }

    /// Executes the calls in their order, in one transaction. Returns after its commit.
    ///
    /// With Citus, each worker has a transaction, and the order holds within a shard. Joined
    /// calls must have one shard. The coordinator `client` delegates the calls for workers
    /// that `workers` lacks.
    pub(super) async fn execute(
        &self,
        client: &Client,
        workers: &WorkerConnections,
        calls: &[Call<'_>],
    ) -> Result<Vec<Row>, Error> {
        if calls.is_empty() {
            return Ok(Vec::new());
        }

        let Some(placement) = &self.placement else {
            return self.select(client, self.started.to_string(), calls).await;
        };

        let worker = |call: &Call<'_>| placement.shard(call.slot).worker;
        let mut calls = Vec::from_iter(calls.iter().map(|call| Call {
            shard: placement.shard(call.slot).id,
            ..*call
        }));
        calls.sort_by_key(|call| (worker(call), call.shard));
        let of_workers: Vec<_> = calls.chunk_by(|a, b| worker(a) == worker(b)).collect();

        let mut rows = Vec::new();
        let mut direct = Vec::new();
        for calls in of_workers {
            let slot = calls[0].slot;
            let mut shards = Vec::from_iter(calls.iter().map(|call| call.shard));
            shards.dedup();
            let first = format!(
                "{}, {slot}, ARRAY{shards:?}::BIGINT[]",
                placement.shard(slot).started
            );
            match workers.get(&placement.shard(slot).worker) {
                Some(client) => direct.push(self.select(client, first, calls)),
                None => rows.extend(self.select(client, first, calls).await?),
            }
        }

        for result in join_all(direct).await {
            rows.extend(result?);
        }
        Ok(rows)
    }

    /// Calls the function once. `first` has the arguments before those of the calls.
    async fn select(
        &self,
        client: &Client,
        first: String,
        calls: &[Call<'_>],
    ) -> Result<Vec<Row>, Error> {
        let select = format!(
            "SELECT * FROM {}({first}, {})",
            self.name, self.placeholders
        );
        let arrays = self.parameters.iter().map(|parameter| {
            let elements: Vec<_> = calls.iter().map(parameter.element).collect();
            (elements, parameter.array_type.clone())
        });
        let arrays: Vec<_> = arrays.collect();

        client
            .query_typed_raw(&select, arrays)
            .await?
            .try_collect()
            .await
    }
}

/// Declares the statements of a function: the enum `Sql`, and `STATEMENTS` with their texts.
macro_rules! statements {
    ($($name:ident = $text:expr;)*) => {
        #[derive(Clone, Copy)]
        pub(super) enum Sql { $($name),* }

        const STATEMENTS: &[&str] = &[$($text),*];
    };
}
pub(super) use statements;
