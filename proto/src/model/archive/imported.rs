//! Messages that came from another server keep the ids and times that clients know.
//!
//! Such an entry has its old id in its `<stanza-id/>`. [`ARCHIVE_IDS`] leads from
//! that id to the entry.

use jid::BareJid;
use minidom::Element;

use super::{remove_forged, stanza_id, time_of};
use crate::base::datetime;
use crate::base::time::Timestamp;
use crate::ns;
use crate::stanza::Stanza;
use crate::store::Codec;
use crate::xml::{Build, Serialized, el};

crate::store::table! {
    /// For each old id: the id of the entry, and a digest of the message as the old server had it.
    pub ARCHIVE_IDS: Map<str, (u64, u64)> = "archive-ids", ID_AND_DIGEST,
    owner: Address, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives]
}

/// The maximum length of an old id, in bytes.
pub const ID_BYTES_MAX: usize = 256;
/// The attribute of `<stanza-id/>` with the time of a message whose entry has another time.
const STAMP: &str = "stamp";

const ID_AND_DIGEST: Codec<(u64, u64)> = Codec {
    encode: |(id, digest)| format!("{id} {digest:x}").into_bytes(),
    decode: |value| {
        let (id, digest) = str::from_utf8(&value).ok()?.split_once(' ')?;
        Some((id.parse().ok()?, u64::from_str_radix(digest, 16).ok()?))
    },
};

/// Gives the message of the entry `id` the id and the time that clients know.
pub fn mark(message: &mut Stanza, archive: &BareJid, id: u64, old_id: &str, time: Timestamp) {
    let differs = time.0 / 1_000 != time_of(id).0 / 1_000;
    mark_with(message, archive, old_id, differs.then_some(time));
}

/// As [`mark`], and the caller decides whether the message stores its date.
pub fn mark_with(message: &mut Stanza, archive: &BareJid, old_id: &str, date: Option<Timestamp>) {
    remove_forged(message, archive);
    let element = el("stanza-id", ns::SID)
        .with("by", archive.as_str())
        .with("id", old_id);
    message.push(&element.with_some(STAMP, date.map(datetime::stamp)));
}

/// Whether a message of this archive stores its date. Only an imported one does.
pub fn has_date(message: &Stanza, archive: &BareJid) -> bool {
    let is_dated = |it: &Element| {
        it.is("stanza-id", ns::SID)
            && it.attr("by") == Some(archive.as_str())
            && it.attr(STAMP).is_some()
    };
    memchr::memmem::find(&message.inner, b" stamp=").is_some()
        && message.children().iter().any(is_dated)
}

/// The id and the time that clients know for the entry `id`. Removes the stored
/// time from the message.
pub fn identify(id: u64, message: Option<&mut Element>, archive: &str) -> (String, Timestamp) {
    let is_ours =
        |child: &&mut Element| child.is("stanza-id", ns::SID) && child.attr("by") == Some(archive);
    let Some(own) = message.and_then(|message| message.children_mut().find(is_ours)) else {
        return (id.to_string(), time_of(id));
    };
    let known = own.attr("id").map_or_else(|| id.to_string(), str::to_owned);
    let time = own.attr(STAMP).and_then(datetime::parse);
    if time.is_some() {
        *own = el("stanza-id", ns::SID)
            .with("by", archive)
            .with("id", &known);
    }
    (known, time.unwrap_or(time_of(id)))
}

/// Whether [`identify`] could find another id or time than those of the entry `id`.
pub(crate) fn may_be_marked(id: u64, message: Serialized<'_>, archive: &BareJid) -> bool {
    let usual = stanza_id(archive, id);
    let attributes = usual.trim_start_matches("<stanza-id").as_bytes();
    message
        .tags("stanza-id")
        .any(|tag| !tag.starts_with(attributes))
}

/// The date of the entry `id`. Only an entry that may carry a date is parsed.
pub fn date_of(id: u64, xml: &[u8], archive: &str) -> Timestamp {
    let mut message = memchr::memmem::find(xml, b" stamp=").and_then(|_| crate::xml::parse(xml));
    identify(id, message.as_mut(), archive).1
}
