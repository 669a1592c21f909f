//! The effects of a change of the hosted domains on the actors of a node.

use jid::{BareJid, Jid};
use muster_proto::domains::DomainState;
use muster_proto::machine::Input;
use muster_proto::room::Room;
use muster_proto::session::Session;

use super::System;
use crate::completion::DeliveryContext;
use crate::entity::Call;

impl System {
    /// Ends the sessions and empties the rooms of all inactive domains, as far as this node owns them.
    pub fn close_inactive_domains(&self) {
        let domains = &self.options().domains;
        if !domains.has_inactive() {
            return;
        }
        let close = |address: &BareJid| {
            let (domain, _) = domains.find(address.domain().as_str())?;
            (domain.state != DomainState::Active)
                .then(|| Call::Input(Input::Shutdown, DeliveryContext::default()))
        };
        self.context.kinds.of::<Session>().call_each(close);
        self.context.kinds.of::<Room>().call_each(close);
    }

    /// Waits until this node has compared its groups with the store, or has failed to.
    pub async fn reload_groups(&self) {
        let (done, finished) = tokio::sync::oneshot::channel::<()>();
        self.context.group_reloads.request(None, move || drop(done));
        let _ = finished.await;
    }

    /// Whether this node is ready and owns the slot of a name. The owner of a domain's name does its background work.
    pub fn owns_name(&self, name: &str) -> bool {
        let Ok(jid) = Jid::stored(name) else { return false };
        let (role, slot) = self.context.slot_of(&jid.to_bare());
        let is_me = |owner: &muster_cluster::Member| owner.incarnation.0 == self.context.membership.me();
        self.context.membership.table().owner(role, slot).is_some_and(is_me) && self.is_ready().is_ok()
    }

    /// The epoch of the view by which this node acts. It rises when a node joins or leaves.
    pub fn epoch(&self) -> u64 {
        self.context.membership.epoch()
    }
}
