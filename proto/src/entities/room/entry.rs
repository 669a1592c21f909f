//! The ways into a room, for the [delivery rules](crate::rules). A rule about joins applies to
//! each of them.
//!
//! The entity calls these functions before the step, too. A room that has just been loaded has not
//! read its shared groups then.

use jid::Jid;

use super::affiliations::Affiliation;
use super::occupants::Occupant;
use super::shared_groups::is_first_use;
use super::{Room, Stage};
use crate::entities::machine::Env;
use crate::model::authorization::Requester;
use crate::model::rule_evaluation::{Traffic, is_mucsub};
use crate::model::rules::{Decision, Topic, TrafficKind};
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, PresenceType, Stanza};

/// An attempt to get the content of a room, or a place in it.
pub(crate) struct Entry {
    /// [`Topic::Join`] or [`Topic::NewRoom`].
    pub(crate) topic: Topic,
    pub(crate) user: Jid,
    /// Whether the user would get the later messages, as an occupant or a subscriber.
    pub(crate) stays: bool,
}

impl Room {
    /// The entry that a stanza asks for: a join, a new nickname or a subscription. For a user
    /// outside the room, also a query of the archive and a registration.
    pub(crate) fn entry_of(&self, stanza: &Stanza, env: &Env<'_>) -> Option<Entry> {
        let from = stanza.from.as_ref()?;
        let to = stanza.to.as_ref()?;
        let (user, stays) = match stanza.kind {
            Kind::Presence(PresenceType::Available) if to.is_full() => {
                let enters = match self.occupants.by_session(from) {
                    Some(occupant) => *to != occupant.jid,
                    None => stanza.facts.contains(Facts::MUC),
                };
                (enters.then(|| from.clone())?, true)
            }
            Kind::Iq(_) if !stanza.is_request() || to.is_full() => return None,
            Kind::Iq(_) if is_mucsub(stanza, "subscribe") => {
                let other = || Jid::new(stanza.child("subscribe", ns::MUCSUB)?.attr("jid")?).ok();
                // The sender is the creator of a new room, whoever the subscriber is.
                let other = other().filter(|_| {
                    self.exists_for(stanza, env)
                        && self.is_moderator(stanza, &Requester::of(from), env)
                });
                (other.unwrap_or_else(|| from.clone()), true)
            }
            Kind::Iq(kind) => {
                let enters = match &*stanza.payload.as_ref()?.ns {
                    ns::MAM => true,
                    ns::REGISTER if kind == IqType::Set => stanza
                        .child("query", ns::REGISTER)
                        .is_some_and(|it| !it.has_child("remove", ns::REGISTER)),
                    _ => false,
                };
                let is_outside = !self.has_user(&from.to_bare());
                let enters = enters && is_outside && self.serves_request(stanza, env);
                (enters.then(|| from.clone())?, false)
            }
            Kind::Message(_) | Kind::Presence(_) => return None,
        };

        let topic = if stays && !self.exists_for(stanza, env) {
            Topic::NewRoom
        } else {
            Topic::Join
        };
        (!env.options.is_host_address(from)).then_some(Entry { topic, user, stays })
    }

    /// Decides on an entry as on a join, whatever the kind of its stanza.
    pub(crate) fn decide_entry(
        &self,
        entry: &Entry,
        stanza: Option<&Stanza>,
        env: &Env<'_>,
    ) -> Decision {
        let kind = match entry.topic {
            Topic::NewRoom => TrafficKind::NewRoom,
            _ => TrafficKind::Room,
        };
        Traffic {
            stanza,
            is_member: self.is_spared_by_lists(&entry.user, env),
            ..Traffic::new(kind, &entry.user, &self.address)
        }
        .decide(env.options)
    }

    /// See [`Traffic::is_member`].
    pub(crate) fn is_spared_by_lists(&self, user: &Jid, env: &Env<'_>) -> bool {
        !env.options.block_lists.is_empty()
            && self.own_affiliation(&user.to_bare()) >= Affiliation::Member
    }

    /// Whether a filter would decide on the join of a user who has no place in the room. Such a
    /// user sees no content about which the filter is not asked, such as the subject.
    pub fn is_guarded_from(&self, user: &Requester, env: &Env<'_>) -> bool {
        if !env.options.rules.asks()
            || self.has_user(user)
            || self.subscription(user).is_some()
            || self.affiliation(user, env) >= Affiliation::Member
        {
            return false;
        }

        let entry = Entry {
            topic: Topic::Join,
            user: user.account.clone().into(),
            stays: false,
        };
        let decision = self.decide_entry(&entry, None, env);
        decision.asking(Topic::Join).next().is_some()
    }

    /// Whether the room exists, or a shared group creates it for this stanza.
    fn exists_for(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        self.exists()
            || is_first_use(stanza, env) && !env.options.groups.of_room(&self.address).is_empty()
    }

    /// Whether the sender of a request finds its receiver. The room refuses any other request, and
    /// never asks a filter about one of the server.
    pub(crate) fn serves_request(&self, iq: &Stanza, env: &Env<'_>) -> bool {
        let from = iq.from.as_ref();
        let Some(from) = from.filter(|it| !env.options.is_host_address(it)) else {
            return false;
        };

        match self.stage() {
            _ if iq.to.as_ref().is_some_and(Jid::is_full) => self.has_client(from),
            // A subscription creates the room, and so can an earlier stanza that waits for the store.
            Stage::Absent => {
                is_mucsub(iq, "subscribe") || self.writing.is_busy() || self.exists_for(iq, env)
            }
            Stage::Locked | Stage::Open => self.is_found_by(&Requester::of(from), env),
        }
    }

    /// Whether a ban, the room's domain or a rule keeps a user out.
    pub(crate) fn bars(&self, user: &Jid, env: &Env<'_>) -> bool {
        let requester = Requester::of(user);
        match self.standing_of(user, env) {
            (_, Some(_)) => false,
            (Affiliation::Outcast, _) => true,
            (Affiliation::None, _) if self.exists() && self.excludes(&requester, env) => true,
            _ => self.decide_admission(&requester, env).stops(),
        }
    }

    /// The affiliation of a user, and the occupant if the user is in the room.
    pub(crate) fn standing_of(
        &self,
        user: &Jid,
        env: &Env<'_>,
    ) -> (Affiliation, Option<&Occupant>) {
        let requester = Requester::of(user);
        let is_granted = || {
            let lists = env.options.groups.of_room(&self.address);
            lists.iter().any(|it| it.member(&requester).is_some())
        };
        let affiliation = match self.affiliation(&requester, env) {
            Affiliation::None if is_granted() => Affiliation::Member,
            other => other,
        };

        let session = self.occupants.by_session(user);
        let occupant = session.or_else(|| self.occupants.of_user(&requester.account).next());
        (affiliation, occupant)
    }
}
