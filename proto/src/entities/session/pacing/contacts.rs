//! Tells a client about changed [shared contacts](crate::session::roster), as fast as it reads. A
//! new member of a large group gets thousands of them.
//!
//! The contacts that a client does not know yet wait in its `DeferredWork`. The client's
//! [window](crate::session::pacing::window) limits how many of its probes and other requests are
//! unanswered at once.

use jid::BareJid;

use super::deferred::DeferredChange;
use super::probes::marked;
use super::window::{Expected, WINDOW};
use super::{Resource, Resources, Session};
use crate::entities::machine::{SessionId, Step};

impl Resources {
    /// The number of changed contacts that a client does not know yet.
    pub(in crate::entities::session) fn unannounced_len(&self, sid: SessionId) -> usize {
        self.deferred(sid)
            .map_or(0, |deferred| deferred.contacts.len())
    }
}

impl Session {
    /// Pushes the roster items of these contacts to the clients. If the flag of a contact is
    /// `true`, available clients also probe that contact.
    ///
    /// It is called when the shared groups or the delivery rules have changed.
    pub(in crate::entities::session) fn announce_contacts(
        &mut self,
        contacts: Vec<(BareJid, bool)>,
        step: &mut Step<'_, Self>,
    ) {
        let sids = self
            .resources
            .sids_where(|it| !contacts.is_empty() && (it.interested || it.is_available()));

        let change = DeferredChange::Contacts(contacts);
        for sid in sids {
            self.change_deferred(sid, &change, step);
            // `release_deferred` continues the work later, but only for clients that have a window.
            // So this creates the window. The timer ensures that `release_deferred` runs at least
            // once, which also removes the window if no work is left.
            self.transient.windows.entry(sid).wake_at(step.now);
            self.release_contacts(sid, step);
        }
    }

    /// Announces the next contacts when half of the window is free. A disconnected client gets them
    /// after its resumption.
    pub(super) fn release_contacts(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        while let len @ 1.. = self.resources.unannounced_len(sid)
            && self.resources.get(sid).is_some_and(Resource::is_attached)
            && let free = self.transient.windows.free(sid)
            && free >= WINDOW / 2
            // The client must have read most of its stanzas. Otherwise its next acknowledgement, or
            // the report of its connection, continues the work.
            && self.has_read_enough(sid, step)
        {
            let next = self
                .resources
                .deferred(sid)
                .into_iter()
                .flat_map(|deferred| &deferred.contacts)
                .take(free);
            let next: Vec<_> = next
                .map(|(contact, is_probed)| (contact.clone(), *is_probed))
                .collect();

            self.change_deferred(sid, &DeferredChange::Announced(next.len()), step);
            for ((contact, _), remaining) in next.iter().zip((0..len).rev()) {
                // `remaining` gives the push a provisional roster version while more
                // pushes must follow.
                self.push_to_client(sid, contact, remaining, step);
            }

            // Only a contact whose presence the user is subscribed to is probed, and only if no
            // block or delivery rule forbids presence between them.
            let is_visible = |contact: &BareJid| {
                self.roster.is_to(contact) && !self.hides_presence(contact, step)
            };
            let probed = next
                .into_iter()
                .filter(|(contact, is_probed)| *is_probed && is_visible(contact));
            self.probe_new_contacts(sid, probed.map(|(contact, _)| contact).collect(), step);
        }
    }

    /// Probes these contacts for an available client. Each probe takes a place in the client's
    /// window until it is answered.
    fn probe_new_contacts(
        &mut self,
        sid: SessionId,
        contacts: Vec<BareJid>,
        step: &mut Step<'_, Self>,
    ) {
        if contacts.is_empty()
            || !self
                .resources
                .get(sid)
                .is_some_and(|client| client.is_available())
        {
            return;
        }

        // Features add requests to the probe, such as that for the contact's last published items.
        let probe = self.probe_of(sid, step);
        let window = self.transient.windows.entry(sid);
        for contact in contacts.iter() {
            window.expect(contact.clone(), Expected::Presence, step);
        }

        // `marked` lets the probe wait at a contact whose node does not know the new group yet.
        self.send_probe(sid, marked(probe, &self.roster), contacts, step);
    }
}
