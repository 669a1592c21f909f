//! Invitations: creation, lists and revocation.

use std::cmp::Reverse;

use actix_web::HttpResponse;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use muster_actors::storage::Batch;
use muster_proto::datetime;
use muster_proto::invitations::{Invitation, Token};
use muster_proto::options::Options;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Answer;
use super::accounts::{PAGE, PAGE_MAX};
use super::caller::Caller;
use super::refused::Refused;
use crate::admin::invitations::{self, NewInvitation};
use crate::http::state::Shared;

/// A page of invitations.
#[derive(Deserialize)]
pub(super) struct Part {
    /// Only those of this account or domain. Default: those of the caller's domains.
    owner: Option<String>,
    /// Only those after this one: `next` of the previous page.
    after: Option<String>,
    /// The maximum number of entries.
    limit: Option<usize>,
}

/// Makes one and answers with its links.
pub(super) async fn invite(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    wish: Json<NewInvitation>,
) -> Answer {
    let system = shared.system().ok_or_else(Refused::starting)?;
    let (_, owner, name) = invitations::addresses(system.options(), &wish)?;
    [owner].iter().chain(&name).try_for_each(|address| caller.authorize(address.as_str()))?;
    let issuer = caller.session().map(|session| &session.account);
    let links = invitations::make(&*system.storage(), system.options(), &wish, issuer).await?;
    Ok(HttpResponse::Created().json(links))
}

/// The order of the list: the newest end comes first.
fn place((token, invitation): &(Token, Invitation)) -> (Reverse<u64>, String) {
    (Reverse(invitation.expires.0), token.to_string())
}

fn cursor(text: &str) -> Option<(Reverse<u64>, String)> {
    let (expires, token) = text.split_once('-')?;
    Some((Reverse(expires.parse().ok()?), token.to_owned()))
}

fn described((token, invitation): &(Token, Invitation), options: &Options) -> Value {
    let domain = options.domain(token.owner.domain().as_str());
    json!({
        "token": token.to_string(),
        "owner": token.owner.as_str(),
        "uri": invitation.uri(token),
        "page": domain.and_then(|domain| token.web_page(domain)),
        "expires": datetime::stamp(invitation.expires),
        "account": invitation.account,
        "contact": invitation.contact,
        "name": invitation.name,
        "used_by": invitation.used_by,
    })
}

/// Invitations that have not expired.
pub(super) async fn list(caller: ReqData<Caller>, shared: Data<Shared>, part: Query<Part>) -> Answer {
    let system = shared.system().ok_or_else(Refused::starting)?;
    let (options, storage) = (system.options(), system.storage());
    let owners = match &part.owner {
        Some(owner) => vec![owner.clone()],
        None => caller.permitted(&shared.domains),
    };
    let mut found = Vec::new();
    for owner in owners {
        let owner = BareJid::new(&owner)
            .map_err(|error| Refused::bad(format!("the owner is not an address: {error}")))?;
        caller.authorize(owner.as_str())?;
        found.extend(invitations::list(&*storage, &owner).await?);
    }
    if let Some(after) = &part.after {
        let after = cursor(after).ok_or_else(|| Refused::bad("after is not the \"next\" of a page"))?;
        found.retain(|entry| place(entry) > after);
    }
    found.sort_by_key(place);
    let limit = part.limit.unwrap_or(PAGE).clamp(1, PAGE_MAX);
    let next = found.get(limit).and_then(|_| found.get(limit - 1)).map(|entry| {
        let (Reverse(expires), token) = place(entry);
        format!("{expires}-{token}")
    });
    let page: Vec<_> = found.iter().take(limit).map(|entry| described(entry, options)).collect();
    Ok(HttpResponse::Ok().json(json!({ "invitations": page, "next": next })))
}

/// Revokes one. Its links stop working at once.
pub(super) async fn revoke(caller: ReqData<Caller>, shared: Data<Shared>, token: Path<String>) -> Answer {
    let system = shared.system().ok_or_else(Refused::starting)?;
    let storage = system.storage();
    let found = invitations::find(&*storage, &shared.domains, &token).await?;
    let (token, invitation) = found.ok_or_else(|| Refused::not_found("there is no such invitation"))?;
    caller.authorize(token.owner.as_str())?;
    invitation.name.iter().try_for_each(|name| caller.authorize(name))?;
    storage.write(Batch::unfenced(invitation.removal(&token))).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}
