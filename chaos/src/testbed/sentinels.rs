//! A Redis master, its replica, and three sentinels that promote the replica when the master dies.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use toml::{Table, Value};

use super::Redis;

/// The name of the group in the sentinels' configuration.
const NAME: &str = "chaos";
const WATCHERS: usize = 3;
/// The time limit for the sentinels to discover each other and both servers.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// A master, its replica and their sentinels.
pub struct Sentinels {
    servers: [Redis; 2],
    watchers: Vec<Redis>,
}

/// The number of writes that a server has received.
#[derive(Clone, Copy, Debug)]
pub struct WriteCount {
    /// The number of script calls. Nodes write only through scripts.
    pub scripts: u64,
    /// The replication offset in bytes.
    pub bytes: u64,
}

impl Sentinels {
    pub(super) fn start(directory: &Path) -> anyhow::Result<Self> {
        let master = Redis::start(directory, "redis-0", "")?;
        let (host, port) = (master.address.ip(), master.address.port());
        let replica = Redis::start(directory, "redis-1", &format!("replicaof {host} {port}\n"))?;
        let settings = format!(
            "sentinel monitor {NAME} {host} {port} 2\nsentinel down-after-milliseconds {NAME} 1000\n\
             sentinel failover-timeout {NAME} 5000\n"
        );
        let watcher = |number| Redis::sentinel(directory, &format!("sentinel-{number}"), &settings);
        let watchers = (0..WATCHERS).map(watcher).collect::<anyhow::Result<_>>()?;
        let all = Self { servers: [master, replica], watchers };
        let deadline = Instant::now() + START_TIME_MAX;
        while !all.is_healthy() {
            if Instant::now() > deadline {
                bail!("the sentinels do not find each other: see {}", directory.display());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(all)
    }

    /// The store configuration of the nodes.
    pub(super) fn storage(&self) -> Table {
        let addresses = self.watchers.iter().map(|watcher| Value::String(watcher.address.to_string()));
        let mut storage = Table::new();
        storage.insert("kind".into(), Value::String("redis".into()));
        storage.insert("topology".into(), Value::String("sentinel".into()));
        storage.insert("sentinel_master".into(), Value::String(NAME.into()));
        storage.insert("addresses".into(), Value::Array(addresses.collect()));
        storage
    }

    /// A server, by its number.
    #[must_use]
    pub fn server(&self, number: usize) -> &Redis {
        &self.servers[number]
    }

    /// The index of the master. All sentinels name it, and the server itself confirms it.
    #[must_use]
    pub fn master(&self) -> Option<usize> {
        let named: Vec<_> =
            self.watchers.iter().filter_map(|watcher| sentinel_info(watcher, "master0:")).collect();
        let is_master = |server: &Redis| {
            let address = format!(",address={},", server.address);
            named.len() == WATCHERS
                && named.iter().all(|named| named.contains(&address))
                && server.info("replication", "role:").is_ok_and(|role| role == "master")
        };
        self.servers.iter().position(is_master)
    }

    /// Whether the replica follows its master, and every sentinel knows both and all others.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let knows_all = |watcher: &Redis| {
            let all = format!(",slaves=1,sentinels={WATCHERS}");
            sentinel_info(watcher, "master0:")
                .is_some_and(|known| known.contains(",status=ok,") && known.ends_with(&all))
        };
        self.master().is_some_and(|master| {
            let link = self.servers[1 - master].info("replication", "master_link_status:");
            link.is_ok_and(|link| link == "up") && self.watchers.iter().all(knows_all)
        })
    }

    /// Suspends the replica and closes its replication link. Later writes exist only on the master.
    ///
    /// # Errors
    /// The system, or the master, does not do it.
    pub fn detach_replica(&mut self, master: usize) -> anyhow::Result<()> {
        self.servers[1 - master].pause()?;
        // When the server continues, it would read data that the kernel has kept for it.
        self.servers[master].command("CLIENT KILL TYPE replica").map(drop)
    }

    /// The writes that a master has executed so far.
    ///
    /// # Errors
    /// It does not answer.
    pub fn write_count(&self, master: usize) -> anyhow::Result<WriteCount> {
        let server = &self.servers[master];
        let stats = server.command("INFO commandstats")?;
        let calls = |name: &str| {
            let line = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":calls="));
            line.map_or(Ok(0), |line| line.split(',').next().unwrap_or_default().parse::<u64>())
        };
        let scripts = calls("cmdstat_eval")? + calls("cmdstat_evalsha")?;
        Ok(WriteCount { scripts, bytes: server.info("replication", "master_repl_offset:")?.parse()? })
    }

    /// The replication offset of a server at the time of its promotion.
    ///
    /// # Errors
    /// It does not answer.
    pub fn offset_at_promotion(&self, master: usize) -> anyhow::Result<u64> {
        let next: u64 = self.servers[master].info("replication", "second_repl_offset:")?.parse()?;
        next.checked_sub(1).context("it has always been the master")
    }

    /// Kills a server (SIGKILL).
    ///
    /// # Errors
    /// A system call fails.
    pub fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        self.servers[number].kill()
    }

    /// Suspends a server (SIGSTOP).
    ///
    /// # Errors
    /// A system call fails.
    pub fn pause(&mut self, number: usize) -> anyhow::Result<()> {
        self.servers[number].pause()
    }

    /// Continues or restarts a server.
    ///
    /// # Errors
    /// It does not answer then.
    pub fn wake(&mut self, number: usize) -> anyhow::Result<()> {
        self.servers[number].heal()
    }

    /// Continues or restarts both servers. The sentinels assign their roles.
    ///
    /// # Errors
    /// One does not answer then.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        self.servers.iter_mut().try_for_each(Redis::heal)
    }
}

/// A line of a sentinel's description of the group.
fn sentinel_info(watcher: &Redis, begin: &str) -> Option<String> {
    watcher.info("sentinel", begin).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_lagged_takes_over_without_what_its_master_answered_meanwhile() {
        let directory = std::env::temp_dir().join(format!("muster-sentinels-{}", std::process::id()));
        let mut verona = Sentinels::start(&directory).unwrap();
        let (old, new) = (verona.master().unwrap(), 1 - verona.master().unwrap());
        verona.server(old).command("SET early 1").unwrap();
        assert_eq!(verona.server(old).command("WAIT 1 5000").unwrap(), "1");
        verona.detach_replica(old).unwrap();
        let shared = verona.write_count(old).unwrap();
        verona.server(old).command("EVAL \"return redis.call('SET',KEYS[1],1)\" 1 late").unwrap();
        let answered = verona.write_count(old).unwrap();
        assert_eq!(answered.scripts - shared.scripts, 1);
        verona.kill(old).unwrap();
        verona.wake(new).unwrap();
        let deadline = Instant::now() + START_TIME_MAX;
        while verona.master() != Some(new) {
            assert!(Instant::now() < deadline, "the replica does not take over");
            std::thread::sleep(Duration::from_millis(50));
        }
        assert!(verona.offset_at_promotion(new).unwrap() < answered.bytes);
        assert_eq!(verona.server(new).command("EXISTS early").unwrap(), "1");
        assert_eq!(verona.server(new).command("EXISTS late").unwrap(), "0");
        drop(verona);
        std::fs::remove_dir_all(directory).unwrap();
    }
}
