//! The changes of a session that need no frame to the backup node, and their
//! recovery after a failover.
//!
//! The node of a connection can keep the second copy of its counters, and of the stanzas that end
//! with the session. Contacts can repeat the presence that was held back for an inactive client.
//!
//! Normally a step sends its changes to the backup node in a frame, and waits for the confirmation.
//! `actors/src/entity/socket_copies.rs` uses this module to skip that. It sends a copy to the node
//! of the client's connection instead, and defers the changes until the next frame. After a
//! failover, the new owner adds the copies to its replica.
//!
//! An *inactive* client has said that it is not in use (XEP-0352).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Change, ProbeScope, Resources, Session};
use crate::entities::hooks::{FeatureChange, Features, State};
use crate::entities::machine::{
    Env, Machine, Out, SessionId, SocketCopy, SocketId, Step, Then, UnreplicatedOutput,
};
use crate::entities::pubsub::last;
use crate::entities::sm_queue::{DELIVERED_ELSEWHERE, UnackedStanza, is_ahead};
use crate::stanza::{Facts, Kind, PresenceType, Stanza};

/// Whether a failover may have lost presence that was held back for this client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StalePresence(bool);

impl State for StalePresence {
    type Change = bool;
    const NAME: &'static str = "stale-presence";

    fn apply(&mut self, is_stale: bool) {
        self.0 = is_stale;
    }
}

/// The number of a session, and its connection.
pub type Client = (SessionId, SocketId);

impl Resources {
    /// The managed clients that have a connection.
    pub fn managed_clients(&self) -> impl Iterator<Item = Client> {
        let clients = self
            .iter()
            .filter(|it| it.managed.is_some() && it.is_attached());
        clients.map(|client| (client.sid, client.socket))
    }

    /// Divides the changes of a step among the nodes of `clients`. `None`: the backup node
    /// needs the changes now.
    ///
    /// `clients` are those whose nodes can keep a copy. A stanza `ends_with_session` if no other
    /// client needs it, such as presence or a room's message. `may_lose_ack` means that the
    /// acknowledgement covers only such stanzas.
    pub fn unreplicated_outputs(
        &self,
        out: &Out<Session>,
        clients: &[Client],
    ) -> Option<Vec<(Client, UnreplicatedOutput)>> {
        let has_copy = |sid: &SessionId| clients.iter().any(|(client, _)| client == sid);
        // `out.derivable` counts the changes that only hold back presence, which a new owner can
        // get again by probes.
        let mut derivable = 0..out.derivable;
        let may_wait = out.changes.iter().all(|change| match change {
            Change::Sent(sid, queued) => has_copy(sid) && queued.ends_with_session(),
            Change::InboundHandled(sid, _) => has_copy(sid),
            Change::Acked(sid, _) => has_copy(sid) || out.may_lose_ack,
            Change::ClientFeature(..) => derivable.next().is_some(),
            _ => false,
        });

        let output_of = |&client: &Client| {
            let (own_sid, _) = client;
            let (_, managed) = self.managed(own_sid)?;
            let mut output = UnreplicatedOutput::default();

            // The changes are applied already, so the numbers count down from the newest stanza.
            let mut number = managed.sent;
            for change in out.changes.iter().rev() {
                match change {
                    Change::Sent(sid, queued) if *sid == own_sid => {
                        output.stanzas.push((number, queued.stanza.clone()));
                        number = number.wrapping_sub(1);
                    }
                    Change::InboundHandled(sid, h) if *sid == own_sid => {
                        _ = output.handled.get_or_insert(*h)
                    }
                    _ => {}
                }
            }

            output.stanzas.reverse();
            (output.handled.is_some() || !output.stanzas.is_empty()).then_some((client, output))
        };

        may_wait.then(|| clients.iter().filter_map(output_of).collect())
    }

    /// Adds an applied change to those that the replica lacks, and removes those that it
    /// supersedes. Returns the bytes of the removed stanzas.
    ///
    /// The caller passes only changes of a step that `unreplicated_outputs` has accepted. So a
    /// `ClientFeature` here only holds back presence.
    pub fn defer_change(&self, deferred: &mut Vec<Change>, change: Change) -> usize {
        let Change::Acked(sid, _) = change else {
            if let Change::InboundHandled(sid, _) = change {
                deferred
                    .retain(|older| !matches!(older, Change::InboundHandled(of, _) if *of == sid));
            }

            // The replica never gets a change that its owner can derive.
            if !matches!(change, Change::ClientFeature(..)) {
                deferred.push(change);
            }

            return 0;
        };

        let sent = deferred
            .iter()
            .filter(|older| matches!(older, Change::Sent(of, _) if *of == sid))
            .count();
        let unacked = self
            .managed(sid)
            .map_or(0, |(_, managed)| managed.queue.len());

        // The newest `unacked` stanzas are still in the queue. The older deferred ones are
        // acknowledged, so the replica never needs them.
        let mut acked = unacked..sent;
        let mut bytes = 0;
        deferred.retain(|older| match older {
            Change::Acked(of, _) => *of != sid,
            Change::Sent(of, queued) if *of == sid && acked.next().is_some() => {
                bytes += queued.stanza.bytes();
                false
            }
            _ => true,
        });

        // The replica must skip the numbers of the removed stanzas before it numbers the others.
        deferred.insert(0, change);
        deferred.shrink_to_fit();
        bytes
    }
}

impl Session {
    /// Completes the replica of a dead owner, before a new backup node gets it. Returns the
    /// work for a later step.
    ///
    /// A session whose copy is missing ends, because its counters are unknown.
    pub fn recover(
        &mut self,
        copies: Vec<(SessionId, Option<SocketCopy>)>,
        features: &Features,
    ) -> Then<Self, ()> {
        let confirmed = self.offline.confirmed();
        let mut lost = Vec::new();
        for (sid, copy) in copies {
            if copy.and_then(|copy| self.apply_copy(sid, copy)).is_none() {
                lost.push(sid);
            }
        }

        for client in self.resources.iter_mut() {
            let Some(managed) = &mut client.managed else {
                continue;
            };

            if lost.contains(&client.sid) {
                // The session cannot be resumed any more. The closure below closes it.
                managed.resume_seconds_max = 0;
            } else if features.is_inactive(client) {
                client
                    .features
                    .apply(FeatureChange::new::<StalePresence>(&true));
            }
        }

        Box::new(move |session, (), step| {
            if session.offline.confirmed() > confirmed {
                session.continue_delivery(confirmed, step);
            }
            for sid in lost {
                session.close(sid, step);
            }

            session.finish_step(0, step);
        })
    }

    /// Adds the counters and stanzas that the socket's node has kept to a client's queue. Returns
    /// `None` if stanzas are missing between the replica and the copy.
    fn apply_copy(&mut self, sid: SessionId, copy: SocketCopy) -> Option<()> {
        if let Some(h) = copy.acked {
            self.apply(Change::Acked(sid, h));
        }

        let (_, managed) = self.resources.managed_mut(sid)?;
        if let Some(handled) = copy
            .handled
            .filter(|handled| is_ahead(*handled, managed.inbound_handled))
        {
            managed.set_inbound_handled(handled);
        }

        for (number, at, stanza) in copy.stanzas {
            if number == managed.sent.wrapping_add(1) {
                // A copy has only stanzas that no other client needs. `DELIVERED_ELSEWHERE` keeps
                // them from being delivered again when the session ends.
                managed.push(UnackedStanza {
                    stanza,
                    at,
                    copy_group: DELIVERED_ELSEWHERE,
                    offline_id: 0,
                });
            } else if is_ahead(number, managed.sent) {
                return None;
            }
        }

        Some(())
    }

    /// Whether the next owner's probe would replace this stanza for an inactive client.
    ///
    /// The feature that holds back presence asks this. If it is true, the held stanza need
    /// not be replicated.
    pub fn can_probe_for(&self, sid: SessionId, stanza: &Stanza, step: &Step<'_, Self>) -> bool {
        // The contact must be a user of a hosted domain who is certainly at this site. The user
        // must be subscribed to it, and no block or delivery rule may forbid presence.
        let is_local_contact = |from: &jid::Jid, env: &Env<'_>| {
            let contact = from.to_bare();
            env.options.domain(contact.domain().as_str()).is_some()
                && !env.options.may_be_elsewhere(&contact)
                && self.roster.is_to(&contact)
                && !self.hides_presence(&contact, env)
        };

        // `is_unrecorded` means that the account has no replica, so there is nothing to save.
        // `MUC_USER` marks the presence of a room.
        !step.out.is_unrecorded
            && stanza.kind == Kind::Presence(PresenceType::Available)
            && !stanza.facts.contains(Facts::MUC_USER)
            && stanza.to.as_ref().is_some_and(|to| to.resource().is_none())
            && self.resources.managed(sid).is_some()
            && stanza
                .from
                .as_ref()
                .is_some_and(|from| is_local_contact(from, step))
    }

    /// A client has become active. It probes its contacts if a failover may have
    /// lost their presence.
    pub(super) fn refresh_presence(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(client) = self
            .resources
            .get(sid)
            .filter(|it| it.features.get::<StalePresence>().is_some())
        else {
            return;
        };

        // The empty request asks for presence only, without the last published items.
        let probe = client.is_available().then(|| {
            Stanza::presence(PresenceType::Probe)
                .with_from(client.jid.clone())
                .with(&last::request(last::AT_LOGIN, []))
        });

        self.commit(
            Change::ClientFeature(sid, FeatureChange::new::<StalePresence>(&false)),
            step,
        );
        if let Some(probe) = probe {
            self.probe_contacts(sid, probe, ProbeScope::HostedExcept(BTreeSet::new()), step);
        }
    }
}
