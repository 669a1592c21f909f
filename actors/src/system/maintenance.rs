//! Serves the requests of imports and restores: see [`muster_proto::maintenance`].
//!
//! Each node ends the entities of its own slots. A request stays in the store until it is
//! confirmed, so the next owner continues.
//!
//! An import or a restore is a command that writes stored records while the nodes run. It first
//! puts a mark on an address, which keeps the entity from loading these records. It then stores a
//! `Begin` request, and waits until the entity in memory has ended. After its last change it stores
//! an `End` request. A node confirms a request by removing it.
//!
//! `entity/passivation.rs` says when an entity is at rest.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_proto::accounts::{AccountEnvironment, AccountError, Message};
use muster_proto::imported::Imported;
use muster_proto::machine::{Order, millis};
use muster_proto::maintenance::Mark;
use muster_proto::options::HostKind;
use muster_proto::site::Location;
use muster_proto::store::{CLUSTER, Store, StoreError, Write};
use tokio::time::{Instant, timeout};

use super::System;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::message::call::Call;
use crate::other_sites::NameChange;
use crate::router::entity_requests::until_safe;
use crate::state::maintenance::{
    DELAY_FIELD, MAINTENANCE_REQUESTS, MaintenanceRequest, RequestState,
};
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
/// The number of entities that a node loads or ends at once.
const AT_ONCE: usize = 16;

/// The write that answers a request. `None`: the request stays open, or an entity confirms it.
type Answer = Result<Option<Write>, StoreError>;

impl System {
    /// Starts the task that takes accounts and rooms out of service for an import or a restore.
    pub fn serve_maintenance_requests(&self) {
        let system = self.clone();
        let mut busy_until = Instant::now();
        self.tasks()
            .every("maintenance-requests", INTERVAL, async move || {
                let context = &system.context;
                if context.is_fenced() || !context.storage.is_reachable() {
                    return Ok(Next::Interval);
                }

                // A command has a few hundred open requests at most, and removes those
                // of earlier commands.
                let fields = MAINTENANCE_REQUESTS
                    .all(CLUSTER)
                    .read(&*context.storage)
                    .await?;
                let mut requests = Vec::new();
                for (field, state) in fields {
                    match state {
                        RequestState::Begin | RequestState::End => {
                            requests.extend(
                                MaintenanceRequest::parse(&field).map(|request| (request, state)),
                            );
                        }
                        RequestState::DelayWanted => report_delay(context).await?,
                        _ => {}
                    }
                }

                let mut answers = Vec::new();
                for some in requests.chunks(AT_ONCE) {
                    let served = some
                        .iter()
                        .map(|(request, state)| serve(&system, request, state));
                    answers.extend(try_join_all(served).await?.into_iter().flatten());
                }
                if !answers.is_empty() {
                    Store::write(&*context.storage, answers).await?;
                }

                if !requests.is_empty() {
                    busy_until = Instant::now() + BUSY_TIME;
                }
                Ok(if Instant::now() < busy_until {
                    Next::After(BUSY_INTERVAL)
                } else {
                    Next::Interval
                })
            });
    }
}

/// Tells the command how long users wait. The delay of a node includes that of its busier peers.
async fn report_delay(context: &NodeContext) -> Result<(), StoreError> {
    let delay = context.overload.users_delay(&*context.storage);
    let answer = RequestState::DelayMillis(millis(delay));

    Store::write(
        &*context.storage,
        vec![MAINTENANCE_REQUESTS.set(CLUSTER, DELAY_FIELD, &answer)],
    )
    .await
}

/// Works on a request if this node is responsible for it.
///
/// An address with a local part is an account or a room, and its owner serves the request. Any
/// other address is a domain, which the owner of that name serves.
async fn serve(system: &System, request: &MaintenanceRequest, state: &RequestState) -> Answer {
    match request.address.node() {
        Some(_) => end_entity(&system.context, request, state).await,
        None if system.owns_name(request.address.as_str()) => {
            announce_rules(&system.context, request).await
        }
        None => Ok(None),
    }
}

/// Ends the sessions or removes the occupants, and ends the entity if it is at rest.
/// Without an entity, the same order causes the load that confirms the request.
async fn end_entity(
    context: &Arc<NodeContext>,
    request: &MaintenanceRequest,
    state: &RequestState,
) -> Answer {
    let address = &request.address;
    let slot = slot_of(address);
    // This finds the kind of entity for the address. `None` says that no stanza is being routed.
    let registry = context
        .kinds
        .entity_for(address, None, &context.options.load())
        .map(|(found, _)| found);
    let Some(registry) = registry.filter(|it| context.membership.owns(it.kind.role, slot)) else {
        return Ok(None);
    };

    // Without an entity no load is in progress, so the end of a maintenance needs no
    // further one. `awaits` says that the slot is still moving here, so the previous owner
    // can still run the entity.
    let is_only_owner = !context.is_fenced() && !context.handovers.awaits(registry.kind.role, slot);
    if *state == RequestState::End && is_only_owner && !registry.is_running(slot, address) {
        return Ok(Some(request.removal()));
    }

    // A request whose mark is gone, or belongs to another maintenance, is obsolete.
    let mark = Mark::select(address).read(&*context.storage).await?;
    if mark.is_none_or(|mark| mark.id != request.id) {
        return Ok(Some(request.removal()));
    }

    if *state == RequestState::Begin
        && let Some(refusal) = claim_name(context, address).await
    {
        return Ok(Some(request.write(&refusal)));
    }

    // The entity would pass the order on to the home, and end the sessions there.
    if context.options.load().location(address) != Location::Here {
        return Ok(None);
    }

    // `Relocate` ends the sessions or removes the occupants.
    let handled = until_safe(|done| {
        context.order_here(address, Order::Relocate, DeliveryContext::new(done, None))
    });

    // The request stays open in any case, so the outcomes do not matter.
    _ = timeout(ANSWER_TIME_MAX, handled).await;
    // Only an entity at rest ends. It first stores the keys by which its successors
    // recognise repeated inputs.
    registry.call_if_running(slot, address, Call::EvictForMaintenance);
    Ok(None)
}

/// Makes this site the home of an account or a room, or returns the answer that refuses the
/// request. Without sites, nothing happens.
async fn claim_name(context: &NodeContext, address: &BareJid) -> Option<RequestState> {
    let is_room = match context.options.load().host(address.domain().as_str())? {
        HostKind::Users => false,
        HostKind::Rooms => true,
        HostKind::PubSub | HostKind::Upload => return None,
    };

    let error = context
        .sites
        .change_name(address, NameChange::Maintain { is_room })
        .await
        .err()?;

    Some(match error {
        AccountError::Elsewhere(_) => RequestState::Elsewhere,
        AccountError::NotPurged => RequestState::NotPurged,
        error => RequestState::Failed(error.to_string()),
    })
}

/// Gives all nodes the stored rules of a domain. Otherwise they would offer mechanisms for which
/// imported accounts have no keys.
async fn announce_rules(context: &Arc<NodeContext>, request: &MaintenanceRequest) -> Answer {
    let host = context.accounts();
    let domain = request.address.as_str();
    let rules = Imported::select(domain).read(&host).await?;

    // `deliver` returns whether all receivers have confirmed the rules. Otherwise the request stays
    // for the next round.
    let is_known = host
        .deliver(vec![Message::Broadcast(rules.broadcast(domain))])
        .await;
    Ok(is_known.then(|| request.removal()))
}
