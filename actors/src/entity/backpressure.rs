//! Backpressure for rooms. One input of a room can cause many messages, and a link holds a limited
//! number. A room postpones its inputs while its links are loaded or while it waits for the
//! [pacer](crate::overload::pacer). Then it serves their senders in turn, so a flood slows down its
//! own senders most.
//!
//! "Room" stands for each kind with `FANS_OUT`, which includes publish-subscribe nodes. A link
//! is *loaded* if its queue is half full. It also counts as loaded if the unconfirmed deliveries to
//! its node have reached half of their limit, or some of them could not be sent yet.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures_util::future::Either;
use jid::Jid;
use muster_cluster::{Incarnation, Role, Slot, encoded_len, hash64};
use muster_proto::machine::{Effect, Machine};
use muster_proto::room::Room;
use muster_proto::stanza::{Condition, Stanza};
use tokio::time::Instant;

use super::size::SnapshotSize;
use super::{Call, EntityActor, EntityKind, State, input};
use crate::context::NodeContext;
use crate::overload::fair_queue::FairQueue;
use crate::runtime::mailbox::Envelope;

// queue: Inputs of a busy room | the mailbox | senders in turn | every {CONGESTION_CHECK_INTERVAL} | A message is refused after {POSTPONED_TIME_MAX}.

/// Interval at which a room checks the load of the links again.
const CONGESTION_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A room asks the pacer after it has sent this number of stanzas.
const COPIES_AT_ONCE: usize = 256;
/// The number of stanzas for one unit of the pacer's credit.
const COPIES_PER_UNIT: usize = 32;
/// A message that has waited longer is refused, before the node of its sender assumes a
/// loss and repeats it.
const POSTPONED_TIME_MAX: Duration = Duration::from_secs(20);
/// A room with more unconfirmed steps waits for every loaded link. Its receivers may be waiting for
/// a link of their own.
const PENDING_STEPS_MAX: usize = 256;

/// The postponed inputs of a room.
#[derive(Default)]
pub(super) struct PostponedInputs {
    calls: FairQueue<PostponedInput>,
    /// The stanzas that the room has sent since it last asked the pacer.
    copies: usize,
    /// The room waits for the pacer or for a link.
    is_waiting: bool,
    links: UsedLinks,
    pub(super) size: SnapshotSize,
}

struct PostponedInput {
    /// When the input began to wait.
    since: Instant,
    envelope: Envelope<Call>,
}

impl PostponedInputs {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(super) fn into_calls(mut self) -> impl Iterator<Item = Call> {
        std::iter::from_fn(move || Some(self.calls.pop()?.envelope.body))
    }

    /// Adds an input to the queue of its sender.
    pub(super) fn push(&mut self, context: &NodeContext, envelope: Envelope<Call>) {
        let Call::Input(input, delivery) = &envelope.body else {
            unreachable!("only inputs are postponed")
        };

        // An input from another site is an entry of a *partition*, one ordered log of that site.
        // These entries must keep their order, because the room stores only the id of the last one.
        let partition = delivery
            .arrival
            .as_ref()
            .map(|arrival| arrival.cursor.producer);
        let sender = partition.or_else(|| context.sender_of(input::stanza(input)?));

        let since = Instant::now();
        self.calls.push(sender, PostponedInput { since, envelope });
    }

    /// Counts sent stanzas, and charges them to the pacer when they are many. `None`: no new wait
    /// begins. Otherwise the future ends when the pacer has credit, or after a time limit.
    fn charge(
        &mut self,
        context: &NodeContext,
        role: Role,
        slot: Slot,
        deliveries: usize,
    ) -> Option<impl Future<Output = ()> + use<>> {
        self.copies += deliveries;
        if self.copies < COPIES_AT_ONCE || self.is_waiting {
            return None;
        }

        let cost = std::mem::take(&mut self.copies) / COPIES_PER_UNIT;
        let pacer = &context.overload.pacer;
        let membership = &context.membership;
        if membership.is_alone() {
            pacer.pace(cost).map(Either::Left)
        } else {
            // The room takes credit only from the nodes that it uses, so that other slow
            // nodes do not delay it.
            let mut nodes = self.links.nodes.clone();
            nodes.extend(
                membership
                    .backup(role, slot)
                    .into_iter()
                    .chain([membership.me()]),
            );
            nodes.sort_unstable();
            nodes.dedup();
            pacer.pace_on(&nodes, cost).map(Either::Right)
        }
    }
}

/// The nodes to which a room has sent since the step with its last fan-out.
#[derive(Default)]
struct UsedLinks {
    /// The owners of the receiving entities, in ascending order.
    nodes: Vec<Incarnation>,
}

impl UsedLinks {
    /// Adds the nodes to which these effects go. A step with a fan-out replaces the earlier nodes.
    fn record<M: Machine>(&mut self, context: &NodeContext, effects: &[Effect<M>]) {
        let table = context.membership.table();
        let is_fanout = effects.iter().any(|it| matches!(it, Effect::Fanout { .. }));
        self.nodes
            .retain(|node| !is_fanout && !context.membership.is_dead(*node));

        let owner_of = |to: &Jid, stanza| {
            if context.is_account(to) {
                return table.owner(Role::Sessions, Slot::of(to.as_bare_str().as_bytes()));
            }
            let (registry, address) =
                context
                    .kinds
                    .entity_for(to, Some(stanza), &context.options.load())?;
            table.owner(registry.kind.role, Slot::of(address.as_str().as_bytes()))
        };

        for effect in effects {
            let (stanza, receivers) = match effect {
                Effect::Route(stanza) => (stanza, stanza.to.as_slice()),
                Effect::Fanout { stanza, to } => (stanza, &to[..]),
                _ => continue,
            };
            for owner in receivers.iter().filter_map(|to| owner_of(to, stanza)) {
                if let Err(index) = self.nodes.binary_search(&owner.incarnation) {
                    self.nodes.insert(index, owner.incarnation);
                }
            }
        }
    }

    /// Whether one of the links, or that to the backup node, would be half full with
    /// so many more bytes.
    fn is_congested(
        &self,
        context: &NodeContext,
        backup: Option<Incarnation>,
        more: usize,
    ) -> bool {
        self.nodes.iter().copied().chain(backup).any(|node| {
            context.deliveries.is_half_full(node)
                || context
                    .cluster()
                    .is_some_and(|cluster| cluster.is_link_congested(node, more))
        })
    }
}

/// The number of stanzas that an effect routes.
fn copies<M: Machine>(effect: &Effect<M>) -> usize {
    match effect {
        Effect::Route(_) => 1,
        Effect::Fanout { to, .. } => to.len(),
        _ => 0,
    }
}

impl NodeContext {
    /// Identifies the session that sent a stanza: an account, or a whole remote domain.
    fn sender_of(&self, stanza: &Stanza) -> Option<u64> {
        let from = stanza.from.as_ref()?;
        let session = if self.is_account(from) {
            from.to_bare()
        } else {
            from.to_domain()
        };
        Some(hash64(session.as_str().as_bytes()))
    }

    /// Whether the load of the links forbids new inputs.
    pub fn is_congested(&self) -> bool {
        let Some(cluster) = self.cluster() else {
            return false;
        };

        // These bytes are reserved for effects of rooms that wait for their commit, and will
        // load the links soon.
        let held = self.backpressure.0.load(Ordering::Relaxed);
        !self.membership.is_alone()
            && (cluster.is_congested(held) || self.deliveries.is_any_half_full())
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Charges the stanzas of a step to the pacer. Later inputs wait if the pacer has no credit.
    /// Called after each step of an entity that fans out.
    pub(super) fn charge_pacer(&mut self, effects: &[Effect<M>], ctx: &mut Context<Self>) {
        let postponed = self.inbox.postponed();
        if !self.context.membership.is_alone() {
            postponed.links.record(&self.context, effects);
        }

        let deliveries: usize = effects.iter().map(copies).sum();
        if M::ID == Room::ID {
            self.context
                .diagnostics
                .top
                .count_deliveries(&self.address, deliveries);
        }

        if let Some(admitted) = postponed.charge(&self.context, M::ROLE, self.slot, deliveries) {
            self.wait_for(admitted, ctx);
        }
    }

    /// Handles postponed inputs until the room must wait again.
    fn take_postponed(&mut self, ctx: &mut Context<Self>) {
        while !self.must_wait(ctx)
            && let Some(PostponedInput { since, envelope }) = self.inbox.postponed().calls.pop()
        {
            match envelope.body {
                Call::Input(input, delivery)
                    if input::is_groupchat(&input)
                        && since.elapsed() > POSTPONED_TIME_MAX
                        && !delivery
                            .key
                            .is_some_and(|key| self.has_handled(&input, key)) =>
                {
                    self.context
                        .refuse(input, Condition::ResourceConstraint, delivery);
                }
                call => self.dispatch(call, ctx),
            }
        }
    }

    /// Whether the load of the links that this room uses forbids new inputs.
    pub(super) fn is_congested(&self) -> bool {
        let context = &self.context;
        if context.membership.is_alone() {
            return false;
        }

        // With so many unconfirmed steps, the links to all nodes count: see `PENDING_STEPS_MAX`.
        if self.tracker.all_pending().nth(PENDING_STEPS_MAX).is_some() {
            return context.is_congested();
        }

        // Rooms with a slow backup node can reserve all bytes. Other rooms then continue with
        // one step at a time.
        let reserved = if self.commits.is_empty() {
            0
        } else {
            context.backpressure.0.load(Ordering::Relaxed)
        };
        let backup = context.membership.backup(M::ROLE, self.slot);
        self.inbox
            .for_capacity
            .as_ref()
            .is_some_and(|it| it.links.is_congested(context, backup, reserved))
    }

    /// Whether inputs must wait now. An entity that has left forwards its inputs at once, because
    /// its actor is about to stop.
    ///
    /// If a link is loaded or the snapshot is at its size limit, this also starts the wait, after
    /// which the postponed inputs continue.
    pub(super) fn must_wait(&mut self, ctx: &mut Context<Self>) -> bool {
        if matches!(self.state, State::Gone) {
            return false;
        }

        if !self.inbox.postponed().is_waiting
            && (self.is_congested() || M::FANS_OUT && self.waits_at_size_limit())
        {
            crate::runtime::metrics::muster_rooms_delayed_total().increment(1);
            self.wait_for(tokio::time::sleep(CONGESTION_CHECK_INTERVAL), ctx);
        }
        self.inbox.postponed().is_waiting
    }

    /// Measures the entity if necessary. Returns whether inputs must wait because of its size.
    fn waits_at_size_limit(&mut self) -> bool {
        let State::Ready(machine) = &self.state else {
            return false;
        };

        let measure = || encoded_len(&(machine, &self.tracker));
        let size = &mut self.inbox.postponed().size;
        size.must_wait(&self.context, &self.tracker, &measure)
    }

    /// Postpones inputs until the future completes.
    fn wait_for(&mut self, event: impl Future<Output = ()> + 'static, ctx: &mut Context<Self>) {
        self.inbox.postponed().is_waiting = true;
        ctx.spawn(event.into_actor(self).map(|(), owner, ctx| {
            owner.inbox.postponed().is_waiting = false;
            owner.take_postponed(ctx);
            owner.after_step(ctx);
        }));
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State::Up;
    use muster_proto::federation::Rules;
    use muster_proto::hooks::Features;
    use muster_proto::room::Room;
    use muster_proto::stanza::PresenceType;

    use super::*;
    use crate::testing;

    #[test]
    fn a_full_link_delays_only_the_rooms_that_use_it() {
        actix::System::new().block_on(async {
            let context = testing::context(Features::new(vec![]), Default::default()).await;
            context.membership.set_table(
                testing::table(2, &[("alone", 7, Up), ("slow", 8, Up), ("fast", 9, Up)]).into(),
            );
            let slow = Incarnation(8);
            let fast = Incarnation(9);
            context
                .deliveries
                .of(slow)
                .lock()
                .unsent
                .push_back(crate::state::unconfirmed::Unsent::Delivery(0));
            context.options.load().federation.replace(Rules {
                dns: true,
                ..Rules::default()
            });
            let mut links = UsedLinks::default();
            let cases = [(slow, fast, true), (fast, fast, false), (fast, slow, true)];
            let receivers = ["user#@capulet.lit", "server#.example"];
            for (receiver, (owner, backup, waits)) in receivers
                .into_iter()
                .flat_map(|it| cases.map(|case| (it, case)))
            {
                let mut names = (0..).map(|number| receiver.replace('#', &number.to_string()));
                let name = names
                    .find(|name| context.membership.owner_of_name(name) == Some(owner))
                    .unwrap();
                let stanza = Stanza::presence(PresenceType::Available);
                let to = vec![Jid::new(&name).unwrap()];
                links.record::<Room>(&context, &[Effect::Fanout { stanza, to }]);
                assert_eq!(links.is_congested(&context, Some(backup), 0), waits);
            }
        });
    }
}
