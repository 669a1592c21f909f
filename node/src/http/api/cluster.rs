//! The cluster: nodes, ring, events, traffic and health; draining, returning and removing nodes.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Path, Query, ReqData};
use jid::Jid;
use muster_actors::{NodeStatus, Status, System, keep_longest};
use muster_cluster::{Load, MoveError, NodeId};
use muster_proto::session;
use serde::Deserialize;
use serde_json::{Value, json};

use super::caller::Caller;
use super::refused::Refused;
use super::{Answer, processes};
use crate::admin::rpc::{Topic, ask_all};
use crate::admin::{health, member_events, settings, waiting};
use crate::http::state::Shared;

/// The number of displayed slots. It is sufficient to show the share of each node.
const RING_SLOTS: u16 = 256;

fn system(shared: &Shared) -> Result<System, Refused> {
    shared.system().ok_or_else(Refused::starting)
}

/// The status of the cluster as this node knows it.
pub(super) async fn status(shared: Data<Shared>) -> Answer {
    Ok(HttpResponse::Ok().json(system(&shared)?.status()))
}

#[derive(Deserialize)]
pub(super) struct Whose {
    jid: String,
}

/// The slot of an address and its owners.
pub(super) async fn ring(shared: Data<Shared>, whose: Query<Whose>) -> Answer {
    let jid = Jid::new(&whose.jid)
        .map_err(|error| Refused::bad(format!("{:?} is not a JID: {error}", whose.jid)))?;
    Ok(HttpResponse::Ok().json(system(&shared)?.ring(&jid)))
}

/// Drains this node. It keeps running, empty and not ready, until it is stopped. Answers when the node is empty.
pub(super) async fn drain(shared: Data<Shared>) -> Answer {
    match crate::runtime::drain::drain(&system(&shared)?, &shared.node).await {
        Ok(()) => Ok(HttpResponse::Ok().json(json!({ "drained": true }))),
        Err(_) => {
            let why = "the drain continues beyond node.drain_seconds_max";
            Err(Refused::new(StatusCode::GATEWAY_TIMEOUT, why))
        }
    }
}

fn node(node: &NodeStatus, status: &Status) -> Value {
    let member = &node.seen.member;
    let gossip = node.seen.gossip.as_ref();
    let is_own = member.node.as_str() == status.me;
    let load = if is_own { status.load } else { gossip.map(|gossip| gossip.load).unwrap_or_default() };
    let load = if member.state == muster_cluster::State::Down { Load::default() } else { load };
    let version =
        if is_own { Some(env!("CARGO_PKG_VERSION")) } else { gossip.map(|gossip| gossip.version.as_str()) };
    json!({
        "name": member.node.as_str(),
        "state": member.state,
        "removable": node.seen.is_removable(),
        "version": version,
        "zone": member.zone,
        "since": member.started.unwrap_or(member.incarnation).0 / 1_000_000,
        "link": node.seen.link,
        "rtt_ms": node.seen.rtt.map(|rtt| (rtt.as_secs_f64() * 10_000.0).round() / 10.0),
        "connections": load.connections,
        "sessions": load.sessions,
        "rooms": load.rooms,
        "slots": node.sessions_owned,
        "backups": node.sessions_backed,
    })
}

/// All nodes, and a part of the ring.
pub(super) async fn show(shared: Data<Shared>) -> Answer {
    let system = system(&shared)?;
    let status = system.status();
    let ring = system.ring_sample(RING_SLOTS);
    Ok(HttpResponse::Ok().json(json!({
        "epoch": status.epoch,
        "seen_by": status.me,
        "store": status.register_reachable,
        "slots_moving": status.slots_arriving + status.slots_leaving,
        "nodes": status.nodes.iter().map(|seen| node(seen, &status)).collect::<Vec<_>>(),
        "ring": ring,
    })))
}

/// Recent changes of nodes, newest first.
pub(super) async fn events(shared: Data<Shared>) -> Answer {
    let seen = ask_all(&system(&shared)?, Topic::Events).await;
    Ok(HttpResponse::Ok().json(json!({ "events": member_events::merged(seen) })))
}

fn by_node(answers: Vec<(String, Value)>) -> Value {
    Value::Object(answers.into_iter().collect())
}

/// The last hour of each node.
pub(super) async fn traffic(shared: Data<Shared>) -> Answer {
    let seen = ask_all(&system(&shared)?, Topic::Traffic).await;
    Ok(HttpResponse::Ok().json(json!({ "nodes": by_node(seen) })))
}

/// Warnings and certificates.
pub(super) async fn health(shared: Data<Shared>) -> Answer {
    let system = system(&shared)?;
    let seen = ask_all(&system, Topic::Health).await;
    let warnings = health::warnings(&system.status(), &seen);
    Ok(HttpResponse::Ok().json(json!({ "warnings": warnings, "nodes": by_node(seen) })))
}

/// The settings of all nodes.
pub(super) async fn settings(shared: Data<Shared>) -> Answer {
    Ok(HttpResponse::Ok().json(settings::of_cluster(ask_all(&system(&shared)?, Topic::Settings).await)))
}

/// The sessions with the most waiting messages.
pub(super) async fn waiting(caller: ReqData<Caller>, shared: Data<Shared>) -> Answer {
    let system = system(&shared)?;
    let answers = ask_all(&system, Topic::Waiting).await.into_iter();
    let read = |answer| serde_json::from_value::<Vec<session::Waiting>>(answer).unwrap_or_default();
    let mut sessions: Vec<_> = answers.flat_map(|(_, answer)| read(answer)).collect();
    sessions.retain(|session| caller.may_list(&session.jid));
    keep_longest(&mut sessions, waiting::SESSIONS_MAX);
    Ok(HttpResponse::Ok().json(json!({ "sessions": sessions })))
}

/// Removes a node that is down from the cluster for good.
pub(super) async fn remove(shared: Data<Shared>, node: Path<String>) -> Answer {
    let node = NodeId::new(&node).map_err(|error| Refused::bad(error.to_string()))?;
    match system(&shared)?.remove_node(&node).await {
        Ok(()) => Ok(HttpResponse::Ok().json(json!({}))),
        Err(error @ MoveError::NoMember(_)) => Err(Refused::not_found(error.to_string())),
        Err(error @ MoveError::NotDown(_)) => Err(Refused::new(StatusCode::CONFLICT, error.to_string())),
        Err(error) => {
            let why = format!("the removal is not confirmed ({error}); check the store, and try again");
            Err(Refused::new(StatusCode::SERVICE_UNAVAILABLE, why))
        }
    }
}

/// Drains a node, ends its drain, or kills or starts it in a development cluster.
pub(super) async fn act(shared: Data<Shared>, path: Path<(String, String)>) -> Answer {
    let system = system(&shared)?;
    let (node, action) = path.into_inner();
    let topic = match action.as_str() {
        "drain" => Topic::Drain,
        "return" => Topic::Return,
        "kill" | "start" => {
            let folder = shared.access.cluster_directory.as_deref().ok_or_else(|| {
                let why = "only a cluster of `muster up` kills and starts its nodes";
                Refused::new(StatusCode::FORBIDDEN, why)
            })?;
            match action.as_str() {
                "kill" => processes::kill(folder, &node)?,
                _ => processes::start(folder, &node)?,
            }
            return Ok(HttpResponse::Accepted().json(json!({})));
        }
        _ => {
            return Err(Refused::not_found(format!(
                "a node cannot {action:?}: drain, return, kill or start"
            )));
        }
    };
    let members = system.members();
    let member = members.iter().find(|seen| seen.member.node.as_str() == node);
    let member = member.ok_or_else(|| Refused::not_found(format!("there is no {node} in this cluster")))?;
    system.ask_node(member.member.incarnation.0, topic.name()).await?;
    Ok(HttpResponse::Accepted().json(json!({})))
}
