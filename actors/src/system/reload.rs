//! Reloads accounts, rooms and publish-subscribe nodes after the store has lost writes that no node can repeat.
//!
//! Otherwise users would see changes that the next restart removes. Settings, groups and domains follow the store by themselves.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_proto::machine::{Input, Order};
use muster_proto::pubsub::PubsubNode;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::restart::load_account;
use crate::call::Call;
use crate::completion::DeliveryContext;
use crate::context::NodeContext;
use crate::kinds::EntityKind;
use crate::requests::Request;
use crate::tasks::Next;

/// The interval at which a node looks for a loss.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the other nodes repeat their writes and report their losses. One reload covers all these reports.
const DELAY: Duration = Duration::from_secs(3);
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
        context.store_outage.needs_reload.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Starts the tasks that report the losses of this node, and reload its entities.
pub(super) fn start(node: &Arc<NodeContext>) {
    node.requests.register::<ReloadEntities>(node);
    let (context, mut losses, mut untold) = (node.clone(), 0, Vec::new());
    node.tasks.every("store-losses", INTERVAL, async move || {
        if std::mem::replace(&mut losses, context.storage.losses()) != losses {
            context.store_outage.needs_reload.store(true, Ordering::Relaxed);
            untold = context.membership.others();
        }
        untold.retain(|node| context.membership.others().contains(node));
        let mut answers = context.requests.ask_each(untold.clone(), &ReloadEntities).await.into_iter();
        untold.retain(|_| answers.next().is_some_and(|answer| answer.is_err()));
        Ok(Next::Interval)
    });
    let context = node.clone();
    node.tasks.every("reload", INTERVAL, async move || {
        if context.store_outage.needs_reload.load(Ordering::Relaxed) && context.storage.is_reachable() {
            sleep(DELAY).await;
            context.store_outage.needs_reload.store(false, Ordering::Relaxed);
            tracing::warn!("accounts and rooms are reloaded, because the store has lost writes");
            reload_all::<PubsubNode>(&context).await;
            reload_all::<Room>(&context).await;
            reload_all::<Session>(&context).await;
        }
        Ok(Next::Interval)
    });
}

async fn reload_all<M: EntityKind>(context: &Arc<NodeContext>) {
    let mut addresses = Vec::new();
    context.kinds.of::<M>().call_each(|address| {
        addresses.push(address.clone());
        None
    });
    for some in addresses.chunks(ENTITIES_AT_ONCE) {
        join_all(some.iter().map(|address| reload::<M>(context, address))).await;
    }
}

/// Ends the sessions or removes the occupants, and then ends the entity. Its next input loads it from the store.
async fn reload<M: EntityKind>(context: &Arc<NodeContext>, address: &BareJid) {
    let (registry, slot) = (context.kinds.of::<M>(), crate::replicas::slot_of(address));
    let call = |call| registry.call_if_running(slot, address, call);
    let ended = async {
        while registry.is_running(slot, address) {
            if M::HAS_HOME {
                call(Call::Input(Input::Order(Order::Relocate), DeliveryContext::default()));
            }
            sleep(POLL).await;
            let (answer, answered) = oneshot::channel();
            call(Call::EvictAtRest(answer));
            if answered.await.is_ok() {
                break;
            }
        }
    };
    if timeout(REST_TIME_MAX, ended).await.is_err() {
        tracing::warn!(jid = %context.redacted(address), "an entity is reloaded with unfinished work");
        call(Call::Evict);
    }
    // The timers of sleeping devices run only in memory.
    if M::IS_ACCOUNT {
        load_account(context, address.clone());
    }
}
