//! An entity whose records have the mark of a [maintenance]. It never gets a machine.
//!
//! Only such a load confirms a request. It proves that the owner has no machine and no replica, and each later load sees the mark too.

use actix::Context;
use muster_proto::hooks::FEATURES;
use muster_proto::machine::{Input, SessionRequest, ToSocket};
use muster_proto::maintenance::{self, Mark};
use muster_proto::store::{Query, Reply};

use super::{Call, EntityActor, EntityKind, State, input};
use crate::state::maintenance::MaintenanceRequest;
use crate::storage::Retry;

/// The position of the reply that can have the mark, among the replies to the load of an entity.
pub(super) fn position<M: EntityKind>(queries: &[Query]) -> Option<usize> {
    let is_states = |query: &Query| matches!(query, Query::Map(key) if key.collection == FEATURES.name);
    Some(queries.iter().position(is_states)? + usize::from(M::IS_ACCOUNT))
}

/// The mark among the stored states of an entity.
pub(super) fn mark_in(states: &Reply) -> Option<Mark> {
    let Reply::Map(fields) = states else { return None };
    fields.iter().find(|(name, _)| name == maintenance::FIELD).map(|(_, json)| Mark::decode(json))
}

impl<M: EntityKind> EntityActor<M> {
    /// Refuses the waiting calls, and ends the entity. An order that changes data stays recorded in the store, and is repeated.
    pub(super) fn refuse_in_maintenance(&mut self, mark: Mark, ctx: &mut Context<Self>) {
        let State::Loading(envelopes) = std::mem::replace(&mut self.state, State::Gone) else { return };

        let is_asked = envelopes
            .iter()
            .any(|it| matches!(&it.body, Call::Input(input, _) if input::is_relocation(input)));
        if is_asked && self.is_only_owner() {
            let request = MaintenanceRequest { address: self.address.clone(), id: mark.id };
            // The fence of this write stops the late writes of earlier owners. After a failure, the order is repeated.
            drop(self.write(vec![request.removal()], Retry::UntilTimeout));
        }

        let error = maintenance::refusal();
        for envelope in self.retire_or_reload(envelopes, ctx) {
            match &envelope.body {
                Call::Input(Input::Login { socket, request: SessionRequest::Bind { .. }, .. }, _) => {
                    self.context.send_to_socket(*socket, ToSocket::Refused(error.clone()));
                }
                Call::Input(Input::Stanza(stanza) | Input::Undelivered(stanza), delivery) => {
                    self.context.route_error(stanza, error.clone(), delivery);
                }
                Call::Input(Input::Order(_), _) => {}
                _ => {
                    self.refuse_all([envelope].into(), error.condition);
                    continue;
                }
            }
            if let Call::Input(_, delivery) = envelope.body {
                delivery.completion.settle();
            }
        }
    }

    /// Whether no other node can have this entity, or can send it here.
    fn is_only_owner(&self) -> bool {
        !self.context.is_fenced()
            && self.context.membership.owns(M::ROLE, self.slot)
            && !self.context.handovers.awaits(M::ROLE, self.slot)
    }
}
