//! Directed presence (RFC 6121 §4.6): it is forwarded unchanged, and its receivers are told when
//! the sender becomes unavailable.
//!
//! `Resource::directed` lists these receivers for each client. A client joins a room by directed
//! presence, so the list also has its occupant addresses, `room@service/nickname`.
//!
//! After a [cut](crate::site) between two sites, `site_repair.rs` restores presence and rooms.

use jid::Jid;

use super::{Change, Resource, Resources, Session};
use crate::entities::machine::{Env, LostAddresses, Machine, SessionId, Step};
use crate::entities::room;
use crate::model::classify::classify;
use crate::ns;
use crate::stanza::{Condition, Kind, PresenceType, Stanza};

/// The maximum length of all addresses to which a client sends directed presence: the snapshot of
/// the account must stay small.
const ADDRESS_BYTES_MAX: usize = 128 * 1024;
/// The limits of directed presence are this many times higher for an account in
/// `limits.exempt_accounts`.
const EXEMPT_FACTOR: usize = 20;

impl Resources {
    /// Whether a room of another site shows an occupant to a client that has not asked to enter.
    /// After a cut, the room answers the request of an earlier session with the same address. The
    /// client would never learn that this session has left.
    pub(super) fn is_stale_room_presence(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        // `arrival` is set only for a stanza from another site.
        let (Some(_), Some(from), Some(to)) = (env.arrival, &stanza.from, &stanza.to) else {
            return false;
        };

        let is_in_room = |jid: &Jid| jid.node() == from.node() && jid.domain() == from.domain();
        stanza.kind == Kind::Presence(PresenceType::Available)
            && from.is_full()
            && env.options.conference(from.domain().as_str()).is_some()
            && self
                .iter()
                .any(|it| it.jid == *to && !it.directed.iter().any(is_in_room))
    }

    /// The other addresses in the same room that have directed presence of a client, oldest first.
    fn other_nicknames(&self, sid: SessionId, occupant: &Jid) -> Vec<Jid> {
        let is_in_room =
            |jid: &Jid| jid.node() == occupant.node() && jid.domain() == occupant.domain();
        let directed = self
            .get(sid)
            .into_iter()
            .flat_map(|resource| &resource.directed);
        directed
            .filter(|jid| *jid != occupant && is_in_room(jid))
            .cloned()
            .collect()
    }
}

impl Session {
    /// A client has sent presence to a specific address.
    ///
    /// `kind` is `Available` or `Unavailable`. Available presence adds the receiver to
    /// `Resource::directed`, and unavailable presence removes it. `Change::Directed` does that with
    /// `true` or `false`.
    pub(super) fn send_directed_presence(
        &mut self,
        sid: SessionId,
        kind: PresenceType,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let Some(to) = stanza.to.clone() else { return };
        let is_local_room = step.options.conference(to.domain().as_str()).is_some();
        // With sites, a client also records which rooms have confirmed its join. That record
        // starts as a copy of the rooms in `directed`, so it must exist before this
        // unconfirmed room is added.
        if is_local_room && step.options.sites.is_enabled() {
            self.begin_joined_rooms(sid, step);
        }

        let Some(resource) = self.resources.get(sid) else {
            return;
        };

        let is_tracked = resource.directed.contains(&to);
        // These are the client's other nicknames in the same room.
        let mut stale = if is_local_room {
            self.resources.other_nicknames(sid, &to)
        } else {
            vec![]
        };
        // The current nickname stays until the room confirms a new one.
        let has_nickname = kind == PresenceType::Available && !is_tracked && !stale.is_empty();
        if has_nickname {
            stale.remove(0);
        }

        if kind == PresenceType::Available {
            let factor = if self.is_exempt(step) {
                EXEMPT_FACTOR
            } else {
                1
            };
            let is_full = !has_nickname
                && resource.directed.len() / factor >= step.options.limits.directed_presence_max;
            // A subscriber or the user's own account needs no entry: the client's unavailable
            // presence reaches it in any case.
            let gets_broadcast = resource.is_available() && self.receives_broadcasts(&to);

            if !is_tracked && !gets_broadcast {
                let bytes: usize = resource.directed.iter().map(|to| to.as_str().len()).sum();
                if is_full || bytes > ADDRESS_BYTES_MAX * factor {
                    let text = "You send your presence to too many addresses at once.";
                    let error = Condition::ResourceConstraint.text(text);
                    return self.bounce(sid, &stanza, error, step);
                }
                self.commit(Change::Directed(sid, to.clone(), true), step);
            }
        } else if is_tracked {
            self.commit(Change::Directed(sid, to.clone(), false), step);
        }

        for jid in stale {
            self.commit(Change::Directed(sid, jid, false), step);
        }
        // Presence to an account at another site is kept, so that it can be sent again after a cut.
        if step.options.sites.is_enabled() {
            self.keep_directed(sid, &stanza, step);
        }

        if self.is_own(&to) {
            self.handle_inbound(stanza, step);
        } else {
            // This routes the presence, but hides it from resources of the receiver
            // that must not see it.
            self.route_presence(stanza, step);
        }
    }

    /// Sends unavailable presence to the selected receivers of directed presence (XEP-0191 §3.3).
    /// That also leaves rooms.
    ///
    /// It is called when the user blocks addresses, and when the delivery rules change.
    pub fn end_directed_presence(
        &mut self,
        is_ended: impl Fn(&Self, &Jid) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        let directed = self
            .resources
            .iter()
            .flat_map(|client| client.directed.iter().map(move |to| (client, to)));
        let ended = directed.filter(|(_, to)| is_ended(self, to));
        let ended: Vec<_> = ended
            .map(|(client, to)| (client.sid, client.jid.clone(), to.clone()))
            .collect();

        for (sid, from, to) in ended {
            self.commit(Change::Directed(sid, to.clone(), false), step);
            step.route(
                Stanza::presence(PresenceType::Unavailable)
                    .with_from(from)
                    .with_to(to),
            );
        }
    }

    /// Tells clients that their rooms were lost with a node, so that they can join
    /// again (XEP-0045 §11.1).
    ///
    /// `lost` tells for a bare address whether its state was lost.
    pub(super) fn rooms_lost(&mut self, lost: &LostAddresses, step: &mut Step<'_, Self>) {
        let is_lost = |jid: &&Jid| {
            step.options.conference(jid.domain().as_str()).is_some() && lost(&jid.to_bare())
        };
        let of = |resource: &Resource| -> Vec<_> {
            let occupant_jids = resource.directed.iter().filter(is_lost);
            occupant_jids
                .map(|occupant_jid| (resource.sid, resource.jid.clone(), occupant_jid.clone()))
                .collect()
        };
        let occupant_jids: Vec<_> = self.resources.iter().flat_map(of).collect();

        for (sid, me, occupant_jid) in occupant_jids {
            self.commit(Change::Directed(sid, occupant_jid.clone(), false), step);
            self.deliver(
                sid,
                room::room_lost_presence(occupant_jid).with_to(me),
                step,
            );
        }
    }

    /// Keeps the nickname of a client equal to the one that it has in a room. A room can assign
    /// another nickname, or refuse one (XEP-0045 §7.2.2, §7.6).
    ///
    /// `filter_and_deliver` calls this for each stanza that the client is about to get.
    pub(super) fn track_nickname(
        &mut self,
        sid: SessionId,
        presence: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // A room marks the presence about the client's own occupant with status 110.
        let is_confirmed = match presence.kind {
            Kind::Presence(PresenceType::Available) if classify(presence).is_self_presence() => {
                true
            }
            Kind::Presence(PresenceType::Error) => false,
            _ => return,
        };
        let Some(occupant) = presence.from.as_ref().filter(|from| from.is_full()) else {
            return;
        };

        let others = self.resources.other_nicknames(sid, occupant);
        let is_tracked = self
            .resources
            .get(sid)
            .is_some_and(|client| client.directed.contains(occupant));
        let is_conflict = || {
            presence
                .child("error", ns::CLIENT)
                .is_some_and(|it| it.has_child("conflict", ns::STANZAS))
        };

        if is_confirmed {
            if !is_tracked && !others.is_empty() {
                self.commit(Change::Directed(sid, occupant.clone(), true), step);
            }
            for other in others {
                self.commit(Change::Directed(sid, other, false), step);
            }
        } else if is_tracked && (!others.is_empty() || is_conflict()) {
            // The room has refused this nickname. It is removed if the client has another one in
            // the room, or if somebody else has this one.
            self.commit(Change::Directed(sid, occupant.clone(), false), step);
        }
    }
}
