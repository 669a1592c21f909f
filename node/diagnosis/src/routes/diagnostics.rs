//! The login history of accounts, and traces of addresses.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use muster_accounts::logins::{self, Logins};
use muster_actors::diagnostics::Trace;
use muster_actors::{System, now};
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use muster_proto::audit;
use muster_proto::authorization::Target;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::traces::{self, TraceEvents};

/// The default and the maximum duration of a trace, in seconds.
const SECONDS: u64 = 600;
const SECONDS_MAX: u64 = 3_600;

/// A new trace.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTrace {
    /// An account, a room, a component, another server, or a user of these two.
    #[schema(value_type = String)]
    pub jid: GivenAddress,
    /// The duration: 600 by default, at most 3600.
    pub seconds: Option<u64>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct TraceList {
    traces: Vec<Trace>,
}

/// The position of a reader.
#[derive(Deserialize, IntoParams)]
pub(super) struct TraceQuery {
    /// Only later events: `next` of the previous answer.
    #[serde(default)]
    after: String,
}

pub(super) async fn logins(
    shared: Data<Shared>,
    PathAddress(account): PathAddress,
) -> ApiResult<Logins> {
    if account.node().is_none() || shared.options().domain(account.domain().as_str()).is_none() {
        return Err(ApiError::bad_request(format!(
            "{account} is not the address of an account on this server"
        )));
    }
    Ok(Json(logins::of_account(&system(&shared)?, &account).await))
}

pub(super) async fn traces(caller: ReqData<Caller>, shared: Data<Shared>) -> ApiResult<TraceList> {
    let mut traces = system(&shared)?.traces();
    let is_permitted = |jid: BareJid| caller.may(Target::Address(&jid));
    traces.retain(|trace| {
        trace.is_running(now()) && BareJid::new(&trace.jid).is_ok_and(is_permitted)
    });
    Ok(Json(TraceList { traces }))
}

pub(super) async fn start(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewTrace>,
) -> Created<Trace> {
    let jid = new.jid.bare()?;
    caller.authorize(&jid)?;
    let system = system(&shared)?;
    // Its trace would include accounts with more rights than the caller has.
    if jid.node().is_none() && system.options().host(jid.as_str()).is_some() {
        let why =
            format!("{jid} is a whole domain of this server: name one of its accounts or rooms");
        return Err(ApiError::bad_request(why));
    }
    let seconds = new.seconds.unwrap_or(SECONDS);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request(format!(
            "a trace can run for 1 to {SECONDS_MAX} seconds"
        )));
    }
    muster_api::guards::require_active(
        &shared.options(),
        jid.domain().as_str(),
        StatusCode::CONFLICT,
    )?;
    let started = system
        .start_trace(
            &jid,
            caller.name(),
            caller.tenant(),
            Duration::from_secs(seconds),
        )
        .await;
    let trace = started.map_err(|error| ApiError::new(StatusCode::CONFLICT, error.to_string()))?;
    let who = caller.name();
    let subject = jid.as_str();
    audit!(
        &system.options(),
        caller.site,
        caller.credential_name(),
        who,
        subject,
        seconds,
        id = trace.id,
        "a trace has started"
    );
    Ok(WithStatus(trace))
}

/// The trace with this id, if the caller may trace its address.
fn find(system: &System, caller: &Caller, id: &str) -> Result<Trace, ApiError> {
    let trace = system.traces().into_iter().find(|trace| trace.id == id);
    let trace = trace.ok_or_else(|| {
        ApiError::not_found("there is no such trace, or it has ended: start another")
    })?;
    caller.authorize_name(&trace.jid)?;
    Ok(trace)
}

pub(super) async fn events(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    id: Path<String>,
    query: Query<TraceQuery>,
) -> ApiResult<TraceEvents> {
    let system = system(&shared)?;
    let trace = find(&system, &caller, &id)?;
    // So the audit log names every reader.
    if trace.who != caller.name() {
        return Err(caller.forbidden(&format!(
            "{} has started this trace; start your own",
            trace.who
        )));
    }
    let mut page = traces::read(&system, &trace, &query.after).await;
    // The devices and the blocklist of the other party are only for its own administrators.
    let is_hosted = |entity: &BareJid| system.options().host(entity.domain().as_str()).is_some();
    page.events
        .retain(|event| !is_hosted(&event.entity) || caller.may(Target::Address(&event.entity)));
    Ok(Json(page))
}

pub(super) async fn stop(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    id: Path<String>,
) -> ApiResult {
    let system = system(&shared)?;
    system.stop_trace(find(&system, &caller, &id)?).await;
    Ok(Json(Done {}))
}
