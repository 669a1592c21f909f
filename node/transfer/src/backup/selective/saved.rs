//! Reads the records of the chosen addresses from a verified backup.
//!
//! A backup has its records in no useful order. So the chosen ones go to a temporary file, and
//! memory holds one position for each owner and table.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use jid::BareJid;
use muster_actors::storage::{Position, Record};
use muster_proto::accounts::ORDERS;
use muster_proto::accounts::files::UPLOADS;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::domains::DOMAINS;
use muster_proto::groups::GROUP_MEMBERS;
use muster_proto::rules::RULES;
use muster_proto::sasl::Credentials;
use muster_proto::session::roster::ROSTER;
use muster_proto::store;
use muster_proto::store::catalogue::{self, Shape, Table};
use muster_tenant_state::domains::DomainRecord;

use super::scope::Scope;
use super::tables;
use crate::backup::format::{Item, Reader};
use crate::backup::{BackupError, Summary};

/// A backup that [`crate::backup::verify`] has summarised.
pub struct VerifiedBackup {
    /// The file. Each pass reads it from its beginning.
    pub file: File,
    /// The result of the verification.
    pub summary: Summary,
}

impl VerifiedBackup {
    /// Lets `read` consume all items. Fails if the file has changed since its verification.
    pub(super) fn pass(
        &self,
        read: impl FnOnce(&mut Reader<&File>) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let mut file = &self.file;
        file.rewind()
            .map_err(|error| BackupError::Damaged(error.to_string()))?;
        let (mut reader, _) = Reader::open(file)?;

        read(&mut reader)?;
        if reader.finish()? == self.summary.checksum {
            Ok(())
        } else {
            Err(BackupError::Damaged(
                "it has changed since it was verified".to_owned(),
            ))
        }
    }
}

/// The holders of names at the time of the backup.
pub(super) struct SavedHolders {
    /// The generations of the accounts that have one. Only a name that had an earlier
    /// account has an entry.
    generations: HashMap<String, u64>,
    /// The time at which each domain was added. `None`: the configuration file had the domain.
    pub(super) domains: BTreeMap<String, Option<u64>>,
    /// The records of the chosen domains. A damaged record is missing.
    pub(super) records: BTreeMap<String, DomainRecord>,
}

impl SavedHolders {
    /// Stands for a holder whose record is damaged. No present holder equals it.
    const UNKNOWN: u64 = u64::MAX;

    pub(super) fn read(
        backup: &VerifiedBackup,
        chosen: &BTreeSet<BareJid>,
    ) -> Result<Self, BackupError> {
        let configured = backup
            .summary
            .header
            .domains
            .iter()
            .map(|name| (name.clone(), None));
        let mut holders = Self {
            generations: HashMap::new(),
            domains: configured.collect(),
            records: BTreeMap::new(),
        };

        backup.pass(|reader| {
            while let Some(item) = reader.next()? {
                if let Item::Record(record) = item {
                    holders.add(&record, chosen);
                }
            }
            Ok(())
        })?;
        Ok(holders)
    }

    fn add(&mut self, record: &Record<'_>, chosen: &BTreeSet<BareJid>) {
        if record.collection == CREDENTIALS.name {
            let credentials = serde_json::from_slice::<Credentials>(record.value);
            let generation = credentials.map_or(Some(Self::UNKNOWN), |it| it.generation);
            self.generations
                .extend(generation.map(|generation| (record.owner.to_owned(), generation)));
        }
        if let Position::Field(name) = record.position
            && record.collection == DOMAINS.name
        {
            let domain = serde_json::from_slice::<DomainRecord>(record.value).ok();
            let created = domain
                .as_ref()
                .map_or(Self::UNKNOWN, |domain| domain.created);
            self.domains.entry(name.to_owned()).or_insert(Some(created));
            let is_chosen = BareJid::stored(name).is_ok_and(|name| chosen.contains(&name));
            self.records
                .extend(domain.filter(|_| is_chosen).map(|it| (name.to_owned(), it)));
        }
    }

    /// See [`Credentials::generation`].
    pub(super) fn generation(&self, account: &BareJid) -> Option<u64> {
        self.generations.get(account.as_str()).copied()
    }
}

/// A document, a field or an entry.
#[derive(Clone)]
pub(super) struct Row {
    /// The name of a field. Otherwise it is empty.
    pub(super) field: String,
    /// The id of an entry. Otherwise it is 0.
    pub(super) id: u64,
    pub(super) value: Vec<u8>,
}

impl Row {
    /// The write of this row to the record of an owner.
    pub(super) fn into_write(self, table: &'static Table, owner: &str) -> store::Write {
        let key = table.key(owner);

        match table.shape {
            Shape::Document => store::Write::Put(key, self.value),
            Shape::Map => store::Write::SetField(key, self.field, self.value),
            Shape::Log => store::Write::Append(key, self.id, self.value),
        }
    }
}

/// Adjacent rows of one owner and one table in the temporary file.
#[derive(Clone, Copy)]
struct Extent {
    start: u64,
    end: u64,
}

impl Extent {
    /// The size of the link that precedes each extent in the file. It is the previous extent of the
    /// same owner and table.
    const LINK_BYTES: u64 = 16;
    /// The link of a first extent.
    const NONE: Self = Self { start: 0, end: 0 };

    fn previous(self, file: &File) -> io::Result<Option<Self>> {
        let mut numbers = [[0; 8]; 2];
        file.read_exact_at(numbers.as_flattened_mut(), self.start - Self::LINK_BYTES)?;

        let [start, end] = numbers.map(u64::from_be_bytes);
        Ok((end > 0).then_some(Self { start, end }))
    }
}

/// The last extent of an owner in one table. The links lead to the others.
struct LastExtent {
    table: &'static Table,
    extent: Extent,
}

/// The chosen records, by the address, the domain or the group that they belong to.
///
/// An address also has its fields in the lists of its domain. Its rows of [`ORDERS`] are its items
/// in the rosters of other accounts, by the owner of the roster.
pub(super) struct SavedRecords {
    file: File,
    extents: BTreeMap<String, Vec<LastExtent>>,
    /// The paths of the uploads of these owners, and whether the backup has the file.
    pub(super) uploads: BTreeMap<String, bool>,
}

impl SavedRecords {
    /// `directory` is the preferred place of the temporary file.
    pub(super) fn read(
        backup: &VerifiedBackup,
        scope: &Scope,
        directory: &Path,
    ) -> Result<Self, BackupError> {
        let file = tempfile::tempfile_in(directory).or_else(|_| tempfile::tempfile())?;
        let mut spool = Spool {
            output: BufWriter::new(&file),
            length: 0,
            extents: BTreeMap::new(),
        };
        let mut uploads = BTreeMap::new();

        backup.pass(|reader| {
            while let Some(item) = reader.next()? {
                match item {
                    Item::Record(record) => {
                        let is_chosen = spool.select(&record, scope)?;
                        if is_chosen && record.collection == UPLOADS.name {
                            uploads
                                .insert(String::from_utf8_lossy(record.value).into_owned(), false);
                        }
                    }
                    // The files follow all records.
                    Item::File { location, .. } => {
                        uploads
                            .entry(location.path())
                            .and_modify(|is_saved| *is_saved = true);
                    }
                    Item::Secret(_) | Item::LeftOut(_) => {}
                }
            }
            Ok(())
        })?;

        let extents = spool.finish()?;
        Ok(Self {
            file,
            extents,
            uploads,
        })
    }

    /// The owners that have rows of this table.
    pub(super) fn owners(&self, table: &'static Table) -> impl Iterator<Item = &str> {
        let has_table =
            move |extents: &[LastExtent]| extents.iter().any(|it| it.table.name == table.name);

        self.extents
            .iter()
            .filter(move |(_, extents)| has_table(extents))
            .map(|(owner, _)| owner.as_str())
    }

    /// The rows of one owner in one table.
    pub(super) fn rows(&self, owner: &str, table: &'static Table) -> Rows<'_> {
        let mut all = self.extents.get(owner).into_iter().flatten();
        let last = all
            .find(|it| it.table.name == table.name)
            .map(|it| it.extent);

        Rows(BufReader::new(ExtentReader {
            file: &self.file,
            last,
            extents: vec![],
            offset: 0,
        }))
    }

    /// All such rows, for a table that a node also reads as a whole.
    pub(super) fn all(&self, owner: &str, table: &'static Table) -> Result<Vec<Row>, BackupError> {
        let mut rows = self.rows(owner, table);
        let mut all = vec![];

        while let Some(batch) = rows.next_batch()? {
            all.extend(batch);
        }
        Ok(all)
    }

    /// The value of a document.
    pub(super) fn document(
        &self,
        owner: &str,
        table: &'static Table,
    ) -> Result<Option<Vec<u8>>, BackupError> {
        Ok(self.all(owner, table)?.pop().map(|row| row.value))
    }
}

/// Writes the temporary file. A row is its id, the lengths of its field and its
/// value, and these two.
struct Spool<'a> {
    output: BufWriter<&'a File>,
    length: u64,
    extents: BTreeMap<String, Vec<LastExtent>>,
}

impl Spool<'_> {
    /// Adds a record for each chosen owner that needs it. Returns whether its own record
    /// owner is one of them.
    fn select(&mut self, record: &Record<'_>, scope: &Scope) -> Result<bool, BackupError> {
        let Some(table) = catalogue::find(record.collection) else {
            return Ok(false);
        };
        let (shape, field, id) = match record.position {
            Position::Document => (Shape::Document, "", 0),
            Position::Field(field) => (Shape::Map, field, 0),
            Position::Entry(id) => (Shape::Log, "", id),
        };
        if shape != table.shape {
            return Ok(false);
        }

        let is_own = match record.owner.contains('@') {
            _ if table.name == GROUP_MEMBERS.name => scope.has_address(field),
            true => tables::is_read_for_address(table) && scope.has_address(record.owner),
            false => tables::is_read_for_domain(table) && scope.has_domain(record.owner),
        };
        if is_own {
            self.add(record.owner, table, (field, id), record.value)?;
        }

        let is_listing = tables::is_list_of_domain(table) && scope.has_address(field);
        if is_listing || table.name == RULES.name && scope.has_domain(field) {
            self.add(field, table, (field, id), record.value)?;
        }
        if table.name == ROSTER.name && scope.has_address(field) {
            self.add(field, ORDERS.table, (record.owner, id), record.value)?;
        }
        Ok(is_own)
    }

    fn add(
        &mut self,
        owner: &str,
        table: &'static Table,
        (field, id): (&str, u64),
        value: &[u8],
    ) -> io::Result<()> {
        let tables = self.extents.entry(owner.to_owned()).or_default();
        let position = tables
            .iter()
            .position(|it| it.table.name == table.name)
            .unwrap_or_else(|| {
                tables.push(LastExtent {
                    table,
                    extent: Extent::NONE,
                });
                tables.len() - 1
            });
        let last = &mut tables[position].extent;
        if last.end == 0 || last.end != self.length {
            self.output
                .write_all([last.start, last.end].map(u64::to_be_bytes).as_flattened())?;
            self.length += Extent::LINK_BYTES;
            last.start = self.length;
        }

        let numbers = [id, field.len() as u64, value.len() as u64].map(u64::to_be_bytes);
        for part in [numbers.as_flattened(), field.as_bytes(), value] {
            self.output.write_all(part)?;
            self.length += part.len() as u64;
        }
        last.end = self.length;
        Ok(())
    }

    fn finish(mut self) -> io::Result<BTreeMap<String, Vec<LastExtent>>> {
        self.output.flush()?;
        Ok(self.extents)
    }
}

/// Reads some extents as one stream.
struct ExtentReader<'a> {
    file: &'a File,
    /// The last extent, until the first read has followed its links.
    last: Option<Extent>,
    /// The unread extents. The last one is read first.
    extents: Vec<Extent>,
    /// The bytes of that extent that were read.
    offset: u64,
}

impl Read for ExtentReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(extent) = self.last {
            self.last = extent.previous(self.file)?;
            self.extents.push(extent);
        }

        let Some(&extent) = self.extents.last() else {
            return Ok(0);
        };
        let position = extent.start + self.offset;
        let wanted = (extent.end - position).min(buffer.len() as u64) as usize;
        self.file.read_exact_at(&mut buffer[..wanted], position)?;

        self.offset += wanted as u64;
        if extent.start + self.offset == extent.end {
            self.extents.pop();
            self.offset = 0;
        }
        Ok(wanted)
    }
}

/// The rows of one owner in one table.
pub(super) struct Rows<'a>(BufReader<ExtentReader<'a>>);

impl Rows<'_> {
    /// A batch ends at this number of rows, or at so many bytes. Users' writes wait
    /// behind it in the store.
    const BATCH_ROWS_MAX: usize = 256;
    const BATCH_BYTES_MAX: usize = 256 << 10;

    /// The next rows. `None`: the end.
    pub(super) fn next_batch(&mut self) -> io::Result<Option<Vec<Row>>> {
        let mut rows = vec![];
        let mut bytes = 0;

        while rows.len() < Self::BATCH_ROWS_MAX
            && bytes < Self::BATCH_BYTES_MAX
            && !io::BufRead::fill_buf(&mut self.0)?.is_empty()
        {
            let id = self.number()?;
            let field_bytes = self.number()?;
            let value_bytes = self.number()?;
            let field = String::from_utf8(self.bytes(field_bytes)?).map_err(io::Error::other)?;
            let value = self.bytes(value_bytes)?;
            bytes += field.len() + value.len();
            rows.push(Row { field, id, value });
        }
        Ok((!rows.is_empty()).then_some(rows))
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.0.read_exact(&mut bytes)?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn bytes(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}
