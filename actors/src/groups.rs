//! Keeps the node's copy of the shared groups up to date, and tells running sessions and rooms about changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Slot;
use muster_proto::groups::{self, Affected, GroupId, Totals};
use muster_proto::machine::Input;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use muster_proto::store::StoreError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::completion::DeliveryContext;
use crate::context::NodeContext;
use crate::entity::Call;
use crate::entity::registry::EntityRegistry;
use crate::requests::Request;
use crate::tasks::{Changes, Next, Refresher};

/// The interval at which a node compares the revisions in the store, in case it has missed a message.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between attempts of a starting node to read the groups.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit for a node to confirm that it has read a group.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(3);

/// The number of entities that are told about a change between two pauses.
const WAKE_BATCH: usize = 50;
/// The length of such a pause.
const WAKE_PAUSE: Duration = Duration::from_millis(5);

/// The state of the task that reads groups.
#[derive(Default)]
pub struct GroupReloads {
    /// Lets the task read one group, or all changed groups.
    pub refresher: Refresher<GroupId>,
    is_started: AtomicBool,
    totals: Mutex<Totals>,
}

impl GroupReloads {
    /// The numbers of groups and members at the last comparison of revisions.
    pub fn totals(&self) -> Totals {
        *self.totals.lock()
    }

    fn count(&self, totals: Totals) {
        let before = std::mem::replace(&mut *self.totals.lock(), totals);
        if totals.oversized > before.oversized {
            tracing::warn!(
                groups = totals.oversized,
                "groups with more members than limits.roster_items_max share no contacts"
            );
        }
    }
}

/// The node reads this group from the store, and responds when it acts by it.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReloadGroup(GroupId);

impl Request for ReloadGroup {
    const NAME: &'static str = "reload-group";
    const TIME_MAX: Duration = CONFIRM_TIME_MAX;
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        context.group_reloads.refresher.refresh(Some(self.0)).await;
        context
            .requests
            .barrier(context.membership.me(), CONFIRM_TIME_MAX)
            .await
            .map_err(|error| error.to_string())
    }
}

impl NodeContext {
    /// Lets all nodes read a changed group, and waits for them.
    pub async fn announce_group(self: &Arc<Self>, id: GroupId) {
        self.requests.ask_all(&ReloadGroup(id)).await;
    }

    /// Starts the task that follows the groups, and waits until it has read them. A node must do this before it owns a slot.
    pub(crate) async fn load_groups(self: &Arc<Self>) {
        let (context, refresher) = (self.clone(), &self.group_reloads.refresher);
        if !self.group_reloads.is_started.swap(true, Ordering::Relaxed) {
            self.tasks.follow("groups", POLL_INTERVAL, refresher, async move |Changes { keys, is_all }| {
                let mut outcome = Ok(Next::Interval);
                for id in keys.into_iter().map(Some).chain(is_all.then_some(None)) {
                    outcome = context.reload_groups(id).await.and(outcome);
                }
                Ok(outcome?)
            });
        }
        while !refresher.refresh(None).await {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads one group or all changed groups.
    async fn reload_groups(self: &Arc<Self>, id: Option<GroupId>) -> Result<(), StoreError> {
        let (host, mut affected) = (self.accounts(), Affected::default());
        let read = match id {
            Some(id) => groups::reload(&host, &id, &mut affected).await,
            None => {
                let read = groups::reload_all(&host, &mut affected).await;
                self.group_reloads.count(self.options.groups.totals(&self.options));
                read
            }
        };
        self.wake(self.kinds.of::<Room>(), affected.rooms.iter()).await;
        self.wake(self.kinds.of::<Session>(), affected.accounts().into_iter()).await;
        read
    }

    /// Tells those of these entities that run on this node about a change. The pauses let other work pass.
    async fn wake(&self, registry: &EntityRegistry, addresses: impl Iterator<Item = &BareJid>) {
        let with_slots = addresses.map(|address| (Slot::of(address.as_str().as_bytes()).0, address));
        for (index, (slot, address)) in
            (1..).zip(with_slots.filter(|(slot, it)| registry.is_running(*slot, it)))
        {
            registry.call_if_running(
                slot,
                address,
                Call::Input(Input::GroupsChanged, DeliveryContext::default()),
            );
            if index % WAKE_BATCH == 0 {
                sleep(WAKE_PAUSE).await;
            }
        }
    }
}
