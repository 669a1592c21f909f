//! Shows which messages ejabberd still has, without reading them.
//!
//! ejabberd deletes the row of a moderated or erased message, and leaves no trace of it. The id of a
//! message is its `timestamp`, and each schema has an index of owners and timestamps. The queries
//! here need only that index.

use std::collections::{BTreeSet, HashMap};

use super::checkpoint::Partition;
use super::{Connection, quoted};
use crate::{Address, Error, ejabberd};

/// A prime. The remainders of ids make the sums of different archives differ.
const MODULUS: u64 = 16_777_213;

/// The messages of one archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The sum of [`Self::weight`] for all ids.
    pub sum: u64,
    /// The lowest id.
    pub oldest: u64,
    /// The highest id.
    pub newest: u64,
}

impl Summary {
    /// The least weight of a message. A sum divided by it is close to the number of messages.
    pub const UNIT: u64 = 1 << 32;

    /// The part of a sum that the message with this id contributes.
    pub fn weight(id: u64) -> u64 {
        Self::UNIT + id % MODULUS
    }
}

/// The oldest and the newest ids of archives. The default has all ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Margins {
    /// The ids below this one.
    pub before: u64,
    /// This id and the higher ones.
    pub since: u64,
}

/// The index of ejabberd's table `archive`.
pub(super) struct ArchiveIndex<'a> {
    connection: &'a mut dyn Connection,
    table: &'a str,
    /// The table has the column `server_host`.
    has_hosts: bool,
    /// The domain of rows without `server_host`.
    domain: &'a str,
}

impl<'a> ArchiveIndex<'a> {
    pub fn new(
        connection: &'a mut dyn Connection,
        table: &'a str,
        partitions: &BTreeSet<Partition>,
        domain: &'a str,
    ) -> Self {
        Self {
            connection,
            table,
            has_hosts: partitions.iter().any(|it| !it.is_empty()),
            domain,
        }
    }

    /// Adds the summary of each archive.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn summarise(mut self, summaries: &mut HashMap<Address, Summary>) -> Result<(), Error> {
        let values = format!(
            r#"sum({} + "timestamp" % {MODULUS}), min("timestamp"), max("timestamp")"#,
            Summary::UNIT
        );
        let clause = format!("GROUP BY {}", self.owner_columns());

        self.select(&values, &clause, &mut |owner, numbers| {
            let &[sum, oldest, newest] = numbers else {
                return;
            };
            // The rows of a room can have several hosts.
            let empty = Summary {
                sum: 0,
                oldest,
                newest,
            };
            let summary = summaries.entry(owner).or_insert(empty);
            summary.sum = summary.sum.saturating_add(sum);
            summary.oldest = summary.oldest.min(oldest);
            summary.newest = summary.newest.max(newest);
        })
    }

    /// Adds the ids within the margins, for the rows that fulfil one of the conditions.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn read_ids(
        mut self,
        conditions: &[String],
        Margins { before, since }: Margins,
        ids: &mut HashMap<Address, Vec<u64>>,
    ) -> Result<(), Error> {
        // With one range in a query, each database uses its index for that range.
        let ranges = [format!("< {before}"), format!(">= {since}")];
        for condition in conditions {
            for range in &ranges {
                let clause = format!(r#"WHERE {condition} AND "timestamp" {range}"#);
                self.select(r#""timestamp""#, &clause, &mut |owner, id| {
                    ids.entry(owner).or_default().extend(id);
                })?;
            }
        }
        Ok(())
    }

    fn owner_columns(&self) -> &'static str {
        if self.has_hosts {
            "server_host, username"
        } else {
            "username"
        }
    }

    /// Passes the owner and the numbers of each row to `visit`.
    fn select(
        &mut self,
        values: &str,
        clause: &str,
        visit: &mut dyn FnMut(Address, &[u64]),
    ) -> Result<(), Error> {
        let (owner, table) = (self.owner_columns(), quoted(self.table));
        let query = format!("SELECT {owner}, {values} FROM {table} {clause}");
        let (has_hosts, domain) = (self.has_hosts, self.domain);

        let damage = self.connection.query(&query, &mut |_, cells| {
            let mut texts = cells
                .iter()
                .map(|it| String::from_utf8_lossy(it.as_deref().unwrap_or_default()));
            let host = has_hosts.then(|| texts.next()).flatten();
            let host = host.as_deref().filter(|it| !it.is_empty());
            let user = Address::new(texts.next().unwrap_or_default(), host.unwrap_or(domain));
            let numbers = Vec::from_iter(texts.map(|it| it.parse().unwrap_or(0)));
            visit(ejabberd::sql::archive_owner(user).0, &numbers);
            Ok(())
        })?;
        damage.map_or(Ok(()), |reason| {
            Err(Error(format!("Cannot read the table {table}. {reason}")))
        })
    }
}
