//! An entity whose records have the mark of a [maintenance]: an import or a restore is writing
//! them. Such an entity never gets a machine.
//!
//! The writer stores a request, and waits until the owner confirms it by removing it. Only a
//! load that finds the mark does that. It proves that the owner has no machine and no
//! replica, and each later load sees the mark too. The [stored keys](super::stored_keys)
//! decide about repeated inputs.

use std::collections::VecDeque;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_proto::hooks::FEATURES;
use muster_proto::machine::{Input, SessionRequest, ToSocket};
use muster_proto::maintenance::{self, Mark};
use muster_proto::store::{Query, Reply};

use super::stored_keys::{is_handled, refusal_key};
use super::{Call, EntityActor, EntityKind, State, input};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::{DeliveryTracker, StoredKeys};
use crate::runtime::mailbox::Envelope;
use crate::state::maintenance::MaintenanceRequest;
use crate::storage::Retry;

/// The position of the reply that can have the mark, among the replies to the load of an entity.
/// An account has one reply more than queries: the first says whether it exists.
pub(super) fn position<M: EntityKind>(queries: &[Query]) -> Option<usize> {
    let is_states =
        |query: &Query| matches!(query, Query::Map(key) if key.collection == FEATURES.name);
    Some(queries.iter().position(is_states)? + usize::from(M::IS_ACCOUNT))
}

/// The mark among the stored states of an entity.
pub(super) fn mark_in(states: &Reply) -> Option<Mark> {
    let Reply::Map(fields) = states else {
        return None;
    };
    fields
        .iter()
        .find(|(name, _)| name == maintenance::FIELD)
        .map(|(_, json)| Mark::decode(json))
}

impl<M: EntityKind> EntityActor<M> {
    /// Refuses the waiting calls, except the repetitions of handled inputs. Then ends the entity.
    pub(super) fn refuse_in_maintenance(
        &mut self,
        mark: Mark,
        keys: Option<StoredKeys>,
        ctx: &mut Context<Self>,
    ) {
        let State::Loading(envelopes) = &self.state else {
            return;
        };

        // The order `Relocate` is how the owner is asked to confirm the writer's request.
        let is_asked = envelopes
            .iter()
            .any(|it| matches!(&it.body, Call::Input(input, _) if input::is_relocation(input)));
        if is_asked && self.is_only_owner() {
            let request = MaintenanceRequest {
                address: self.address.clone(),
                id: mark.id,
            };
            // The fence of this write stops the late writes of earlier owners. After a failure, the
            // order is repeated.
            drop(self.write(vec![request.removal()], Retry::UntilTimeout));
        }

        // Some keys count only together with the node that has handled their inputs. Without stored
        // keys, this node's name is stored with the refusals.
        let former_owner = keys
            .as_ref()
            .map_or_else(|| self.context.membership.me(), |keys| keys.owner);
        let mut tracker = DeliveryTracker::default();
        if let Some(keys) = keys {
            tracker.restore_keys(keys);
        }

        // Each refusal is stored before it is sent. Otherwise a repetition of the input could be
        // accepted after the maintenance, although its sender has got an error.
        let time = self.context.tracker_time();
        let mut are_handled = Vec::new();
        let mut has_new_refusal = false;
        for envelope in envelopes {
            let Call::Input(input, delivery) = &envelope.body else {
                continue;
            };
            let is_handled = delivery
                .key
                .is_some_and(|key| is_handled(&tracker, former_owner, input, key));
            if let Some(refusal) = delivery
                .key
                .filter(|_| !is_handled)
                .and_then(|key| refusal_key(input, key))
            {
                // `record` returns whether the key was known already.
                has_new_refusal |= !tracker.record(refusal, time);
            }
            are_handled.push(is_handled);
        }

        if !has_new_refusal {
            return self.answer_in_maintenance(are_handled, ctx);
        }

        // After a failure of the store, the inputs are refused without a record, as they are
        // after a failed load.
        let keys = tracker.stored_keys(former_owner, time, self.context.clocks().date);
        let written = self.write(vec![self.keys_write(&keys)], Retry::UntilTimeout);
        ctx.spawn(
            written
                .into_actor(self)
                .map(move |_, owner, ctx| owner.answer_in_maintenance(are_handled, ctx)),
        );
    }

    /// Answers the oldest inputs. `are_handled` tells for each whether it is a duplicate. Later
    /// inputs need another load.
    fn answer_in_maintenance(&mut self, are_handled: Vec<bool>, ctx: &mut Context<Self>) {
        let State::Loading(envelopes) = std::mem::replace(&mut self.state, State::Gone) else {
            return;
        };
        let is_input = |envelope: &Envelope<Call>| matches!(envelope.body, Call::Input(..));

        let mut are_handled = are_handled.into_iter();
        let mut rest = VecDeque::new();
        for envelope in envelopes {
            let is_handled = if is_input(&envelope) {
                are_handled.next()
            } else {
                None
            };
            let Some(is_handled) = is_handled else {
                rest.push_back(envelope);
                continue;
            };

            match envelope.body {
                Call::Input(_, delivery) if is_handled => delivery.completion.settle(),
                Call::Input(input, delivery) => self.refuse_input(input, delivery),
                _ => {}
            }
        }

        if rest.iter().any(is_input) {
            self.state = State::Loading(rest);
            return self.begin_loading(ctx);
        }

        let rest = self.retire_or_reload(rest, ctx);
        self.refuse_all(rest, maintenance::refusal().condition);
    }

    /// Refuses one input because of the maintenance. An order gets no error: if it changes data, it
    /// stays recorded in the store and is repeated.
    fn refuse_input(&self, input: Input, delivery: DeliveryContext) {
        let error = maintenance::refusal();
        match &input {
            Input::Login {
                socket,
                request: SessionRequest::Bind { .. },
                ..
            } => {
                self.context
                    .send_to_socket(*socket, ToSocket::Refused(error));
            }
            Input::Stanza(stanza) | Input::Undelivered(stanza) => {
                self.context.route_error(stanza, error, &delivery);
            }
            Input::Order(_) => {}
            _ => return self.context.refuse(input, error.condition, delivery),
        }

        delivery.completion.settle();
    }

    /// Whether no other node can have this entity, or can send it here.
    /// A *fenced* node has no lease, so another node may have taken its slots.
    fn is_only_owner(&self) -> bool {
        !self.context.is_fenced()
            // `awaits` is true while the slot is still moving to this node.
            && self.context.membership.owns(M::ROLE, self.slot)
            && !self.context.handovers.awaits(M::ROLE, self.slot)
    }
}
