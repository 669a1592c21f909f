//! Finds messages of a room by id (XEP-0359) and replaces them.

use super::history::HistoryEntry;
use super::{Change, Room};
use crate::archive;
use crate::machine::{Env, Machine, Out, store_error};
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::{Page, Query, Reply, Write};

impl Room {
    /// Continues with the message of this id, from memory or from the store.
    pub fn recall<F>(&mut self, id: u64, env: &Env<'_>, out: &mut Out<Self>, then: F)
    where
        F: FnOnce(&mut Self, Result<Stanza, StanzaError>, &Env<'_>, &mut Out<Self>) + Send + 'static,
    {
        if let Some(past) = self.history.get(id) {
            let message = past.stanza.clone();
            return then(self, Ok(message), env, out);
        }
        if !self.config.persistent {
            return then(self, Err(forgotten()), env, out);
        }
        let page = Page { after: id.checked_sub(1), limit: 1, ..Page::default() };
        out.ask(Query::Page(self.history_key(), page), move |room, reply, env, out| {
            let found = match reply {
                Ok(Reply::Page(entries)) => match entries.first() {
                    Some((found, xml)) if *found == id && room.exists => Stanza::parse(xml),
                    Some(_) | None => Err(forgotten()),
                },
                Ok(_) => Err(Condition::InternalServerError.into()),
                Err(error) => Err(store_error(&error)),
            };
            then(room, found, env, out);
        });
    }

    /// Replaces a message in the history and in the archive.
    pub fn replace(&mut self, id: u64, stanza: Stanza, out: &mut Out<Self>) {
        if self.config.persistent {
            out.persist(vec![Write::Append(self.history_key(), id, stanza.to_xml())]);
        }
        if self.history.get(id).is_some() {
            self.commit(Change::Replaced(HistoryEntry { id, at: archive::time_of(id), stanza }), out);
        }
    }
}

/// The room has no message of this id.
pub fn forgotten() -> StanzaError {
    Condition::ItemNotFound.text("The room has no such message, or does not remember it any more.")
}
