//! Removes an entity whose state is no longer valid: after a move to another site or a loss of
//! commits, or before a [maintenance](muster_proto::maintenance).
//!
//! The entity drops its machine at once, and then [revokes](muster_cluster::ReplicaSet) its
//! replicas. Inputs wait meanwhile for its *successor*, a new entity that loads from the store.

use actix::Context;
use muster_proto::machine::Input;
use muster_proto::stanza::Condition;

use super::stored_keys::keys_write;
use super::{Call, CommitPipeline, EntityActor, EntityKind, Exit, State, input};
use crate::delivery::refusal;
use crate::runtime::mailbox::after_mailbox;
use crate::state::registry::MUST_DELIVER_MAX;
use crate::state::stops::STORE;

// queue: Stanzas for an evicted entity | as for a mailbox | FIFO | – | The stanza is refused.

/// An eviction that waits for the revocation of replicas.
pub(super) struct Eviction {
    /// The calls for the next entity at this address.
    calls: Vec<Call>,
    /// Whether the revocation has begun. Before that, the entity
    /// [stores its keys](super::stored_keys).
    is_revoking: bool,
}

impl<M: EntityKind> EntityActor<M> {
    /// Drops the machine, and ends the entity when its replicas are revoked.
    pub(super) fn evict(&mut self, ctx: &mut Context<Self>) {
        if !matches!(self.state, State::Ready(_)) {
            return;
        }

        // The next owner starts only after all nodes have this node's earlier messages (the flush).
        // So the replicas are dropped by then.
        if self.exit.is_handover() {
            self.replica.end::<M>(&self.context, &self.address);
            return self.retire_and_forward(ctx);
        }

        self.begin_eviction();
        self.revoke_for_eviction(ctx);
    }

    /// Evicts an entity without sessions, occupants or unfinished work. It first stores its
    /// idempotency keys, so that its successors recognise repeated inputs.
    pub(super) fn evict_for_maintenance(&mut self, ctx: &mut Context<Self>) {
        let Some(machine) = self
            .at_rest()
            .filter(|machine| !machine.has_state_to_move())
        else {
            return;
        };
        let expects_new_attempts = machine.expects_new_attempts();

        let context = &self.context;
        let mut keys = self.tracker.stored_keys(
            context.membership.me(),
            context.tracker_time(),
            context.clocks().date,
        );
        // `remove_single` drops the keys of messages of the API.
        // Only this machine knows which messages of the API were refused. Its successor would drop
        // their next attempts.
        if expects_new_attempts {
            keys.remove_single();
        }

        self.begin_eviction();
        if keys.is_empty() {
            self.revoke_for_eviction(ctx);
        } else {
            // `store_keys` repeats the write until the store accepts it, and only then revokes the
            // replicas. The `0` is the number of failed attempts so far.
            self.store_keys(keys_write(&self.address, &keys), 0, ctx);
        }
    }

    /// Drops the machine. Later inputs wait for the next entity.
    fn begin_eviction(&mut self) {
        self.state = State::Gone;
        self.commits = CommitPipeline::default();
        self.detach_writes();
        self.exit = Exit::Eviction(Box::new(Eviction {
            calls: self.inbox.take_all(),
            is_revoking: false,
        }));
    }

    /// Revokes the replicas of an evicted entity, and then ends it.
    pub(super) fn revoke_for_eviction(&mut self, ctx: &mut Context<Self>) {
        let Exit::Eviction(eviction) = &mut self.exit else {
            return;
        };
        debug_assert!(!eviction.is_revoking, "the revocation begins once");
        eviction.is_revoking = true;

        // The next entity at this address knows of no replica, and would commit
        // without revoking it.
        self.replica.revoke_all::<M>(&self.context, &self.address);
        self.continue_eviction(ctx);
    }

    /// Finishes an eviction if no revocation or snapshot is unconfirmed. Otherwise the confirmation
    /// of a revocation calls this again.
    pub(super) fn continue_eviction(&self, ctx: &Context<Self>) {
        if matches!(&self.exit, Exit::Eviction(it) if it.is_revoking) && self.replica.is_quiet() {
            Self::finish_eviction(ctx);
        }
    }

    /// Keeps a call until the replicas are revoked.
    pub(super) fn hold_during_eviction(&mut self, call: Call, ctx: &mut Context<Self>) {
        let Exit::Eviction(eviction) = &mut self.exit else {
            return;
        };

        match call {
            // `STORE` as the destination means that the last nodes of the cluster are stopping.
            // The last node applies no further view, so it would wait for a dead holder of
            // a replica for ever.
            Call::Leave(STORE) => {
                self.forward_held_calls(ctx);
                self.report_left();
            }
            // The window of a connection bounds the inputs of its client.
            Call::Input(input @ (Input::Stanza(_) | Input::Bundle(_)), delivery)
                if eviction.calls.len()
                    >= MUST_DELIVER_MAX + refusal::reserve(input::stanza(&input), &delivery) =>
            {
                self.context
                    .refuse(input, Condition::ResourceConstraint, delivery);
            }
            call => eviction.calls.push(call),
        }
    }

    /// The replicas are revoked. Ends the entity when it has emptied its mailbox.
    fn finish_eviction(ctx: &Context<Self>) {
        after_mailbox(ctx, |owner: &mut Self, ctx| {
            if owner.start_successor() {
                owner.forward_held_calls(ctx)
            } else {
                Self::finish_eviction(ctx)
            }
        });
    }

    /// Gives the waiting inputs to the next entity on this node. Returns `false` if the mailbox
    /// has further calls.
    fn start_successor(&mut self) -> bool {
        let Exit::Eviction(eviction) = &mut self.exit else {
            return true;
        };
        debug_assert!(
            eviction.is_revoking,
            "the successor starts only after the keys are stored"
        );

        // The next owner of a leaving slot parks all inputs, and restores their order.
        let is_leaving = eviction
            .calls
            .iter()
            .any(|call| matches!(call, Call::Leave(_)));
        // The iterator is lazy. Inputs that the registry does not take stay in `calls`, and
        // `forward_held_calls` routes them again.
        let inputs = eviction
            .calls
            .extract_if(.., |call| matches!(call, Call::Input(..)));

        is_leaving
            || self.context.kinds.of::<M>().replace_if_quiet(
                self.slot,
                &self.address,
                &self.mailbox,
                inputs,
            )
    }

    /// Ends an evicted entity, and routes its remaining inputs again.
    fn forward_held_calls(&mut self, ctx: &mut Context<Self>) {
        let Exit::Eviction(eviction) = std::mem::replace(&mut self.exit, Exit::None) else {
            return;
        };

        self.retire(ctx);
        for call in eviction.calls {
            self.dispatch(call, ctx);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jid::BareJid;
    use muster_cluster::Incarnation;
    use muster_cluster::State::{Joining, Up};
    use muster_proto::hooks::Features;
    use muster_proto::machine::Machine;
    use muster_proto::session::Session;
    use muster_proto::session::offline::OFFLINE;
    use muster_proto::stanza::Stanza;
    use muster_proto::store::Page;
    use tokio::sync::oneshot;

    use super::*;
    use crate::context::NodeContext;
    use crate::delivery::completion::{Completion, DeliveryContext};
    use crate::delivery::tracker::DeliveryTracker;
    use crate::message::body::EntitySnapshot;
    use crate::router::entity_requests::until_safe;
    use crate::testing;

    /// Routes a message with this id when it is dropped.
    struct RouteOnDrop(Arc<NodeContext>, &'static str, Completion);

    impl Drop for RouteOnDrop {
        fn drop(&mut self) {
            route(&self.0, self.1, std::mem::take(&mut self.2));
        }
    }

    fn route(context: &Arc<NodeContext>, id: &str, done: Completion) {
        let head =
            "xmlns='jabber:client' from='romeo@capulet.lit/a' to='juliet@capulet.lit' type='chat'";
        let xml = format!("<message {head} id='{id}'><body>Hist!</body></message>");
        context.route(
            Stanza::parse(xml.as_bytes()).unwrap(),
            DeliveryContext::new(done, None),
        );
    }

    #[actix::test]
    async fn an_evicted_entity_keeps_its_inputs_in_order_until_its_replica_is_revoked() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        context
            .membership
            .set_table(testing::table(2, &[("me", 7, Up), ("holder", 8, Joining)]).into());
        let juliet = BareJid::new("juliet@capulet.lit").unwrap();
        let slot = crate::state::replicas::slot_of(&juliet);
        let registry = context.kinds.of::<Session>();
        let machine = Box::new(<Session as Machine>::new(juliet.clone()));
        let tracker = DeliveryTracker::new(context.now(), 1);
        registry.adopt(
            slot,
            &juliet,
            EntitySnapshot {
                machine,
                tracker,
                old_holders: vec![Incarnation(8)],
            },
        );

        // The last call shows that the entity has handled the others.
        let (answer, handled) = oneshot::channel();
        for call in [Call::Resume, Call::Evict, Call::EvictAtRest(answer)] {
            registry.call_if_running(slot, &juliet, call);
        }
        handled.await.unwrap_err();
        assert!(registry.is_running(slot, &juliet));

        let delivered = until_safe(|done| {
            route(&context, "1", done.clone());
            context.handle_revoked(Incarnation(8));

            // The third message comes just after the revocation, while the second one is
            // still in the mailbox.
            let third = RouteOnDrop(context.clone(), "3", done.clone());
            let inspector = move |_: &dyn std::any::Any| _ = std::hint::black_box(&third);
            registry.call_if_running(slot, &juliet, Call::Inspect(Arc::new(inspector)));
            route(&context, "2", done);
        });
        delivered.await.unwrap();

        let page = Page {
            limit: 10,
            ..Page::default()
        };
        let stored = OFFLINE
            .page(&juliet, page)
            .read(&*context.storage)
            .await
            .unwrap();
        let ids: Vec<_> = stored
            .iter()
            .filter_map(|(_, message)| message.id.as_deref())
            .collect();
        assert_eq!(ids, ["1", "2", "3"]);
    }
}
