//! Adds entries to streams of Redis, for programs that read them there.

use std::collections::HashMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisError, Value,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time;
use tokio_native_tls::{TlsConnector, native_tls};

/// The bytes that are read from one connection. The parser of `redis` limits the depth of an
/// answer, but not its size.
const READ_BYTES_MAX: u64 = 256 * 1024;
/// A connection is replaced after this number of entries. Their answers have at most 70 bytes each.
const ENTRIES_PER_CONNECTION_MAX: usize = 3_000;
/// The description of a consumer group counts as this number of entries.
const ENTRIES_PER_GROUP: usize = 8;

struct Connection {
    commands: MultiplexedConnection,
    /// Reads and writes the socket. It runs only during a request.
    driver: BoxFuture<'static, ()>,
    entries: usize,
}

/// One stream.
pub struct RedisStream {
    key: String,
    length_max: u64,
    info: ConnectionInfo,
    /// Connections that are not in use.
    idle: Mutex<Vec<Connection>>,
}

/// The fields of an entry: names and values.
pub type Entry<'a> = Vec<(&'static str, &'a [u8])>;

impl RedisStream {
    /// A stream at a server, without connecting. `url` begins with `redis://` or `rediss://`; a
    /// password replaces the one in it. Redis keeps about `length_max` entries.
    ///
    /// # Errors
    /// The URL cannot be read. The text does not contain the password.
    pub fn new(
        url: &str,
        password: Option<&str>,
        key: &str,
        length_max: u64,
    ) -> Result<Self, String> {
        let mut info = url
            .into_connection_info()
            .map_err(|error| error.to_string())?;
        if let Some(password) = password {
            let redis = info.redis_settings().clone().set_password(password);
            info = info.set_redis_settings(redis);
        }

        Ok(Self {
            key: key.to_owned(),
            length_max,
            info,
            idle: Mutex::default(),
        })
    }

    /// Adds all entries, in this order, or none.
    ///
    /// # Errors
    /// A consumer group is far behind, or Redis refuses the entries or does not answer in time.
    /// After a timeout the entries may have been added.
    pub async fn add(&self, entries: &[Entry<'_>], time_max: Duration) -> Result<(), String> {
        // `redis` can panic on an unexpected answer, such as an error for MULTI.
        match time::timeout(
            time_max,
            AssertUnwindSafe(self.try_add(entries)).catch_unwind(),
        )
        .await
        {
            Ok(Ok(added)) => added.map_err(|error| error.to_string()),
            Ok(Err(_)) => Err("the answer is invalid".to_owned()),
            Err(_) => Err("the server does not answer".to_owned()),
        }
    }

    /// Makes one attempt on an idle or a new connection. It checks the lag of the consumer groups,
    /// and then adds the entries in one transaction.
    async fn try_add(&self, entries: &[Entry<'_>]) -> Result<(), RedisError> {
        let idle = || self.idle.lock();
        let known = idle().pop();
        let mut connection = match known {
            Some(connection) => connection,
            None => self.connect().await?,
        };

        let mut commands = redis::pipe();
        commands.atomic();
        for entry in entries {
            // Without ~, Redis would trim the stream to the exact length each time.
            let add = commands
                .cmd("XADD")
                .arg(&self.key)
                .arg("MAXLEN")
                .arg("~")
                .arg(self.length_max)
                .arg("*");
            for (name, value) in entry {
                add.arg(name).arg(value);
            }
            add.ignore();
        }

        let add = async {
            // A missing stream has no groups, and Redis before version 7 reports no lag.
            let groups: Vec<HashMap<String, Value>> = redis::cmd("XINFO")
                .arg("GROUPS")
                .arg(&self.key)
                .query_async(&mut connection.commands)
                .await
                .unwrap_or_default();
            connection.entries += (groups.len() + 1) * ENTRIES_PER_GROUP;

            // A flood must not displace unread entries. The second half of the stream remains for
            // concurrent requests.
            let is_behind =
                |lag: &Value| matches!(lag, Value::Int(lag) if *lag > (self.length_max / 2) as i64);
            if groups
                .iter()
                .filter_map(|group| group.get("lag"))
                .any(is_behind)
            {
                return Err(
                    io::Error::other("a consumer group has not read half of the stream").into(),
                );
            }

            commands.query_async::<()>(&mut connection.commands).await
        };

        // After an error the connection is dropped, and the next attempt makes another one.
        tokio::select! {
            biased;
            added = add => added?,
            () = &mut connection.driver => Err(io::Error::other("the connection ended, or the answer is invalid"))?,
        }

        connection.entries += entries.len();
        if connection.entries < ENTRIES_PER_CONNECTION_MAX {
            idle().push(connection);
        }
        Ok(())
    }

    async fn connect(&self) -> Result<Connection, RedisError> {
        let tcp = async |host: String, port: u16| {
            let tcp = TcpStream::connect((host, port)).await?;
            tcp.set_nodelay(true).map(|()| tcp)
        };

        match self.info.addr().clone() {
            ConnectionAddr::Tcp(host, port) => self.log_in(tcp(host, port).await?).await,
            ConnectionAddr::TcpTls {
                host,
                port,
                insecure,
                ..
            } => {
                let tls = native_tls::TlsConnector::builder()
                    .danger_accept_invalid_certs(insecure)
                    .build()?;
                self.log_in(
                    TlsConnector::from(tls)
                        .connect(&host, tcp(host.clone(), port).await?)
                        .await?,
                )
                .await
            }
            ConnectionAddr::Unix(path) => self.log_in(UnixStream::connect(path).await?).await,
            _ => Err(io::Error::from(io::ErrorKind::Unsupported).into()),
        }
    }

    /// Logs in over an open socket, from which at most [`READ_BYTES_MAX`] will be read.
    async fn log_in(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> Result<Connection, RedisError> {
        let (reader, writer) = tokio::io::split(stream);
        let stream = tokio::io::join(reader.take(READ_BYTES_MAX), writer);
        let config = AsyncConnectionConfig::new().set_response_timeout(None);

        let (commands, driver) =
            MultiplexedConnection::new_with_config(self.info.redis_settings(), stream, config)
                .await?;
        Ok(Connection {
            commands,
            driver: Box::pin(driver),
            entries: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_mutation::{fuzz, within};
    use tokio::io::AsyncWriteExt;

    use super::*;

    const ACCEPTED: &str = "+OK\r\n+QUEUED\r\n*1\r\n$3\r\n1-0\r\n";

    /// Adds an entry at a server that gives this answer.
    fn add(answer: &[u8]) -> Result<(), String> {
        add_with_groups(b"-ERR no such key\r\n", answer)
    }

    fn add_with_groups(groups: &[u8], answer: &[u8]) -> Result<(), String> {
        let (near, mut far) = tokio::io::duplex(4096);
        let server = async move {
            for answer in [b"+OK\r\n+OK\r\n", groups, answer] {
                let _ = far.read(&mut [0; 4096]).await;
                let _ = far.write_all(answer).await;
            }
            tokio::task::yield_now().await;
        };
        let client = async {
            let stream = RedisStream::new("redis://a", None, "events", 1).unwrap();
            let connection = stream.log_in(near).await.unwrap();
            stream.idle.lock().push(connection);
            stream
                .add(&[vec![("id", b"1")]], Duration::from_secs(60))
                .await
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(futures_util::future::join(client, server).map(|(added, ())| added))
    }

    #[test]
    fn an_unexpected_large_or_deep_answer_fails() {
        add(ACCEPTED.as_bytes()).unwrap();
        assert!(add(b"-ERR a\r\n").is_err());
        for answer in [
            format!("$999999999\r\n{}", "a".repeat(8 << 20)),
            "*1\r\n".repeat(20_000),
        ] {
            assert!(within(2 << 20, || add(answer.as_bytes())).is_err());
        }
    }

    #[test]
    fn no_entry_displaces_one_that_a_group_has_not_read() {
        for (lag, is_added) in [(":0", true), ("$-1", true), (":1", false)] {
            let groups = format!("*1\r\n*2\r\n$3\r\nlag\r\n{lag}\r\n");
            assert_eq!(
                add_with_groups(groups.as_bytes(), ACCEPTED.as_bytes()).is_ok(),
                is_added
            );
        }
    }

    #[test]
    fn fuzz_answers_of_redis() {
        // The limit includes the backtrace of a caught panic.
        fuzz(
            &[ACCEPTED, "+OK\r\n-ERR a\r\n%1\r\n:1\r\n_\r\n*-1\r\n"],
            128 << 20,
            |_, answer| add(answer).is_ok(),
        );
    }
}
