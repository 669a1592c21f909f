//! Reads all records with `SCAN`, on each master. Redis has no snapshot for clients, so each key is
//! read as it is then.

use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::try_join_all;
use muster_store::Collection;
use redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use redis::{Cmd, FromRedisValue, Value, cmd};
use tokio::time::timeout;

use super::super::{Config, Position, Record, ScanError, Visitor};
use super::cluster_slot::HASH_SLOTS;
use super::server::{Link, Server};

/// The number of keys, fields or entries that one command asks for.
const PAGE: usize = 256;
/// The number of keys whose first pages are read at once.
const KEYS_AT_ONCE: usize = 16;

/// A connection, and how long each answer may take.
struct Reader {
    link: Link,
    timeout: Duration,
}

/// A server that has keys.
#[derive(PartialEq, Eq)]
struct Master {
    /// One of its hash slots. `None`: it is the only server.
    hash_slot: Option<u16>,
    /// Changes with its process and with its hash slots.
    state: String,
}

/// A part of the value of a key.
enum Page {
    Document(Option<Vec<u8>>),
    /// The next cursor, which is 0 at the end, and fields.
    Fields(u64, Vec<(String, Vec<u8>)>),
    /// Members, each with its id in the first eight bytes.
    Entries(Vec<Vec<u8>>),
}

fn failed(reason: impl ToString) -> ScanError {
    ScanError::Interrupted(reason.to_string())
}

/// Visits the records of all keys that exist during the whole scan, or only those of `map`.
pub(crate) async fn scan(
    config: &Config,
    map: Option<Collection>,
    visit: Visitor<'_>,
) -> Result<ControlFlow<()>, ScanError> {
    let mut server = Server::new(config)?;
    server.start().await?;
    let link = timeout(config.timeout(), server.connect())
        .await
        .map_err(failed)?
        .map_err(failed)?;
    let reader = Reader {
        link,
        timeout: config.timeout(),
    };

    let start = format!("{}:{{", config.prefix);
    // Each character is escaped, so that `MATCH` takes the prefix literally.
    let pattern: String = start
        .chars()
        .flat_map(|char| ['\\', char])
        .chain(['*'])
        .collect();

    let masters = reader.masters().await?;
    for master in &masters {
        let mut cursor = 0_u64;
        loop {
            let mut command = cmd("SCAN");
            command
                .arg(cursor)
                .arg("MATCH")
                .arg(&pattern)
                .arg("COUNT")
                .arg(PAGE);
            let (next, keys): (u64, Vec<String>) = reader.run(&command, master.hash_slot).await?;

            let keys: Vec<_> = keys
                .iter()
                .filter_map(|key| Some((key, names(key, &start)?)))
                .filter(|(_, (collection, _))| map.is_none_or(|map| map == *collection))
                .collect();
            for keys in keys.chunks(KEYS_AT_ONCE) {
                let pages =
                    try_join_all(keys.iter().map(|(key, _)| reader.first_page(key))).await?;
                for ((key, (collection, owner)), page) in keys.iter().zip(pages) {
                    if reader
                        .visit_key(key, collection, owner, page, visit)
                        .await?
                        .is_break()
                    {
                        return Ok(ControlFlow::Break(()));
                    }
                }
            }

            cursor = next;
            if cursor == 0 {
                break;
            }
        }
    }

    // The client follows a failover silently, but a cursor is valid on one process only.
    if reader.masters().await? != masters {
        return Err(failed(
            "the Redis Cluster had a failover or has moved slots; try again",
        ));
    }
    Ok(ControlFlow::Continue(()))
}

/// The collection and the owner in a key. `None`: the key has the view, the lease, an epoch, a
/// batch id or sorted names.
fn names<'a>(key: &'a str, start: &str) -> Option<(&'a str, &'a str)> {
    let (_, rest) = key.strip_prefix(start)?.split_once("}:")?;
    rest.split_once(':')
        .filter(|(collection, _)| *collection != "mark")
}

impl Reader {
    /// Runs a command on the master of this hash slot, or on the server that has its key.
    async fn run<T: FromRedisValue>(
        &self,
        command: &Cmd,
        hash_slot: Option<u16>,
    ) -> Result<T, ScanError> {
        let answer = async {
            match (&self.link, hash_slot) {
                (Link::Single(connection), _) => command.query_async(&mut connection.clone()).await,
                (Link::Cluster(connection), None) => {
                    command.query_async(&mut connection.clone()).await
                }
                (Link::Cluster(connection), Some(hash_slot)) => {
                    let master = SingleNodeRoutingInfo::SpecificNode(Route::new(
                        hash_slot,
                        SlotAddr::Master,
                    ));
                    let routing = RoutingInfo::SingleNode(master);
                    connection
                        .clone()
                        .route_command(command.clone(), routing)
                        .await?
                        .extract_error()
                }
            }
        };

        let answer = timeout(self.timeout, answer)
            .await
            .map_err(|_| failed("Redis does not answer"))?;
        let value: Value = answer.map_err(failed)?;
        redis::from_redis_value(value).map_err(|_| failed("Redis has sent an unexpected answer"))
    }

    /// The masters, which together serve every hash slot.
    async fn masters(&self) -> Result<Vec<Master>, ScanError> {
        if let Link::Single(_) = self.link {
            return Ok(vec![Master {
                hash_slot: None,
                state: String::new(),
            }]);
        }

        let mut masters = Vec::new();
        let mut is_served = vec![false; HASH_SLOTS];
        while let Some(index) = is_served.iter().position(|is_served| !is_served) {
            let hash_slot = u16::try_from(index).ok();
            let nodes: String = self.run(cmd("CLUSTER").arg("NODES"), hash_slot).await?;
            let own = nodes
                .lines()
                .find(|line| line.contains("myself,master"))
                .unwrap_or_default();

            // The ninth and later words are slots, ranges of slots, and migrations in brackets.
            let ranges: Vec<_> = own.split(' ').skip(8).collect();
            for range in &ranges {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let range = first.parse::<usize>().ok().zip(last.parse().ok());
                let served = range.and_then(|(first, last)| is_served.get_mut(first..=last));
                served
                    .ok_or_else(|| failed("the Redis Cluster is moving slots; try again later"))?
                    .fill(true);
            }

            if !is_served[index] {
                return Err(failed(format!(
                    "no master of the Redis Cluster serves the hash slot {index}"
                )));
            }

            let info: String = self.run(cmd("INFO").arg("server"), hash_slot).await?;
            let process = info
                .lines()
                .find(|line| line.starts_with("run_id:"))
                .unwrap_or_default();
            masters.push(Master {
                hash_slot,
                state: format!("{process} {ranges:?}"),
            });
        }
        Ok(masters)
    }

    /// Finds the type of a key, and reads the first part of its value.
    async fn first_page(&self, key: &str) -> Result<Page, ScanError> {
        match self
            .run::<String>(cmd("TYPE").arg(key), None)
            .await?
            .as_str()
        {
            "hash" => self.fields(key, 0).await,
            "zset" => self.entries(key, "-inf").await,
            // A key that was removed since the scan has found it has the type `none`.
            "none" => Ok(Page::Document(None)),
            _ => self
                .run(cmd("GET").arg(key), None)
                .await
                .map(Page::Document),
        }
    }

    async fn fields(&self, key: &str, cursor: u64) -> Result<Page, ScanError> {
        let (next, fields) = self
            .run(
                cmd("HSCAN").arg(key).arg(cursor).arg("COUNT").arg(PAGE),
                None,
            )
            .await?;
        Ok(Page::Fields(next, fields))
    }

    async fn entries(&self, key: &str, from: &str) -> Result<Page, ScanError> {
        let mut command = cmd("ZRANGEBYSCORE");
        command
            .arg(key)
            .arg(from)
            .arg("+inf")
            .arg("LIMIT")
            .arg(0)
            .arg(PAGE);
        self.run(&command, None).await.map(Page::Entries)
    }

    /// Visits the records of this page, and of the further pages of its key.
    async fn visit_key(
        &self,
        key: &str,
        collection: &str,
        owner: &str,
        mut page: Page,
        visit: Visitor<'_>,
    ) -> Result<ControlFlow<()>, ScanError> {
        loop {
            let values: Vec<(Position<'_>, &[u8])> = match &page {
                Page::Document(value) => value
                    .iter()
                    .map(|value| (Position::Document, &value[..]))
                    .collect(),
                Page::Fields(_, all) => all
                    .iter()
                    .map(|(name, value)| (Position::Field(name), &value[..]))
                    .collect(),
                Page::Entries(members) => {
                    let entries = members.iter().map(|member| member.split_first_chunk());
                    let entries = entries.map(|it| {
                        it.map(|(id, value)| (Position::Entry(u64::from_be_bytes(*id)), value))
                    });
                    entries
                        .collect::<Option<_>>()
                        .ok_or_else(|| failed(format!("{key} is malformed")))?
                }
            };

            let flow = values.iter().try_for_each(|&(position, value)| {
                visit(Record {
                    collection,
                    owner,
                    position,
                    value,
                })
            });

            page = match (&page, values.last()) {
                _ if flow.is_break() => return Ok(flow),
                (&Page::Fields(cursor @ 1.., _), _) => self.fields(key, cursor).await?,
                (_, Some((Position::Entry(id), _))) if values.len() == PAGE => {
                    self.entries(key, &format!("({id}")).await?
                }
                _ => return Ok(flow),
            };
        }
    }
}
