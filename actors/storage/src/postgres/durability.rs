//! Finds the [risks](crate::durability) of a primary, and makes commits durable where a node can.
//!
//! If the primary waits for no standby, a node waits for the [listed ones](super::listed_standbys).
//! The table `register` names each listed standby that a node has seen in that state. So all nodes
//! keep waiting while it is down, also after their restart. A row applies only to its timeline,
//! which a promotion ends, and only to nodes that list its host.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use muster_cluster::critical;
use muster_metrics::Outage;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::{Client, Error, Row};

use super::super::remote::queue::LATE;
use super::super::remote::recent_writes::RecentWrites;
use super::super::remote::worker::PROBE_TIME;
use super::super::remote::worker_error::WorkerError;
use super::super::{Config, Risk, RiskKind, StartError};
use super::errors::{self, RetryAction};
use super::listed_standbys::ListedStandbys;
use super::refusal;
use super::server::Server;
use super::sql::{DURABLE_COMMIT, Value, exists, run};

/// Whether the server flushes its log, whether a commit waits for a standby, and the names of the
/// standbys for which it does not wait. A role without `pg_monitor` sees no states, so the settings
/// decide then. A replication slot stands for a standby that is not connected.
const STATE: &str = "SELECT current_setting('fsync')::BOOL AS flushes, waits, ARRAY( \
        SELECT application_name FROM pg_stat_replication WHERE (NOT waits OR sync_state = 'async') \
            AND application_name NOT IN ('pg_basebackup', 'pg_receivewal') \
            AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical') \
        UNION SELECT slot_name::text FROM pg_replication_slots WHERE NOT waits AND slot_type = 'physical' AND NOT active ORDER BY 1) AS names \
    FROM (SELECT current_setting('synchronous_standby_names') <> '' AS waits) AS settings";

/// The same columns for each worker of Citus that answers, and its address. `$1` is [`STATE`] with
/// a row as JSON.
const OF_WORKERS: &str = "SELECT (result::JSON ->> 'flushes')::BOOL, (result::JSON ->> 'waits')::BOOL, \
        ARRAY(SELECT format('%s (Citus worker %s:%s)', name, nodename, nodeport) FROM json_array_elements_text(result::JSON -> 'names') AS name), \
        format('The Citus worker %s:%s', nodename, nodeport) \
    FROM run_command_on_workers($1) WHERE success";

/// The timeline of the primary: the first eight digits in the name of a file of its log.
const TIMELINE: &str = "decode(left(pg_walfile_name(pg_current_wal_lsn()), 8), 'hex')";
/// The condition for the rows of the hosts in `$1`, which has commas between them.
const OF_HOSTS: &str = "key IN (SELECT 'standby ' || unnest(string_to_array($1, ',')))";

const MAKE_SYNCHRONOUS: &str = "Set synchronous_standby_names in PostgreSQL, or list the standby in storage.url. \
    If the standby no longer exists, drop its replication slot.";

/// A row of [`STATE`].
struct State {
    flushes: bool,
    waits: bool,
    asynchronous: Vec<String>,
}

impl State {
    fn of(row: &Row) -> Result<Self, Error> {
        Ok(Self {
            flushes: row.try_get(0)?,
            waits: row.try_get(1)?,
            asynchronous: row.try_get(2)?,
        })
    }

    /// Whether the server has standbys, and waits for none.
    fn is_unprotected(&self) -> bool {
        !self.waits && !self.asynchronous.is_empty()
    }

    /// `is_awaited` says that the nodes wait for a listed standby.
    fn risks(&self, name: &str, is_awaited: bool) -> Vec<Risk> {
        let without_fsync = (!self.flushes).then(|| Risk {
            kind: RiskKind::Volatile,
            what: format!("{name} has fsync off, so a power failure loses writes."),
            remedy: "Set fsync = on in PostgreSQL.",
        });
        let (kind, remedy) = if self.waits || is_awaited {
            (RiskKind::ReadReplica, "")
        } else {
            (RiskKind::Failover, MAKE_SYNCHRONOUS)
        };

        // The names do not show which standby is the listed one.
        let is_only_listed = is_awaited && self.asynchronous.len() == 1;
        let standbys = self.asynchronous.iter().filter(|_| !is_only_listed);
        let standbys = standbys.map(|name| Risk::of_standby(name, kind, remedy));
        without_fsync.into_iter().chain(standbys).collect()
    }
}

/// The condition that `register` names one of the hosts in `$1` as a standby of this primary.
fn is_recorded() -> String {
    format!("EXISTS (SELECT FROM register WHERE {OF_HOSTS} AND value = {TIMELINE})")
}

/// See [`crate::risks`].
pub(crate) async fn risks(config: &Config, time_max: Duration) -> Result<Vec<Risk>, StartError> {
    let server = Server::new(config)?;
    let listed = ListedStandbys::start(config)?;

    let reading = async {
        let client = server.connect().await;
        let client = client.map_err(|error| refusal::of_connection(&error))?;
        match read_risks(&client, &listed, config.timeout() / 2).await {
            Err(error) if errors::retry_action(&error) == RetryAction::None => {
                Ok(vec![unreadable(&error)])
            }
            risks => risks.map_err(|error| refusal::of_connection(&error)),
        }
    };
    let late = |_| Err(StartError::PostgresUnreachable(LATE.to_owned()));
    timeout(time_max, reading).await.unwrap_or_else(late)
}

async fn read_risks(
    client: &Client,
    listed: &ListedStandbys,
    standby_time_max: Duration,
) -> Result<Vec<Risk>, Error> {
    let state = State::of(&run(client, STATE, &[]).await?[0])?;

    let mut is_awaited = false;
    if state.is_unprotected() && !listed.hosts.is_empty() {
        if exists(client, "register").await? {
            let text = format!("SELECT {}", is_recorded());
            let hosts = listed.hosts.join(",");
            is_awaited = run(client, &text, &[Value::Text(&hosts)]).await?[0].try_get(0)?;
        }
        is_awaited = is_awaited || timeout(standby_time_max, listed.reach(0)).await.is_ok();
    }
    let mut risks = state.risks("PostgreSQL", is_awaited);

    if exists(client, "pg_dist_node").await? {
        let as_json = format!("SELECT to_json(server) FROM ({STATE}) AS server");
        for worker in run(client, OF_WORKERS, &[Value::Text(&as_json)]).await? {
            risks.extend(State::of(&worker)?.risks(worker.try_get(3)?, false));
        }
    }
    Ok(risks)
}

/// The risk of a server that does not show its state.
fn unreadable(error: &Error) -> Risk {
    Risk {
        kind: RiskKind::Volatile,
        what: format!(
            "PostgreSQL does not show whether it keeps writes: {}.",
            errors::text(error)
        ),
        remedy: "Let Muster's user read pg_stat_replication and pg_replication_slots.",
    }
}

/// The check of the primary while a store is open. Its workers share it.
pub(super) struct DurabilityWatch {
    listed: Arc<ListedStandbys>,
    recent: Arc<RecentWrites>,
    last: Mutex<Check>,
    /// Lasts while no listed standby receives the writes.
    outage: Outage,
    /// A task that ends with the host of a listed standby. It runs while the primary has only other
    /// standbys, so that a silent host delays no request.
    search: Mutex<Option<JoinHandle<String>>>,
}

/// The result of the last check.
#[derive(Default)]
struct Check {
    /// `None`: the server was refused, so each worker checks it before each group.
    began_at: Option<Instant>,
    awaits_standby: bool,
}

impl DurabilityWatch {
    /// `recent` has the writes of the store's workers.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be read.
    pub(super) fn start(config: &Config, recent: Arc<RecentWrites>) -> Result<Self, StartError> {
        Ok(Self {
            listed: Arc::new(ListedStandbys::start(config)?),
            recent,
            last: Mutex::default(),
            outage: Outage::of("standby", config.url.clone()),
            search: Mutex::default(),
        })
    }

    /// Whether the caller has to make the next [check](Self::check).
    pub(super) fn claim_check(&self) -> bool {
        let mut last = self.last.lock();
        let Some(began_at) = &mut last.began_at else {
            return true;
        };

        let is_due = began_at.elapsed() >= PROBE_TIME;
        if is_due {
            *began_at = Instant::now();
        }
        is_due
    }

    /// Checks the primary on this connection.
    ///
    /// # Errors
    /// The server has failed, or must not be used.
    pub(super) async fn check(&self, client: &Client) -> Result<(), WorkerError> {
        let risks = self.update(client).await?;
        self.recent.heed(&risks)
    }

    /// Reads the risks of the primary, and decides whether writes wait for a listed standby.
    async fn update(&self, client: &Client) -> Result<Vec<Risk>, Error> {
        let hosts = self.listed.hosts.join(",");
        let text = format!("SELECT *, {} FROM ({STATE}) AS state", is_recorded());
        let row = run(client, &text, &[Value::Text(&hosts)]).await?.remove(0);
        let state = State::of(&row)?;
        let mut is_recorded: bool = row.try_get(3)?;

        if is_recorded && state.waits {
            // From now on the operator decides with `synchronous_standby_names`. This commit must
            // not wait for a standby that is down.
            let forget = format!(
                "DELETE FROM register WHERE {OF_HOSTS} RETURNING set_config('synchronous_commit', 'local', true)"
            );
            run(client, &forget, &[Value::Text(&hosts)]).await?;
        }

        if is_recorded || !state.is_unprotected() || hosts.is_empty() {
            if let Some(search) = self.search.lock().take() {
                search.abort();
            }
        } else if let Some(host) = self.find_standby().await {
            let record = format!(
                "INSERT INTO register (key, epoch, value) VALUES ('standby ' || $1, 0, {TIMELINE})
                ON CONFLICT (key) DO UPDATE SET value = excluded.value RETURNING {DURABLE_COMMIT}"
            );
            run(client, &record, &[Value::Text(&host)]).await?;
            tracing::info!(%host, "the standby of PostgreSQL is asynchronous, so the nodes wait for it themselves");
            is_recorded = true;
        }

        let awaits_standby = is_recorded && !state.waits;
        *self.last.lock() = Check {
            began_at: state.flushes.then(Instant::now),
            awaits_standby,
        };
        Ok(state.risks("PostgreSQL", awaits_standby))
    }

    /// The host of a listed standby. The first call waits a moment for it. Later calls only take
    /// the result of the search that the first has started.
    async fn find_standby(&self) -> Option<String> {
        if let Some(search) = self.search.lock().take_if(|search| search.is_finished()) {
            return search.now_or_never()?.ok();
        }
        if self.search.lock().is_some() {
            return None;
        }

        let found = timeout(PROBE_TIME, self.listed.reach(0)).await.ok();
        if found.is_none() {
            let listed = self.listed.clone();
            let reach = async move { listed.reach(0).await };
            let search = || tokio::spawn(critical::task("standby", reach));
            self.search.lock().get_or_insert_with(search);
        }
        found
    }

    /// Waits until a listed standby has all commits of this connection, unless the primary has
    /// waited for a standby or has none.
    ///
    /// # Errors
    /// No standby has them within `time_max`, so the writes must not be confirmed.
    pub(super) async fn await_standby(
        &self,
        client: &Client,
        time_max: Duration,
    ) -> Result<(), WorkerError> {
        if !self.last.lock().awaits_standby {
            return Ok(());
        }

        let waiting = async {
            let end = "SELECT (pg_current_wal_flush_lsn() - '0/0')::BIGINT";
            let position = run(client, end, &[]).await?[0].try_get(0)?;
            self.listed.reach(position).await;
            Ok(())
        };
        let Ok(waited) = timeout(time_max, waiting).await else {
            if self.outage.begins() {
                tracing::warn!(
                    "writes wait for an asynchronous standby of PostgreSQL; start it, or remove it from storage.url"
                );
            }
            return Err(WorkerError::StandbyLate);
        };

        if let Some(seconds) = self.outage.ends() {
            tracing::info!(seconds, "a standby of PostgreSQL receives the writes again");
        }
        waited.map_err(|error: Error| error.into())
    }
}
