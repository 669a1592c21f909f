//! Keeps the node's copy of the [shared groups](muster_proto::groups) and the [delivery
//! rules](muster_proto::rules) up to date, and tells running sessions and rooms about changes.
//!
//! A `Refresher` queues requests for the task that reads the groups and the rules.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Slot;
use muster_proto::groups::{self, Affected, GroupId};
use muster_proto::machine::Input;
use muster_proto::room::Room;
use muster_proto::rules::ALL_DOMAINS;
use muster_proto::session::Session;
use muster_proto::store::StoreError;
use tokio::time::sleep;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::state::registry::EntityRegistry;
use crate::tasks::{Changes, Next};

/// The interval at which a node compares the revisions in the store, in case it
/// has missed a message.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between attempts of a starting node to read the groups.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The number of entities that are told about a change between two pauses.
const WAKE_BATCH: usize = 50;
/// The length of such a pause.
const WAKE_PAUSE: Duration = Duration::from_millis(5);

impl NodeContext {
    /// Starts the task that follows the groups, and waits until it has read them. A node must do
    /// this before it owns a slot.
    ///
    /// A further call starts no task, and only waits for another read of all groups.
    /// `refresh(None)` requests that read, and returns whether it has succeeded.
    pub(crate) async fn load_groups(self: &Arc<Self>) {
        let context = self.clone();
        let refresher = &self.group_reloads.refresher;
        if !self.group_reloads.is_started.swap(true, Ordering::Relaxed) {
            self.tasks.follow(
                "groups",
                POLL_INTERVAL,
                refresher,
                async move |Changes { keys, is_all }| {
                    let mut outcome = Ok(Next::Interval);
                    for id in keys.into_iter().map(Some).chain(is_all.then_some(None)) {
                        outcome = context.reload_groups(id).await.and(outcome);
                    }
                    Ok(outcome?)
                },
            );

            // Telling all entities takes seconds, which must not delay the next read.
            let context = self.clone();
            let changes = &self.group_reloads.rule_changes;
            self.tasks.follow(
                "rule-changes",
                POLL_INTERVAL,
                changes,
                async move |changes: Changes<String>| {
                    if changes.may_lack_keys() {
                        context.wake_domains(&[ALL_DOMAINS.to_owned()]).await;
                    } else if !changes.keys.is_empty() {
                        context.wake_domains(&changes.keys).await;
                    }
                    Ok(Next::Interval)
                },
            );
        }

        while !refresher.refresh(None).await {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads one group or all changed groups.
    ///
    /// It then tells the affected rooms and accounts that run on this node. Domains whose rules
    /// have changed are passed to the task `rule-changes`.
    async fn reload_groups(self: &Arc<Self>, id: Option<GroupId>) -> Result<(), StoreError> {
        let host = self.accounts();
        let mut affected = Affected::default();
        let read = match id {
            Some(id) => groups::reload(&host, &id, &mut affected).await,
            None => {
                let read = groups::reload_all(&host, &mut affected).await;
                self.group_reloads
                    .set_oversized(self.options.load().count_oversized_groups());
                read
            }
        };

        // A read that has failed halfway can have changed groups too, so the entities
        // are told in any case.
        for it in affected.rule_owners.iter() {
            self.group_reloads.rule_changes.request(Some(it.clone()));
        }
        self.wake(self.kinds.of::<Room>(), affected.rooms.iter())
            .await;
        self.wake(self.kinds.of::<Session>(), affected.accounts().into_iter())
            .await;
        read
    }

    /// Tells the rooms and sessions of some domains, or of [`ALL_DOMAINS`], that the rules
    /// decide differently.
    async fn wake_domains(&self, owners: &[String]) {
        let is_concerned = |address: &BareJid| {
            let found = self.options.domains.find(address.domain().as_str());
            found.is_some_and(|(domain, _)| {
                owners
                    .iter()
                    .any(|it| it == ALL_DOMAINS || *it == domain.name)
            })
        };

        for registry in [self.kinds.of::<Room>(), self.kinds.of::<Session>()] {
            // The closure returns no call, so this only collects the addresses.
            let mut addresses = vec![];
            registry.call_each(|address| {
                addresses.extend(is_concerned(address).then(|| address.clone()));
                None
            });
            self.wake(registry, addresses.iter()).await;
        }
    }

    /// Tells those of these entities that run on this node about a change. The pauses
    /// let other work pass.
    async fn wake(&self, registry: &EntityRegistry, addresses: impl Iterator<Item = &BareJid>) {
        let with_slots = addresses.map(|address| (Slot::of(address.as_str().as_bytes()), address));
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
