//! Directed presence (RFC 6121 §4.6): it is forwarded unchanged, and its receivers are told when the sender becomes
//! unavailable.

use jid::Jid;

use super::{Change, LostAddresses, Resource, Session};
use crate::machine::{Env, Machine, Out};
use crate::room;
use crate::stanza::{Condition, PresenceType, Stanza};

/// The maximum length of all addresses to which a client sends directed presence: a copy of the account must stay small.
const ADDRESS_BYTES_MAX: usize = 128 * 1024;

impl Session {
    /// A client has sent presence to a specific address.
    pub(super) fn direct(
        &mut self,
        sid: u64,
        kind: PresenceType,
        stanza: Stanza,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        let (Some(to), Some(resource)) = (stanza.to.clone(), self.resource(sid)) else { return };
        let is_tracked = resource.directed.contains(&to);
        let stale = self.stale(sid, &to, env);
        if kind == PresenceType::Available {
            let is_full = resource.directed.len() >= stale.len() + env.options.limits.directed_presence_max;
            let is_told = resource.is_available() && self.receives_broadcasts(&to);
            if !is_tracked && !is_told {
                let bytes: usize = resource.directed.iter().map(|to| to.as_str().len()).sum();
                if is_full || bytes > ADDRESS_BYTES_MAX {
                    let text = "You send your presence to too many addresses at once.";
                    let error = Condition::ResourceConstraint.text(text);
                    return self.bounce(sid, &stanza, error, env, out);
                }
                self.commit(Change::Directed(sid, to.clone(), true), out);
            }
        } else if is_tracked {
            self.commit(Change::Directed(sid, to.clone(), false), out);
        }
        for jid in stale {
            self.commit(Change::Directed(sid, jid, false), out);
        }
        if self.is_own(&to) {
            self.arrive(stanza, env, out);
        } else {
            out.route(stanza);
        }
    }

    /// These rooms ended with their node. The clients are told, and can enter again (XEP-0045 §11.1).
    pub(super) fn rooms_lost(&mut self, lost: &LostAddresses, env: &Env<'_>, out: &mut Out<Self>) {
        let is_lost =
            |jid: &&Jid| env.options.conference(jid.domain().as_str()).is_some() && lost(&jid.to_bare());
        let of = |resource: &Resource| -> Vec<_> {
            let seats = resource.directed.iter().filter(is_lost);
            seats.map(|seat| (resource.sid, resource.jid.clone(), seat.clone())).collect()
        };
        let seats: Vec<_> = self.resources.iter().flat_map(of).collect();
        for (sid, me, seat) in seats {
            self.commit(Change::Directed(sid, seat.clone(), false), out);
            self.deliver(sid, room::lost(seat).with_to(me), env, out);
        }
    }

    /// Former nicknames in the same room. A client is in a room once, so the newest address is sufficient to leave it.
    fn stale(&self, sid: u64, to: &Jid, env: &Env<'_>) -> Vec<Jid> {
        if env.options.conference(to.domain().as_str()).is_none() {
            return vec![];
        }
        let room = to.to_bare();
        let directed = self.resource(sid).into_iter().flat_map(|resource| &resource.directed);
        directed.filter(|jid| *jid != to && jid.to_bare() == room).cloned().collect()
    }
}
