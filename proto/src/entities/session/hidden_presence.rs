//! Presence for a contact who must not get it at some resources.
//!
//! Presence goes to the bare address, and the contact's server distributes it. A local account gets
//! the names of the resources and omits them. Another server cannot do that, so unavailable
//! presence to these resources follows at once.

use std::collections::BTreeSet;

use jid::{FullJid, Jid};

use super::Session;
use super::pacing::belongs_to;
use crate::entities::machine::{Effect, Step};
use crate::model::accounts::references::is_local;
use crate::ns;
use crate::stanza::{Facts, Kind, PresenceType, Stanza};
use crate::xml::{Build, el};

impl Session {
    /// Sends the presence of a client to many addresses.
    pub(super) fn fan_out_presence(
        &self,
        presence: &Stanza,
        mut to: Vec<Jid>,
        step: &mut Step<'_, Self>,
    ) {
        // Features name the full addresses that must not see the user's presence. Their accounts
        // get a separate stanza, and all others share one fanout.
        let hidden = step.features.hidden_resources(self);
        let accounts: BTreeSet<_> = hidden.iter().map(|resource| resource.to_bare()).collect();
        for account in to.extract_if(.., |to| accounts.contains::<Jid>(to)) {
            route(presence.clone().with_to(account), &hidden, step);
        }

        if !to.is_empty() {
            step.out.effects.push(Effect::Fanout {
                stanza: presence.clone(),
                to,
            });
        }
    }

    /// Sends the presence of a client to the address in it.
    pub(super) fn route_presence(&self, presence: Stanza, step: &mut Step<'_, Self>) {
        route(presence, &step.features.hidden_resources(self), step);
    }
}

/// Routes a presence so that the `hidden` resources of its receiver do not see the sender as
/// available. The module comment explains how.
fn route(presence: Stanza, hidden: &[FullJid], step: &mut Step<'_, Session>) {
    let account = presence
        .to
        .as_ref()
        .filter(|to| !hidden.is_empty() && to.is_bare())
        .map(Jid::to_bare);
    let Some(account) = account else {
        return step.route(presence);
    };

    let resources: Vec<_> = hidden
        .iter()
        .filter(|jid| belongs_to(jid, &account))
        .collect();
    // `is_local`: the receiver is an account of a hosted domain, also at another node or site.
    if !resources.is_empty() && is_local(&account, step.options) {
        let names = resources
            .iter()
            .map(|jid| el("resource", ns::HIDDEN).text_of(jid.resource().as_str()));
        return step.route(presence.with(&el("hidden", ns::HIDDEN).children_of(names)));
    }

    let from = presence
        .from
        .clone()
        .filter(|_| presence.kind == Kind::Presence(PresenceType::Available));
    step.route(presence);

    let Some(gone) = from.map(|from| Stanza::presence(PresenceType::Unavailable).with_from(from))
    else {
        return;
    };
    for jid in resources {
        step.route(gone.clone().with_to(jid.clone()));
    }
}

/// Removes the names of hidden resources from a presence. Returns whether this
/// client is among them.
///
/// `Session::deliver` calls this at the receiving account, for the `<hidden/>` child that
/// `route` has appended.
pub(super) fn is_hidden_from(stanza: &mut Stanza, client: &FullJid) -> bool {
    if !matches!(stanza.kind, Kind::Presence(_)) || !stanza.inner.ends_with(b"</hidden>") {
        return false;
    }

    let children = stanza.children();
    stanza.remove(Facts::OTHER, |child| child.has_ns(ns::HIDDEN));

    let mut names = children
        .iter()
        .filter(|child| child.has_ns(ns::HIDDEN))
        .flat_map(|it| it.children());
    names.any(|name| name.text() == client.resource().as_str())
}
