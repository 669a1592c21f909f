//! Serves the requests of imports and restores: see [`muster_proto::maintenance`].
//!
//! Each node ends the entities of its own slots. A request stays in the store until it is confirmed, so the next owner continues.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use muster_proto::accounts::{AccountEnvironment, Message};
use muster_proto::imported::Imported;
use muster_proto::machine::Order;
use muster_proto::maintenance::Mark;
use muster_proto::store::{CLUSTER, FieldRange, Store, StoreError};
use tokio::time::{Instant, timeout};

use super::System;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::router::entity_requests::until_safe;
use crate::state::maintenance::{MAINTENANCE_REQUESTS, MaintenanceRequest};
use crate::state::replicas::slot_of;
use crate::tasks::Next;

/// The interval at which a node looks for requests.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while a command works.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// A command counts as working for this time after its last request.
const BUSY_TIME: Duration = Duration::from_secs(5);
/// The time for which a round waits for one entity. The next round asks it again.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of requests in one round. A command has fewer open requests.
const REQUESTS_MAX: usize = 1_024;
/// The number of entities that a node loads or ends at once.
const AT_ONCE: usize = 16;

impl System {
    /// Starts the task that takes accounts and rooms out of service for an import or a restore.
    pub fn serve_maintenance_requests(&self) {
        let system = self.clone();
        let mut busy_until = Instant::now();
        self.tasks().every("maintenance-requests", INTERVAL, async move || {
            let context = &system.context;
            if context.is_fenced() || !context.storage.is_reachable() {
                return Ok(Next::Interval);
            }

            let range = FieldRange { limit: REQUESTS_MAX, ..FieldRange::default() };
            let fields = MAINTENANCE_REQUESTS.names(CLUSTER, range).read(&*context.storage).await?;
            let requests = Vec::from_iter(fields.iter().filter_map(|field| MaintenanceRequest::parse(field)));
            for some in requests.chunks(AT_ONCE) {
                try_join_all(some.iter().map(|request| serve(&system, request))).await?;
            }

            if !requests.is_empty() {
                busy_until = Instant::now() + BUSY_TIME;
            }
            Ok(if Instant::now() < busy_until { Next::After(BUSY_INTERVAL) } else { Next::Interval })
        });
    }
}

/// Works on a request if this node is responsible for it.
async fn serve(system: &System, request: &MaintenanceRequest) -> Result<(), StoreError> {
    match request.address.node() {
        Some(_) => end_entity(&system.context, request).await,
        None if system.owns_name(request.address.as_str()) => announce_rules(&system.context, request).await,
        None => Ok(()),
    }
}

/// Ends the sessions or removes the occupants, and ends the entity if it is at rest.
/// Without an entity, the same order causes the load that confirms the request.
async fn end_entity(context: &Arc<NodeContext>, request: &MaintenanceRequest) -> Result<(), StoreError> {
    let address = &request.address;
    let slot = slot_of(address);
    let registry = context.kinds.entity_for(address, None, &context.options.load()).map(|(found, _)| found);
    let Some(registry) = registry.filter(|it| context.membership.owns(it.kind.role, slot)) else {
        return Ok(());
    };

    let mark = Mark::select(address).read(&*context.storage).await?;
    if mark.is_none_or(|mark| mark.id != request.id) {
        return Store::write(&*context.storage, vec![request.removal()]).await;
    }

    let handled =
        until_safe(|done| context.order_here(address, Order::Relocate, DeliveryContext::new(done, None)));
    // The request stays open in any case, so the outcomes do not matter.
    _ = timeout(ANSWER_TIME_MAX, handled).await;
    registry.call_if_running(slot, address, Call::EvictForMaintenance);
    Ok(())
}

/// Gives all nodes the stored rules of a domain. Otherwise they would offer mechanisms for which imported accounts have no keys.
async fn announce_rules(context: &Arc<NodeContext>, request: &MaintenanceRequest) -> Result<(), StoreError> {
    let host = context.accounts();
    let domain = request.address.as_str();
    let rules = Imported::select(domain).read(&host).await?;

    if host.deliver(vec![Message::Broadcast(rules.broadcast(domain))]).await {
        host.write(vec![request.removal()]).await?;
    }
    Ok(())
}
