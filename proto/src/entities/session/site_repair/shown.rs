//! The clients of other sites that an account shows as available. A cut can drop their
//! unavailable presence.
//!
//! The [repair](crate::site::repair) after a cut doubts the recorded clients of the other site. A
//! new presence of such a client removes the doubt. Otherwise the user's clients get unavailable
//! presence for it after `DOUBT_TIME`.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{ClusterTime, Machine, Step};
use crate::entities::session::{Change, Session};
use crate::model::site::SiteId;
use crate::model::site::repair::DOUBT_TIME;
use crate::stanza::{PresenceType, Stanza};

/// The number of recorded clients. A cut does not hide further ones.
const SHOWN_MAX: usize = 10_000;
/// The number of clients that become unavailable in one step, so that the user's clients can read
/// their presence in time.
const HIDDEN_PER_STEP: usize = 200;
/// The pause between two such steps.
const PAUSE: Duration = Duration::from_millis(200);

/// The clients, by address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ShownClients {
    /// The home of each, and the time at which a doubted client becomes unavailable.
    clients: BTreeMap<Jid, (SiteId, Option<ClusterTime>)>,
    /// The time of the next step.
    next: Option<ClusterTime>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ShownChange {
    Available(Jid, SiteId),
    Unavailable(Vec<Jid>),
    /// These clients become unavailable at this time, or at an earlier one that they have already.
    Doubted(Vec<Jid>, ClusterTime),
    Next(Option<ClusterTime>),
}

impl State for ShownClients {
    type Change = ShownChange;
    const NAME: &'static str = "shown-clients";

    fn apply(&mut self, change: ShownChange) {
        match change {
            ShownChange::Available(jid, site) => drop(self.clients.insert(jid, (site, None))),
            ShownChange::Unavailable(all) => {
                for jid in all.iter() {
                    _ = self.clients.remove(jid);
                }
            }
            ShownChange::Doubted(all, at) => {
                let earlier = |old: Option<ClusterTime>| Some(old.map_or(at, |old| old.min(at)));
                for jid in all {
                    self.clients
                        .entry(jid)
                        .and_modify(|(_, due)| *due = earlier(*due));
                }
                self.next = earlier(self.next);
            }
            ShownChange::Next(next) => self.next = next,
        }

        self.next = self.next.filter(|_| !self.clients.is_empty());
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.next
    }
}

impl Session {
    fn shown(&self) -> Option<&ShownClients> {
        self.features.get()
    }

    fn change_shown(&mut self, change: &ShownChange, step: &mut Step<'_, Self>) {
        self.commit(
            Change::Feature(FeatureChange::new::<ShownClients>(change)),
            step,
        );
    }

    /// Records the presence of an account or a client, if it has another home.
    ///
    /// It is called for each presence of a user that the account's clients are about to get.
    pub(super) fn track_client(
        &mut self,
        from: &Jid,
        is_available: bool,
        step: &mut Step<'_, Self>,
    ) {
        if !is_available {
            let Some(ShownClients { clients, .. }) = self.shown() else {
                return;
            };

            let mut gone: Vec<_> = clients
                .get_key_value(from)
                .map(|(jid, _)| jid.clone())
                .into_iter()
                .collect();
            // Unavailable presence from a bare address covers all clients of that account.
            if from.is_bare() {
                gone.extend(
                    clients
                        .range(from.to_bare().resources())
                        .map(|(jid, _)| jid.clone()),
                );
            }

            if !gone.is_empty() {
                self.change_shown(&ShownChange::Unavailable(gone), step);
            }
            return;
        }

        // The clients of a moving account are still at its old home.
        let site = step.options.home(from);
        if site == step.options.sites.me() {
            return;
        }

        // A doubted client counts as new, so that recording it again removes the doubt.
        let is_new = self
            .shown()
            .is_none_or(|shown| match shown.clients.get(from) {
                Some(known) => *known != (site, None),
                None => shown.clients.len() < SHOWN_MAX,
            });
        // Only users of hosted domains are recorded, and only while this user has
        // an available client.
        if is_new
            && step.options.domain(from.domain().as_str()).is_some()
            && self.resources.available().next().is_some()
        {
            self.change_shown(&ShownChange::Available(from.clone(), site), step);
        }
    }

    /// Doubts the clients of the selected accounts of a site. `is_urgent`: they
    /// become unavailable now.
    pub(super) fn doubt_clients(
        &mut self,
        site: SiteId,
        is_selected: &dyn Fn(&BareJid) -> bool,
        is_urgent: bool,
        step: &mut Step<'_, Self>,
    ) {
        let all = self.shown().into_iter().flat_map(|shown| &shown.clients);
        let selected = all.filter(|(jid, (home, _))| *home == site && is_selected(&jid.to_bare()));
        let doubted: Vec<_> = selected.map(|(jid, _)| jid.clone()).collect();

        if !doubted.is_empty() {
            let at = if is_urgent {
                step.now
            } else {
                step.now.after(DOUBT_TIME)
            };
            self.change_shown(&ShownChange::Doubted(doubted, at), step);
            self.hide_doubted(step);
        }
    }

    /// Sends unavailable presence for the next doubted clients whose time has come.
    pub(in crate::entities::session) fn hide_doubted(&mut self, step: &mut Step<'_, Self>) {
        let Some(shown) = self
            .shown()
            .filter(|shown| shown.next.is_some_and(|at| at <= step.now))
        else {
            return;
        };

        let mut doubted: Vec<_> = shown
            .clients
            .iter()
            .filter_map(|(jid, (_, at))| Some(((*at)?, jid)))
            .collect();
        doubted.sort();

        let count = doubted
            .iter()
            .take(HIDDEN_PER_STEP)
            .take_while(|(at, _)| *at <= step.now)
            .count();
        let next = doubted
            .get(count)
            .map(|(at, _)| step.now.after(PAUSE).max(*at));
        let gone: Vec<_> = doubted[..count]
            .iter()
            .map(|(_, jid)| (*jid).clone())
            .collect();

        self.change_shown(&ShownChange::Unavailable(gone.clone()), step);
        self.change_shown(&ShownChange::Next(next), step);

        for client in gone {
            let presence = Stanza::presence(PresenceType::Unavailable).with_from(client);
            self.deliver_to_own_resources(&presence, None, step);
        }
    }

    /// Forgets all clients when the user has no available client any more.
    pub(in crate::entities::session) fn forget_shown(&mut self, step: &mut Step<'_, Self>) {
        if self.shown().is_some() && self.resources.available().next().is_none() {
            self.commit(
                Change::Feature(FeatureChange::replace::<ShownClients>(None)),
                step,
            );
        }
    }
}
