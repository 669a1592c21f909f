//! A connection that serves requests.

use std::sync::Arc;

use tokio_postgres::Error;

use super::citus::Placement;
use super::connection::{Connection, WorkerConnections};
use super::direct::Detour;
use super::function::{CitusFunctions, Function};
use super::query_sql;
use super::server::Server;
use super::sql::{run, started};
use super::write_sql;

/// A connection to a database that has the tables and the functions.
pub(super) struct PostgresSession {
    pub(super) client: Connection,
    /// See [`STARTED`](super::sql::STARTED). Without Citus, both functions fail on any other server.
    pub(super) started: i64,
    /// Identifies the server together with the workers of Citus.
    pub(super) identity: i64,
    /// `None`: the tables are not distributed.
    pub(super) placement: Option<Arc<Placement>>,
    /// Empty without Citus, and during a detour.
    pub(super) workers: WorkerConnections,
    detour: Option<Detour>,
    citus: Option<CitusFunctions>,
    /// The view that this connection has read last.
    pub(super) view: parking_lot::Mutex<Vec<u8>>,
    pub(super) read: Function,
    pub(super) write: Function,
}

impl PostgresSession {
    /// Creates missing functions. A standby that has taken over can lack them.
    pub(super) async fn new(client: Connection) -> Result<Self, Error> {
        let started = started(&client).await?;
        let placement = Placement::read(&client).await?.map(Arc::new);
        let identity = started ^ placement.as_deref().map_or(0, Placement::identity);

        let citus = match &placement {
            Some(placement) => Some(CitusFunctions::create(&client, placement).await?),
            None => None,
        };
        let read =
            Function::create(&client, &query_sql::SOURCE, started, placement.clone()).await?;
        let write =
            Function::create(&client, &write_sql::SOURCE, started, placement.clone()).await?;

        Ok(Self {
            client,
            started,
            identity,
            placement,
            workers: WorkerConnections::new(),
            detour: None,
            citus,
            view: parking_lot::Mutex::default(),
            read,
            write,
        })
    }

    /// With Citus, begins to connect to the workers.
    pub(super) async fn connect_to_workers(&mut self, server: &Arc<Server>) -> Result<(), Error> {
        let Some(placement) = self.placement.clone() else {
            return Ok(());
        };

        // A pooler can give the database another name.
        let database =
            run(&self.client, "SELECT current_database()::TEXT", &[]).await?[0].try_get(0)?;
        self.detour = Some(Detour::begin(server.clone(), placement, database));
        Ok(())
    }

    /// Asks the coordinator of Citus whether it has replaced one of the connected workers. Such a
    /// worker can still run, and answer with old data.
    ///
    /// Other nodes can write to its successor only after the coordinator has committed the
    /// replacement. So a query sees all earlier writes, if this check begins after its request and
    /// succeeds. The check and the query can run at the same time.
    pub(super) async fn confirm_workers(&self) -> Result<(), Error> {
        match &self.citus {
            Some(citus) if !self.workers.is_empty() => citus.confirm_workers(&self.client).await,
            _ => Ok(()),
        }
    }

    /// Uses the connections to the workers from now on, if they are open.
    pub(super) fn end_detour(&mut self) {
        if let Some(workers) = self.detour.as_mut().and_then(Detour::try_end) {
            self.workers = workers;
            self.detour = None;
        }
    }
}
