//! Reads only those rows of a table of messages that an earlier run has not read.
//!
//! The database numbers the rows, but a transaction can commit after one with a higher id. So a
//! [`Checkpoint`] has not only the highest id, but also the gaps below it. Digests of the newest
//! rows show whether the database still is the one that was read.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use super::summaries::{Margins, Summary};
use super::{Connection, Event, Position, Row, literal, quoted};
use crate::collector::Collector;
use crate::model::{Address, Origin};
use crate::{Error, prosody};

/// The number of newest messages by which a checkpoint recognises its database.
const ANCHORS_MAX: usize = 256;
/// The number of newest gaps that a checkpoint keeps, however old they are.
const GAPS_MAX: usize = 500;
/// A checkpoint covers all gaps among this number of newest ids. An older gap that is not among the
/// newest [`GAPS_MAX`] counts as a deleted row.
const RECENT_IDS: i64 = 100_000;
/// The number of gaps in memory during a read. It exceeds [`RECENT_IDS`], so no recent gap is dropped.
const OPEN_GAPS_MAX: usize = 1 << 18;
/// A table with more rows to repeat, or with more partitions, gets no checkpoint.
const REPEATED_MAX: usize = 4_000_000;
const PARTITIONS_MAX: usize = 100_000;
/// The number of ids or names in one query.
const LIST_MAX: usize = 500;

/// The checkpoints of a source, by the location of each database.
pub type Checkpoints = BTreeMap<String, Checkpoint>;

/// The columns before the owner in the index of a table of messages, with their values.
pub type Partition = BTreeMap<String, String>;

/// The first and the last id of a range.
type Range = (i64, i64);

/// The rows of a table of messages that a run has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The digests of the newest messages, by id.
    anchors: BTreeMap<i64, u64>,
    /// The ranges below the newest message that can still get rows.
    gaps: Vec<Range>,
    /// The rows that each run reads: those that the import has lost, and Prosody's other lists.
    #[serde(with = "differences")]
    repeated: BTreeSet<i64>,
    partitions: BTreeSet<Partition>,
}

impl Checkpoint {
    /// Lets the next run read these rows again.
    pub fn repeat(&mut self, ids: &BTreeSet<i64>) {
        self.repeated.extend(ids);
    }

    /// Whether the checkpoint is small enough to be stored.
    pub fn fits(&self) -> bool {
        self.repeated.len() <= REPEATED_MAX && self.partitions.len() <= PARTITIONS_MAX
    }
}

/// The part of a source that a read returns.
pub enum Scope {
    /// Everything except the archived messages that these checkpoints cover.
    Since(Checkpoints),
    /// Only the archives of some owners, from the tables of which a read has returned excerpts.
    Archives {
        /// [`Coverage::excerpts`] of that read.
        excerpts: BTreeMap<String, BTreeSet<Partition>>,
        /// The addresses, each with whether it is a room.
        owners: Vec<(Address, bool)>,
        /// If set, the read returns no message, but only [`Coverage::ids`] within these margins.
        ids_within: Option<Margins>,
    },
}

/// The rows of a source's databases that a read has covered.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The checkpoints for the next run.
    pub checkpoints: Checkpoints,
    /// The databases whose older messages were not read, each with its partitions.
    pub excerpts: BTreeMap<String, BTreeSet<Partition>>,
    /// The whole archives in those databases, if they are ejabberd's. A collation can add an
    /// archive to that of a similar name.
    pub summaries: HashMap<Address, Summary>,
    /// The ids of messages that [`Scope::Archives`] has asked for.
    pub ids: HashMap<Address, Vec<u64>>,
    /// Warnings about the databases, for the operator.
    pub warnings: Vec<String>,
}

/// The columns of a table of messages.
pub(super) struct Layout {
    table: &'static str,
    id: &'static str,
    partition: &'static [&'static str],
    owner: &'static str,
    /// The column that tells the messages of one owner apart.
    key: &'static str,
    is_message: fn(&Row<'_>) -> bool,
    /// The value of `owner` for an account or a room, if the partition can have its messages.
    name: fn(&Partition, &Address, bool) -> Option<String>,
}

static LAYOUTS: [Layout; 2] = [
    Layout {
        table: "archive",
        id: "id",
        partition: &["server_host"],
        owner: "username",
        key: "timestamp",
        is_message: |_| true,
        name: |partition, owner, is_room| match partition.get("server_host") {
            _ if is_room => Some(owner.to_string()),
            Some(host) if !host.is_empty() && *host != owner.domain => None,
            _ => Some(owner.name.clone()),
        },
    },
    Layout {
        table: "prosodyarchive",
        id: "sort_id",
        partition: &["host", "store"],
        owner: "user",
        key: "key",
        is_message: prosody::sql::is_message,
        name: |partition, owner, _| {
            (partition.get("host") == Some(&owner.domain)).then(|| owner.name.clone())
        },
    },
];

impl Layout {
    /// The layout of the table with this name, if it has messages.
    pub fn of(table: &str) -> Option<&'static Self> {
        LAYOUTS
            .iter()
            .find(|it| it.table.eq_ignore_ascii_case(table))
    }

    /// Identifies a message. Its text does not count, because Prosody can replace that.
    fn digest(&self, row: &Row<'_>) -> u64 {
        let mut hash = openssl::sha::Sha256::new();
        for column in self.partition.iter().chain([&self.owner, &self.key]) {
            hash.update(row.bytes(column).unwrap_or_default());
            hash.update(&[0]);
        }
        u64::from_be_bytes(hash.finish().first_chunk().copied().unwrap_or_default())
    }

    fn partition_of(&self, row: &Row<'_>) -> Partition {
        let columns = self.partition.iter().filter(|it| row.bytes(it).is_some());
        columns
            .map(|column| ((*column).to_owned(), row.lossy(column).into_owned()))
            .collect()
    }

    /// The condition for the ids in some ascending ranges. It is a binary search.
    fn within(&self, ranges: &[Range]) -> String {
        let id = quoted(self.id);
        match ranges.split_at(ranges.len() / 2) {
            (_, []) => "1 = 0".into(),
            ([], [(first, last), ..]) => format!("{id} BETWEEN {first} AND {last}"),
            (lower, upper @ [(middle, _), ..]) => format!(
                "CASE WHEN {id} < {middle} THEN {} ELSE {} END",
                self.within(lower),
                self.within(upper)
            ),
        }
    }

    /// The conditions that select the messages of some accounts and rooms.
    pub fn of_owners(
        &self,
        partitions: &BTreeSet<Partition>,
        owners: &[(Address, bool)],
    ) -> Vec<String> {
        let mut conditions = Vec::new();
        for partition in partitions {
            let name = |(owner, is_room): &(Address, bool)| (self.name)(partition, owner, *is_room);
            let names = BTreeSet::from_iter(owners.iter().filter_map(name));
            let names = Vec::from_iter(names.iter().map(|it| literal(it)));
            let equal = |(column, value): (&String, &String)| {
                format!("{} = {} AND ", quoted(column), literal(value))
            };
            let prefix = String::from_iter(partition.iter().map(equal));

            conditions.extend(
                names.chunks(LIST_MAX).map(|names| {
                    format!("{prefix}{} IN ({})", quoted(self.owner), names.join(","))
                }),
            );
        }
        conditions
    }

    /// The condition for these ids.
    fn among<'a>(&self, ids: impl IntoIterator<Item = &'a i64>) -> String {
        let ids = Vec::from_iter(ids.into_iter().map(i64::to_string));
        format!("{} IN ({})", quoted(self.id), ids.join(","))
    }
}

/// The ranges of ids for which a read has seen no row: the last id by the first.
struct Gaps(BTreeMap<i64, i64>);

impl Gaps {
    /// Neither server has negative ids.
    fn all() -> Self {
        Self(BTreeMap::from([(0, i64::MAX)]))
    }

    fn around(&self, id: i64) -> Option<Range> {
        let (first, last) = self.0.range(..=id).next_back()?;
        (id <= *last).then_some((*first, *last))
    }

    fn fill(&mut self, id: i64) {
        let Some((first, last)) = self.around(id) else {
            return;
        };
        self.0.remove(&first);
        if first < id {
            self.0.insert(first, id - 1);
        }
        if id < last {
            self.0.insert(id + 1, last);
        }
        if self.0.len() > OPEN_GAPS_MAX {
            self.0.pop_first();
        }
    }

    /// The gaps below `newest` that a checkpoint keeps. One range covers the recent ones that
    /// exceed [`GAPS_MAX`].
    fn kept(&self, newest: i64) -> Vec<Range> {
        let below = self.0.range(..newest).rev();
        let mut older = below.map(|(first, last)| (*first, *last));
        let mut kept = Vec::from_iter(older.by_ref().take(GAPS_MAX));
        let recent = older.take_while(|(_, last)| *last >= newest.saturating_sub(RECENT_IDS));
        kept.extend(recent.reduce(|(_, last), (first, _)| (first, last)));
        kept
    }
}

/// Receives the events of a scan.
type Sink<'a> = &'a mut dyn FnMut(Event<'_>, &mut Collector<'_>) -> Result<ControlFlow<()>, Error>;

/// A table of messages in a database.
pub(super) struct MessageTable<'a> {
    connection: &'a mut dyn Connection,
    location: &'a str,
    name: &'a str,
    layout: &'static Layout,
}

impl<'a> MessageTable<'a> {
    pub fn new(
        connection: &'a mut dyn Connection,
        location: &'a str,
        name: &'a str,
        layout: &'static Layout,
    ) -> Self {
        Self {
            connection,
            location,
            name,
            layout,
        }
    }

    /// Reads the rows that `earlier` does not cover, or all rows if it does not belong to this
    /// table. Adds the next checkpoint to the [`Coverage`].
    ///
    /// # Errors
    /// The database cannot be read, or a temporary file cannot be written.
    pub fn read_since(
        &mut self,
        earlier: Option<&Checkpoint>,
        out: &mut Collector<'_>,
        sink: Sink<'_>,
    ) -> Result<(), Error> {
        let layout = self.layout;
        let is_indexed = self.connection.has_index(self.name, layout.id)?;
        let trusted = earlier.map(|it| self.verified(it)).transpose()?.flatten();
        let (mut next, mut gaps, conditions) = match trusted {
            Some(checkpoint) => self.resume(checkpoint, is_indexed),
            None => {
                out.progress.total += self.connection.count(self.name)?;
                (Checkpoint::default(), Gaps::all(), vec![String::new()])
            }
        };
        let is_excerpt = !next.anchors.is_empty();

        let mut has_ids = true;
        let is_whole = self.scan(&conditions, is_excerpt, out, sink, &mut |row, is_lost| {
            let Ok(id) = row.integer(layout.id) else {
                has_ids = false;
                return;
            };
            let is_message = (layout.is_message)(row);
            gaps.fill(id);
            if (is_lost || !is_message) && next.fits() {
                next.repeated.insert(id);
            }
            if is_message {
                next.partitions.insert(layout.partition_of(row));
                next.anchors.insert(id, layout.digest(row));
            }
            if next.anchors.len() > ANCHORS_MAX {
                next.anchors.pop_first();
            }
        })?;

        let coverage = &mut out.coverage;
        if is_excerpt {
            let partitions = next.partitions.clone();
            coverage.excerpts.insert(self.location.into(), partitions);
        }
        let Some((&newest, _)) = next
            .anchors
            .last_key_value()
            .filter(|_| is_whole && has_ids)
        else {
            return Ok(());
        };
        next.gaps = gaps.kept(newest);
        coverage.checkpoints.insert(self.location.into(), next);
        if !is_indexed {
            coverage.warnings.push(format!(
                "{} has no index of its messages' ids, so it searches all messages for the new ones. \
                 To shorten later runs, run `CREATE INDEX CONCURRENTLY ON {} ({})` there.",
                self.location, layout.table, layout.id
            ));
        }
        Ok(())
    }

    /// Reads all messages of some accounts and rooms.
    ///
    /// # Errors
    /// The database cannot be read, or a temporary file cannot be written.
    pub fn read_archives(
        &mut self,
        partitions: &BTreeSet<Partition>,
        owners: &[(Address, bool)],
        out: &mut Collector<'_>,
        sink: Sink<'_>,
    ) -> Result<(), Error> {
        let conditions = self.layout.of_owners(partitions, owners);
        if self.scan(&conditions, false, out, sink, &mut |_, _| {})? {
            Ok(())
        } else {
            Err(Error(format!("{} is damaged.", self.location)))
        }
    }

    /// The checkpoint with those anchors that the table still has. `None`: the table has none of
    /// them, or has given the id of one to another row.
    fn verified(&mut self, earlier: &Checkpoint) -> Result<Option<Checkpoint>, Error> {
        let layout = self.layout;
        let mut anchors = BTreeMap::new();
        let mut is_same = true;

        let clause = format!("WHERE {}", layout.among(earlier.anchors.keys()));
        self.connection.scan(self.name, &clause, &mut |event| {
            match event {
                Event::Row(row) => {
                    let id = row.integer(layout.id).unwrap_or_default();
                    let digest = layout.digest(row);
                    is_same &= earlier.anchors.get(&id) == Some(&digest);
                    anchors.insert(id, digest);
                }
                Event::Bad(..) => is_same = false,
                Event::Advanced(_) => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;

        Ok((is_same && !anchors.is_empty()).then(|| Checkpoint {
            anchors,
            ..earlier.clone()
        }))
    }

    /// The start of the next checkpoint, the ranges to read, and the conditions that select
    /// each unread row once.
    fn resume(
        &self,
        mut checkpoint: Checkpoint,
        is_indexed: bool,
    ) -> (Checkpoint, Gaps, Vec<String>) {
        // A restored database uses the ids after its newest anchor again.
        let newest = checkpoint
            .anchors
            .keys()
            .last()
            .copied()
            .unwrap_or_default();
        let below = checkpoint.gaps.iter().filter(|(first, _)| *first <= newest);
        let mut gaps = Gaps(
            below
                .map(|(first, last)| (*first, newest.min(*last)))
                .collect(),
        );
        gaps.0.insert(newest.saturating_add(1), i64::MAX);

        let ranges = Vec::from_iter(gaps.0.iter().map(|(first, last)| (*first, *last)));
        // With an index, a database could prefer a scan to many ranges. Without one, each query is a scan.
        let together = if is_indexed { 1 } else { ranges.len() };
        let ranges = ranges.chunks(together);
        let mut conditions = Vec::from_iter(ranges.map(|some| self.layout.within(some)));

        let repeated = std::mem::take(&mut checkpoint.repeated).into_iter();
        let repeated = Vec::from_iter(repeated.filter(|id| gaps.around(*id).is_none()));
        let lists = repeated.chunks(if is_indexed { LIST_MAX } else { REPEATED_MAX });
        conditions.extend(lists.map(|ids| self.layout.among(ids)));
        (checkpoint, gaps, conditions)
    }

    /// Passes the rows of each condition to `sink`, and then to `note` with whether the reader has
    /// left something out. An empty condition selects all. Returns `false` if rows were unreadable.
    fn scan(
        &mut self,
        conditions: &[String],
        is_excerpt: bool,
        out: &mut Collector<'_>,
        sink: Sink<'_>,
        note: &mut dyn FnMut(&Row<'_>, bool),
    ) -> Result<bool, Error> {
        let layout = self.layout;
        let mut is_whole = true;
        for condition in conditions {
            let clause = match condition.as_str() {
                "" => String::new(),
                _ => format!("WHERE {condition}"),
            };
            self.connection.scan(self.name, &clause, &mut |event| {
                let Event::Row(row) = event else {
                    is_whole &= !matches!(event, Event::Bad(..));
                    return sink(event, out);
                };
                let id = row.integer(layout.id).ok();
                let row = &Row {
                    position: id.map_or(row.position, |id| Position::Id(layout.id, id)),
                    ..*row
                };

                let skipped = out.skipped;
                out.origin = id.map(|id| Origin { id, is_excerpt });
                let flow = sink(Event::Row(row), out);
                out.origin = None;
                note(row, out.skipped > skipped);
                flow
            })?;
        }
        Ok(is_whole)
    }
}

/// Stores ascending ids as their differences, which are shorter.
mod differences {
    use std::collections::BTreeSet;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(ids: &BTreeSet<i64>, serializer: S) -> Result<S::Ok, S::Error> {
        let mut previous = 0;
        let difference = |id: &i64| id.wrapping_sub(std::mem::replace(&mut previous, *id));
        serializer.collect_seq(ids.iter().map(difference))
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<BTreeSet<i64>, D::Error> {
        let mut id = 0_i64;
        let sum = |difference| {
            id = id.wrapping_add(difference);
            id
        };
        Ok(Vec::<i64>::deserialize(from)?
            .into_iter()
            .map(sum)
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(ids: impl Iterator<Item = i64>, newest: i64) -> Gaps {
        let mut gaps = Gaps::all();
        ids.for_each(|id| gaps.fill(id));
        let kept = gaps.kept(newest);
        assert!(kept.len() <= GAPS_MAX + 1);
        Gaps(kept.into_iter().collect())
    }

    #[test]
    fn a_few_gaps_are_kept_however_old_they_are() {
        let newest = 2 * RECENT_IDS;
        let gaps = kept((1..=newest).rev().filter(|id| *id != 7), newest);
        assert_eq!(gaps.0, BTreeMap::from([(0, 0), (7, 7)]));
    }

    /// Each node of Galera uses only every third id.
    #[test]
    fn many_gaps_are_covered_if_they_are_recent() {
        let newest = 3 * RECENT_IDS;
        let gaps = kept((0..=newest).step_by(3), newest);

        let mut recent = (newest - RECENT_IDS..newest).filter(|id| id % 3 != 0);
        assert!(recent.all(|id| gaps.around(id).is_some()));
        assert_eq!(gaps.around(newest - RECENT_IDS - 10), None);
    }
}
