//! Applies changes to a session. No other code modifies replicated state.
//!
//! The owner of the account applies each change when a step commits it, and the backup node applies
//! the same change to its replica. A *shared message* is one message with copies for several
//! clients. All its copies have the same number, their `copy_group`.
//!
//! `h` is the client's count of received stanzas (XEP-0198). `anonymous` marks a guest, whose
//! account ends with its last session.

use super::published_presence::PublishedPresence;
use super::stream_management::ExpiredResources;
use super::{Change, Roster, Session, SubscriptionRequests};
use crate::entities::hooks::State;
use crate::entities::sm_queue::AckResult;

impl Session {
    /// Applies one change, on the owner and on the replica alike.
    pub(super) fn apply_change(&mut self, change: Change) {
        match change {
            Change::Exists => self.exists = true,
            Change::Bound(resource, anonymous) => {
                self.sid_last = resource.sid;
                self.resources.add(resource);

                // Only an online account replicates the contacts that it has from shared groups.
                self.roster.set_online(true);
                self.anonymous |= anonymous;
                self.exists |= anonymous;
            }
            Change::Unbound(sid) => {
                self.resources.remove(sid);
                self.roster.set_online(self.is_online());
                if self.anonymous && self.resources.is_empty() {
                    self.reset();
                }
            }
            Change::Managed(..)
            | Change::InboundHandled(..)
            | Change::Sent(..)
            | Change::Acked(..)
            | Change::SharedReceived(_)
            | Change::Detached(..)
            | Change::Attached(..)
            | Change::Expired(_)
            | Change::ExpiredPruned(_) => self.apply_managed(change),
            Change::Presence(sid, presence) => self.resources.update(sid, |resource| {
                if presence.is_none() {
                    // The unavailable presence has also gone to the receivers of directed presence
                    // (RFC 6121 §4.6.3).
                    resource.directed.clear();
                }

                let (stanza, priority) = presence.unzip();
                resource.presence = stanza;
                resource.priority = priority.unwrap_or_default();
            }),
            Change::Interested(sid) => self
                .resources
                .update(sid, |resource| resource.interested = true),
            Change::Archived(id) => self.last_archive_id = id,
            Change::Feature(change) => {
                let is_publication = change.name() == PublishedPresence::NAME;
                self.features.apply(change);
                if is_publication {
                    self.roster.set_online(self.is_online());
                }
            }
            Change::ClientFeature(sid, change) => {
                self.resources
                    .update(sid, |resource| resource.features.apply(change));
            }
            Change::Directed(sid, to, on) => self.resources.update(sid, |resource| {
                resource.directed.retain(|known| *known != to);
                if on {
                    resource.directed.push(to);
                }
            }),
            Change::Item(contact, item) => self.roster.set(&contact, item),
            // The shared groups whose members are contacts of the account have changed.
            Change::Shared(updates) => self.roster.share(&self.address, updates),
            Change::Request(contact, request) => self.requests.set(contact, request),
            Change::OfflineStored(id) => self.offline.add(id),
            Change::OfflineBypassed => self.offline.bypass(),
            Change::OfflineSent(count, id) => self.offline.mark_sent(count, id),
            Change::OfflineConfirmed(id) => self.offline.confirm(id),
            Change::OfflineRequeued(id) => self.offline.requeue(id),
            Change::Removed => self.reset(),
            // This change has no content. It makes the step replicate the idempotency key of its
            // input, so that a new owner recognises a repetition.
            Change::InputRecorded => {}
            #[cfg(feature = "next-version")]
            Change::Steps(steps) => self.steps = steps.0,
        }
    }

    /// Applies the changes of managed streams (XEP-0198).
    fn apply_managed(&mut self, change: Change) {
        match change {
            Change::Managed(sid, managed) => {
                self.resources
                    .update(sid, |resource| resource.managed = Some(Box::new(managed)));
            }
            // The number of the client's own stanzas that the account has handled.
            Change::InboundHandled(sid, number) => self
                .resources
                .update_queue(sid, |managed| managed.set_inbound_handled(number)),
            Change::Sent(sid, queued) => {
                self.last_shared_number = self.last_shared_number.max(queued.copy_group);
                self.resources
                    .update_queue(sid, |managed| managed.push(queued));
            }
            Change::Acked(sid, h) => {
                let acked = self.resources.update_queue(sid, |managed| managed.trim(h));
                self.apply_ack_result(acked);
            }
            Change::SharedReceived(share) => self.resources.mark_read(vec![share]),
            Change::Detached(sid, detached) => {
                self.resources
                    .update_queue(sid, |managed| managed.detached = Some(detached));
            }
            Change::Attached(sid, socket, h) => {
                self.resources
                    .update(sid, |resource| resource.socket = socket);
                let acked = self
                    .resources
                    .update_queue(sid, |managed| managed.resume(h));
                self.apply_ack_result(acked);
            }
            Change::Expired(expired) => self.expired.add(expired),
            Change::ExpiredPruned(now) => self.expired.prune(now),
            _ => {}
        }
    }

    /// Records which offline messages and shared messages an acknowledgement has confirmed.
    fn apply_ack_result(&mut self, acked: AckResult) {
        self.offline.confirm(acked.offline_id);
        self.resources.mark_read(acked.copy_groups);
    }

    /// Resets the account but keeps the last session number, so that a late input for an old
    /// session matches no new one.
    ///
    /// The ids of offline and archived messages, and `last_shared_number`, stay too. They continue
    /// to rise if the account is created again while this state is in memory.
    fn reset(&mut self) {
        self.exists = false;
        self.anonymous = false;
        self.resources.clear();
        self.expired = ExpiredResources::default();
        self.roster = Roster::default();
        self.requests = SubscriptionRequests::default();
        // `surviving` keeps only the position of the last event for external programs, and the last
        // record of each journal. The journals outlast the account, and later events continue them.
        self.features = crate::entities::events::surviving(&self.features);
        self.offline.forget_waiting();
    }
}
