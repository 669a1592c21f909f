//! The members and bots that the API manages. They write without entering the room, and
//! keep their nicknames.
//!
//! A member whom the administration API has added gets a nickname at once (`assign_nick`). The
//! room *keeps* that nickname and later ones: no other user can take them, also while the member is
//! absent. A *bot* is a nickname under which the server itself writes.
//!
//! `own_affiliation` is a user's affiliation without administrative roles, and includes
//! memberships through shared groups. `KeptNicks` is the state of these nicknames; an empty list
//! removes the user from it.

use std::collections::BTreeMap;

use jid::nickname::Nickname;
use jid::{BareJid, FullJid, Jid};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Room;
use super::affiliations::{Affiliation, Role};
use super::errors::{lists_full, not_inside};
use super::join::{nickname, nickname_taken};
use super::nick_index::NickIndex;
use super::occupants::{Occupant, OccupantSession};
use crate::entities::hooks::state::by_address;
use crate::entities::hooks::{State, States};
use crate::entities::machine::{Env, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::stanza::{PresenceType, Stanza, StanzaError};
use crate::store::Write;

/// The number of nicknames that a room keeps for one member, and for all bots. These are the first
/// one and the newest ones.
const MEMBER_NICKS_MAX: usize = 3;
const BOT_NICKS_MAX: usize = 100;
/// The number of characters in which neutral nicknames differ.
const NEUTRAL_CHARS: usize = 6;

/// The nicknames of each member, oldest first. Those of bots have the address of the room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptNicks {
    by_user: BTreeMap<BareJid, Vec<String>>,
    #[serde(skip)]
    index: NickIndex,
}

impl State for KeptNicks {
    type Change = (BareJid, Vec<String>);
    const NAME: &'static str = "nicknames";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, (user, nicks): Self::Change) {
        for nick in self.by_user.remove(&user).iter().flatten() {
            self.index.remove(nick, &user);
        }

        for nick in nicks.iter() {
            self.index.add(nick, &user);
        }

        self.by_user
            .extend((!nicks.is_empty()).then_some((user, nicks)));
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        Some(Self {
            by_user: by_address(fields)?,
            ..Self::default()
        })
    }
}

impl KeptNicks {
    /// The stored field of a member.
    pub(super) fn field(user: &str) -> String {
        format!("{}\n{user}", Self::NAME)
    }

    /// All members and their nicknames, among the states of a room.
    fn all(states: &States) -> impl Iterator<Item = (&BareJid, &Vec<String>)> {
        states
            .get::<Self>()
            .into_iter()
            .flat_map(|kept| &kept.by_user)
    }

    fn of<'a>(states: &'a States, user: &BareJid) -> Option<&'a Vec<String>> {
        states.get::<Self>()?.by_user.get(user)
    }

    fn users_of(&self, nick: &Nickname) -> &[BareJid] {
        self.index.users(nick, || {
            self.by_user
                .iter()
                .flat_map(|(user, nicks)| nicks.iter().map(move |it| (it.as_str(), user)))
        })
    }
}

impl Room {
    /// Whether the kept nicknames of this user still count. An entry can be outdated, because a
    /// membership through a shared group can end while the room is not loaded.
    fn may_keep_nicks(&self, user: &BareJid) -> bool {
        *user == self.address || self.own_affiliation(user) >= Affiliation::Member
    }

    /// The members for whom the room keeps a nickname, or the room itself for a bot.
    pub(super) fn keepers_of(&self, nick: &Nickname) -> impl Iterator<Item = &BareJid> {
        let kept = self.features.get::<KeptNicks>().into_iter();
        kept.flat_map(move |kept| kept.users_of(nick))
            .filter(|user| self.may_keep_nicks(user))
    }

    /// The writes that store all nicknames.
    pub(super) fn kept_nick_writes(&self) -> impl Iterator<Item = Write> {
        KeptNicks::all(&self.features)
            .map(|(user, nicks)| self.kept_nick_write(user.as_str(), nicks))
    }

    /// The write that stores the nicknames of one member.
    pub(super) fn kept_nick_write(&self, user: &str, nicks: &[String]) -> Write {
        self.feature_write(&KeptNicks::field(user), Some(json!(nicks).to_string()))
    }

    /// Keeps a free nickname for a member, or for the bots.
    /// The caller has checked that the nickname is free.
    pub(super) fn keep_nick(&mut self, user: &BareJid, nick: &str, step: &mut Step<'_, Self>) {
        if KeptNicks::of(&self.features, user)
            .is_some_and(|nicks| nicks.iter().any(|it| it == nick))
        {
            return;
        }

        let mut nicks = KeptNicks::of(&self.features, user)
            .cloned()
            .unwrap_or_default();
        let nicks_max = if *user == self.address {
            BOT_NICKS_MAX
        } else {
            MEMBER_NICKS_MAX
        };
        if nicks.len() >= nicks_max {
            // The first nickname always stays, so the second one is the oldest that can go.
            nicks.remove(1);
        }

        nicks.push(nick.to_owned());
        let json = json!(nicks).to_string();
        self.persist_field::<KeptNicks>(&(user.clone(), nicks), user.as_str(), Some(json), step);
    }

    /// Keeps the nickname that an occupant has chosen, if the API manages that member.
    pub(super) fn keep_chosen_nick(&mut self, occupant: &Occupant, step: &mut Step<'_, Self>) {
        if KeptNicks::of(&self.features, &occupant.user).is_some() {
            self.keep_nick(&occupant.user, occupant.nick(), step);
        }
    }

    /// Frees the nicknames of a former member.
    pub(super) fn release_nicks(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        if KeptNicks::of(&self.features, user).is_some() && *user != self.address {
            self.persist_field::<KeptNicks>(&(user.clone(), vec![]), user.as_str(), None, step);
        }
    }

    /// Chooses and keeps the nickname of a local member. Returns the member's address in the room.
    ///
    /// It takes the first free one of these: a nickname under which the user is in the room, the
    /// registered one, the newest kept one, the user name, and the user name with a random number.
    /// In an anonymous room, [`Room::neutral_nick`] takes the place of the user name.
    pub(super) fn assign_nick(
        &mut self,
        user: &BareJid,
        step: &mut Step<'_, Self>,
    ) -> Result<FullJid, StanzaError> {
        let name = user
            .node()
            .filter(|_| is_local(user, step.options) && self.may_keep_nicks(user));
        let name = name.ok_or_else(not_inside)?.as_str();

        let count = self
            .features
            .get::<KeptNicks>()
            .map_or(0, |kept| kept.by_user.len());
        // The table of nicknames is full. It can still contain a former member of a shared group,
        // whose entry makes space.
        if count > step.options.limits.room_affiliations_max
            && KeptNicks::of(&self.features, user).is_none()
        {
            let former =
                KeptNicks::all(&self.features).find(|(user, _)| !self.may_keep_nicks(user));
            let former = former.ok_or_else(lists_full)?.0.clone();
            self.release_nicks(&former, step);
        }

        let is_anonymous = self.config.is_anonymous();
        let neutral = self.neutral_nick(user);
        let name = if is_anonymous { neutral.as_str() } else { name };
        let present = self.occupants.of_user(user).map(Occupant::nick);
        let registered = self.affiliations.nick_of(user);
        let kept = KeptNicks::of(&self.features, user)
            .and_then(|nicks| nicks.last())
            .map(String::as_str)
            .filter(|nick| is_anonymous || *nick != neutral);
        let numbered = format!("{name}-{:04}", step.random % 10_000);

        let jid = (present
            .chain(registered)
            .chain(kept)
            .chain([name, numbered.as_str()]))
        .filter_map(|nick| self.address.with_resource_str(nick).ok())
        .find(|jid| {
            nickname(jid)
                .and_then(|nick| self.nick_is_free(&nick, user))
                .is_ok()
        })
        .ok_or_else(nickname_taken)?;

        self.keep_nick(user, jid.resource().as_str(), step);
        Ok(jid)
    }

    /// A nickname that does not reveal who the member is.
    pub(super) fn neutral_nick(&self, user: &BareJid) -> String {
        let digest = self.digest(format!("nickname of {user}").as_bytes());
        let letters = digest.chars().filter(char::is_ascii_alphanumeric);
        let suffix: String = letters.take(NEUTRAL_CHARS).collect();
        format!("member-{}", suffix.to_ascii_lowercase())
    }

    /// The occupant that stands for a member who writes from outside the room. The API writes
    /// from the bare address.
    ///
    /// Most clients need the error, from which they learn that they have left the room
    /// (XEP-0045 §7.4). So a client can only write if the API manages its member, and if the
    /// room notifies members.
    pub(super) fn absent_sender(
        &mut self,
        message: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Result<Occupant, StanzaError> {
        let from = message.from.as_ref().ok_or_else(not_inside)?;
        let user = Requester::of(from);

        // `notified_count` is above 0 if the room sends notifications of messages
        // to absent members.
        let is_of_app = from.is_bare()
            || KeptNicks::of(&self.features, &user).is_some() && self.notified_count(step) > 0;
        // `shows_content`: the user is in the room, administers it, or could enter it
        // without a password.
        if !is_of_app || !self.shows_content(&user, step) {
            return Err(not_inside());
        }

        let jid = self.assign_nick(&user, step)?;
        self.absent_occupant(jid, from, Role::None, step)
    }

    /// The occupant `jid` that stands for the sender `from` outside the room. Its role is at least
    /// `least`, unless a moderator has taken the voice of another device.
    pub(super) fn absent_occupant(
        &self,
        jid: FullJid,
        from: &Jid,
        least: Role,
        env: &Env<'_>,
    ) -> Result<Occupant, StanzaError> {
        let user = Requester::of(from);
        let affiliation = self.affiliation(&user, env);
        let roles = self.occupants.of_user(&user).map(|occupant| occupant.role);
        let role = roles.fold(affiliation.default_role(&self.config).max(least), Ord::min);

        let client = FullJid::try_from(from.clone()).or_else(|_| user.with_resource_str("api"))?;
        let sessions = vec![OccupantSession {
            jid: client,
            presence: Stanza::presence(PresenceType::Available),
        }];

        Ok(Occupant {
            jid,
            user: user.account,
            affiliation,
            role,
            sessions,
            is_hidden: true,
        })
    }
}
