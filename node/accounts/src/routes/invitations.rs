//! Invitations: creation, lists and revocation.

use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use muster_actors::storage::Batch;
use muster_api::addresses::GivenAddress;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::paging::{DomainFilter, PAGE, PAGE_MAX};
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus};
use muster_proto::authorization::Target;
use muster_proto::datetime;
use muster_proto::groups::{self, GroupId};
use muster_proto::invitations::{Invitation, Token};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::groups::require_grants;
use crate::invitations::{self, Links, NewInvitation};

/// The number of groups of one invitation. Each new invitation reads all others of its owner.
const GROUPS_MAX: usize = 20;

/// The parameters of a page of invitations.
#[derive(Deserialize, IntoParams)]
pub(super) struct InvitationQuery {
    /// Only those of this account or domain. Default: those of the caller's domains. A domain also
    /// has the invitations of its accounts that permit a registration.
    #[param(value_type = Option<String>)]
    owner: Option<GivenAddress>,
    /// Only those after this one: `next` of the previous page.
    after: Option<String>,
    /// The maximum number of entries: 50 by default, at most 1000.
    limit: Option<usize>,
}

/// A page of invitations.
#[derive(Serialize, ToSchema)]
pub(super) struct InvitationPage {
    invitations: Vec<ListedInvitation>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ListedInvitation {
    /// A digest of the token. It can revoke the invitation, but not use it.
    token: String,
    /// The account that invites, or a domain.
    #[schema(value_type = String)]
    owner: BareJid,
    expires: String,
    /// Whether the invitation permits a registration.
    account: bool,
    /// Whether the inviting account becomes a contact of the new user.
    contact: bool,
    /// The address that is reserved for the invited user.
    name: Option<String>,
    /// The ids of the shared groups that the new user joins.
    groups: Vec<String>,
    used_by: Option<String>,
}

pub(super) async fn invite(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    request: Json<NewInvitation>,
) -> Created<Links> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let (domain, owner, name) = invitations::addresses(&system.options(), &request)?;
    [owner]
        .iter()
        .chain(&name)
        .try_for_each(|address| caller.authorize(address))?;
    if request.groups.len() > GROUPS_MAX {
        return Err(ApiError::bad_request(format!(
            "an invitation can name {GROUPS_MAX} groups"
        )));
    }
    if !request.groups.is_empty() && !system.options().sites.is_primary() {
        return Err(caller.forbidden(
            "only the primary site changes groups, so this invitation must be stored there",
        ));
    }
    let host = system.accounts();
    for id in request
        .groups
        .iter()
        .map(|id| GroupId::new(&domain.name, id))
    {
        let group = groups::get(&host, &id).await?;
        group
            .iter()
            .try_for_each(|group| require_grants(&caller, &system, &id, group))?;
    }
    let issuer = caller.session().map(|session| &session.account);
    let links = invitations::create(&host, &request, issuer, caller.issuing_token()).await?;
    Ok(WithStatus(links))
}

fn to_listed((token, invitation): &(Token, Invitation)) -> ListedInvitation {
    ListedInvitation {
        token: token.to_string(),
        owner: token.owner.clone(),
        expires: datetime::stamp(invitation.expires),
        account: invitation.account,
        contact: invitation.contact,
        name: invitation.name.clone(),
        groups: invitation.groups.iter().cloned().collect(),
        used_by: invitation.used_by.clone(),
    }
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    page_query: Query<InvitationQuery>,
    domain: Query<DomainFilter>,
) -> ApiResult<InvitationPage> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let storage = system.storage();
    let owners = match &page_query.owner {
        Some(owner) => vec![owner.clone()],
        None => Vec::from_iter(
            domain
                .select(caller.domains())
                .into_iter()
                .map(GivenAddress::from),
        ),
    };
    let limit = page_query.limit.unwrap_or(PAGE).clamp(1, PAGE_MAX);
    let after = page_query.after.as_deref().unwrap_or_default();
    let is_cursor = |(expiry, _)| u64::from_str_radix(expiry, 16).is_ok();
    if !after.is_empty() && !after.split_once('-').is_some_and(is_cursor) {
        return Err(ApiError::bad_request("after is not the \"next\" of a page"));
    }

    let mut found = Vec::new();
    let list = async |owner: &GivenAddress| {
        let owner = owner.parsed_bare().map_err(|error| {
            ApiError::bad_request(format!("the owner is not an address: {error}"))
        })?;
        caller.authorize(&owner)?;
        Ok::<_, ApiError>(invitations::list(&*storage, &owner, after, limit + 1).await?)
    };
    for some in owners.chunks(muster_api::paging::DOMAINS_AT_ONCE) {
        found.extend(
            futures_util::future::try_join_all(some.iter().map(list))
                .await?
                .into_iter()
                .flatten(),
        );
    }

    found.sort_by_cached_key(|(token, invitation)| invitation.sort_key(token));
    let last = found.get(limit).and_then(|_| found.get(limit - 1));
    let next = last.map(|(token, invitation)| invitation.sort_key(token));
    found.truncate(limit);
    found.retain(|(token, _)| caller.may(Target::Address(&token.owner)));
    let page = found.iter().map(to_listed).collect();
    Ok(Json(InvitationPage {
        invitations: page,
        next,
    }))
}

pub(super) async fn revoke(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    token: Path<String>,
) -> ApiResult {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let storage = system.storage();
    let configured = system
        .options()
        .domains
        .configured()
        .map(|domain| domain.name.clone());
    let domains = Vec::from_iter(configured.chain(caller.domains()));
    let found = invitations::find(&*storage, &domains, &token).await?;
    let (token, invitation) =
        found.ok_or_else(|| ApiError::not_found("there is no such invitation"))?;
    caller.authorize(&token.owner)?;
    invitation
        .name
        .iter()
        .try_for_each(|name| caller.authorize_name(name))?;
    storage
        .write(Batch::unfenced(invitation.removal_writes(&token)))
        .await?;
    Ok(Json(Done {}))
}
