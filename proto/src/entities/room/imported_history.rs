//! The messages that a room brings from another server, as its imported
//! [subscribers](super::subscribers) see them.
//!
//! The old server has delivered these messages, or the import has brought its offline copies. So
//! the room delivers none of them again. Users' archives show them only if they have no copies.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::subscribers::Subscriber;
use crate::entities::hooks::{FEATURES, State};
use crate::store::{Codec, Select, Write};

/// The imported part of the archive. Only an import changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportedHistory {
    /// The last id of the first import, once that has ended. The messages of a later import can lie
    /// among the room's own, so each [has its date](crate::archive::imported::has_date).
    pub until: Option<u64>,
    /// The old server has stored no copies in the archives of subscribers.
    pub is_shown: bool,
}

impl State for ImportedHistory {
    type Change = Self;
    const NAME: &'static str = "imported-history";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

impl ImportedHistory {
    /// The stored state of a room.
    pub fn select(room: &BareJid) -> Select<Option<Self>> {
        FEATURES.with(Codec::JSON).get(room, Self::NAME)
    }

    /// The write of the state.
    pub fn write(&self, room: &BareJid) -> Write {
        FEATURES.with(Codec::JSON).set(room, Self::NAME, self)
    }
}

impl Room {
    /// If a read must leave out the imported messages: the last id of the first import.
    pub(super) fn imported_until(&self, reader: &Subscriber, is_delivery: bool) -> Option<u64> {
        let history = self.features.get::<ImportedHistory>()?;
        let is_hidden = reader.is_imported && (is_delivery || !history.is_shown);
        history.until.filter(|_| is_hidden)
    }
}
