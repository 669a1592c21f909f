//! Reloads accounts, rooms and publish-subscribe nodes after the store has lost writes that
//! no node can repeat.
//!
//! Otherwise users would see changes that the next restart removes. Settings, groups and domains
//! follow the store by themselves.
//!
//! Unlike a maintenance, a reload forgets the idempotency keys of an entity. A key says that the
//! effects of its input are safe, and the store may have lost them. So a repetition runs again: a
//! message can arrive twice, but a key cannot drop its last copy. An account still drops a repeated
//! message that its archive has.
//!
//! A *rollback* is such a loss of recent writes, as after a failover of the database. Each running
//! node repeats its own writes then, but nobody repeats those of a node that has stopped.
//!
//! A [sleeping account](muster_proto::session::sleeping) needs no entity: its owner keeps a summary
//! in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use jid::BareJid;
use muster_cluster::Incarnation;
use muster_proto::machine::{Input, Order};
use muster_proto::pubsub::PubsubNode;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::System;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::EntityKind;
use crate::message::call::Call;
use crate::requests::Request;
use crate::tasks::{Next, report_progress};

/// The interval at which a node looks for a loss.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the other nodes repeat their writes and report their losses. One reload covers
/// all these reports.
const DELAY: Duration = Duration::from_secs(3);
/// A node that has died with the store leaves the view within this time after the store's return,
/// besides the grace of the cluster.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of entities that end at once.
const ENTITIES_AT_ONCE: usize = 256;
/// The pause before an entity is asked whether it has finished its work.
const POLL: Duration = Duration::from_millis(50);
/// After this time an entity ends with unfinished work.
const REST_TIME_MAX: Duration = Duration::from_secs(10);

/// The asking node has found a loss. Any node can have the lost data in memory.
#[derive(Serialize, Deserialize)]
struct ReloadEntities;

impl Request for ReloadEntities {
    const NAME: &'static str = "reload-entities";
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        context
            .store_outage
            .needs_reload
            .store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Finds rollbacks of the store that can include writes of a stopped node. No other
/// node has those writes.
#[derive(Default)]
struct StoppedWriters {
    members: Vec<Incarnation>,
    /// When a member last left the view.
    left_at: Option<Instant>,
    /// A member that leaves in this period can have lost writes.
    rollback: Option<std::ops::Range<Instant>>,
}

impl StoppedWriters {
    /// Takes the other members and the beginning of a new rollback. Returns whether
    /// writes can be lost.
    fn observe(
        &mut self,
        members: Vec<Incarnation>,
        rollback: Option<Instant>,
        grace: Duration,
        now: Instant,
    ) -> bool {
        if self.members.iter().any(|member| !members.contains(member)) {
            self.left_at = Some(now);
        }
        self.members = members;
        if let Some(since) = rollback {
            self.rollback = Some(since..now + REMOVAL_TIME_MAX + grace);
        }

        let period = self.rollback.as_ref();
        self.left_at
            .take_if(|at| period.is_some_and(|period| period.contains(&*at)))
            .is_some()
    }
}

impl System {
    /// Whether this process has found that the store lacks writes that no node can repeat.
    pub fn has_found_lost_writes(&self) -> bool {
        self.context
            .store_outage
            .has_found_loss
            .load(Ordering::Relaxed)
    }
}

/// Starts the tasks that report the losses of this node, and reload its entities.
pub(super) fn start(node: &Arc<NodeContext>) {
    node.requests.register::<ReloadEntities>(node);

    let context = node.clone();
    let mut losses = 0;
    let mut untold = Vec::new();
    let mut stopped = StoppedWriters::default();
    node.tasks.every("store-losses", INTERVAL, async move || {
        let now = tokio::time::Instant::now().into_std();
        let lacks_writer = stopped.observe(
            context.membership.others(),
            context.storage.take_rollback(),
            context.grace(),
            now,
        );
        if lacks_writer {
            muster_storage::muster_storage_missing_writes_total("lost").increment(1);
            tracing::error!(
                "the store has lost acknowledged writes, and a stopped node cannot repeat its own"
            );
        }

        // `losses` rises whenever the store lacks writes of this process that cannot be repeated.
        if std::mem::replace(&mut losses, context.storage.losses()) != losses || lacks_writer {
            context
                .store_outage
                .has_found_loss
                .store(true, Ordering::Relaxed);
            context
                .store_outage
                .needs_reload
                .store(true, Ordering::Relaxed);
            untold = context.membership.others();
        }

        // This sends the request, and returns the members that have not confirmed it. The next
        // step asks them again.
        untold = context
            .requests
            .unconfirmed(untold.clone(), &ReloadEntities)
            .await;
        Ok(Next::Interval)
    });

    let context = node.clone();
    node.tasks.every("reload", INTERVAL, async move || {
        if context.store_outage.needs_reload.load(Ordering::Relaxed)
            && context.storage.is_reachable()
        {
            sleep(DELAY).await;
            context
                .store_outage
                .needs_reload
                .store(false, Ordering::Relaxed);

            tracing::warn!("accounts and rooms are reloaded, because the store has lost writes");
            reload_all::<PubsubNode>(&context).await;
            reload_all::<Room>(&context).await;
            reload_all::<Session>(&context).await;
            // The summaries of sleeping accounts were dropped. This makes their hourly check due,
            // which loads them again.
            context.kinds.of::<Session>().request_check();
        }
        Ok(Next::Interval)
    });
}

/// Reloads all entities of one kind at this node, [`ENTITIES_AT_ONCE`] at a time.
async fn reload_all<M: EntityKind>(context: &Arc<NodeContext>) {
    let mut addresses = Vec::new();
    // An account can start or end during the listing, so sleeping accounts are removed
    // before and after it.
    context.kinds.of::<M>().forget_sleeping_in(|_| true);
    // The closure only collects the addresses: with `None`, the entity gets no call.
    context.kinds.of::<M>().call_each(|address| {
        addresses.push(address.clone());
        None
    });
    context.kinds.of::<M>().forget_sleeping_in(|_| true);

    for some in addresses.chunks(ENTITIES_AT_ONCE) {
        join_all(some.iter().map(|address| reload::<M>(context, address))).await;
        report_progress();
    }
}

/// Ends the sessions or removes the occupants, and then ends the entity. Its next input loads
/// it from the store.
async fn reload<M: EntityKind>(context: &Arc<NodeContext>, address: &BareJid) {
    let registry = context.kinds.of::<M>();
    let slot = crate::state::replicas::slot_of(address);
    let call = |call| registry.call_if_running(slot, address, call);

    let ended = async {
        while registry.is_running(slot, address) {
            // Accounts and rooms have a home. `Relocate` ends their sessions or
            // removes their occupants.
            if M::HAS_HOME {
                call(Call::Input(
                    Input::Order(Order::Relocate),
                    DeliveryContext::default(),
                ));
            }
            sleep(POLL).await;
            let (answer, answered) = oneshot::channel();
            // The entity ends and answers only if it has no sessions, occupants or unfinished work.
            // Otherwise the loop tries again.
            call(Call::EvictAtRest(answer));
            if answered.await.is_ok() {
                break;
            }
        }
    };

    if timeout(REST_TIME_MAX, ended).await.is_err() {
        tracing::warn!(jid = %context.redacted(address), "an account or a room is reloaded with unfinished work");
        // `Evict` ends the entity in any state.
        call(Call::Evict);
    }
    registry.forget_sleeping(slot, address);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_is_a_loss_if_a_member_has_left_meanwhile() {
        let began = tokio::time::Instant::now().into_std();
        let at = |second: u64| began + Duration::from_secs(second);
        // At second 20, the store returns with the data of second 10.
        for (leaves, reported) in [(9, vec![]), (11, vec![20]), (23, vec![23]), (26, vec![])] {
            let mut stopped = StoppedWriters::default();
            let is_loss = |second: &u64| {
                let members = if *second < leaves {
                    vec![Incarnation(1), Incarnation(2)]
                } else {
                    vec![Incarnation(1)]
                };
                stopped.observe(
                    members,
                    (*second == 20).then(|| at(10)),
                    Duration::ZERO,
                    at(*second),
                )
            };
            assert_eq!(
                Vec::from_iter((0..40).filter(is_loss)),
                reported,
                "{leaves}"
            );
        }
    }
}
