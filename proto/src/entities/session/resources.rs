//! The bound resources of an account (RFC 6120 §7). `binding.rs` adds and ends them.

use std::ops::Deref;

use jid::{FullJid, Jid};
use serde::{Deserialize, Serialize};

use crate::entities::hooks::States;
use crate::entities::machine::{SessionId, SocketId, Timestamp};
use crate::entities::sm_queue::SmQueue;
use crate::model::accounts::Revocation;
use crate::stanza::Stanza;

/// A bound resource.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resource {
    /// The number of the session.
    pub sid: SessionId,
    /// The full JID.
    pub jid: FullJid,
    /// The connection.
    pub socket: SocketId,
    /// The last available presence that the client has broadcast. `None` before the first one and
    /// after `unavailable`. Directed presence does not change it.
    pub presence: Option<Stanza>,
    /// The priority in that presence.
    pub priority: i8,
    /// The client has requested the roster, so it gets roster pushes (RFC 6121 §2.1.6).
    pub interested: bool,
    /// The receivers of its directed presence (RFC 6121 §4.6).
    pub directed: Vec<Jid>,
    /// Set if its stream is managed (XEP-0198).
    pub managed: Option<Box<SmQueue>>,
    /// The state of features for this resource.
    pub features: States,
}

impl Resource {
    /// Whether the client has a connection.
    pub fn is_attached(&self) -> bool {
        self.managed
            .as_ref()
            .is_none_or(|managed| managed.is_attached())
    }

    /// Whether the client has sent available presence.
    pub fn is_available(&self) -> bool {
        self.presence.is_some()
    }

    /// Whether the client gets messages to the account (RFC 6121 §4.7.2.3).
    /// A client without stream management gets none once its stream is closing.
    pub fn wants_messages(&self) -> bool {
        self.is_available() && self.priority >= 0 && !self.is_closing()
    }

    /// Whether a revocation ends this session. A session that began after `date` has its number
    /// from a wrong clock, and ends too.
    pub fn is_revoked_by(&self, revocation: &Revocation, date: Timestamp) -> bool {
        revocation.covers(Some(self.jid.resource().as_str()))
            && revocation.except != Some(self.sid)
            && revocation.until.is_none_or(|until| {
                self.sid.started_at() <= until || crate::model::archive::is_ahead(self.sid.0, date)
            })
    }
}

/// The bound resources of an account, oldest first. Only the session can change them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Resources(Vec<Resource>);

impl Deref for Resources {
    type Target = [Resource];

    #[inline]
    fn deref(&self) -> &[Resource] {
        &self.0
    }
}

impl Resources {
    /// The resource with that session number.
    pub fn get(&self, sid: SessionId) -> Option<&Resource> {
        self.iter().find(|resource| resource.sid == sid)
    }

    /// The resource with that normalised name (RFC 7622 §3.4).
    pub fn named(&self, name: &str) -> Option<&Resource> {
        self.iter()
            .find(|resource| resource.jid.resource().as_str() == name)
    }

    /// The resource with that full address.
    pub(super) fn with_jid(&self, jid: &Jid) -> Option<&Resource> {
        self.iter().find(|resource| resource.jid == *jid)
    }

    /// The resource that has, or last had, this connection.
    pub(super) fn on_socket(&self, socket: SocketId) -> Option<&Resource> {
        self.iter().find(|resource| resource.socket == socket)
    }

    /// The session that the `from` or the `to` of a stanza names, if it belongs to this account.
    pub(super) fn sid_of(&self, jid: Option<&Jid>) -> Option<SessionId> {
        self.with_jid(jid?).map(|resource| resource.sid)
    }

    /// The available resources, oldest first.
    pub fn available(&self) -> impl Iterator<Item = &Resource> {
        self.iter().filter(|resource| resource.is_available())
    }

    /// The numbers of all sessions. The list is a copy, so the caller can end sessions in a loop.
    pub(super) fn sids(&self) -> Vec<SessionId> {
        self.iter().map(|resource| resource.sid).collect()
    }

    /// As [`Self::sids`], for the selected resources.
    pub(super) fn sids_where(&self, is_selected: impl Fn(&Resource) -> bool) -> Vec<SessionId> {
        let selected = self.iter().filter(|resource| is_selected(resource));
        selected.map(|resource| resource.sid).collect()
    }

    /// The clients that get stored messages.
    pub(super) fn message_receivers(&self) -> Vec<SessionId> {
        self.sids_where(Resource::wants_messages)
    }

    /// The connection and the queue of a session, if it has stream management.
    pub(super) fn managed(&self, sid: SessionId) -> Option<(SocketId, &SmQueue)> {
        let resource = self.get(sid)?;
        Some((resource.socket, resource.managed.as_deref()?))
    }

    /// The queues of the managed clients.
    pub(super) fn queues(&self) -> impl Iterator<Item = &SmQueue> {
        self.iter()
            .filter_map(|resource| resource.managed.as_deref())
    }
}

/// Changes. A step reaches them through a [`Change`](super::Change), except for the parts of a
/// queue that are not replicated.
impl Resources {
    pub(super) fn add(&mut self, resource: Resource) {
        // Most accounts have one resource. The default capacity of four would take an
        // eighth of the memory of an idle session.
        self.0.reserve_exact(1);
        self.0.push(resource);
    }

    pub(super) fn remove(&mut self, sid: SessionId) {
        self.0.retain(|resource| resource.sid != sid);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.0.iter_mut()
    }

    /// Runs `change` on a resource, unless its session is gone.
    pub(super) fn update(&mut self, sid: SessionId, change: impl FnOnce(&mut Resource)) {
        if let Some(resource) = self.0.iter_mut().find(|resource| resource.sid == sid) {
            change(resource);
        }
    }

    /// As [`Self::managed`], for changing the queue.
    pub(super) fn managed_mut(&mut self, sid: SessionId) -> Option<(SocketId, &mut SmQueue)> {
        let resource = self.0.iter_mut().find(|resource| resource.sid == sid)?;
        Some((resource.socket, resource.managed.as_deref_mut()?))
    }

    /// Runs `change` on the queue of a managed client. Returns the default value if the session is
    /// gone or has no stream management.
    pub(super) fn update_queue<T: Default>(
        &mut self,
        sid: SessionId,
        change: impl FnOnce(&mut SmQueue) -> T,
    ) -> T {
        self.managed_mut(sid)
            .map(|(_, managed)| change(managed))
            .unwrap_or_default()
    }

    /// Records in all queues that one client has received these shared messages. The other copies
    /// are then not delivered again when their sessions end.
    pub(super) fn mark_read(&mut self, mut shares: Vec<u64>) {
        if shares.is_empty() {
            return;
        }

        shares.sort_unstable();
        for managed in self.iter_mut().filter_map(|it| it.managed.as_mut()) {
            managed.mark_delivered_elsewhere(&shares);
        }
    }
}
