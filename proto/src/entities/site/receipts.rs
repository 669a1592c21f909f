//! The stored ids of messages from other sites.
//!
//! A delivery tracker is in memory, so it recognises no repeated entry after a restart of the whole
//! site. Therefore an account or a room stores the id of the entry in the batch that stores its
//! message. It keeps one id for each site and partition.
//!
//! Such an id also stands for all earlier entries. That does not hold if an earlier entry still waits
//! for a [filter](crate::rules::ask). The id of an entry that overtakes it has a field for its
//! [`sender`], and stands only for the entries of that sender.
//!
//! That batch also has the events of the step. For a message of a room, a journal's record is the
//! only copy that an account stores.

use muster_ids::hash64;

use crate::entities::machine::{Arrival, Effect, Machine};
use crate::entities::rules::ask::private_sender;
use crate::entities::session::offline::OFFLINE;
use crate::entities::site::held::MOVE_HELD;
use crate::model::archive::{ARCHIVE, HISTORY};
use crate::model::events::{self, EVENTS};
use crate::model::site::link::Cursor;
use crate::model::site::{Partition, SiteId};
use crate::stanza::Stanza;
use crate::store::{Map, Select, Write, table};

table! {
    /// The last entry that an account has stored only among its waiting messages or its events, for
    /// each site and partition.
    pub SITE_RECEIVED: Map<str, Cursor> = "site-received", Codec::JSON,
    owner: Account, removal: Erase, moved: No, readers: None, damaged: Skip;
    /// The same for the archive of an account or a room. It is in the store of the archives.
    pub SITE_ARCHIVED: Map<str, Cursor> = "site-archived", Codec::JSON,
    owner: Address, removal: Erase, moved: No, readers: None, damaged: Skip, flags: [WithArchives];
}

/// A stored id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The only [`sender`] for whose entries the id stands.
    overtaker: Option<u64>,
    cursor: Cursor,
}

impl Receipt {
    /// The position up to which the receiver has handled the entries of this [`sender`].
    pub fn position(self, sender: Option<u64>) -> Option<Cursor> {
        (self.overtaker.is_none() || self.overtaker == sender).then_some(self.cursor)
    }
}

/// The hash of the address whose stanzas each receiver handles in their order.
pub fn sender(stanza: &Stanza) -> u64 {
    let bare = stanza.from.as_ref().map_or("", |from| from.as_bare_str());
    let address = private_sender(stanza).map_or(bare, |from| from.as_str());
    hash64(address.as_bytes())
}

fn field(site: SiteId, partition: Partition, overtaker: Option<u64>) -> String {
    match overtaker {
        None => format!("{}-{}", site.0, partition.0),
        Some(sender) => format!("{}-{}-{sender}", site.0, partition.0),
    }
}

/// The table for the id of the message that this write adds to a log. It is in the same
/// store as the message.
fn table_for(write: &Write) -> Option<Map<str, Cursor>> {
    let Write::Append(log, ..) = write else {
        return None;
    };
    if [ARCHIVE.name, HISTORY.name].contains(&log.collection) {
        return Some(SITE_ARCHIVED);
    }
    [OFFLINE.name, MOVE_HELD.name]
        .contains(&log.collection)
        .then_some(SITE_RECEIVED)
}

/// Joins the writes of a step that store the message or events into one batch, and adds its id.
/// Returns whether the step stores the message.
pub fn record<M: Machine>(effects: &mut [Effect<M>], receiver: &str, arrival: &Arrival) -> bool {
    let is_joined =
        |write: &Write| table_for(write).is_some() || write.key().collection == EVENTS.name;
    let mut batches = Vec::from_iter(effects.iter_mut().filter_map(|effect| match effect {
        Effect::Persist(writes, _) if writes.iter().any(is_joined) => Some(writes),
        _ => None,
    }));

    let writes = || batches.iter().flat_map(|batch| batch.iter());
    let of_event = || {
        writes()
            .any(events::records_received_message)
            .then_some(SITE_RECEIVED)
    };
    let Some(table) = writes().find_map(table_for).or_else(of_event) else {
        return false;
    };
    let Some((first, others)) = batches.split_first_mut() else {
        return false;
    };

    for later in others.iter_mut() {
        first.append(later);
    }
    first.push(table.set(
        receiver,
        &field(arrival.site, arrival.partition, arrival.overtaker),
        &arrival.cursor,
    ));
    true
}

/// The write which says that this receiver has handled all entries up to the cursor.
pub fn write(receiver: &str, site: SiteId, partition: Partition, cursor: Cursor) -> Write {
    SITE_RECEIVED.set(receiver, &field(site, partition, None), &cursor)
}

/// The queries for the last stored messages that this receiver has from that site and partition.
pub fn queries(receiver: &str, site: SiteId, partition: Partition) -> [Select<Vec<Receipt>>; 2] {
    let receipt = move |(name, cursor): (String, Cursor)| {
        let overtaker = name.split('-').nth(2).and_then(|it| it.parse().ok());
        (name == field(site, partition, overtaker)).then_some(Receipt { overtaker, cursor })
    };
    [SITE_ARCHIVED, SITE_RECEIVED].map(|table| {
        let all = table.all(receiver);
        all.map(move |fields| fields.into_iter().filter_map(receipt).collect())
    })
}
