//! The checks that the handlers of several subjects make.

use actix_web::http::StatusCode;
use muster_actors::System;
use muster_proto::accounts::SuspensionReason;
use muster_proto::authorization::{Scope, Target};
use muster_proto::options::Options;

use super::addresses::GivenAddress;
use super::caller::Caller;
use super::error::ApiError;
use crate::state::Shared;

/// Refuses a caller without all rights. A domain's provider and administrators decide who can log
/// in, so one scope is too little.
pub fn require_all_scopes(caller: &Caller, shared: &Shared) -> Result<(), ApiError> {
    let has = |scope: &Scope| {
        shared
            .options()
            .allows(caller.principal(), *scope, Target::Cluster)
    };
    let why = "it is for administrators of the cluster, and for tokens with the scope \"all\"";
    Scope::ALL
        .iter()
        .all(has)
        .then_some(())
        .ok_or_else(|| caller.forbidden(why))
}

/// Refuses a request with `status` if the domain is suspended.
pub fn require_active(options: &Options, domain: &str, status: StatusCode) -> Result<(), ApiError> {
    options
        .unavailability(domain)
        .map_or(Ok(()), |why| Err(ApiError::new(status, why)))
}

/// The name of a hosted domain in which the caller may perform the requested operation.
pub fn hosted(caller: &Caller, system: &System, name: &str) -> Result<String, ApiError> {
    let given = GivenAddress::from(name);
    caller.authorize(&given.bare()?)?;
    let domain = system
        .options()
        .domain(given.strict()?.as_str())
        .map(|domain| domain.name.clone());
    domain.ok_or_else(|| ApiError::not_found(format!("{name} is not a domain of this server")))
}

/// Checks the reason of a request. Only a request that disables an account or suspends a
/// domain can have one.
pub fn parse_reason(
    text: Option<String>,
    is_suspension: bool,
) -> Result<Option<SuspensionReason>, ApiError> {
    if text.is_some() && !is_suspension {
        return Err(ApiError::bad_request(
            "a reason can only be given to disable an account or to suspend a domain",
        ));
    }
    text.map(SuspensionReason::try_from)
        .transpose()
        .map_err(|error| ApiError::bad_request(error.to_string()))
}
