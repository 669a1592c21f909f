//! A connection that leaves no statement running when it is dropped.
//!
//! PostgreSQL does not notice a closed socket while a statement waits. Such a connection would
//! count for `max_connections`.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::pin;
use std::time::Duration;

use muster_libpq::{Connector, Host, Session};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::error::DbError;
use tokio_postgres::{AsyncMessage, Client, Config, Error};

use super::errors;

/// A dropped connection without a statement ends within this time.
const END_TIME_MAX: Duration = Duration::from_millis(100);
/// The number of cancel requests for one statement. The server ignores one that arrives before the
/// statement has begun.
const CANCELS_MAX: usize = 3;
/// The routine of PostgreSQL that waits for synchronous standbys. It warns if it is cancelled, and
/// the commit still succeeds.
const STANDBY_WAIT: &str = "SyncRepWaitForLSN";
/// A part of that warning. The coordinator of Citus forwards a worker's warning without its routine.
const STANDBY_WAIT_TEXT: &str = "wait for synchronous replication";

/// One connection to each worker of Citus, by its group id. Empty: the coordinator delegates
/// all calls.
pub(super) type WorkerConnections = BTreeMap<i32, Connection>;

/// An open connection.
pub(super) struct Connection {
    client: Client,
    /// Its unique `application_name`. Unlike the process id, this name passes a pooler.
    pub(super) name: String,
    _dropped: oneshot::Sender<()>,
}

impl Connection {
    /// Connects. `time_max` limits each cancel request, and is the pause between two.
    pub(super) async fn open(
        connector: &Connector,
        host: &Host,
        mut settings: Config,
        time_max: Duration,
    ) -> Result<Self, Error> {
        let name = format!("muster {:016x}", rand::random::<u64>());
        settings.application_name(&name);
        let Session {
            client,
            mut connection,
            tls,
        } = connector.connect(host, settings).await?;

        let (sender, dropped) = oneshot::channel();
        let token = client.cancel_token();
        let serve = async move {
            while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
                match message {
                    // The commit has no second copy. The end of the connection fails its statement.
                    Ok(AsyncMessage::Notice(notice)) if lacks_second_copy(&notice) => {
                        return;
                    }
                    Ok(_) => {}
                    Err(error) => {
                        return tracing::debug!(
                            error = errors::text(&error),
                            "a connection to PostgreSQL ended"
                        );
                    }
                }
            }
        };

        // After the drop, the connection normally ends by itself. If a statement still
        // runs, it is cancelled.
        let cancel = async move {
            let _ = dropped.await;
            tokio::time::sleep(END_TIME_MAX).await;
            for _ in 0..CANCELS_MAX {
                let _ = timeout(time_max, token.cancel_query(tls.clone())).await;
                tokio::time::sleep(time_max).await;
            }
        };

        tokio::spawn(async move {
            futures_util::future::select(pin!(serve), pin!(cancel)).await;
        });
        Ok(Self {
            client,
            name,
            _dropped: sender,
        })
    }
}

/// Whether the notice says that a commit has stopped waiting for its standby.
fn lacks_second_copy(notice: &DbError) -> bool {
    notice.routine() == Some(STANDBY_WAIT) || notice.message().contains(STANDBY_WAIT_TEXT)
}

impl Deref for Connection {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}
