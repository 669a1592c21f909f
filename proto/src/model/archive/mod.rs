//! Archives of accounts and rooms (XEP-0313): their entries and the ids of the entries.
//!
//! An archive is a log in the store. The owner of the account or room assigns the ids: strictly
//! increasing microseconds since 1970. So an id contains the time, and the order of ids is the
//! order of delivery.
//!
//! After a clock was set back, new ids are ahead of the date. Such entries carry their
//! dates: see [`dated`].

mod first_date;
mod hold;
pub mod imported;
pub(crate) mod last_sweep;
mod limits;
mod remains;

use std::borrow::Cow;

use jid::{BareJid, Jid};
use minidom::Element;
pub use muster_store::conversation::{self, attribute};

use crate::base::time::{SKEW_MAX, Timestamp};
pub use crate::model::archive_preference::Preference;
pub use crate::model::retention_clock::{ACCEPTED_DATE, AcceptedDate, RetentionClock};
use crate::ns;
use crate::stanza::{Facts, Stanza};

pub use hold::HELD;
pub(crate) use limits::Limits;
pub use remains::{Remains, id_of_copy};
pub(crate) use remains::{RemainsScan, is_tombstone};

crate::store::table! {
    /// The messages of an account.
    pub ARCHIVE: Log<Stanza> = "archive", crate::base::codecs::STANZA,
    owner: Account, removal: Retire, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives];
    /// The messages of a room.
    pub HISTORY: Log<Stanza> = "history", crate::base::codecs::STANZA,
    owner: Room, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives]
}

/// A day, in the unit of ids.
pub const DAY: u64 = 86_400_000_000;

/// The id of a message for programs: the id that its sender gave it, or else its id in the archive.
pub fn message_id<'a>(of_sender: Option<&'a str>, archive_id: &'a str) -> &'a str {
    of_sender
        .filter(|id| is_message_id(id))
        .unwrap_or(archive_id)
}

/// Whether programs get this id of a sender. It must not resemble the id of an entry, and must not
/// change the path of a URL.
pub fn is_message_id(id: &str) -> bool {
    const ENTRY_DIGITS: usize = 16;
    (1..=imported::ID_BYTES_MAX).contains(&id.len())
        && !id.starts_with('.')
        && !id.contains(|it: char| it.is_control() || "/\\?#%".contains(it))
        && (id.len() != ENTRY_DIGITS || id.parse::<u64>().is_err())
}

/// The next id of an archive.
pub fn next_id(last: u64, now: Timestamp) -> u64 {
    now.0.saturating_mul(1_000).max(last + 1)
}

/// Whether a node can have assigned this id: its time is after 2020 and at most a day after
/// `now`.
pub(crate) fn is_possible_id(id: u64, now: Timestamp) -> bool {
    const YEAR_2020: u64 = 18_262 * DAY;
    (YEAR_2020..next_id(0, now) + DAY).contains(&id)
}

/// Whether the time of an id lies in the future, because a clock is or was wrong.
pub(crate) fn is_ahead(id: u64, date: Timestamp) -> bool {
    time_of(id) > date.after(SKEW_MAX)
}

/// The entry for a new message. It carries its date if its id does not tell that date.
pub fn dated<'a>(
    message: &'a Stanza,
    archive: &BareJid,
    id: u64,
    date: Timestamp,
) -> Cow<'a, Stanza> {
    let mut entry = Cow::Borrowed(message);
    if is_ahead(id, date) {
        imported::mark(entry.to_mut(), archive, id, &id.to_string(), date);
    }
    entry
}

/// When the entry of this id was archived, unless the entry carries a date: see
/// [`imported::date_of`].
pub fn time_of(id: u64) -> Timestamp {
    Timestamp(id / 1_000)
}

/// Adds the id of the message in this archive (XEP-0359), and removes forged ids.
pub fn stamp(message: &mut Stanza, archive: &BareJid, id: Option<u64>) {
    remove_forged(message, archive);
    if let Some(id) = id {
        message.splice(stanza_id(archive, id).as_bytes(), Facts::STANZA_ID);
    }
}

/// The id that this archive has given a message. Parses the message.
pub fn id_in(message: &Stanza, archive: &BareJid) -> Option<u64> {
    let children = message
        .facts
        .contains(Facts::STANZA_ID)
        .then(|| message.children())?;
    let is_ours = |child: &&Element| {
        child.is("stanza-id", ns::SID) && child.attr("by") == Some(archive.as_str())
    };
    children.iter().find(is_ours)?.attr("id")?.parse().ok()
}

/// Removes the ids that a message claims to have in this archive.
pub(crate) fn remove_forged(message: &mut Stanza, archive: &BareJid) {
    if !message.facts.contains(Facts::STANZA_ID) || has_only_ids_of_sender(message, archive) {
        return;
    }
    // Clients compare addresses, not text: another spelling names the same archive.
    let is_archive =
        |by: &str| *by == *archive.as_str() || Jid::new(by).is_ok_and(|by| by == *archive);
    message.remove(Facts::STANZA_ID, |child| {
        child.is("stanza-id", ns::SID) && child.attr("by").is_none_or(is_archive)
    });
}

/// Whether all ids are those of the sender's own archive, in the form of [`stanza_id`], and that
/// archive is not this one.
///
/// This holds for the messages of local rooms. So the accounts of the occupants
/// need not parse them.
fn has_only_ids_of_sender(message: &Stanza, archive: &BareJid) -> bool {
    let sender = message
        .from
        .as_ref()
        .map(Jid::as_bare_str)
        .filter(|sender| *sender != archive.as_str());
    sender.is_some_and(|sender| {
        let parts = [" xmlns='", ns::SID, "' by='", sender, "'"];
        let is_of_sender = |tag: &[u8]| {
            parts
                .iter()
                .try_fold(tag, |rest, part| rest.strip_prefix(part.as_bytes()))
                .is_some()
        };
        message.tags("stanza-id").all(is_of_sender)
    })
}

/// The element with the id of a message in an archive. It needs no escaping: neither a bare JID nor
/// a number contains special characters (RFC 7622 §3.3.1).
pub(crate) fn stanza_id(archive: &BareJid, id: u64) -> String {
    // Unlike `format!`, this allocates the result once. Each archived message needs it twice.
    let (by, id) = (archive.as_str(), &id.to_string());
    [
        "<stanza-id xmlns='",
        ns::SID,
        "' by='",
        by,
        "' id='",
        id,
        "'/>",
    ]
    .concat()
}
