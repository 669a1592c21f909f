//! Versions of affiliations (XEP-0463): a client that has read the lists of a room, and knows their
//! version, need not read them again when it enters.
//!
//! A *version* is a hash of the lists, so no version is stored. Changes name a version only in
//! rooms where a client has requested one.

use jid::BareJid;
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::Affiliation;
use super::broadcast::deliver;
use super::occupants::Occupant;
use crate::entities::hooks::State;
use crate::entities::machine::Step;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, MessageType, Stanza};
use crate::xml::{Build, el};

/// The number of users in one message.
const ITEMS_MAX: usize = 500;

/// The maximum number of changes in one request that are broadcast. After more changes clients read
/// the lists when they enter the next time.
pub(super) const CHANGES_MAX: usize = 20;

/// Whether a client in the room uses versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantsVersions(bool);

impl State for WantsVersions {
    type Change = bool;
    const NAME: &'static str = "affiliation-versions";

    fn apply(&mut self, wanted: bool) {
        self.0 = wanted;
    }
}

/// The version before a change, if clients are told, and the version after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    since: Option<String>,
    until: String,
}

impl Versions {
    pub(super) fn to_element(&self) -> Element {
        el("mav", ns::MUC_AFFILIATIONS)
            .with_some("since", self.since.as_ref())
            .with("until", &self.until)
    }
}

impl Room {
    /// The present version, if a client in the room uses versions.
    pub(super) fn version_if_wanted(&self) -> Option<String> {
        self.features.get::<WantsVersions>().map(|_| self.version())
    }

    /// The versions that a message about a change contains.
    pub(super) fn versions_since(&self, since: Option<String>) -> Option<Versions> {
        since.map(|since| Versions {
            since: Some(since),
            until: self.version(),
        })
    }

    /// The present version: a hash of the room's affiliations and of the groups that grant it.
    pub(super) fn version(&self) -> String {
        let mut lists = self.affiliations.hash().to_vec();
        lists.extend(self.granted.digests());

        // The hash is keyed with the room's secret, so nobody can test guessed lists against it.
        self.digest(&lists)
    }

    /// Sends a new occupant the lists that it can see, unless the client has the present version
    /// (§5.2.1). Returns the element for the presence of the occupant itself.
    /// `None`: the `<x/>` of the join does not ask for versions, or the occupant may see no list.
    pub(super) fn send_affiliations(
        &mut self,
        x: Option<&Element>,
        occupant: &Occupant,
        session: &jid::FullJid,
        step: &mut Step<'_, Self>,
    ) -> Option<Versions> {
        let known = x?
            .get_child("mav", ns::MUC_AFFILIATIONS)?
            .attr("since")
            .map(ToOwned::to_owned);

        let lists = [
            Affiliation::Outcast,
            Affiliation::Member,
            Affiliation::Admin,
            Affiliation::Owner,
        ];
        let visible: Vec<_> = lists
            .into_iter()
            .filter(|list| self.may_list(*list, &Requester::of(&occupant.shown().jid), step))
            .collect();

        let message = |kind| {
            Stanza::message(kind)
                .with_from(self.address.clone())
                .with_to(session.clone())
        };

        if visible.is_empty() {
            let error = Condition::Forbidden.text("You may not see the lists of this room.");
            step.route(message(MessageType::Error).with(&error.to_element()));
            return None;
        }

        let until = self.version();
        if known.as_ref() != Some(&until) {
            let seen = self
                .affiliations
                .iter()
                .filter(|(_, entry)| visible.contains(&entry.affiliation));
            let mut items: Vec<_> = seen
                .map(|(user, entry)| item(user, entry.affiliation))
                .collect();
            // The member list includes the users who are members through a shared group.
            if visible.contains(&Affiliation::Member) {
                items.extend(
                    self.granted_members()
                        .into_iter()
                        .map(|user| item(user, Affiliation::Member)),
                );
            }

            let parts: Vec<_> = items.chunks(ITEMS_MAX).collect();
            let count = parts.len().max(1);
            // Versions between two parts of the list are unknown to all clients.
            let version = |part: usize| {
                if part == count {
                    until.clone()
                } else {
                    format!("{until}.{part}")
                }
            };

            for part in 0..count {
                let since = (part > 0).then(|| version(part));
                let versions = Versions {
                    since,
                    until: version(part + 1),
                };
                let items = parts.get(part).copied().unwrap_or_default();
                let x = el("x", ns::MUC_USER)
                    .child(versions.to_element())
                    .children_of(items.iter().cloned());
                step.route(message(MessageType::Normal).with(&x));
            }
        }

        if self.features.get::<WantsVersions>().is_none() {
            self.change_state::<WantsVersions>(&true, step);
        }

        Some(Versions { since: None, until })
    }

    /// Tells occupants who can see it the new affiliation of an absent user (XEP-0045 §10.3,
    /// XEP-0463 §5.2.2). Clients that encrypt for all members need this. `since` is the version
    /// before the change, if clients use versions.
    pub(super) fn broadcast_absent_affiliation(
        &self,
        user: &BareJid,
        old: Affiliation,
        since: Option<String>,
        step: &mut Step<'_, Self>,
    ) {
        let new = self.listed_affiliation(user);
        // Clients that use versions must learn the new version, even if the
        // affiliation is the same.
        if new == old && since.is_none() {
            return;
        }

        let may_see = |reader: Affiliation| {
            let is_visible = |list| {
                // `|| true` says that the reader is in the room.
                list == Affiliation::None || self.config.is_list_visible(list, reader, || true)
            };
            is_visible(Affiliation::Member) && is_visible(old) && is_visible(new)
        };

        let versions = self
            .versions_since(since)
            .map(|versions| versions.to_element());
        let x = el("x", ns::MUC_USER)
            .children_of(versions)
            .child(item(user, new).with("role", "none"));
        let message = Stanza::message(MessageType::Normal)
            .with_from(self.address.clone())
            .with(&x);

        let receivers = self
            .occupants
            .iter()
            .filter(|it| may_see(it.affiliation))
            .flat_map(Occupant::receivers)
            .collect();
        if new != old {
            self.publish_affiliation(user, &message, may_see, step);
        }
        deliver(message, receivers, step);
    }
}

fn item(user: &BareJid, affiliation: Affiliation) -> Element {
    el("item", ns::MUC_USER)
        .with("affiliation", affiliation.name())
        .with("jid", user.as_str())
}
