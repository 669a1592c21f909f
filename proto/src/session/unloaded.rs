//! Stanzas for an account that is not in memory. Most contacts are offline, and the traffic of the
//! others must not load them.
//!
//! Such an account has no client. Presence of other servers and of rooms loads it, because the
//! account stores the capabilities of remote contacts and the rooms of sleeping devices. A
//! [`Summary`](super::sleeping::Summary) avoids most loads by rooms.

use jid::Jid;

use crate::options::Options;
use crate::pubsub::last;
use crate::registries::Registries;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

/// A probe that needs only presence does not load an offline member of a group with more
/// members than this.
const LOADED_GROUP_MAX: usize = 100;

/// The handling of a stanza for an account that is not in memory.
#[derive(Debug, PartialEq)]
pub enum Unloaded {
    /// The account is loaded and gets the stanza.
    Load,
    /// The stanza needs no stored data. An account without clients gives this answer, or none.
    Skip(Option<Stanza>),
}

impl Unloaded {
    /// Decides for a stanza to an account of a hosted domain.
    ///
    /// The node calls this before it starts an entity for the stanza.
    pub fn decide(stanza: &Stanza, options: &Options) -> Self {
        let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
            return Self::Load;
        };

        // Without a client, the account would drop presence and publish-subscribe events, and would
        // answer a probe with unavailable presence. A probe that asks for last published items
        // needs the stored nodes.
        let answer = match stanza.kind {
            Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => None,
            Kind::Message(MessageType::Headline)
                if from.is_bare() && stanza.facts.contains(Facts::PUBSUB_EVENT) =>
            {
                None
            }
            Kind::Presence(PresenceType::Probe)
                if share_large_group(from, to, options) && last::wants_no_items(stanza) =>
            {
                Some(
                    Stanza::presence(PresenceType::Unavailable)
                        .with_from(to.clone())
                        .with_to(from.clone()),
                )
            }
            _ => return Self::Load,
        };

        let is_from_account =
            from.node().is_some() && options.domain(from.domain().as_str()).is_some();
        // With sites, the account may have another home, which only its stored record would show.
        if is_from_account
            && !is_blacklisted(from, to, options)
            && !options.may_be_elsewhere(&to.to_bare())
        {
            Self::Skip(answer)
        } else {
            Self::Load
        }
    }
}

/// Whether the probed account `to` sees `from` in a shared group with more than
/// [`LOADED_GROUP_MAX`] members.
fn share_large_group(from: &Jid, to: &Jid, options: &Options) -> bool {
    // The generation is 0 as long as this node has known no group.
    if options.groups.generation() == 0 || to.is_full() || from.domain() != to.domain() {
        return false;
    }

    let lists = options.groups.visible(&to.to_bare(), options);
    let sender = from.to_bare();
    lists
        .iter()
        .any(|list| list.members().len() > LOADED_GROUP_MAX && list.member(&sender).is_some())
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
