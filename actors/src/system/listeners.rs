//! When a node takes new connections. Otherwise its ports refuse them, so that programs try the
//! next address (RFC 6120 §3.2.1).
//!
//! A node can [drain](crate::system::leaving) before a stop, or withdraw because of its
//! [fitness](muster_cluster::Fitness). The *fence* of the sockets closes when the node has lacked
//! its lease for too long.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use muster_cluster::{Fitness, Liveness, Member};
use muster_proto::stream::Profile;

use super::System;
use crate::connection::listener::ClientListener;
use crate::connection::registry::SocketRegistry;
use crate::state::lifecycle::Stage;

impl System {
    /// Whether the node can serve a new connection of such a peer.
    pub fn takes_connections(&self, profile: Profile) -> bool {
        let lifecycle = &self.context.lifecycle;
        // Handovers do not wait for a member that is still joining, so such a member must
        // have no connections.
        let is_active = || {
            self.context
                .membership
                .table()
                .member_of(self.cluster.incarnation())
                .is_some_and(Member::is_active)
        };
        // The node counts as started until it is removed from the view, so a short loss of the
        // lease does not close the ports.
        if self.cluster.is_ready() && is_active() {
            lifecycle.note_started();
        }

        // Dialback needs incoming connections while this node still opens outgoing ones
        // (XEP-0220 §2.2).
        let refuses_from = if profile == Profile::Server {
            Stage::Closing
        } else {
            Stage::Draining
        };
        // A slow node needs its time for its present clients.
        let is_impaired = matches!(
            self.cluster.withdrawn_for(),
            Some(Fitness::Slow | Fitness::Stalled | Fitness::NoStore)
        );

        lifecycle.has_started()
            && !lifecycle.has_reached(refuses_from)
            && !is_impaired
            && *self.cluster.liveness().borrow() == Liveness::Member
            && !SocketRegistry::of(&self.context).fence.is_closed()
    }

    /// Registers a listener whose port follows [`Self::takes_connections`]. Readiness and drains
    /// wait until it has followed.
    pub fn add_listener(&self, listener: Arc<ClientListener>) {
        SocketRegistry::of(&self.context)
            .listeners
            .lock()
            .push(listener);
    }

    /// The number of listeners that have yet to open or to close.
    pub(super) fn lagging_listeners(&self) -> usize {
        let listeners = SocketRegistry::of(&self.context).listeners.lock();
        listeners
            .iter()
            .filter(|it| it.is_open.load(Ordering::Acquire) != self.takes_connections(it.profile))
            .count()
    }
}
