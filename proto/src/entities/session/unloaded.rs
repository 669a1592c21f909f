//! Stanzas for an account that is not in memory. Most contacts are offline, and the traffic of the
//! others must not load them.
//!
//! Such an account has no client. Presence of other servers and of rooms loads it, because the
//! account stores the capabilities of remote contacts and the rooms of sleeping devices. A
//! [`Summary`](super::sleeping::Summary) avoids most loads by rooms. Some stanzas need only an
//! [`Excerpt`](super::Excerpt) of the stored records.

use jid::Jid;

use super::excerpt::is_presence_query;
use crate::entities::events::is_wanted_offline;
use crate::entities::pubsub::last;
use crate::model::mucsub::{self, Link};
use crate::model::options::{HostKind, Options};
use crate::model::registries::Registries;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

/// An offline member of a group with more members than this answers the probes of the others
/// without its credentials and its roster.
const SMALL_GROUP_MAX: usize = 100;

/// The handling of a stanza for an account that is not in memory.
#[derive(Debug, PartialEq)]
pub enum Unloaded {
    /// The account is loaded and gets the stanza.
    Load,
    /// The stanza needs no stored data. An account without clients gives this answer, or none.
    Skip(Option<Stanza>),
    /// The stanza is a probe, or a node's query of the presence. An [`Excerpt`](super::Excerpt) can
    /// usually answer it.
    Probe,
    /// The stanza can only cause push notifications. An [`Excerpt`](super::Excerpt) tells whether
    /// the account has a registration for them.
    Push,
}

impl Unloaded {
    /// Decides for a stanza to an account of a hosted domain.
    ///
    /// The node calls this before it starts an entity for the stanza.
    pub fn decide(stanza: &Stanza, options: &Options) -> Self {
        let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
            return Self::Load;
        };

        let decision = match options.host(from.domain().as_str()) {
            Some(HostKind::Users) if from.node().is_some() => {
                Self::of_user(stanza, from, to, options)
            }
            Some(HostKind::Users) if is_presence_query(stanza) => Self::Probe,
            Some(HostKind::PubSub) if is_event(stanza) && !is_wanted_offline(stanza, options) => {
                Self::Skip(None)
            }
            Some(HostKind::Rooms)
                if (is_event(stanza)
                    || Link::of_passed(stanza).is_some()
                    || mucsub::removed_ids(stanza).is_some())
                    && !is_wanted_offline(stanza, options) =>
            {
                Self::Skip(None)
            }
            Some(HostKind::Rooms)
                if is_member_copy(stanza) && !is_wanted_offline(stanza, options) =>
            {
                Self::Push
            }
            _ => Self::Load,
        };

        // With sites, the account may have another home, which only its stored record would show.
        if decision == Self::Load
            || is_blacklisted(from, to, options)
            || options.may_be_elsewhere(&to.to_bare())
        {
            Self::Load
        } else {
            decision
        }
    }

    /// Without a client, the account would drop presence and publish-subscribe events. It would
    /// answer a probe with unavailable presence and with its last published items.
    fn of_user(stanza: &Stanza, from: &Jid, to: &Jid, options: &Options) -> Self {
        match stanza.kind {
            Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => Self::Skip(None),
            Kind::Presence(PresenceType::Probe)
                if last::wants_no_items(stanza) && share_large_group(from, to, options) =>
            {
                let answer = Stanza::presence(PresenceType::Unavailable).with_from(to.clone());
                Self::Skip(Some(answer.with_to(from.clone())))
            }
            Kind::Presence(PresenceType::Probe)
                if from.is_full() && options.refusal_while_inactive(stanza).is_none() =>
            {
                Self::Probe
            }
            _ if is_event(stanza) => Self::Skip(None),
            _ => Self::Load,
        }
    }
}

/// Whether the stanza is a publish-subscribe event that no account stores.
fn is_event(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Message(MessageType::Headline)
        && stanza.facts.contains(Facts::PUBSUB_EVENT)
        && stanza.from.as_ref().is_some_and(Jid::is_bare)
}

/// Whether a room has sent this stanza only to notify a member. Its other messages go to the full
/// addresses of occupants.
fn is_member_copy(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Message(MessageType::Groupchat)
        && stanza.to.as_ref().is_some_and(Jid::is_bare)
        && stanza.tags("member").next().is_some()
}

/// Whether the probed account `to` sees `from` in a shared group with more than
/// [`SMALL_GROUP_MAX`] members.
pub(super) fn share_large_group(from: &Jid, to: &Jid, options: &Options) -> bool {
    // The generation is 0 as long as this node has known no group.
    if options.groups.generation() == 0 || to.is_full() || from.domain() != to.domain() {
        return false;
    }

    let lists = options.visible_groups(&to.to_bare());
    let sender = from.to_bare();
    lists
        .iter()
        .any(|list| list.members().len() > SMALL_GROUP_MAX && list.member(&sender).is_some())
}

/// A sender on the blacklist of the domain gets an error. The absence of that error would reveal
/// that the user is offline.
fn is_blacklisted(from: &Jid, to: &Jid, registries: &Registries) -> bool {
    let settings = &registries.runtime_settings;
    settings.has_lists()
        && settings
            .for_domain(to.domain().as_str())
            .blocked
            .contains(from.to_bare().as_str())
}
