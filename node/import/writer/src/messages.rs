//! Archives of accounts and rooms, and offline messages.
//!
//! The index of old ids is the ledger of an archive. Each message is written in one batch
//! with its field there.

use std::collections::{BTreeMap, HashSet};

use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_cluster::hash64;
use muster_features::room::occupant_id;
use muster_import::{Address, Archived, Offline};
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::archive::{ARCHIVE, DAY, HISTORY, Preference, imported};
use muster_proto::options::HostKind;
use muster_proto::room::import::ImportedRoom;
use muster_proto::session::offline::{OFFLINE, WAITING};
use muster_proto::stanza::{self, Facts, MessageType};
use muster_proto::store::{Log, Write};
use muster_proto::xml::{Build, el};
use muster_proto::{Stanza, datetime, ns};

use super::deleted_messages::{Checksum, SUM};
use super::differences::OldServer;
use super::ledger::{self, Units};
use super::parts::Part;
use super::report::{Kind, Outcome};
use super::retractions::Retraction;
use super::waiting_messages::{self, Absence};
use super::{Import, Owner, Result, convert};

/// The field of the index with the highest imported id. No id of a message has a line feed.
pub(super) const LAST: &str = "\nlast";
/// The distance between the ids of messages with the same time. A later run can put
/// messages between them.
const STEP: u64 = 16;
/// The number of old ids of one archive among which duplicates are found.
const SEEN_MAX: usize = 1 << 22;
/// The number of writes of one archive that take effect together. A message has two.
pub(super) const BATCH_WRITES_MAX: usize = 250;

type Index = BTreeMap<String, (u64, u64)>;

/// The progress through all archives.
#[derive(Default)]
pub(super) struct Archives {
    /// The archive that the next chunk may continue.
    current: Option<Archive>,
    /// The number of archives that exceed each limit of `[archive]`.
    exceeding: BTreeMap<&'static str, u64>,
}

/// The progress through one archive.
struct Archive {
    source: Address,
    owner: BareJid,
    /// The room, and whether it is anonymous.
    room: Option<(ImportedRoom, bool)>,
    /// Each message stores its date, by which the room tells it from its own.
    has_dates: bool,
    /// The highest id that earlier runs have written. `None`: it is not read yet.
    imported_last: Option<u64>,
    /// `None`: it is not read yet, or version 0.1.0 has begun the archive.
    checksum: Option<Checksum>,
    /// The id of the previous message, and the highest id.
    previous: u64,
    highest: u64,
    /// The digests of the old ids so far.
    seen: HashSet<u64>,
    /// The lowest id, the number and the bytes of the messages.
    size: (u64, u64, u64),
    /// The new retractions of the present chunk, if an earlier run can have imported their messages.
    retractions: Vec<Retraction>,
}

/// The kind of the messages in the archive of a room or of an account.
pub(super) fn kind_of(is_room: bool) -> Kind {
    if is_room {
        Kind::RoomMessage
    } else {
        Kind::Archived
    }
}

/// The table of that archive.
pub(super) fn log_of(is_room: bool) -> Log<Stanza> {
    if is_room { HISTORY } else { ARCHIVE }
}

/// Whether the read has left out the messages of earlier runs.
pub(super) fn is_excerpt(message: &Archived) -> bool {
    message.origin.is_some_and(|row| row.is_excerpt)
}

/// The id of a new entry. It keeps the order of the source, and is close to the time.
fn next_id(message: &Archived, previous: u64, imported_last: u64, now: u64) -> u64 {
    // A time in the future would move all later messages there.
    let time = u64::try_from(message.time)
        .ok()
        .filter(|time| *time < now + DAY)
        .unwrap_or(0);
    // An excerpt does not show which earlier ids are free, so its messages follow all others.
    let base = time.max(previous).max(if is_excerpt(message) {
        imported_last
    } else {
        0
    });
    match (base / STEP + 1) * STEP {
        _ if time > previous && message.id.parse() == Ok(time) => time,
        regular if regular > imported_last => regular,
        // An earlier run has written the multiples of the step.
        _ => base + 1 + u64::from((base + 1).is_multiple_of(STEP)),
    }
}

impl Archives {
    /// Imports parts of archives. Only the first one can continue an archive.
    ///
    /// # Errors
    /// The target refuses a query or a write.
    pub async fn import(&mut self, import: &Import<'_>, parts: Vec<Part>) -> Result {
        let mut archives = vec![];
        for part in parts {
            let Part::Archive(mut messages) = part else {
                continue;
            };
            let continued = self
                .current
                .take_if(|archive| archive.source == messages[0].owner);
            let Some(mut archive) = continued.or_else(|| Archive::begin(import, &messages)) else {
                continue;
            };
            let names: Vec<_> = messages
                .iter_mut()
                .map(|message| archive.name(message))
                .collect();
            archives.push((archive, messages, names));
        }
        let indexes = archives
            .iter()
            .map(|(archive, _, names)| archive.read_index(import, names));
        let indexes = try_join_all(indexes).await?;
        let mut changed = vec![];
        for ((mut archive, messages, names), index) in archives.into_iter().zip(indexes) {
            let mut batches = archive.import(import, messages.iter().zip(names), &index);
            // Tombstones come first, because the next run would not see a stored retraction as new.
            let retractions = std::mem::take(&mut archive.retractions);
            let is_room = archive.room.is_some();
            let tombstones = import
                .tombstones(&archive.owner, is_room, &retractions)
                .await?;
            if !tombstones.is_empty() {
                import
                    .report
                    .count(kind_of(is_room), Outcome::Changed, tombstones.len());
                batches.insert(0, tombstones);
            }
            if let Some(checksum) = archive.checksum.filter(|_| import.settings.is_dry_run) {
                let unwritten = &mut import.inventory.borrow_mut().unwritten;
                unwritten.insert(archive.owner.clone(), checksum);
            }
            changed.extend((!batches.is_empty()).then(|| (archive.owner.clone(), batches)));
            self.check_limits(import);
            self.current = Some(archive);
        }

        let write = async |(owner, batches): (BareJid, Vec<Vec<Write>>)| -> Result {
            if import.take_out_of_service(&owner).await? {
                for batch in batches {
                    import.target.write(owner.as_str(), batch);
                }
            }
            Ok(())
        };
        try_join_all(changed.into_iter().map(write)).await?;
        Ok(())
    }

    /// Ends the current archive, and notes the limits that would remove messages from it.
    fn check_limits(&mut self, import: &Import<'_>) {
        let Some(Archive {
            size: (oldest, count, bytes),
            room,
            ..
        }) = self.current.take()
        else {
            return;
        };
        let options = import.options();
        let now = muster_actors::now().0 * 1_000;
        let limits = [
            (
                "archive.days_max",
                options.archive_days_max,
                now.saturating_sub(oldest).div_ceil(DAY),
            ),
            ("archive.messages_max", options.archive_messages_max, count),
            ("archive.bytes_max", options.archive_bytes_max, bytes),
        ];
        let exceeded = limits
            .into_iter()
            .filter(|(_, max, value)| (1..*value).contains(max))
            .map(|it| it.0);
        let is_trimmed =
            room.is_some_and(|(room, _)| count > room.room().config().history_max as u64);
        let never =
            (is_trimmed && options.archive == Preference::Never).then_some("archive.default");
        for setting in exceeded.chain(never) {
            *self.exceeding.entry(setting).or_default() += 1;
        }
    }

    /// Warns about settings that would remove imported messages.
    pub fn finish(mut self, import: &Import<'_>) {
        self.check_limits(import);
        for (setting, count) in self.exceeding {
            import.report.warn(format!(
                "{setting} will remove the oldest imported messages of {count} archives. \
                 To keep them, change that setting before the import."
            ));
        }
    }
}

impl Archive {
    fn begin(import: &Import<'_>, messages: &[Archived]) -> Option<Self> {
        let Archived {
            owner: source,
            is_room,
            ..
        } = &messages[0];
        let host = if *is_room {
            HostKind::Rooms
        } else {
            HostKind::Users
        };
        let (owner, known) = import.owner_of(source, host, kind_of(*is_room), messages.len())?;
        let room = known.room.map(|(secret, is_anonymous)| {
            (ImportedRoom::new(owner.clone(), &secret), is_anonymous)
        });
        let source = source.clone();
        let imported_last = known.is_new.then_some(0);
        let size = (u64::MAX, 0, 0);
        Some(Self {
            has_dates: import.subscriptions.borrow().needs_dates(&owner),
            source,
            owner,
            room,
            imported_last,
            checksum: None,
            previous: 0,
            highest: 0,
            seen: HashSet::new(),
            size,
            retractions: Vec::new(),
        })
    }

    /// The field of a message in the index. A message whose old id is unusable or
    /// repeated loses that id.
    fn name(&mut self, message: &mut Archived) -> String {
        if self.seen.len() >= SEEN_MAX {
            self.seen.clear();
        }
        let id = &message.id;
        let is_usable =
            (1..=imported::ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control);
        if is_usable && self.seen.insert(hash64(id.as_bytes())) {
            return id.clone();
        }
        message.id.clear();
        let mut digest = hash64(message.xml.as_bytes()) ^ message.time.cast_unsigned();
        while !self.seen.insert(digest) {
            digest = digest.wrapping_add(1);
        }
        format!("\n{digest:x}")
    }

    async fn read_index(&self, import: &Import<'_>, names: &[String]) -> Result<Index> {
        if self.imported_last == Some(0) {
            return Ok(Index::new());
        }
        let select = ARCHIVE_IDS.get_many(
            &self.owner,
            names.iter().map(String::as_str).chain([LAST, SUM]),
        );
        import.target.read(select.map(Index::from_iter)).await
    }

    /// The batches with the messages that are new, or that the old server has replaced, as it does
    /// after a retraction.
    fn import<'a>(
        &mut self,
        import: &Import<'_>,
        messages: impl Iterator<Item = (&'a Archived, String)>,
        index: &Index,
    ) -> Vec<Vec<Write>> {
        let read = |name: &str| index.get(name).copied();
        let imported_last = *self
            .imported_last
            .get_or_insert_with(|| read(LAST).map_or(0, |(id, _)| id));
        let empty = (imported_last == 0).then(|| Checksum::new(import));
        self.checksum = self.checksum.or(read(SUM).map(Checksum::from)).or(empty);
        let kind = kind_of(self.room.is_some());
        let now = muster_actors::now().0 * 1_000;
        let log = log_of(self.room.is_some());
        let mut batches = vec![];
        let mut writes = vec![];
        for (message, name) in messages {
            let digest = hash64(message.xml.as_bytes());
            let (id, outcome) = match read(&name) {
                // Another format writes the same message differently. Only a tombstone
                // replaces a message.
                Some((id, old)) if old != digest && message.xml.contains("retracted") => {
                    (id, Outcome::Changed)
                }
                Some((id, _)) => (id, Outcome::Unchanged),
                None if is_excerpt(message) => (
                    next_id(message, self.previous, imported_last.max(self.highest), now),
                    Outcome::New,
                ),
                None => (
                    next_id(message, self.previous, imported_last, now),
                    Outcome::New,
                ),
            };
            if outcome != Outcome::Unchanged {
                let entry = match self.convert(message, id) {
                    Ok(entry) => entry,
                    Err(reason) => {
                        import.report.lost(
                            kind,
                            format_args!("{}, id {}", self.owner, message.id),
                            reason,
                        );
                        let row = message.origin.map(|row| row.id);
                        import.lost_rows.borrow_mut().extend(row);
                        continue;
                    }
                };
                if outcome == Outcome::New && imported_last > 0 {
                    let date = convert::time(message.time);
                    self.retractions.extend(Retraction::of(&entry, id, date));
                }
                if let (Outcome::New, Some(checksum)) = (outcome, &mut self.checksum) {
                    checksum.add(&name, import);
                }
                writes.push(log.raw().append(&self.owner, id, &entry.to_xml()));
                writes.push(ARCHIVE_IDS.set(&self.owner, &name, &(id, digest)));
            }
            import.report.count(kind, outcome, 1);
            (self.previous, self.highest) = (id, self.highest.max(id));
            self.size = (
                self.size.0.min(id),
                self.size.1 + 1,
                self.size.2 + message.xml.len() as u64,
            );
            if writes.len() >= BATCH_WRITES_MAX {
                batches.push(self.batch(std::mem::take(&mut writes), imported_last));
            }
        }
        batches.extend((!writes.is_empty()).then(|| self.batch(writes, imported_last)));
        batches
    }

    /// Completes the writes of some messages with the highest id and the checksum so far.
    fn batch(&self, mut writes: Vec<Write>, imported_last: u64) -> Vec<Write> {
        writes.push(ARCHIVE_IDS.set(&self.owner, LAST, &(self.highest.max(imported_last), 0)));
        writes.extend(self.checksum.map(|it| it.write(&self.owner)));
        writes
    }

    /// The entry of a message.
    fn convert(&self, source: &Archived, id: u64) -> std::result::Result<Stanza, &'static str> {
        let mut message = convert::message(&source.xml)?;
        let peer = || {
            source
                .peer
                .as_deref()
                .and_then(|peer| Jid::new(peer).or_else(|_| Jid::stored(peer)).ok())
        };
        let old_id = if source.id.is_empty() {
            id.to_string()
        } else {
            source.id.clone()
        };
        let mark = |message: &mut Stanza| {
            let time = convert::time(source.time);
            if self.has_dates {
                imported::mark_with(message, &self.owner, &old_id, Some(time));
            } else {
                imported::mark(message, &self.owner, id, &old_id, time);
            }
        };
        let Some((room, is_anonymous)) = &self.room else {
            let is_sent = message
                .from
                .as_ref()
                .is_none_or(|from| from.to_bare() == self.owner);
            message
                .from
                .get_or_insert_with(|| self.owner.clone().into());
            message.to.get_or_insert_with(|| {
                peer()
                    .filter(|_| is_sent)
                    .unwrap_or_else(|| self.owner.clone().into())
            });
            mark(&mut message);
            return Ok(message);
        };
        if message
            .from
            .get_or_insert_with(|| self.owner.clone().into())
            .to_bare()
            != self.owner
        {
            return Err("Its sender is not an occupant, so it could reveal a real address.");
        }
        if message.kind == stanza::Kind::Message(MessageType::Chat) {
            return Err(
                "It is a private message, and all occupants can read the history of a room.",
            );
        }
        let author = peer().filter(|author| author.to_bare() != self.owner);
        ImportedRoom::clean(&mut message, author.as_ref(), *is_anonymous);
        if let Some(author) = &author {
            let id = occupant_id::of(room.room(), &author.to_bare());
            message.remove(Facts::OCCUPANT, |child| {
                child.is("occupant-id", ns::OCCUPANT_ID)
            });
            message.push(&el("occupant-id", ns::OCCUPANT_ID).with("id", id));
        }
        mark(&mut message);
        for author in author.iter() {
            ImportedRoom::add_author(&mut message, author, *is_anonymous);
        }
        Ok(message)
    }
}

impl Import<'_> {
    /// Imports all offline messages of an account.
    pub(super) async fn offline(&self, messages: Vec<Offline>) -> Result {
        match self.owner_of(
            &messages[0].owner,
            HostKind::Users,
            Kind::Offline,
            messages.len(),
        ) {
            Some((account, _))
                if self.old_server() == Some(OldServer::Ejabberd)
                    && Absence::of(&account, &messages).is_some() =>
            {
                // A second read can still add to the archives.
                let position = self.spool.borrow_mut().push(&messages)?;
                self.update_owner(&account, |owner| {
                    (owner.offline, owner.has_open_offline) = (Some(position), true);
                });
                Ok(())
            }
            Some((account, owner)) => self.account_offline(&account, &owner, messages).await,
            None => Ok(()),
        }
    }

    /// Merges offline messages. Those that either server has delivered since an earlier run
    /// do not wait again.
    pub(super) async fn account_offline(
        &self,
        account: &BareJid,
        owner: &Owner,
        messages: Vec<Offline>,
    ) -> Result {
        self.update_owner(account, |owner| owner.has_open_offline = false);
        let domain = account.domain().as_str();
        let waiting = WAITING.set(domain, account, &());
        let mut units = Units::default();
        let mut id = 0;
        let now = muster_actors::now().0 * 1_000;
        for Offline { time, xml, .. } in messages {
            let mut message = match convert::message(&xml) {
                Ok(message) if waiting_messages::is_marker(&message) => continue,
                Ok(message) => message,
                Err(reason) => {
                    self.report.lost(Kind::Offline, account, reason);
                    continue;
                }
            };
            message.to.get_or_insert_with(|| account.clone().into());
            if let Some(time) = time {
                message.remove(Facts::DELAY, |it| {
                    it.is("delay", ns::DELAY) && it.attr("from") == Some(domain)
                });
                let delay = el("delay", ns::DELAY).with("from", domain);
                message.push(
                    &delay
                        .with("stamp", datetime::stamp(convert::time(time)))
                        .text_of("Offline Storage"),
                );
            }
            id = time
                .and_then(|time| u64::try_from(time).ok())
                .filter(|time| *time < now + DAY)
                .unwrap_or(0)
                .max(id + 1);
            units.add(
                Kind::Offline,
                id,
                vec![OFFLINE.append(account, id, &message), waiting.clone()],
            );
        }
        let section = self.section(account, ledger::OFFLINE, owner.is_new).await?;
        let merged = self.merge(
            (account, account.as_str()),
            (ledger::OFFLINE, section),
            units,
            owner.is_new,
        );
        let mut writes = merged.await?;
        // The account stays in the index while messages wait that arrived on Muster.
        if let Some(at) = writes
            .iter()
            .position(|write| matches!(write, Write::RemoveField(..)))
        {
            let removed = writes
                .iter()
                .filter(|write| matches!(write, Write::RemoveEntry(..)))
                .count();
            if self.target.read(OFFLINE.count(account)).await? > removed as u64 {
                writes.remove(at);
            }
        }
        self.target.write(account.as_str(), writes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_the_order_and_leave_room_for_later_runs() {
        const SECOND: u64 = 1_700_000_000_000_000;
        let next = |id: &str, time: u64, previous, last| {
            let message = Archived {
                id: id.into(),
                time: time.cast_signed(),
                ..Archived::default()
            };
            next_id(&message, previous, last, SECOND + DAY) - SECOND
        };
        assert_eq!(next("text", SECOND, 0, 0), STEP);
        assert_eq!(next("text", SECOND, SECOND + STEP, 0), 2 * STEP);
        assert_eq!(next("earlier", SECOND - DAY, SECOND + STEP, 0), 2 * STEP);
        assert_eq!(next("future", SECOND + 9 * DAY, SECOND + STEP, 0), 2 * STEP);
        assert_eq!(next(&(SECOND + 5).to_string(), SECOND + 5, SECOND, 0), 5);
        assert_eq!(
            next("repaired", SECOND, SECOND + STEP, SECOND + 2 * STEP),
            STEP + 1
        );
        assert_eq!(
            next("repaired", SECOND, SECOND + 2 * STEP - 1, SECOND + 2 * STEP),
            2 * STEP + 1
        );
    }
}
