//! Asks the hosts of `storage.url` how much of the write-ahead log they have.
//!
//! A standby in that list is meant to take over. If the primary does not wait for a standby, the
//! node waits for one of these before it confirms a write. It asks the standbys themselves, because
//! the primary shows their positions only to privileged roles.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::critical;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::Error;

use super::super::remote::worker::PROBE_TIME;
use super::super::{Config, StartError};
use super::connection::Connection;
use super::server::Server;
use super::sql::run;

/// The pause between two questions to a standby.
const POLL_PAUSE: Duration = Duration::from_millis(1);
/// The end of the log on the disk of a standby. A primary returns no row. After a restart, a
/// standby can have replayed more than it has received since.
const POSITION: &str = "SELECT (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::BIGINT \
    WHERE pg_is_in_recovery()";

/// An answer of a standby.
#[derive(Clone, Default)]
struct Report {
    host: String,
    position: i64,
}

/// The hosts of a URL that lists several. Each has a task, which connects at the first question and
/// ends when this value is dropped.
pub(super) struct ListedStandbys {
    /// `host:port` of each host.
    pub(super) hosts: Vec<String>,
    questions: watch::Sender<()>,
    reports: watch::Sender<Report>,
}

impl ListedStandbys {
    /// Starts the tasks.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be read.
    pub(super) fn start(config: &Config) -> Result<Self, StartError> {
        let server = Arc::new(Server::new(config)?);
        let listed = Self {
            hosts: server.listed_hosts(),
            questions: watch::Sender::default(),
            reports: watch::Sender::default(),
        };

        for (index, host) in listed.hosts.iter().cloned().enumerate() {
            let server = server.clone();
            let mut questions = listed.questions.subscribe();
            let reports = listed.reports.clone();
            tokio::spawn(critical::task("standby", async move {
                let mut connection = None;
                while questions.changed().await.is_ok() {
                    let reading = position(&server, index, &mut connection);
                    if let Ok(Ok(Some(position))) = timeout(server.timeout(), reading).await {
                        let host = host.clone();
                        reports.send_replace(Report { host, position });
                        sleep(POLL_PAUSE).await;
                    } else {
                        sleep(PROBE_TIME).await;
                    }
                }
            }));
        }
        Ok(listed)
    }

    /// Waits until a standby has the log up to this position, and returns its host. The caller
    /// limits the time.
    pub(super) async fn reach(&self, position: i64) -> String {
        let mut reports = self.reports.subscribe();
        loop {
            self.questions.send_replace(());
            if timeout(PROBE_TIME, reports.changed()).await.is_ok() {
                let report = reports.borrow_and_update();
                if report.position >= position {
                    return report.host.clone();
                }
            }
        }
    }
}

/// The position of one host. `None`: it is no standby. An error drops the connection.
async fn position(
    server: &Server,
    index: usize,
    kept: &mut Option<Connection>,
) -> Result<Option<i64>, Error> {
    let connection = match kept.take() {
        Some(connection) => connection,
        None => server.connect_to_host(index).await?,
    };

    let rows = run(&connection, POSITION, &[]).await?;
    *kept = Some(connection);
    rows.first().map_or(Ok(None), |row| row.try_get(0))
}
