//! The part of an account in the repair after a cut: see [`crate::site::repair`]. Without sites,
//! none of this state exists.
//!
//! A cut loses presence. Afterwards the node sends each account the steps of a `Repair`:
//!
//! - The account doubts the clients of the other site. They become unavailable unless their
//!   presence is repeated in time.
//! - It *refreshes* the other site: it sends its presence again, and sends each room there a
//!   [check](crate::site::repair).
//! - It sends the probes that it has skipped during the cut.

mod shown;

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::{Change, ProbeScope, Resource, Resources, Session};
use crate::entities::hooks::state::StateKind;
use crate::entities::hooks::{Event, FeatureChange, State};
use crate::entities::machine::{Effect, Env, Machine, SessionId, Step};
use crate::entities::room;
use crate::model::accounts::references::is_local;
use crate::model::classify::classify;
use crate::model::site::repair::{
    CHECK_ID, NEW_OCCUPANCY_ID, REMOVED_ID, Repair, RepairStep, check,
};
use crate::model::site::{Location, SiteId};
use crate::ns;
use crate::stanza::{Kind, PresenceType, Stanza};

/// The size of the directed presence that a client keeps for one receiver, in bytes. A larger one
/// is repeated without content.
const DIRECTED_BYTES_MAX: usize = 1_024;

/// The hosted rooms that have shown a client any occupant, so that the client must learn of the end
/// of that occupancy.
///
/// The record begins with the client's first presence to or from a room at a site. Until
/// then, all its rooms count as confirmed, because the client has entered them before the
/// cluster became a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct JoinedRooms(Option<BTreeSet<BareJid>>);

impl State for JoinedRooms {
    type Change = (BareJid, bool);
    const NAME: &'static str = "joined-rooms";

    fn apply(&mut self, (room, is_joined): Self::Change) {
        let rooms = self.0.get_or_insert_default();
        if is_joined {
            rooms.insert(room)
        } else {
            rooms.remove(&room)
        };
    }
}

/// The last directed presence of a client to accounts of other sites, as XML.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SentPresence(BTreeMap<Jid, String>);

impl State for SentPresence {
    type Change = (Jid, Option<String>);
    const NAME: &'static str = "sent-presence";

    fn apply(&mut self, (to, xml): Self::Change) {
        match xml {
            Some(xml) => self.0.insert(to, xml),
            None => self.0.remove(&to),
        };
    }
}

/// The sites to which a client has not sent a probe, because their links were down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SkippedProbes(BTreeSet<SiteId>);

impl State for SkippedProbes {
    type Change = (SiteId, bool);
    const NAME: &'static str = "skipped-probes";

    fn apply(&mut self, (site, is_skipped): Self::Change) {
        if is_skipped {
            self.0.insert(site)
        } else {
            self.0.remove(&site)
        };
    }
}

/// Whether the address belongs to an account, and not to a room, whose home is that site.
fn is_account_at(address: &Jid, site: SiteId, env: &Env<'_>) -> bool {
    is_local(&address.to_bare(), env.options) && env.options.is_at(address, site)
}

pub(super) fn state_kinds() -> [StateKind; 4] {
    [
        StateKind::of::<JoinedRooms>(),
        StateKind::of::<SkippedProbes>(),
        StateKind::of::<SentPresence>(),
        StateKind::of::<shown::ShownClients>(),
    ]
}

impl Resource {
    fn joined_rooms(&self) -> Option<&BTreeSet<BareJid>> {
        self.features.get::<JoinedRooms>()?.0.as_ref()
    }

    fn has_joined(&self, room: &BareJid) -> bool {
        self.joined_rooms().map_or_else(
            || self.sends_presence_to(room),
            |joined| joined.contains(room),
        )
    }

    fn sends_presence_to(&self, room: &BareJid) -> bool {
        self.directed
            .iter()
            .any(|to| super::pacing::belongs_to(to, room))
    }

    /// The addresses of the client in the rooms that it has joined.
    fn occupant_addresses(&self) -> impl Iterator<Item = &Jid> {
        self.directed
            .iter()
            .filter(|to| self.has_joined(&to.to_bare()))
    }

    fn has_skipped_probes(&self, site: SiteId) -> bool {
        self.features
            .get::<SkippedProbes>()
            .is_some_and(|sites| sites.0.contains(&site))
    }
}

impl Resources {
    /// Whether a client waits for the link to that site, in order to probe its contacts there.
    pub fn has_skipped_probes(&self, site: SiteId) -> bool {
        self.iter().any(|client| client.has_skipped_probes(site))
    }

    /// Whether the sender is a room that treats the receiver as an occupant. Always
    /// false without sites.
    ///
    /// After a cut, a client can get the presence for an earlier session. It must then also learn
    /// that this session has left.
    pub(super) fn is_for_occupant(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
            return false;
        };

        env.options.sites.is_enabled()
            && self
                .iter()
                .any(|client| client.jid == *to && client.has_joined(&from.to_bare()))
    }

    /// Whether a room ends the earlier occupancy of an entering client that has none.
    pub(super) fn ends_no_occupancy(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        stanza.kind == Kind::Presence(PresenceType::Unavailable)
            && stanza.id.as_deref() == Some(NEW_OCCUPANCY_ID)
            && classify(stanza).is_self_presence()
            && !self.is_for_occupant(stanza, env)
    }

    /// Answers the check of a room if the account has no such occupant.
    pub(super) fn answer_room_check(
        &self,
        room: &Jid,
        occupant: &Jid,
        step: &mut Step<'_, Session>,
    ) {
        let is_inside = |client: &Resource| {
            client.jid == *occupant && client.sends_presence_to(&room.to_bare())
        };
        if !self.iter().any(is_inside) {
            step.route(left_presence(occupant.clone(), room.clone()));
        }
    }
}

impl Session {
    /// Does this account's part of one step of the repair after a cut from `site`.
    ///
    /// `Doubt` takes effect at once while the link is down. `LeaveRooms` names rooms whose stanzas
    /// were lost. `Recovered` means that the site has restarted without the occupants of its rooms.
    /// `Forget` means that the site was removed: its clients become unavailable at once, and the
    /// selected rooms no longer exist.
    pub(super) fn repair(
        &mut self,
        Repair { site, step: phase }: Repair,
        step: &mut Step<'_, Self>,
    ) {
        match phase {
            RepairStep::Doubt(is_selected) => {
                self.doubt_clients(site, &*is_selected, step.options.sites.is_down(site), step);
            }
            RepairStep::Refresh => {
                for client in self.resources.iter() {
                    self.refresh(client, site, step);
                }
                if let Some(publication) = self.publication() {
                    self.refresh_broadcast(&publication.presence, site, step);
                }
                self.notify_features(None, &Event::SiteRefresh(site), step);
            }
            RepairStep::Probe => self.send_skipped_probes(site, step),
            // The confirmation of a request to enter can be among the lost stanzas.
            RepairStep::LeaveRooms(is_selected) => self.give_up_rooms(&*is_selected, true, step),
            RepairStep::Recovered => {
                let options = step.options;
                self.give_up_rooms(&|room| options.is_at(room, site), true, step);
            }
            RepairStep::Forget(is_selected) => {
                self.doubt_clients(site, &|_| true, true, step);
                self.give_up_rooms(&*is_selected, false, step);
            }
        }
    }

    /// Sends the probes that clients skipped while the link to that site was down.
    fn send_skipped_probes(&mut self, site: SiteId, step: &mut Step<'_, Self>) {
        let clients = self
            .resources
            .iter()
            .filter(|client| client.has_skipped_probes(site));
        for (sid, is_available) in
            Vec::from_iter(clients.map(|client| (client.sid, client.is_available())))
        {
            self.change_client::<SkippedProbes>(sid, &(site, false), step);
            if is_available {
                let probe = self.probe_of(sid, step);
                self.probe_contacts(sid, probe, ProbeScope::Site(site), step);
            }
        }
    }

    /// Sends a presence to the subscribers at that site again.
    fn refresh_broadcast(&self, presence: &Stanza, site: SiteId, step: &mut Step<'_, Self>) {
        let mut subscribers = self.presence_subscribers(step);
        subscribers.retain(|to| is_account_at(to, site, step));
        self.fan_out_presence(presence, subscribers, step);
    }

    /// Sends the presence of a client to its receivers at that site again, and
    /// checks its rooms there.
    fn refresh(&self, client: &Resource, site: SiteId, step: &mut Step<'_, Self>) {
        let env = step.env;
        if let Some(presence) = &client.presence {
            self.refresh_broadcast(presence, site, step);
        }

        let is_visible = |to: &&Jid| !self.hides_presence(&to.to_bare(), &env);
        for to in client
            .directed
            .iter()
            .filter(|to| is_account_at(to, site, &env))
            .filter(is_visible)
        {
            let xml = client
                .features
                .get::<SentPresence>()
                .and_then(|sent| sent.0.get(to));
            let sent = xml.and_then(|xml| Stanza::parse(xml.as_bytes()).ok());
            let presence = sent.unwrap_or_else(|| Stanza::presence(PresenceType::Available));
            self.route_presence(
                presence.with_from(client.jid.clone()).with_to(to.clone()),
                step,
            );
        }

        // This also checks a room whose record of its site may be gone, such as a
        // lost temporary room.
        let rooms = client
            .occupant_addresses()
            .filter(|to| step.options.may_be_room_of(to, site));
        let to: Vec<_> = rooms.cloned().collect();
        if !to.is_empty() {
            step.out.effects.push(Effect::Fanout {
                stanza: check(client.jid.clone(), CHECK_ID),
                to,
            });
        }
    }

    /// Tells clients that they are no longer in these rooms. A room that still exists gets
    /// unavailable presence.
    fn give_up_rooms(
        &mut self,
        is_lost: &dyn Fn(&BareJid) -> bool,
        exists: bool,
        step: &mut Step<'_, Self>,
    ) {
        let is_occupant =
            |to: &Jid| to.is_full() && step.options.conference(to.domain().as_str()).is_some();

        let mut lost = vec![];
        for client in self.resources.iter() {
            let addresses = client
                .directed
                .iter()
                .filter(|to| is_occupant(to) && is_lost(&to.to_bare()));
            lost.extend(addresses.map(|to| (client.sid, client.jid.clone(), to.clone())));
        }

        for (sid, client, occupant) in lost {
            if exists {
                step.route(left_presence(client.clone().into(), occupant.clone()));
            }

            // Features that follow the rooms of a client see this presence, too.
            self.handle_inbound(
                room::room_lost_presence(occupant.clone()).with_to(client),
                step,
            );
            self.commit(Change::Directed(sid, occupant, false), step);
        }
    }

    /// Begins the record of [`JoinedRooms`] if the client has none. It must precede each change of
    /// the client's rooms at a site.
    pub(super) fn begin_joined_rooms(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(client) = self
            .resources
            .get(sid)
            .filter(|client| client.joined_rooms().is_none())
        else {
            return;
        };

        let rooms = client
            .directed
            .iter()
            .filter(|to| step.options.conference(to.domain().as_str()).is_some());
        let joined = JoinedRooms(Some(rooms.map(Jid::to_bare).collect()));
        let change = FeatureChange::replace::<JoinedRooms>(serde_json::to_string(&joined).ok());
        self.commit(Change::ClientFeature(sid, change), step);
    }

    /// Records a presence that these clients are about to get. `false`: the presence tells them
    /// nothing, and is dropped.
    ///
    /// `filter_and_deliver` calls this if sites are enabled. The presence of a user updates the
    /// clients that the account shows as available. The presence of a room updates `JoinedRooms`.
    pub(super) fn track_presence(
        &mut self,
        sids: &[SessionId],
        presence: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> bool {
        let (
            Kind::Presence(kind @ (PresenceType::Available | PresenceType::Unavailable)),
            Some(from),
        ) = (presence.kind, &presence.from)
        else {
            return true;
        };

        let is_available = kind == PresenceType::Available;
        if step.options.conference(from.domain().as_str()).is_none() {
            self.track_client(from, is_available, step);
            return true;
        }

        // A room addresses its presence to one client, so there is only one session.
        let Some(client) = sids.first().and_then(|sid| self.resources.get(*sid)) else {
            return true;
        };

        let sid = client.sid;
        let room = from.to_bare();
        let was_joined = client.has_joined(&room);
        // The presence can belong to an earlier occupancy, in which case no
        // confirmation follows it.
        let shows_first_occupant = is_available && from.is_full() && !was_joined;
        // Otherwise only the presence about the client's own occupant, with status 110,
        // changes the record.
        if !shows_first_occupant && !classify(presence).is_self_presence() {
            return true;
        }

        let is_joined = is_available && client.sends_presence_to(&room);
        // A room at another site has removed a client that did not ask to leave. This probe
        // tells the room that the client knows. Until then, the room can accept its
        // messages as a backlog.
        if was_joined
            && !is_available
            && step.arrival.is_some()
            && client.sends_presence_to(&room)
            && !changes_nickname(presence)
        {
            step.route(check(client.jid.clone(), REMOVED_ID).with_to(from.clone()));
        }

        if is_joined != was_joined {
            // A room may never have confirmed a departure. So the limit of directed presence
            // bounds this state.
            let joined = client
                .joined_rooms()
                .filter(|it| it.len() > client.directed.len());
            let left = joined
                .into_iter()
                .flatten()
                .filter(|it| !client.sends_presence_to(it));
            let changes: Vec<_> = left
                .map(|it| (it.clone(), false))
                .chain([(room, is_joined)])
                .collect();

            self.begin_joined_rooms(sid, step);
            for change in changes.iter() {
                self.change_client::<JoinedRooms>(sid, change, step);
            }
        }

        // A room's negative answer to a check means nothing to a client that was not in the room.
        is_available || was_joined || presence.id.as_deref() != Some(CHECK_ID)
    }

    /// Keeps the directed presence of a client to an account of another site, so that a
    /// repair can repeat it.
    pub(super) fn keep_directed(
        &mut self,
        sid: SessionId,
        presence: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let (Some(client), Some(to)) = (self.resources.get(sid), &presence.to) else {
            return;
        };
        // Only presence to an account of a hosted domain that this site does not run is kept.
        if !is_local(&to.to_bare(), step.options) || step.options.is_here(to) {
            return;
        }

        // The caller has updated `directed` already, so unavailable presence
        // removes its entry here.
        let is_kept =
            client.directed.contains(to) && presence.content_bytes() <= DIRECTED_BYTES_MAX;
        let xml = is_kept.then(|| String::from_utf8_lossy(&presence.to_xml()).into_owned());

        let known = client
            .features
            .get::<SentPresence>()
            .into_iter()
            .flat_map(|sent| sent.0.keys());
        let ended = known
            .filter(|to| !client.directed.contains(to))
            .map(|to| (to.clone(), None));
        let changes: Vec<_> = ended.chain([(to.clone(), xml)]).collect();

        for change in changes.iter() {
            self.change_client::<SentPresence>(sid, change, step);
        }
    }

    /// Whether a client must skip its probe to a contact, because the link to that site is down.
    /// [`RepairStep::Probe`] sends it later.
    pub(super) fn skips_probe(
        &mut self,
        sid: SessionId,
        contact: &BareJid,
        step: &mut Step<'_, Self>,
    ) -> bool {
        // `Location::At` means that another site runs the contact.
        let Location::At(site) = step.options.location(contact) else {
            return false;
        };
        if !step.options.sites.is_down(site) {
            return false;
        }

        if self
            .resources
            .get(sid)
            .is_some_and(|client| !client.has_skipped_probes(site))
        {
            self.change_client::<SkippedProbes>(sid, &(site, true), step);
        }

        true
    }

    fn change_client<S: State>(
        &mut self,
        sid: SessionId,
        change: &S::Change,
        step: &mut Step<'_, Self>,
    ) {
        self.commit(
            Change::ClientFeature(sid, FeatureChange::new::<S>(change)),
            step,
        );
    }
}

/// Whether a room's presence announces a change of nickname (XEP-0045 §7.6).
fn changes_nickname(presence: &Stanza) -> bool {
    presence
        .child("x", ns::MUC_USER)
        .is_some_and(|x| x.children().any(|child| child.attr("code") == Some("303")))
}

/// The presence that removes a client from a room with status 333.
fn left_presence(client: Jid, room: Jid) -> Stanza {
    Stanza::presence(PresenceType::Unavailable)
        .with_from(client)
        .with_to(room)
        .with_id(CHECK_ID)
}
