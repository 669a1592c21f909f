//! Changes the source of accounts, each at its home.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::HttpRequest;
use actix_web::web::{Data, Json, ReqData};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use muster_actors::System;
use muster_api::ApiResult;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::forwarding::{self, calling_site, is_forwarded};
use muster_api::reply::invalid_answer;
use muster_api::site_calls::{Moving, other_home};
use muster_api::state::Shared;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::audit;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use serde_json::json;

use super::accounts::users;
use crate::link::{
    ACCOUNTS_MAX, LinkEntry, LinkReport, LinkRequest, LinkResult, LinkedAccount, Linker,
};
use crate::users::{UserError, Users};

/// The accounts that change at the same time. Their queries share the connections of logins.
const CONCURRENCY: usize = 4;

pub(super) async fn link(
    http: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    Json(mut request): Json<LinkRequest>,
) -> ApiResult<LinkReport> {
    if request.accounts.len() > ACCOUNTS_MAX {
        return Err(ApiError::bad_request(format!(
            "a request may have {ACCOUNTS_MAX} accounts; divide it"
        )));
    }
    caller.record_change(if request.dry_run { "dry run" } else { "source" }.to_owned());
    let (system, users) = users(&shared)?;
    let mut by_home = BTreeMap::<_, Vec<_>>::new();
    let mut seen = BTreeSet::new();
    for entry in std::mem::take(&mut request.accounts) {
        let address = entry.jid.bare()?;
        caller.authorize(&address)?;
        if !seen.insert(address.clone()) {
            return Err(ApiError::bad_request(format!("{address} appears twice")));
        }
        let home = other_home(&system.options(), &address);
        by_home.entry(home).or_default().push(LinkEntry {
            jid: address.into(),
            ..entry
        });
    }
    let at_home = async |(home, accounts): (Result<Option<SiteId>, Moving>, Vec<LinkEntry>)| {
        let part = LinkRequest {
            accounts,
            ..request
        };
        let results = match home {
            Ok(None) => Ok(link_here(&shared, &users, &http, &caller, &part).await),
            Ok(Some(site)) => link_at(&system, site, &http, &caller, &part).await,
            Err(moving) => Err(ApiError::from(moving)),
        };
        results.unwrap_or_else(|error| {
            part.accounts
                .iter()
                .map(|entry| failure(entry, &error))
                .collect()
        })
    };
    let mut accounts: Vec<_> = join_all(by_home.into_iter().map(&at_home))
        .await
        .into_iter()
        .flatten()
        .collect();
    accounts.sort_by(|a, b| a.jid.cmp(&b.jid));
    let failed = accounts
        .iter()
        .filter(|account| account.result == LinkResult::Failed)
        .count();
    Ok(Json(LinkReport { accounts, failed }))
}

fn failure(entry: &LinkEntry, why: impl ToString) -> LinkedAccount {
    LinkedAccount {
        jid: entry.jid.to_string(),
        result: LinkResult::Failed,
        note: Some(why.to_string()),
    }
}

/// The source of an account and its user there, for the audit log.
fn binding(account: &Credentials) -> String {
    let Some(user) = &account.external else {
        return "local".to_owned();
    };
    let source = format!("{:?}", user.source).to_lowercase();
    let subject = account.subject.as_deref();
    format!("{source} {} {}", user.id, subject.unwrap_or_default())
        .trim_end()
        .to_owned()
}

async fn link_here(
    shared: &Shared,
    users: &Users,
    http: &HttpRequest,
    caller: &Caller,
    request: &LinkRequest,
) -> Vec<LinkedAccount> {
    let linker = &Linker {
        users,
        principal: caller.principal(),
        request,
        settings: shared.stored_domains.account_sources(),
    };
    let results = stream::iter(&request.accounts).map(|entry| async move {
        let audit = |old: &Credentials, new: &Credentials, confirmed: bool| {
            let who = caller.name();
            let account = entry.jid.as_str();
            let from = binding(old);
            let to = binding(new);
            audit!(
                users.host.options(),
                calling_site(http),
                caller.credential_name(),
                who,
                account,
                from,
                to,
                confirmed,
                "change of an account's source"
            );
        };
        match linker.link(entry, audit).await {
            Ok((result, note)) => LinkedAccount {
                jid: entry.jid.to_string(),
                result,
                note: note.map(Into::into),
            },
            Err(UserError::Source(_, why)) => failure(entry, why),
            Err(error) => failure(entry, error),
        }
    });
    results.buffer_unordered(CONCURRENCY).collect().await
}

async fn link_at(
    system: &System,
    site: SiteId,
    http: &HttpRequest,
    caller: &Caller,
    request: &LinkRequest,
) -> Result<Vec<LinkedAccount>, ApiError> {
    if is_forwarded(http) {
        return Err(ApiError::unavailable(
            "the account has just changed its home; please try again",
        ));
    }
    let call = forwarding::call(http, json!(request).to_string(), Some(caller.known()));
    let LinkReport { accounts, .. } = forwarding::send(system, site, &call).await?.json()?;
    let asked = BTreeSet::from_iter(request.accounts.iter().map(|entry| entry.jid.as_str()));
    accounts
        .iter()
        .map(|account| account.jid.as_str())
        .eq(asked)
        .then_some(accounts)
        .ok_or_else(invalid_answer)
}
