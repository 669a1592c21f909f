//! An entity whose records have the mark of a [maintenance]: an import or a restore is writing
//! them. Such an entity never gets a machine.
//!
//! The writer stores a request, and waits until the owner confirms it by removing it. Only a
//! load that finds the mark does that. It proves that the owner has no machine and no
//! replica, and each later load sees the mark too. The [stored keys](super::stored_keys)
//! decide about repeated inputs. Late errors and the ends of subscriptions are
//! [kept](super::kept_stanzas) for the time after the maintenance.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_proto::accounts::{PendingOrder, StateChange};
use muster_proto::classify::is_unrefusable;
use muster_proto::hooks::FEATURES;
use muster_proto::machine::{Input, SessionRequest, ToSocket};
use muster_proto::maintenance::{self, Mark};
use muster_proto::store::{Query, Reply};

use super::stored_keys::{is_handled, keys_write, refusal_key};
use super::{Call, EntityActor, EntityKind, State, input, kept_stanzas};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::{DeliveryTracker, StoredKeys};
use crate::runtime::mailbox::Envelope;
use crate::runtime::metrics::count_dropped;
use crate::runtime::sabotage;
use crate::state::maintenance::MaintenanceRequest;
use crate::storage::Retry;

/// The pause before a stanza that could not be stored is routed again. It is no `Backoff`,
/// because the entity can end after each attempt, and so cannot count the failures.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// The outcome of an input in a maintenance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// An earlier attempt was handled or kept.
    Duplicate,
    /// The stanza waits in the store.
    Kept,
    Refused,
}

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

/// Keeps the stanza of an input that must not be refused. Returns `false` for any other input, and
/// if too many stanzas wait.
fn try_keep(kept: &mut Vec<String>, input: &Input) -> bool {
    let (Input::Stanza(stanza) | Input::Undelivered(stanza)) = input else {
        return false;
    };
    if !is_unrefusable(stanza) || sabotage::is_on(sabotage::MAINTENANCE_KEEPS_NOTHING) {
        return false;
    }

    let fits = kept_stanzas::keep(kept, stanza);
    if !fits {
        count_dropped("held_stanza");
    }
    fits
}

/// The outcome of each input among these calls. Also returns the record that replaces the stored
/// keys, if the outcomes change it.
fn decide(
    context: &NodeContext,
    envelopes: &VecDeque<Envelope<Call>>,
    keys: Option<StoredKeys>,
    is_account: bool,
) -> (Vec<Outcome>, Option<StoredKeys>) {
    // Some keys count only together with the node that has handled their inputs. Without stored
    // keys, this node's name is stored with the refusals.
    let former_owner = keys
        .as_ref()
        .map_or_else(|| context.membership.me(), |keys| keys.owner);
    let mut tracker = DeliveryTracker::default();
    let mut kept = Vec::new();
    if let Some(mut keys) = keys {
        kept = std::mem::take(&mut keys.kept);
        tracker.restore_keys(keys);
    }

    // Each outcome is stored before the sender learns it. Otherwise a repetition of the input
    // could be accepted after the maintenance, although its sender has got an error.
    let time = context.tracker_time();
    let mut outcomes = Vec::new();
    let mut has_new_key = false;
    for envelope in envelopes {
        let Call::Input(input, delivery) = &envelope.body else {
            continue;
        };
        let key = delivery.key;
        let (outcome, record) =
            if key.is_some_and(|key| is_handled(&tracker, former_owner, input, key)) {
                (Outcome::Duplicate, None)
            } else if is_account && try_keep(&mut kept, input) {
                (Outcome::Kept, key)
            } else {
                (
                    Outcome::Refused,
                    key.and_then(|key| refusal_key(input, key)),
                )
            };

        // `record` returns whether the key was known already.
        has_new_key |= record.is_some_and(|key| !tracker.record(key, time));
        outcomes.push(outcome);
    }

    if !has_new_key && !outcomes.contains(&Outcome::Kept) {
        return (outcomes, None);
    }

    let mut keys = tracker.stored_keys(former_owner, time, context.clocks().date);
    keys.kept = kept;
    (outcomes, Some(keys))
}

/// Refuses one input because of the maintenance. An order gets no error: if it changes data, it
/// stays recorded in the store and is repeated.
fn refuse_input(context: &Arc<NodeContext>, input: Input, delivery: DeliveryContext) {
    let error = maintenance::refusal();
    match &input {
        Input::Login {
            socket,
            request: SessionRequest::Bind { .. },
            ..
        } => {
            context.send_to_socket(*socket, ToSocket::Refused(error));
        }
        Input::Stanza(stanza) | Input::Undelivered(stanza) => {
            context.route_error(stanza, error, &delivery);
        }
        Input::Order(_) => {}
        _ => return context.refuse(input, error.condition, delivery),
    }

    delivery.completion.settle();
}

impl<M: EntityKind> EntityActor<M> {
    /// Gives each waiting input its [`Outcome`]. Then ends the entity.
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

        let (outcomes, keys) = decide(&self.context, envelopes, keys, M::IS_ACCOUNT);
        let Some(keys) = keys else {
            return self.answer_in_maintenance(outcomes, true, ctx);
        };

        let has_kept = outcomes.contains(&Outcome::Kept);
        let mut writes = vec![keys_write(&self.address, &keys)];
        // Nodes repeat this harmless order until a machine confirms it. So the account is loaded
        // soon after the maintenance, also if nobody uses it.
        if has_kept {
            writes.push(PendingOrder::CheckState(StateChange(mark.id)).record(&self.address));
        }

        let written = self.write(writes, Retry::UntilTimeout);
        let is_stored = async move {
            let is_stored = written.await.is_ok();
            if has_kept && !is_stored {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            is_stored
        };
        ctx.spawn(
            is_stored
                .into_actor(self)
                .map(move |is_stored, owner, ctx| {
                    owner.answer_in_maintenance(outcomes, is_stored, ctx)
                }),
        );
    }

    /// Answers the oldest inputs, which have these outcomes. Later inputs need another load.
    ///
    /// If the outcomes are not stored, only this node remembers the refusals.
    fn answer_in_maintenance(
        &mut self,
        outcomes: Vec<Outcome>,
        is_stored: bool,
        ctx: &mut Context<Self>,
    ) {
        let Some(envelopes) = self.state.end_loading() else {
            return;
        };
        let is_input = |envelope: &Envelope<Call>| matches!(envelope.body, Call::Input(..));

        let mut outcomes = outcomes.into_iter();
        let mut rest = VecDeque::new();
        for envelope in envelopes {
            let outcome = if is_input(&envelope) {
                outcomes.next()
            } else {
                None
            };
            let Some(outcome) = outcome else {
                rest.push_back(envelope);
                continue;
            };

            let Call::Input(input, delivery) = envelope.body else {
                continue;
            };
            match outcome {
                Outcome::Kept if !is_stored => self.forward_input(input, delivery),
                Outcome::Kept | Outcome::Duplicate => delivery.completion.settle(),
                Outcome::Refused => refuse_input(&self.context, input, delivery),
            }
        }

        if rest.iter().any(is_input) {
            self.state = State::Loading(rest);
            return self.begin_loading(ctx);
        }

        let rest = self.retire_or_reload(rest, ctx);
        self.refuse_all(rest, maintenance::refusal().condition);
    }

    /// Whether no other node can have this entity, or can send it here. If this node is fenced,
    /// another node may have taken its slots.
    fn is_only_owner(&self) -> bool {
        !self.context.is_fenced()
            // `awaits` is true while the slot is still moving to this node.
            && self.context.membership.owns(M::ROLE, self.slot)
            && !self.context.handovers.awaits(M::ROLE, self.slot)
    }
}
