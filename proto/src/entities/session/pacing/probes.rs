//! Probes of a client to its contacts (RFC 6121 §4.3.1). The contacts of a large roster get
//! a probe in windows.
//!
//! A client's [window](crate::session::pacing::window) limits its unanswered requests to `WINDOW`
//! probes. With a larger roster, the probe waits in the client's `DeferredWork`, which remembers
//! the last contact that got it.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::Session;
use super::deferred::{DeferredChange, DeferredProbe};
use super::window::{Expected, WINDOW};
use crate::entities::machine::{Effect, Env, SessionId, Step};
use crate::entities::session::Roster;
use crate::entities::session::shared_groups::PROBE_ID;
use crate::model::site::SiteId;
use crate::stanza::{PresenceType, Stanza};

/// The receivers of a probe, among the contacts that the user is subscribed to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeScope {
    /// All contacts. They answer with their presence. Contacts outside the hosted domains get the
    /// probe without its payload.
    All,
    /// The contacts in hosted domains, except these. They may send no answer.
    HostedExcept(BTreeSet<Jid>),
    /// The contacts at that other site. They answer with their presence.
    Site(SiteId),
}

fn is_hosted(contact: &BareJid, env: &Env<'_>) -> bool {
    env.options.host(contact.domain().as_str()).is_some()
}

/// Marks the probe of an account with shared contacts, so that it can wait at a contact who
/// does not know the group yet.
pub(super) fn marked(probe: Stanza, roster: &Roster) -> Stanza {
    if roster.has_shared() {
        probe.with_id(PROBE_ID)
    } else {
        probe
    }
}

impl Session {
    /// Sends a probe of a client to these contacts now.
    pub(super) fn send_probe(
        &mut self,
        sid: SessionId,
        probe: Stanza,
        mut contacts: Vec<BareJid>,
        step: &mut Step<'_, Self>,
    ) {
        // A contact at a site whose link is down is skipped, and is probed when the link returns.
        if step.options.sites.is_enabled() {
            contacts.retain(|contact| !self.skips_probe(sid, contact, step));
        }

        let (hosted, others): (Vec<_>, Vec<_>) = contacts
            .into_iter()
            .partition(|contact| is_hosted(contact, step));

        // The payload of a probe asks for last items, and only this server understands it.
        let mut plain = Stanza::presence(PresenceType::Probe);
        plain.from.clone_from(&probe.from);
        for (stanza, to) in [(plain, others), (probe, hosted)]
            .into_iter()
            .filter(|(_, to)| !to.is_empty())
        {
            step.out.effects.push(Effect::Fanout {
                stanza,
                to: to.into_iter().map(Into::into).collect(),
            });
        }
    }

    /// Sends a probe of a client to contacts, as fast as the client reads their answers.
    pub fn probe_contacts(
        &mut self,
        sid: SessionId,
        probe: Stanza,
        scope: ProbeScope,
        step: &mut Step<'_, Self>,
    ) {
        let probe = marked(probe, &self.roster);
        // `len_max` is an upper bound of the roster's size. A small roster is probed at once, and
        // takes no part of the window.
        if self.roster.len_max() <= WINDOW {
            let contacts = self.next_contacts(None, &scope, WINDOW, step);
            return self.send_probe(sid, probe, contacts, step);
        }

        let xml = String::from_utf8_lossy(&probe.to_xml()).into_owned();
        self.change_deferred(
            sid,
            &DeferredChange::Probe(DeferredProbe {
                xml,
                scope,
                after: None,
            }),
            step,
        );

        self.transient.windows.entry(sid).wake_at(step.now);
        self.release_probes(sid, step);
    }

    /// Up to `count` receivers of a probe that follow this contact.
    ///
    /// The receivers are contacts whose presence the user is subscribed to, including all contacts
    /// from shared groups. `hides_presence` excludes those that the user has blocked, or that a
    /// delivery rule separates from the user.
    fn next_contacts(
        &self,
        after: Option<&BareJid>,
        scope: &ProbeScope,
        count: usize,
        env: &Env<'_>,
    ) -> Vec<BareJid> {
        let is_in_scope = |contact: &BareJid| match scope {
            ProbeScope::All => true,
            ProbeScope::HostedExcept(except) => {
                is_hosted(contact, env) && !except.contains::<Jid>(contact)
            }
            ProbeScope::Site(site) => env.options.is_at(contact, *site),
        };

        let contacts = self.roster.addresses(after, |item| item.to).into_iter();
        let contacts = contacts.filter(|it| is_in_scope(it) && !self.hides_presence(it, env));
        contacts.take(count).cloned().collect()
    }

    /// Sends the next probes when half of the window is free. A disconnected client sends none,
    /// because the answers would overflow its queue and end its session.
    pub(super) fn release_probes(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        while let Some(client) = self
            .resources
            .get(sid)
            .filter(|client| client.is_attached())
            && let Some(next) = self
                .resources
                .deferred(sid)
                .and_then(|deferred| deferred.probes.first())
            && let free = self.transient.windows.free(sid)
            && free >= WINDOW / 2
        {
            let next = next.clone();
            let is_available = client.is_available();
            // The probe waits while the client has too many unacknowledged bytes. Without stream
            // management, the bytes that its connection has not reported as written count. The next
            // acknowledgement or report continues the work.
            if !self.has_read_enough(sid, step) {
                return;
            }

            // The probe is dropped if its client has become unavailable. `Probed(None)` removes it.
            let Some(probe) = Stanza::parse(next.xml.as_bytes())
                .ok()
                .filter(|_| is_available)
            else {
                self.change_deferred(sid, &DeferredChange::Probed(None), step);
                continue;
            };

            let contacts = self.next_contacts(next.after.as_ref(), &next.scope, free, step);
            // Fewer contacts than requested mean that the probe is complete.
            let last = contacts.last().filter(|_| contacts.len() == free).cloned();
            self.change_deferred(sid, &DeferredChange::Probed(last), step);

            let expected = match next.scope {
                ProbeScope::All | ProbeScope::Site(_) => Expected::Presence,
                ProbeScope::HostedExcept(_) => Expected::Optional,
            };
            let window = self.transient.windows.entry(sid);
            for contact in contacts.iter() {
                window.expect(contact.clone(), expected.clone(), step);
            }

            self.send_probe(sid, probe, contacts, step);
        }
    }
}
