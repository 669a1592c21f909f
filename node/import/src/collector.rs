//! Readers report facts in any order. The collector sorts them for [`Records`].

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Display, Write};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::account::Part;
use crate::input::Parsed;
use crate::model::{Address, Damage, Item, Origin, Record, Skipped, Subscriber};
use crate::sorter::{self, Sorter};
use crate::{Coverage, Error, Progress, Records};

/// The number of unknown tables or stores that are reported by name.
const UNKNOWN_NAMES_MAX: usize = 1000;
/// The number of characters of each text in a report.
const REPORT_CHARS_MAX: usize = 500;

/// A record, or a part of one.
#[derive(Serialize, Deserialize)]
pub enum Fact {
    /// A whole record. Several records for one node are merged.
    Record(Record),
    /// A part of an account.
    Account(Address, Part),
    /// A group, as id and domain, and one of its members.
    Member(Address, String),
    /// A room and its vCard.
    RoomVcard(Address, String),
    /// A room or a whole service, a user, and the nickname of that user.
    Nickname(Address, String, String),
    /// A room and one of its subscribers.
    Subscriber(Address, Subscriber),
    /// The owner of a node, its name, and an item.
    Item(Address, String, Item),
}

impl Fact {
    /// The record itself has rank 0, so it precedes its parts.
    fn key(&self, order: i64) -> Vec<u8> {
        let of = |kind, owner: &Address, rank| {
            sorter::key(kind, &[&owner.domain, &owner.name], rank, order)
        };
        let node = |owner: &Address, name, rank| {
            sorter::key(4, &[&owner.domain, &owner.name, name], rank, order)
        };
        match self {
            Self::Record(Record::Skipped(_) | Record::Account(_) | Record::Item(_)) => {
                sorter::key(0, &[], 0, 0)
            }
            Self::Account(owner, _) => of(1, owner, 0),
            Self::Record(Record::Group(group)) => {
                sorter::key(2, &[&group.domain, &group.id], 0, order)
            }
            Self::Member(group, _) => of(2, group, 1),
            Self::Record(Record::Room(room)) => of(3, &room.address, 0),
            Self::RoomVcard(room, _) | Self::Nickname(room, ..) | Self::Subscriber(room, _) => {
                of(3, room, 1)
            }
            Self::Record(Record::Node(it)) => node(&it.owner, &it.name, 0),
            Self::Item(owner, name, _) => node(owner, name, 1),
            Self::Record(Record::Archived(message)) => {
                of(5, &message.owner, u8::from(message.is_room))
            }
            Self::Record(Record::Offline(message)) => of(6, &message.owner, 0),
            Self::Record(Record::Upload(upload)) => sorter::key(7, &[&upload.url_path], 0, order),
            Self::Record(Record::Tombstone(tombstone)) => of(8, &tombstone.address, 0),
        }
    }
}

/// The output of all readers.
pub struct Collector<'a> {
    /// The directory for temporary files.
    pub directory: PathBuf,
    /// The names of directories that may identify an uploader.
    pub uploaders: HashMap<String, Option<Address>>,
    /// The amount that has been read.
    pub progress: Progress,
    /// The rows of the databases that the read has covered.
    pub coverage: Coverage,
    /// The row that a reader is reading. Its archived message gets this origin.
    pub origin: Option<Origin>,
    /// The number of reports about something that is left out.
    pub skipped: u64,
    sorter: Sorter,
    facts: u64,
    /// The number of entries and their damage, by kind and place of data that no reader imports.
    unknown: BTreeMap<(String, String), (u64, Damage)>,
    failure: Option<io::Error>,
    report: &'a mut dyn FnMut(Progress),
    ticks: u32,
}

impl<'a> Collector<'a> {
    /// An empty collector.
    pub fn new(directory: &Path, report: &'a mut dyn FnMut(Progress)) -> Self {
        let (uploaders, progress, facts, unknown, failure, ticks) = Default::default();
        let (directory, sorter) = (directory.to_owned(), Sorter::new(directory));
        Self {
            directory,
            uploaders,
            progress,
            coverage: Coverage::default(),
            origin: None,
            skipped: 0,
            sorter,
            facts,
            unknown,
            failure,
            report,
            ticks,
        }
    }

    /// Adds a fact. `order` sorts the messages or items of one owner. With equal values, the
    /// first fact is first.
    pub fn push(&mut self, mut fact: Fact, order: i64) {
        match &mut fact {
            Fact::Record(Record::Archived(message)) => message.origin = self.origin,
            Fact::Record(Record::Skipped(_)) => self.skipped += 1,
            _ => {}
        }
        if self.failure.is_none() {
            self.facts += 1;
            self.failure = self.sorter.push(&fact.key(order), &fact).err();
        }
    }

    /// Adds a record.
    pub fn record(&mut self, record: Record, order: i64) {
        self.push(Fact::Record(record), order);
    }

    /// Adds a part of an account.
    pub fn part(&mut self, owner: &Address, part: Part) {
        // The last parts of a huge account are left out, and its ban must not be among them.
        let order = i64::from(!matches!(part, Part::Disabled));
        self.push(Fact::Account(owner.clone(), part), order);
    }

    /// Adds a part of an account, or reports why it is left out.
    pub fn parsed(&mut self, owner: &Address, what: impl Display, part: Parsed<Part>) {
        match part {
            Ok(part) => self.part(owner, part),
            Err(reason) => self.skip(Damage::of(owner), what, owner, reason),
        }
    }

    /// Reports something that is left out, and whose data it may belong to.
    pub fn skip(
        &mut self,
        damage: Damage,
        what: impl Display,
        place: impl Display,
        reason: impl Display,
    ) {
        self.record(skipped(damage, what, place, reason), 0);
    }

    /// Counts entries that no reader understands. Each kind and place is reported once.
    pub fn unknown(&mut self, what: impl Display, place: impl Display, entries: u64) {
        self.unsupported(Damage::None, what, place, entries);
    }

    /// As [`Self::unknown`], for entries that users may miss.
    pub fn unsupported(
        &mut self,
        mut damage: Damage,
        what: impl Display,
        place: impl Display,
        entries: u64,
    ) {
        let mut key = (printable(what), printable(place));
        if self.unknown.len() >= UNKNOWN_NAMES_MAX && !self.unknown.contains_key(&key) {
            key = ("further unknown data".to_owned(), "the source".to_owned());
            if damage != Damage::None {
                damage = Damage::lost("");
            }
        }
        let entry = self.unknown.entry(key).or_insert((0, Damage::None));
        entry.0 += entries;
        if damage != Damage::None {
            entry.1 = damage;
        }
    }

    /// Counts bytes or rows that have been read. Fails if a temporary file has failed.
    pub fn advance(&mut self, amount: u64) -> Result<(), Error> {
        self.progress.done += amount;
        self.progress.total = self.progress.total.max(self.progress.done);
        if self.ticks.is_multiple_of(512) {
            (self.report)(self.progress);
        }
        self.ticks = self.ticks.wrapping_add(1);
        self.failure.as_ref().map_or(Ok(()), |error| {
            Err(Error::temporary(&self.directory, error))
        })
    }

    /// Sorts the facts.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn finish(mut self) -> Result<Records, Error> {
        for ((what, place), (entries, damage)) in std::mem::take(&mut self.unknown) {
            self.skip(
                damage,
                what,
                place,
                format_args!("Muster does not import this kind of data. Entries: {entries}."),
            );
        }
        self.ticks = 0;
        self.advance(self.progress.total - self.progress.done)?;
        let sorted = self
            .sorter
            .finish()
            .map_err(|error| Error::temporary(&self.directory, &error))?;
        Ok(Records::new(
            sorted,
            self.facts,
            self.uploaders,
            self.directory,
            self.coverage,
        ))
    }
}

/// The record for something that is left out.
pub fn skipped(
    damage: Damage,
    what: impl Display,
    place: impl Display,
    reason: impl Display,
) -> Record {
    Record::Skipped(Skipped {
        what: printable(what),
        place: printable(place),
        reason: printable(reason),
        damage,
    })
}

/// Text from a source must not control the operator's terminal or fill it.
fn printable(text: impl Display) -> String {
    let mut out = Printable {
        text: String::new(),
        chars_left: REPORT_CHARS_MAX,
    };
    let _ = write!(out, "{text}");
    out.text
}

/// Ignores the excess without copying it, because many reports can repeat one long name.
struct Printable {
    text: String,
    chars_left: usize,
}

impl Write for Printable {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars().take(self.chars_left) {
            self.text
                .push(if char.is_control() { '\u{fffd}' } else { char });
            self.chars_left -= 1;
        }
        Ok(())
    }
}
