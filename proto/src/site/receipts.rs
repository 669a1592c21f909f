//! The stored ids of messages from other sites.
//!
//! A journal is in memory, so it recognises no repeated entry after a restart of the whole site. Therefore an account or a room
//! stores the id of the entry in the batch that stores its message. It keeps one id for each site and partition.

use super::link::Cursor;
use super::{Partition, SiteId};
use crate::machine::{Arrival, Effect, Machine};
use crate::store::{Collection, Key, Query, Reply, Write, collection};

crate::store::table! {
    /// The last entry that an account has stored only among its waiting messages, for each site and partition.
    pub SITE_RECEIVED: Map<str, Cursor> = "site-received", Codec::JSON,
    owner: Account, removal: Erase, moved: No, readers: None, damaged: Skip;
    /// The same for the archive of an account or a room. It is in the store of the archives.
    pub SITE_ARCHIVED: Map<str, Cursor> = "site-archived", Codec::JSON,
    owner: Address, removal: Erase, moved: No, readers: None, damaged: Skip;
}

fn field(site: SiteId, partition: Partition) -> String {
    format!("{}-{}", site.0, partition.0)
}

/// The collection for the id of the message that these writes store. It is in the same store as the message.
fn collection_for(writes: &[Write]) -> Option<Collection> {
    writes.iter().find_map(|write| match write {
        Write::Append(key, ..) => match key.collection {
            collection::ARCHIVE | collection::HISTORY => Some(collection::SITE_ARCHIVED),
            collection::OFFLINE | collection::MOVE_HELD => Some(collection::SITE_RECEIVED),
            _ => None,
        },
        _ => None,
    })
}

/// Joins the writes of a step that store the message into one batch, and adds its id. Returns whether the step stores it.
pub fn record<M: Machine>(effects: &mut [Effect<M>], receiver: &str, arrival: &Arrival) -> bool {
    let mut batches = effects.iter_mut().filter_map(|effect| match effect {
        Effect::Persist(writes, _) => Some((collection_for(writes)?, writes)),
        _ => None,
    });
    let Some((collection, first)) = batches.next() else { return false };
    batches.for_each(|(_, later)| first.append(later));
    let cursor = serde_json::to_vec(&arrival.cursor).unwrap_or_default();
    first.push(Write::SetField(
        Key::new(collection, receiver),
        field(arrival.site, arrival.partition),
        cursor,
    ));
    true
}

/// The write which says that this receiver has handled all entries up to the cursor.
pub fn write(receiver: &str, site: SiteId, partition: Partition, cursor: Cursor) -> Write {
    let json = serde_json::to_vec(&cursor).unwrap_or_default();
    Write::SetField(Key::new(collection::SITE_RECEIVED, receiver), field(site, partition), json)
}

/// The queries for the last stored messages that this receiver has from that site and partition.
pub fn queries(receiver: &str, site: SiteId, partition: Partition) -> [Query; 2] {
    [collection::SITE_ARCHIVED, collection::SITE_RECEIVED]
        .map(|collection| Query::Field(Key::new(collection, receiver), field(site, partition)))
}

/// The id in an answer to one of the [`queries`].
pub fn read(reply: &Reply) -> Option<Cursor> {
    let Reply::Document(Some(json)) = reply else { return None };
    serde_json::from_slice(json).ok()
}
