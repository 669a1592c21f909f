//! Adds entries to streams of Redis, for programs that read them there.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo, RedisError};
use tokio::time;

/// One stream.
pub struct RedisStream {
    key: String,
    length_max: u64,
    client: Client,
    /// Connections that are not in use.
    idle: Mutex<Vec<MultiplexedConnection>>,
}

/// The fields of an entry: names and values.
pub type Entry<'a> = Vec<(&'static str, &'a [u8])>;

impl RedisStream {
    /// A stream at a server, without connecting. `url` begins with `redis://` or `rediss://`; a password replaces the one in it.
    /// Redis keeps about `length_max` entries.
    ///
    /// # Errors
    /// The URL cannot be read. The text does not contain the password.
    pub fn new(url: &str, password: Option<&str>, key: &str, length_max: u64) -> Result<Self, String> {
        let mut info = url.into_connection_info().map_err(|error| error.to_string())?;
        if let Some(password) = password {
            let redis = info.redis_settings().clone().set_password(password);
            info = info.set_redis_settings(redis);
        }
        let client = Client::open(info).map_err(|error| error.to_string())?;
        Ok(Self { key: key.to_owned(), length_max, client, idle: Mutex::default() })
    }

    /// Adds all entries, in this order, or none.
    ///
    /// # Errors
    /// Redis refuses the entries or does not answer in time. After a timeout the entries may have been added.
    pub async fn add(&self, entries: &[Entry<'_>], time_max: Duration) -> Result<(), String> {
        match time::timeout(time_max, self.try_add(entries)).await {
            Ok(added) => added.map_err(|error| error.to_string()),
            Err(_) => Err("the server does not answer".to_owned()),
        }
    }

    async fn try_add(&self, entries: &[Entry<'_>]) -> Result<(), RedisError> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let known = idle().pop();
        let mut connection = match known {
            Some(connection) => connection,
            None => {
                let config = AsyncConnectionConfig::new().set_response_timeout(None);
                self.client.get_multiplexed_async_connection_with_config(&config).await?
            }
        };
        let mut commands = redis::pipe();
        commands.atomic();
        for entry in entries {
            // Without ~, Redis would trim the stream to the exact length each time.
            let add =
                commands.cmd("XADD").arg(&self.key).arg("MAXLEN").arg("~").arg(self.length_max).arg("*");
            for (name, value) in entry {
                add.arg(name).arg(value);
            }
            add.ignore();
        }
        // After an error the connection is dropped, and the next attempt makes another one.
        commands.query_async::<()>(&mut connection).await?;
        idle().push(connection);
        Ok(())
    }
}
