//! A persistent room accepts the [backlog](crate::site) of its occupants at other sites, also after
//! a restart or a recovery of its own site.
//!
//! The room stores the nickname and the role of each such session. After a restart these
//! sessions are *lost*: they are no occupants, but their clients do not know that yet. A record
//! ends when the client leaves, enters again or learns of its removal. Those stanzas follow the
//! backlog of the client.
//!
//! After the recovery of this site, the backlog can contain [replays](crate::site::replay).
//!
//! `is_local` means an account of a hosted domain, at any site. `has_moved` means that the address
//! is moving between sites, or has begun a move since this node started.

use jid::{BareJid, FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::affiliations::{Affiliation, Role};
use super::broadcast::deliver;
use super::occupants::{Occupant, OccupantSession, Occupants};
use super::session_records::{Record, SessionRecords};
use super::{Change, Room, addressee};
use crate::entities::machine::{Env, Machine, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::model::site::repair::{CHECK_ID, REMOVED_ID, check};
use crate::ns;
use crate::stanza::{MessageType, PresenceType, Stanza};

/// A replay adds no lost session beyond this number. The other ones were occupants, so the limit of
/// occupants bounds them.
const REPLAYED_MAX: usize = 10_000;

/// The lost sessions, by real address. The store also has the present sessions of other sites.
pub(super) type LostSessions = SessionRecords<StoredSession>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSession {
    /// The occupant JID.
    occupant: FullJid,
    affiliation: Affiliation,
    role: Role,
}

impl Record for StoredSession {
    const STATE: &'static str = "lost-sessions";
}

impl StoredSession {
    /// The record of a session that is in the room.
    fn of(occupants: &Occupants, jid: &FullJid) -> Option<Self> {
        let occupant = occupants.by_session(jid)?;
        Some(Self {
            occupant: occupant.jid.clone(),
            affiliation: occupant.affiliation,
            role: occupant.role,
        })
    }
}

fn sessions_of<'a>(occupants: impl IntoIterator<Item = &'a Occupant>) -> Vec<FullJid> {
    occupants
        .into_iter()
        .flat_map(|it| &it.sessions)
        .map(|session| session.jid.clone())
        .collect()
}

impl Room {
    /// Whether the room stores this session. A persistent room stores the sessions of accounts at
    /// other sites. If the account or the room has moved between sites, a session of this site can
    /// have a record too.
    fn stores_session(&self, jid: &FullJid, env: &Env<'_>) -> bool {
        self.config.persistent
            && is_local(&jid.to_bare(), env.options)
            && (!env.options.is_here(jid)
                || [jid.as_bare_str(), self.address.as_str()]
                    .iter()
                    .any(|it| env.options.sites.homes().has_moved(it)))
    }

    /// Applies a change, and stores the sessions that it affects. `commit` calls it instead of
    /// `apply` if the service has several sites.
    pub(super) fn apply_at_site(&mut self, change: Change, step: &mut Step<'_, Self>) {
        let was_empty = self.occupants.is_empty();
        let sessions = match &change {
            Change::Entered(occupant) => sessions_of([occupant]),
            // A session that `mark_lost` has marked keeps its record when it is removed.
            Change::Left(jid) if LostSessions::get(&self.features, jid).is_none() => {
                vec![jid.clone()]
            }
            Change::Renamed(nick, _) | Change::AffiliationAndRole(nick, ..) => {
                sessions_of(self.occupants.by_nickname(nick))
            }
            Change::Configured(new) if new.persistent && !self.config.persistent => {
                sessions_of(self.occupants.iter())
            }
            _ => return self.apply(change),
        };

        self.apply(change);
        // The load of the room reads every stored record as a lost session. So a present session is
        // written to the store, but is not among the lost sessions in memory.
        for jid in sessions.iter() {
            self.set_record::<StoredSession>(jid, None, step);
        }
        self.store_sessions(&sessions, step);

        // A session that has ended with its own site has sent no unavailable presence. Its account
        // answers this check with one.
        if was_empty && !self.occupants.is_empty() {
            let lost = LostSessions::all(&self.features)
                .map(|(jid, _)| Jid::from(jid.clone()))
                .collect();
            deliver(check(self.address.clone(), CHECK_ID), lost, step);
        }
    }

    /// Writes the records of those sessions that are in the room, and removes the
    /// records of the others.
    pub(super) fn store_sessions(&self, sessions: &[FullJid], step: &mut Step<'_, Self>) {
        let write = |jid| self.record_write(jid, StoredSession::of(&self.occupants, jid).as_ref());

        let writes: Vec<_> = sessions
            .iter()
            .filter(|jid| self.stores_session(jid, step))
            .map(write)
            .collect();

        if !writes.is_empty() {
            step.persist(writes);
        }
    }

    /// Keeps the record of a session that the room removes for a reload.
    pub(super) fn mark_lost(&mut self, jid: &FullJid, step: &mut Step<'_, Self>) {
        if self.stores_session(jid, step) {
            let record = StoredSession::of(&self.occupants, jid);
            self.change_state::<LostSessions>(&(jid.clone(), record), step);
        }
    }

    /// Removes the lost sessions of a removed account.
    pub(super) fn forget_lost(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        let own: Vec<_> = LostSessions::all(&self.features)
            .map(|(jid, _)| jid)
            .filter(|jid| jid.to_bare() == *user)
            .cloned()
            .collect();
        for jid in own.iter() {
            self.set_record::<StoredSession>(jid, None, step);
        }
    }

    /// Updates the lost sessions for a presence of a client that is no occupant. The record ends if
    /// the client leaves, or if its account reports that it knows of its removal (`REMOVED_ID`).
    ///
    /// A replayed join does not enter the room. It only adds a lost session, so that the replayed
    /// messages which follow it are accepted.
    pub(super) fn track_lost(
        &mut self,
        from: &FullJid,
        kind: PresenceType,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        if kind == PresenceType::Unavailable || stanza.id.as_deref() == Some(REMOVED_ID) {
            self.set_record::<StoredSession>(from, None, step);
        } else if kind == PresenceType::Available
            && step.is_replay()
            && self.exists()
            && self.stores_session(from, step)
            && LostSessions::all(&self.features).count() < REPLAYED_MAX
            && let (Some(Ok(occupant)), Some(x)) = (
                stanza.to.clone().map(FullJid::try_from),
                stanza.child("x", ns::MUC),
            )
            && self.may_enter(from, &occupant, Some(&x), step).is_ok()
        {
            let affiliation = self.affiliation(&Requester::of(from), step);
            let role = affiliation.default_role(&self.config);
            self.set_record(
                from,
                Some(StoredSession {
                    occupant,
                    affiliation,
                    role,
                }),
                step,
            );
        }
    }

    /// The occupant that the sender was, if it is a lost session. A later ban or affiliation
    /// applies. `None` also if it may not be in the room any more, or if another user has
    /// taken its nickname.
    fn lost_sender(&self, stanza: &Stanza, env: &Env<'_>) -> Option<Occupant> {
        let (jid, stored) = LostSessions::find(&self.features, stanza.from.as_ref()?)?;

        let user = Requester::of(jid);
        let affiliation = self.affiliation(&user, env);
        if self.has_client(jid) || !self.may_return(&stored.occupant, &user, affiliation, env) {
            return None;
        }

        let role = if affiliation == stored.affiliation {
            stored.role
        } else {
            affiliation.default_role(&self.config)
        };
        let sessions = vec![OccupantSession {
            jid: jid.clone(),
            presence: Stanza::presence(PresenceType::Available),
        }];

        Some(Occupant {
            jid: stored.occupant.clone(),
            user: user.account,
            affiliation,
            role,
            sessions,
            is_hidden: true,
        })
    }

    /// Handles a message of another site. A lost session is an occupant during this step,
    /// without any presence.
    pub(super) fn message_of_site(
        &mut self,
        kind: MessageType,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // These are messages to all occupants and private messages. `addressee` is
        // the nickname in `to`.
        let is_for_occupants = kind == MessageType::Groupchat
            || kind != MessageType::Error && addressee(&stanza).is_some();
        let Some(occupant) = self.lost_sender(&stanza, step).filter(|_| is_for_occupants) else {
            return self.message(kind, stanza, step);
        };

        let jid = occupant.shown().jid.clone();
        let first = step.out.effects.len();
        let entered = Change::Entered(occupant);
        let left = Change::Left(jid.clone());

        // `record` and `apply` replace `commit` here, which would emit events and end the record
        // of the lost session.
        step.record(&entered);
        self.apply(entered);
        self.message(kind, stanza, step);
        step.record(&left);
        self.apply(left);

        // A message from before the last recovery of this site may have been reflected
        // already, although the site had not confirmed it. So its sender gets no second
        // reflection, only an error.
        if step.arrival.map(|arrival| arrival.written_at) < step.options.sites.recovered_at() {
            step.retain_receivers(first, |sent, to| sent.is_answer() || jid != *to);
        }
    }
}
