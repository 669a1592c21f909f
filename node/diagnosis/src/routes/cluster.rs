//! The cluster: nodes, ring, events, traffic and health.

use std::collections::BTreeMap;

use actix_web::web::{Data, Json, Query, ReqData};
use futures_util::future::join3;
use jid::BareJid;
use muster_actors::{NodeStatus, RingSample, RingStatus, Status, keep_longest};
use muster_api::addresses::GivenAddress;
use muster_api::asking::ask_nodes;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::rpc::query_all;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_base::findings::Finding;
use muster_cluster::{LinkStatus, Load, State};
use muster_proto::session;
use serde::{Deserialize, Serialize};
use utoipa::openapi::{Object, ObjectBuilder, OneOfBuilder, RefOr, Schema, Type};
use utoipa::{IntoParams, ToSchema};

use crate::health::{self, NodeHealth};
use crate::member_events::{self, Event};
use crate::node_settings::ClusterSettings;
use crate::queued_messages;
use crate::state::Diagnosis;
use crate::traffic::{self, NodeTraffic, TrafficCopy};

/// The number of displayed slots. It is sufficient to show the share of each node.
const RING_SLOTS: u16 = 256;

/// The output of `muster cluster status --json`.
#[derive(Serialize, ToSchema)]
#[schema(value_type = Object)]
pub(super) struct ClusterStatus(Status);

#[derive(Serialize, ToSchema)]
pub(super) struct Ring {
    #[schema(value_type = String)]
    jid: BareJid,
    slot: u16,
    owner: Option<String>,
    /// All candidates in their order. The first that is up owns the slot.
    preference: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Cluster {
    epoch: u64,
    pub seen_by: String,
    /// Whether the store answers.
    store: bool,
    slots_moving: usize,
    pub nodes: Vec<Node>,
    ring: SlotSample,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct SlotSample {
    epoch: u64,
    nodes: Vec<String>,
    /// The owner of every 64th slot, as an index of `nodes`.
    owners: Vec<Option<usize>>,
    backups: Vec<Option<usize>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Node {
    pub name: String,
    #[serde(with = "NodeState")]
    #[schema(value_type = NodeState)]
    state: State,
    /// Whether `DELETE /nodes/{node}` accepts the node.
    removable: bool,
    version: Option<String>,
    zone: String,
    /// The start of its process, in seconds since 1970.
    since: u64,
    /// When it has got its present state, in seconds since 1970. Null if that is unknown.
    state_since: Option<u64>,
    #[serde(with = "LinkState")]
    #[schema(value_type = LinkState)]
    link: LinkStatus,
    rtt_ms: Option<f64>,
    /// Whether its `muster_load` is 2 or more, so clients wait.
    overloaded: bool,
    connections: u64,
    sessions: u64,
    rooms: u64,
    /// The number of account slots that it owns.
    pub slots: u16,
    backups: u16,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(remote = "State", rename_all = "lowercase")]
enum NodeState {
    Joining,
    Up,
    Draining,
    Down,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(remote = "LinkStatus", rename_all = "lowercase")]
enum LinkState {
    Own,
    Up,
    Lost,
    Idle,
}

#[derive(Serialize, ToSchema)]
pub(super) struct EventList {
    events: Vec<Event>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ClusterTraffic {
    #[schema(schema_with = by_node::<NodeTraffic>)]
    pub nodes: BTreeMap<String, Option<NodeTraffic>>,
    /// The values that `nodes` lacks: those from before a restart, and those of nodes that have
    /// ended or do not answer.
    #[serde(default)]
    #[schema(required = true)]
    earlier: Vec<TrafficCopy>,
    /// The newest time for which the values can be added, in seconds since 1970.
    #[serde(default)]
    #[schema(required = true)]
    until: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ClusterHealth {
    pub warnings: Vec<Finding>,
    #[schema(schema_with = by_node::<NodeHealth>)]
    nodes: BTreeMap<String, Option<NodeHealth>>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct WaitingSessions {
    sessions: Vec<WaitingSession>,
    /// The nodes that have not answered. Their sessions are missing.
    unanswered: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct WaitingSession {
    jid: String,
    messages: u64,
    /// When the oldest message was sent, in seconds since 1970.
    since: u64,
    /// Whether a client of the account is connected.
    connected: bool,
}

/// The schema of the answers of all nodes. utoipa cannot derive it for a map of options.
fn by_node<T: ToSchema>() -> ObjectBuilder {
    let answer = OneOfBuilder::new()
        .item(Object::with_type(Type::Null))
        .item(T::schema());
    let map = ObjectBuilder::new().additional_properties(Some(RefOr::<Schema>::from(answer)));
    map.description(Some(
        "The answer of each node by its name; null if the node does not answer.",
    ))
}

pub(super) async fn status(shared: Data<Shared>) -> ApiResult<ClusterStatus> {
    Ok(Json(ClusterStatus(system(&shared)?.status())))
}

#[derive(Deserialize, IntoParams)]
pub(super) struct RingQuery {
    /// An account or a room.
    #[param(value_type = String)]
    jid: GivenAddress,
}

pub(super) async fn ring(shared: Data<Shared>, query: Query<RingQuery>) -> ApiResult<Ring> {
    let jid = query
        .jid
        .parsed()
        .map_err(|error| ApiError::bad_request(format!("{:?} is not a JID: {error}", query.jid)))?;
    let RingStatus {
        slot,
        owner,
        preference,
        ..
    } = system(&shared)?.ring(&jid);
    Ok(Json(Ring {
        jid: jid.to_bare(),
        slot: slot.0,
        owner,
        preference,
    }))
}

fn node(node: &NodeStatus, status: &Status, diagnosis: &Diagnosis) -> Node {
    let member = &node.seen.member;
    let gossip = node.seen.gossip.as_ref();
    let is_own = member.node.as_str() == status.me;
    let load = if is_own {
        status.load
    } else {
        gossip.map(|gossip| gossip.load).unwrap_or_default()
    };
    let load = if member.state == State::Down {
        Load::default()
    } else {
        load
    };
    let version = if is_own {
        Some(env!("CARGO_PKG_VERSION"))
    } else {
        gossip.map(|gossip| gossip.version.as_str())
    };
    Node {
        name: member.node.to_string(),
        state: member.state,
        removable: node.seen.is_removable(),
        version: version.map(str::to_owned),
        zone: member.zone.clone(),
        since: member.started.unwrap_or(member.incarnation).0 / 1_000_000,
        state_since: member_events::state_since(diagnosis, member),
        link: node.seen.link,
        rtt_ms: node
            .seen
            .rtt
            .map(|rtt| (rtt.as_secs_f64() * 10_000.0).round() / 10.0),
        overloaded: load.is_overloaded(),
        connections: load.connections,
        sessions: load.sessions,
        rooms: load.rooms,
        slots: node.sessions_owned,
        backups: node.sessions_backed,
    }
}

pub(super) async fn show(shared: Data<Shared>, diagnosis: Data<Diagnosis>) -> ApiResult<Cluster> {
    let system = system(&shared)?;
    let status = system.status();
    let RingSample {
        epoch,
        nodes,
        owners,
        backups,
    } = system.ring_sample(RING_SLOTS);
    Ok(Json(Cluster {
        epoch: status.epoch.0,
        seen_by: status.me.clone(),
        store: status.register_reachable,
        slots_moving: status.slots_arriving + status.slots_leaving,
        nodes: status
            .nodes
            .iter()
            .map(|seen| node(seen, &status, &diagnosis))
            .collect(),
        ring: SlotSample {
            epoch: epoch.0,
            nodes,
            owners,
            backups,
        },
    }))
}

pub(super) async fn events(shared: Data<Shared>) -> ApiResult<EventList> {
    Ok(Json(EventList {
        events: member_events::of_cluster(&system(&shared)?).await,
    }))
}

pub(super) async fn traffic(
    shared: Data<Shared>,
    diagnosis: Data<Diagnosis>,
) -> ApiResult<ClusterTraffic> {
    let nodes = query_all(&system(&shared)?, &crate::requests::Traffic).await;
    Ok(Json(ClusterTraffic {
        earlier: traffic::earlier(&diagnosis, &nodes),
        until: traffic::complete_until(&nodes),
        nodes,
    }))
}

pub(super) async fn health(shared: Data<Shared>) -> ApiResult<ClusterHealth> {
    let system = system(&shared)?;
    let nodes = query_all(&system, &crate::requests::Health).await;
    let mut warnings = health::warnings(&system.status(), &nodes);
    let imports = muster_transfer::imports::warnings(&system);
    let backups = muster_transfer::backup::status::warnings(&system, &shared.settings);
    let receivers = health::receiver_warnings(&system);
    let (imports, backups, receivers) = join3(imports, backups, receivers).await;

    warnings.extend(receivers);
    warnings.extend(imports);
    warnings.extend(muster_directory::status::warnings(&system, &shared.stored_domains).await);
    warnings.extend(backups);
    Ok(Json(ClusterHealth { warnings, nodes }))
}

pub(super) async fn settings(shared: Data<Shared>) -> ApiResult<ClusterSettings> {
    Ok(Json(crate::node_settings::of_cluster(
        query_all(&system(&shared)?, &crate::requests::Settings).await,
    )))
}

pub(super) async fn waiting(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
) -> ApiResult<WaitingSessions> {
    let (answers, unanswered) = ask_nodes(&shared, &crate::requests::LongestQueues).await?;
    let mut sessions: Vec<_> = answers.into_iter().flat_map(|(_, it)| it).collect();
    sessions.retain(|session| caller.may_list(&session.jid));
    keep_longest(&mut sessions, queued_messages::SESSIONS_MAX);
    let described = |session::QueuedMessages {
                         jid,
                         messages,
                         since,
                         connected,
                     }| WaitingSession {
        jid,
        messages,
        since,
        connected,
    };
    Ok(Json(WaitingSessions {
        sessions: sessions.into_iter().map(described).collect(),
        unanswered,
    }))
}
