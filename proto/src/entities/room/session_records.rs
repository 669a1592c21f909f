//! The state that [kept](super::kept_sessions) and [lost](super::lost_sessions) sessions have in
//! common: one record for each session, stored as a field of its own.
//!
//! Their life cycles differ. A kept session becomes an occupant again when the room loads. A lost
//! session is an occupant only during one message.

use std::collections::BTreeMap;
use std::fmt::Debug;

use jid::{FullJid, Jid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::Affiliation;
use super::join::nickname;
use crate::entities::hooks::{State, States};
use crate::entities::machine::{Env, Step};
use crate::model::authorization::Requester;
use crate::store::Write;
use crate::store::catalogue::Damaged;

/// The facts that a room remembers about one session.
pub(super) trait Record:
    Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// The [`State::NAME`] of all such records.
    const STATE: &'static str;
}

/// The records of one kind, by the real address of the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SessionRecords<R>(BTreeMap<FullJid, R>);

impl<R> Default for SessionRecords<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Record> State for SessionRecords<R> {
    type Change = (FullJid, Option<R>);
    const NAME: &'static str = R::STATE;
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, (jid, record): Self::Change) {
        match record {
            Some(record) => self.0.insert(jid, record),
            None => self.0.remove(&jid),
        };
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let read = |(jid, json): &(&str, &str)| {
            Some((jid.parse().ok()?, serde_json::from_str(json).ok()?))
        };
        fields.iter().map(read).collect::<Option<_>>().map(Self)
    }
}

impl<R: Record> SessionRecords<R> {
    /// The record of a session, among the states of a room.
    pub(super) fn get<'a>(states: &'a States, jid: &FullJid) -> Option<&'a R> {
        states.get::<Self>()?.0.get(jid)
    }

    /// Like [`Self::get`] for any sender, with the address of the session.
    pub(super) fn find<'a>(states: &'a States, sender: &Jid) -> Option<(&'a FullJid, &'a R)> {
        states.get::<Self>()?.0.get_key_value(sender)
    }

    pub(super) fn all(states: &States) -> impl Iterator<Item = (&FullJid, &R)> {
        states.get::<Self>().into_iter().flat_map(|all| &all.0)
    }
}

impl Room {
    /// Replaces the record of a session, also in the store. `None` removes it.
    pub(super) fn set_record<R: Record>(
        &mut self,
        jid: &FullJid,
        record: Option<R>,
        step: &mut Step<'_, Self>,
    ) {
        if SessionRecords::<R>::get(&self.features, jid) != record.as_ref() {
            let json = record
                .as_ref()
                .and_then(|it| serde_json::to_string(it).ok());
            self.persist_field::<SessionRecords<R>>(
                &(jid.clone(), record),
                jid.as_str(),
                json,
                step,
            );
        }
    }

    /// The write of one record. `None` removes it from the store.
    pub(super) fn record_write<R: Record>(&self, jid: &FullJid, record: Option<&R>) -> Write {
        let json = record.and_then(|it| serde_json::to_string(it).ok());
        self.feature_write(&format!("{}\n{jid}", R::STATE), json)
    }

    /// Whether a recorded user may still be the occupant `occupant`. A ban, a new configuration or
    /// another user's nickname can be newer than the record.
    pub(super) fn may_return(
        &self,
        occupant: &FullJid,
        user: &Requester,
        affiliation: Affiliation,
        env: &Env<'_>,
    ) -> bool {
        let least = if self.config.members_only {
            Affiliation::Member
        } else {
            Affiliation::None
        };

        affiliation >= least
            && !self.excludes(user, env)
            && occupant.to_bare() == self.address
            && nickname(occupant)
                .and_then(|nick| self.nick_is_free(&nick, user))
                .is_ok()
    }
}
