//! Redis servers in pairs of a master and its replica. Sentinels or a Redis Cluster promote a
//! replica when its master fails.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;

use super::{Redis, StoreServer};

/// The time limit for the servers to discover each other.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Pairs of Redis servers. The servers 2k and 2k + 1 are a pair.
pub trait RedisGroup: Send {
    /// The servers that hold data.
    fn servers(&mut self) -> &mut [Redis];

    /// The index of a pair's master, if the group agrees on one and the server confirms it.
    fn master(&self, pair: usize) -> Option<usize>;

    /// Whether each replica follows its master, and the group knows all its members.
    fn is_healthy(&self) -> bool;
}

/// The index of the other server of a pair.
#[must_use]
pub fn partner(server: usize) -> usize {
    server ^ 1
}

/// Waits for a step of a group's start.
pub(super) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) -> anyhow::Result<()> {
    let done = muster_dev::retry(START_TIME_MAX, || is_done().then_some(()).ok_or(()));
    done.map_err(|()| anyhow!("{what} within {} s", START_TIME_MAX.as_secs()))
}

/// A group as the server of a store: each fault affects all its servers.
pub(super) struct WholeGroup {
    pub(super) group: Box<dyn RedisGroup>,
    pub(super) directory: PathBuf,
}

impl StoreServer for WholeGroup {
    fn kill(&mut self) -> anyhow::Result<()> {
        self.group.servers().iter_mut().try_for_each(Redis::kill)
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        self.group.servers().iter_mut().try_for_each(Redis::pause)
    }

    fn heal(&mut self) -> anyhow::Result<()> {
        self.group.servers().iter_mut().try_for_each(Redis::heal)
    }

    fn redis_group(&mut self) -> Option<&mut dyn RedisGroup> {
        Some(self.group.as_mut())
    }

    fn data(&self) -> PathBuf {
        self.directory.clone()
    }
}
