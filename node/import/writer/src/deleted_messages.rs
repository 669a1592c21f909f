//! Removes the imported messages that ejabberd has deleted since an earlier run.
//!
//! A moderation or an erasure leaves no trace there. So each archive has a [`Checksum`] of its old
//! ids, and a run compares the ids themselves only if the source has another sum. The sums never
//! decide about a removal: a message goes only if the source lacks its id.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_import::{Address, Coverage, Margins, Scope, Summary};
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::options::HostKind;
use muster_proto::store::{FieldRange, Write};

use super::differences::OldServer;
use super::ledger::{IMPORTS, Listing, MAY_BE_DAMAGED};
use super::messages::{BATCH_WRITES_MAX, LAST, is_excerpt, kind_of, log_of};
use super::parts::Part;
use super::report::Outcome;
use super::spool::Position;
use super::{CONCURRENT_MAX, Import, Reader, Result};

/// The field of the index of old ids with the [`Checksum`].
pub(super) const SUM: &str = "\nsum";
/// Moderators remove new messages, and an expiry removes old ones. So the first comparisons cover
/// only these fractions of the time, at both ends.
const FRACTIONS: [u64; 2] = [256, 16];
/// The number of ids that one read of the source returns, unless a single archive has more.
const IDS_MAX: u64 = 2 << 20;
/// The first and the largest number of names in one read of an index. The pages grow quickly,
/// because Redis reads all names for each.
const FIRST_PAGE_SIZE: usize = 64;
const PAGE_SIZE_MAX: usize = 1 << 20;
/// With fewer missing messages, a source never counts as incomplete.
const MISSING_MIN: u64 = 100;

/// The imported messages of one archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Checksum {
    /// The sum of [`Summary::weight`] for the old ids that are numbers. After a complete
    /// comparison, it includes the rows of the source that cannot be imported.
    sum: u64,
    /// The digest of the format of their source. It is `u64::MAX` if they have several.
    format: u64,
}

impl From<(u64, u64)> for Checksum {
    fn from((sum, format): (u64, u64)) -> Self {
        Self { sum, format }
    }
}

impl Checksum {
    /// The checksum of an empty archive.
    pub fn new(import: &Import<'_>) -> Self {
        Self::from((0, import.format().into()))
    }

    /// Adds the message with this field in the index.
    pub fn add(&mut self, name: &str, import: &Import<'_>) {
        self.sum += name.parse().map_or(0, Summary::weight);
        if !self.has_format_of(import) {
            self.format = u64::MAX;
        }
    }

    fn has_format_of(self, import: &Import<'_>) -> bool {
        u16::try_from(self.format).is_ok_and(|it| import.has_format(it))
    }

    pub fn write(self, owner: &BareJid) -> Write {
        ARCHIVE_IDS.set(owner, SUM, &(self.sum, self.format))
    }
}

/// The facts about archives that a run collects while it reads.
#[derive(Default)]
pub(super) struct Inventory {
    archives: HashMap<BareJid, SourceArchive>,
    /// The highest id in the source.
    newest: u64,
    /// The owners with unreadable messages: see [`muster_import::Damage::Archive`].
    pub damaged: BTreeSet<String>,
    /// The checksums that a dry run would have stored.
    pub unwritten: HashMap<BareJid, Checksum>,
}

/// An archive as the source has it.
#[derive(Default)]
struct SourceArchive {
    sum: u64,
    /// The ids of the messages, if the run has read them all.
    ids: Vec<Position>,
    /// Otherwise the spellings of the owner in the database.
    names: Vec<Address>,
}

/// The comparison of one archive.
struct Comparison {
    owner: BareJid,
    is_room: bool,
    source: SourceArchive,
    stored: Checksum,
    /// The store has no checksum, so `stored` only shows the number of messages.
    is_estimate: bool,
    /// The highest id in the whole source.
    newest: u64,
    /// The ids that a dry run has counted as removed.
    counted: HashSet<u64>,
}

impl Comparison {
    fn is_open(&self) -> bool {
        self.is_estimate || self.stored.sum != self.source.sum
    }
}

/// The margins of each comparison. The last has all ids.
fn rounds(open: &[Comparison], coverage: &Coverage) -> Vec<Margins> {
    let names = open.iter().flat_map(|it| &it.source.names);
    let summaries = names.filter_map(|name| coverage.summaries.get(name));
    let ends = summaries.map(|it| (it.oldest, it.newest));
    let ends = ends.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));

    // The store sorts the ids as texts, so a range works only among ids of one length.
    let is_sorted = |(oldest, newest): &(u64, u64)| {
        oldest.checked_ilog10() == newest.checked_ilog10() && oldest < newest
    };
    let partial = ends.filter(is_sorted).map(|(oldest, newest)| {
        FRACTIONS.map(|fraction| Margins {
            before: oldest + (newest - oldest) / fraction,
            since: newest - (newest - oldest) / fraction,
        })
    });
    Vec::from_iter(partial.into_iter().flatten().chain([Margins::default()]))
}

impl Import<'_> {
    /// Notes the ids in these parts, unless they are an excerpt or no earlier run has their owner.
    pub(super) fn note_message_ids(&self, parts: &[Part]) -> Result {
        if self.old_server() != Some(OldServer::Ejabberd) {
            return Ok(());
        }

        for part in parts {
            let Part::Archive(messages) = part else {
                continue;
            };
            let Address { name, domain } = &messages[0].owner;
            let owner = BareJid::of(name, domain).ok();
            let Some(owner) = owner.filter(|it| self.owner(it).is_some_and(|it| !it.is_new)) else {
                continue;
            };

            let whole = messages.iter().filter(|it| !is_excerpt(it));
            let ids: Vec<u64> = whole.filter_map(|it| it.id.parse().ok()).collect();
            if !ids.is_empty() {
                let position = self.spool.borrow_mut().push(&ids)?;
                let mut inventory = self.inventory.borrow_mut();
                inventory.newest = ids.iter().copied().fold(inventory.newest, u64::max);
                let archive = inventory.archives.entry(owner).or_default();
                archive.sum += ids.into_iter().map(Summary::weight).sum::<u64>();
                archive.ids.push(position);
            }
        }
        Ok(())
    }

    /// Removes the messages that the source lacks. The store must have all messages of this run.
    pub(super) async fn remove_deleted_messages(
        &self,
        reader: &mut Reader,
        coverage: &Coverage,
    ) -> Result {
        if self.old_server() != Some(OldServer::Ejabberd) {
            return Ok(());
        }

        let mut open = self.differing_archives(coverage).await?;
        for margins in rounds(&open, coverage) {
            let mut rest = open.as_mut_slice();
            while !rest.is_empty() {
                let mut total = 0;
                let fitting = rest.iter().take_while(|it| {
                    total += it.source.sum / Summary::UNIT;
                    total <= IDS_MAX
                });
                let count = fitting.count().max(1);
                let (some, others) = rest.split_at_mut(count);
                self.compare_all(some, margins, reader, coverage).await?;
                rest = others;
            }
            open.retain(Comparison::is_open);
        }
        Ok(())
    }

    /// The archives whose checksums differ from the source's, and from which this run may remove.
    async fn differing_archives(&self, coverage: &Coverage) -> Result<Vec<Comparison>> {
        let mut inventory = self.inventory.take();
        for (address, summary) in &coverage.summaries {
            inventory.newest = inventory.newest.max(summary.newest);
            if let Ok(owner) = BareJid::of(&address.name, &address.domain) {
                let archive = inventory.archives.entry(owner).or_default();
                archive.sum = archive.sum.saturating_add(summary.sum);
                archive.names.push(address.clone());
            }
        }

        let owners = Vec::from_iter(
            self.owners
                .borrow()
                .iter()
                .filter(|(_, it)| it.refusal.is_none() && !it.is_new)
                .map(|(address, _)| address.clone()),
        );
        // By domain: the sum of all imported messages, and the open comparisons.
        let mut domains = BTreeMap::<String, (u64, Vec<Comparison>)>::new();
        for some in owners.chunks(CONCURRENT_MAX) {
            let begun = some.iter().map(|it| self.begin_comparison(it, &inventory));
            let begun = try_join_all(begun).await?;
            for (domain, mut comparison) in begun.into_iter().flatten() {
                let source = inventory.archives.remove(&comparison.owner);
                comparison.source = source.unwrap_or_default();

                let (total, open) = domains.entry(domain).or_default();
                *total += comparison.stored.sum;
                if comparison.is_open() && self.may_remove_from(&comparison, &inventory) {
                    open.push(comparison);
                }
            }
        }

        let mut all = Vec::new();
        for (domain, (total, open)) in domains {
            match self.doubt(total, &open).await? {
                Some(doubt) => self.report.warn(format!(
                    "The source {doubt} of {domain}, so they all stay. \
                     If the old server has deleted them, add --remove-missing."
                )),
                None => all.extend(open),
            }
        }
        Ok(all)
    }

    /// Why the source of a domain may be incomplete. `total` is the sum of all its checksums.
    async fn doubt(&self, total: u64, open: &[Comparison]) -> Result<Option<&'static str>> {
        let lacking = |it: &Comparison| it.stored.sum.saturating_sub(it.source.sum);
        let missing = open.iter().map(lacking).sum::<u64>() / Summary::UNIT;
        if self.settings.removes_missing || missing < MISSING_MIN {
            return Ok(None);
        }
        if missing * 2 >= total / Summary::UNIT {
            return Ok(Some("lacks at least half of the imported messages"));
        }

        let mut newer = 0;
        for some in open.chunks(CONCURRENT_MAX) {
            let reads = some
                .iter()
                .map(|it| self.old_ids(&it.owner, it.newest.saturating_add(1), None));
            let found = try_join_all(reads).await?;
            newer += found.iter().map(|ids| ids.len() as u64).sum::<u64>();
        }
        Ok((newer >= MISSING_MIN).then_some("is older than the imported messages"))
    }

    /// The domain and the comparison of an archive, if sources of this format have filled it.
    async fn begin_comparison(
        &self,
        owner: &BareJid,
        inventory: &Inventory,
    ) -> Result<Option<(String, Comparison)>> {
        let found = self.options().domains.find(owner.domain().as_str());
        let Some((domain, host @ (HostKind::Users | HostKind::Rooms))) = found else {
            return Ok(None);
        };
        let fields = ARCHIVE_IDS.get_many(owner, [LAST, SUM]);
        let fields = self.target.read(fields.map(BTreeMap::from_iter)).await?;
        if !fields.contains_key(LAST) {
            return Ok(None);
        }

        let written = fields.get(SUM).copied().map(Checksum::from);
        let known = inventory.unwritten.get(owner).copied().or(written);
        let stored = match known {
            Some(stored) if stored.has_format_of(self) => stored,
            Some(_) => return Ok(None),
            // Version 0.1.0 has written no checksums.
            None => {
                let listing = self.listing(owner).await?;
                if !listing.is_some_and(|it| self.formats.contains(&it.format)) {
                    return Ok(None);
                }
                let fields = self.target.read(ARCHIVE_IDS.count(owner)).await?;
                Checksum {
                    sum: fields.saturating_sub(1) * Summary::UNIT,
                    ..Checksum::new(self)
                }
            }
        };

        let comparison = Comparison {
            owner: owner.clone(),
            is_room: host == HostKind::Rooms,
            source: SourceArchive::default(),
            stored,
            is_estimate: known.is_none(),
            newest: inventory.newest,
            counted: HashSet::new(),
        };
        Ok(Some((domain.name.clone(), comparison)))
    }

    fn may_remove_from(&self, comparison: &Comparison, inventory: &Inventory) -> bool {
        let owner = comparison.owner.as_str();
        let name = owner.split('@').next().unwrap_or_default();
        // The index of a database also has the ids of unreadable messages.
        let lacks_ids = comparison.source.names.is_empty()
            && ["", name, owner]
                .iter()
                .any(|it| inventory.damaged.contains(*it));

        let is_complete = self.settings.removes_missing || !lacks_ids && self.is_complete(owner);
        if !is_complete && comparison.stored.sum > comparison.source.sum {
            self.report
                .detail("removal of messages", owner, MAY_BE_DAMAGED);
        }
        is_complete && !self.options().is_held(&comparison.owner)
    }

    /// Compares some archives within the margins.
    async fn compare_all(
        &self,
        archives: &mut [Comparison],
        margins: Margins,
        reader: &mut Reader,
        coverage: &Coverage,
    ) -> Result {
        let mut ids = HashMap::<BareJid, Vec<u64>>::new();
        if !coverage.excerpts.is_empty() {
            // A collation can have hidden the owner's name among the summaries.
            let owners = archives.iter().flat_map(|it| {
                let names = it.source.names.iter().cloned();
                let names = names.chain([Address::of(it.owner.as_str())]);
                names.map(|name| (name, it.is_room))
            });
            reader.begin(Scope::Archives {
                excerpts: coverage.excerpts.clone(),
                owners: owners.collect(),
                ids_within: Some(margins),
            })?;
            let read = loop {
                if let Some(read) = reader.next().await?.coverage {
                    break read;
                }
            };
            for (address, found) in read.ids {
                if let Ok(owner) = BareJid::of(&address.name, &address.domain) {
                    ids.entry(owner).or_default().extend(found);
                }
            }
        }

        for some in archives.chunks_mut(CONCURRENT_MAX) {
            let comparisons = some.iter_mut().map(|archive| {
                let present = ids.remove(&archive.owner).unwrap_or_default();
                self.compare(archive, margins, present)
            });
            try_join_all(comparisons).await?;
            self.target.flush().await?;
        }
        Ok(())
    }

    /// Removes the messages within the margins that are neither `present` nor read by this run.
    async fn compare(
        &self,
        archive: &mut Comparison,
        margins: Margins,
        mut present: Vec<u64>,
    ) -> Result {
        for position in &archive.source.ids {
            present.extend(self.spool.borrow().read::<Vec<u64>>(Some(*position))?);
        }
        present.sort_unstable();
        let owner = &archive.owner;
        let mut imported = self.old_ids(owner, 0, Some(margins.before)).await?;
        imported.extend(self.old_ids(owner, margins.since, None).await?);
        imported.retain(|id| !archive.counted.contains(id));
        imported.sort_unstable();
        let is_gone = |id: &u64| present.binary_search(id).is_err();
        let gone = Vec::from_iter(imported.iter().copied().filter(is_gone));

        // A complete comparison corrects the checksum, so that the next run needs none. That run
        // adds the messages that have arrived since the first read.
        let before = archive.stored;
        let is_complete = margins == Margins::default();
        if is_complete {
            let is_read = |id: &&u64| **id <= archive.newest || imported.binary_search(id).is_ok();
            let ids = present.iter().filter(is_read).chain(&gone);
            archive.stored.sum = ids.copied().map(Summary::weight).sum();
        }
        if gone.is_empty() {
            // No node reads the checksum, so the owner stays in service.
            let checksum = (archive.stored != before).then(|| archive.stored.write(owner));
            self.target.write("", Vec::from_iter(checksum));
            return Ok(());
        }
        if !self.take_out_of_service(owner).await? {
            return Ok(());
        }

        // Another source can still have these messages, so its checkpoint no longer covers the owner.
        if let Some(listing) = self.listing(owner).await? {
            let listing = Listing {
                series: None,
                ..listing
            };
            let write = IMPORTS.set(owner.domain().as_str(), owner, &listing);
            self.target.write("", vec![write]);
        }

        let log = log_of(archive.is_room);
        let is_exact = !archive.is_estimate || is_complete;
        for some in gone.chunks(BATCH_WRITES_MAX / 2) {
            let entries = ARCHIVE_IDS.get_many(owner, some.iter().map(u64::to_string));
            let mut writes = Vec::new();
            for (name, (id, _)) in self.target.read(entries).await? {
                writes.extend([log.remove(owner, id), ARCHIVE_IDS.remove(owner, &name)]);
            }
            let weight = some.iter().copied().map(Summary::weight).sum();
            archive.stored.sum = archive.stored.sum.saturating_sub(weight);
            writes.extend(is_exact.then(|| archive.stored.write(owner)));
            self.target.write(owner.as_str(), writes);
        }

        let kind = kind_of(archive.is_room);
        self.report.count(kind, Outcome::Removed, gone.len());
        if self.settings.is_dry_run {
            archive.counted.extend(gone);
        }
        Ok(())
    }

    /// The old ids of an archive from `first` on, and below `end`.
    async fn old_ids(&self, owner: &BareJid, first: u64, end: Option<u64>) -> Result<Vec<u64>> {
        let mut ids = Vec::new();
        let mut range = FieldRange {
            after: first
                .checked_sub(1)
                .map(|it| it.to_string())
                .unwrap_or_default(),
            limit: FIRST_PAGE_SIZE,
            ..FieldRange::default()
        };
        let mut has_ended = end == Some(first);

        while !has_ended {
            let page = ARCHIVE_IDS.names(owner, range.clone());
            let mut names = self.target.read(page).await?;
            has_ended = names.len() < range.limit;
            for name in &names {
                match name.parse::<u64>() {
                    Ok(id) if end.is_some_and(|end| id >= end) => has_ended = true,
                    Ok(id) if id >= first => ids.push(id),
                    _ => {}
                }
            }
            range.after = names.pop().unwrap_or_default();
            range.limit = (range.limit * 16).min(PAGE_SIZE_MAX);
        }
        Ok(ids)
    }
}
