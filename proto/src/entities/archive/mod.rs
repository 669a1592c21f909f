//! The archive within a step of its account or room: queries, and the checks of its limits.

mod full_text;
mod metadata;
mod plan;
mod retention;
mod search;
mod with;

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use minidom::Element;

use crate::entities::machine::{Env, Machine, Step, Then};
use crate::model::archive::{DAY, Limits, next_id};
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Log, Page, Select, StoreError};
use crate::xml::Serialized;
pub use full_text::search_words;
pub use metadata::{metadata, metadata_element};
pub(crate) use retention::check_limits;
pub use retention::{ARCHIVE_SIZE, CHECKED_EVERY, StoredSize, enforce_limits};
pub use search::{ArchiveQuery, LongSearch, SENDER_ID, form, result};

/// The cost of a read from an archive, in points of `limits.work_per_minute_max`.
const READING_POINTS: u64 = 10;
/// Bytes of archived messages that are read for one more point.
const BYTES_PER_POINT: usize = 64 * 1024;

/// Archived messages as XML with their ids, oldest first.
pub type Entries = Vec<(u64, Vec<u8>)>;

/// A page with the messages of rooms, and the rooms that it omits because of a lasting error.
pub type Merged = (Entries, BTreeSet<BareJid>);

/// A machine that has an archive.
pub trait Archiving: Machine {
    /// The table of the archive. Readers parse only the entries that they return.
    fn log() -> Log<Vec<u8>>;

    /// The owner of the archive.
    fn archive_owner(&self) -> &BareJid;

    /// The id of the newest entry, or zero.
    fn newest_id(&self) -> u64;

    /// Sends a result to the requester: a client of the account, or a user who can read the room.
    fn send_result(&mut self, result: Stanza, step: &mut Step<'_, Self>);

    /// Reads entries of the archive and continues with `then`. An archive that is not in the
    /// store answers at once.
    fn read<T: 'static, F>(&mut self, select: Select<T>, step: &mut Step<'_, Self>, then: F)
    where
        F: FnOnce(&mut Self, Result<T, StoreError>, &mut Step<'_, Self>) + Send + 'static,
    {
        step.query(select, then);
    }

    /// The rooms whose messages a query with these filters also finds.
    fn merged_rooms(&self, _with: Option<&Jid>, _after: Option<u64>, _: &Env<'_>) -> Vec<BareJid> {
        Vec::new()
    }

    /// Adds the messages of those rooms to a page of this archive. The result exceeds the page's
    /// limit only by entries with the same id.
    fn merge(
        &mut self,
        _rooms: Vec<BareJid>,
        (_, entries): (Page, Entries),
        step: &mut Step<'_, Self>,
        then: Then<Self, Result<Merged, StanzaError>>,
    ) {
        then(self, Ok((entries, BTreeSet::new())), step);
    }

    /// Checks at the end of a query that its sender still has access.
    ///
    /// # Errors
    /// The answer to the query.
    fn check_access(&self, _iq: &Stanza, _: &Env<'_>) -> Result<(), StanzaError> {
        Ok(())
    }

    /// Removes from an archived message what the sender of the query may not see.
    fn redact(&self, _iq: &Stanza, _message: &mut Element, _: &Env<'_>) {}

    /// Whether [`Archiving::redact`] could change the message for any reader.
    fn may_redact(&self, _message: Serialized<'_>, _: &Env<'_>) -> bool {
        false
    }

    /// Whether a check of the archive's limits is in progress.
    fn retention_check_running(&mut self) -> &mut bool;

    /// Charges the requester for reading entries of this total size. A search for rare messages may
    /// read the whole archive.
    fn charge_reading(&mut self, requester: Option<&Jid>, bytes: usize, env: &Env<'_>);

    /// The long search of the requester. `None`: too many users are searching.
    fn long_search(&mut self, requester: Option<&Jid>, env: &Env<'_>) -> Option<&mut LongSearch>;
}

/// The lowest id that the limit for the age of entries leaves in an archive during the next hour.
pub(crate) fn oldest_retained(owner: &BareJid, env: &Env<'_>) -> u64 {
    Limits::of(env.options, owner).oldest(next_id(0, env.date) + DAY / 24)
}

/// The cost of reading some hundred entries with this total size.
pub fn reading_points(bytes: usize) -> u64 {
    READING_POINTS + (bytes / BYTES_PER_POINT) as u64
}
