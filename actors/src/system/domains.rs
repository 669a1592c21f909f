//! The effects of a change of the hosted domains on the actors of a node.

use jid::BareJid;
use muster_cluster::Epoch;
use muster_proto::domains::DomainState;
use muster_proto::machine::Input;
use muster_proto::room::Room;
use muster_proto::session::Session;

use super::System;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;

impl System {
    /// Ends the sessions and empties the rooms of all inactive domains, as far as this node owns
    /// them. Called when the domains have changed, and after snapshots were restored.
    ///
    /// This function does not wait for the entities, so sessions and rooms close in no fixed order.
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
        // A sleeping account needs no entity, so the calls above can miss it. `reload_sleeping`
        // discards its summary in memory, and makes the hourly check due now. That check later
        // loads the account and sends it a request. The account then sees the inactive domain, and
        // its devices leave their rooms.
        self.context
            .kinds
            .of::<Session>()
            .reload_sleeping(|address| close(address).is_some());
        self.context.kinds.of::<Room>().call_each(close);
    }

    /// Waits until this node has compared its groups with the store, or has failed to.
    /// It also reads the changed delivery rules. Returns whether both reads have succeeded.
    pub async fn reload_groups(&self) -> bool {
        self.context.group_reloads.refresher.refresh(None).await
    }

    /// Reads the stored settings of a domain soon. A domain that returns from a
    /// backup has some already.
    pub fn reload_settings(&self, domain: &str) {
        self.context
            .settings_outdated
            .request(Some(domain.to_owned()));
    }

    /// The epoch of the view by which this node acts. It rises when a node joins or leaves.
    pub fn epoch(&self) -> Epoch {
        self.context.membership.epoch()
    }
}
