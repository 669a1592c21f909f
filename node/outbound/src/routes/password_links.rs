//! Password links that their issuer does not see.
//!
//! A person who has a link can set the password, and then read the account's messages. So the
//! helpdesk never gets a link. A webhook of the operator gets it, and sends it to the mail address
//! or phone number in the operator's own records.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use futures_util::future::join_all;
use jid::BareJid;
use muster_accounts::account_rates;
use muster_accounts::password_links::{self, LinkAccount, Recipient};
use muster_accounts::routes::accounts::users;
use muster_actors::KeyedSemaphore;
use muster_api::ApiResult;
use muster_api::addresses::PathAddress;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_config::Webhook;
use muster_proto::events::EventKind;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use crate::events;

/// The number of password links that a node posts to webhooks at once, and the share of one domain.
/// Each needs a thread.
const LINK_REQUESTS_MAX: usize = 32;
const DOMAIN_LINK_REQUESTS_MAX: usize = 8;

/// The password links that wait for a webhook, by domain.
pub struct LinkRequests(KeyedSemaphore<String>);

impl Default for LinkRequests {
    fn default() -> Self {
        Self(KeyedSemaphore::new(
            LINK_REQUESTS_MAX,
            DOMAIN_LINK_REQUESTS_MAX,
        ))
    }
}

/// A link that the webhooks have accepted.
#[derive(Serialize, ToSchema)]
pub(super) struct SentPasswordLink {
    /// The expiry time of the link.
    expires: String,
}

/// The event that gives a link to a webhook.
#[derive(Serialize)]
struct LinkEvent<'a> {
    event: EventKind,
    address: &'a BareJid,
    /// In milliseconds since 1970.
    at: u64,
    url: &'a str,
    expires: &'a str,
    requester: &'a str,
}

/// The webhooks that get the password links of this account.
fn webhooks_for(shared: &Shared, account: &BareJid) -> Vec<Webhook> {
    let config = shared.settings.config();
    let options = shared.options();
    let covers = |webhook: &Webhook| {
        let receiver = options
            .receivers
            .iter()
            .find(|receiver| receiver.name == webhook.name);
        receiver.is_some_and(|receiver| receiver.covers(account, &options))
    };
    let wants =
        |webhook: &&Webhook| webhook.events.contains(&EventKind::PasswordLink) && covers(webhook);
    config.webhooks.iter().filter(wants).cloned().collect()
}

pub(super) async fn send(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    requests: Data<LinkRequests>,
    PathAddress(jid): PathAddress,
) -> ApiResult<SentPasswordLink> {
    let (_, users) = users(&shared)?;
    let found = LinkAccount::read(&users, &jid).await?;
    let account = &found.address;
    let webhooks = webhooks_for(&shared, account);
    if webhooks.is_empty() {
        let why = format!(
            "no link was sent, because no webhook gets the event password_link of {account}. \
             An administrator of the cluster can add one: see /manual/security#the-helpdesk"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }

    let permit = requests.0.try_acquire(account.domain().as_str().to_owned());
    let busy = "too many password links wait for a webhook; please try again later";
    let _permit = permit.ok_or_else(|| ApiError::new(StatusCode::TOO_MANY_REQUESTS, busy))?;

    // Each link causes a mail or an SMS, and replaces the link that the user may be about to open.
    if !account_rates::count_sent_link(&users.host, account).await? {
        let why = format!("too many links were sent to {account}; please try again in ten minutes");
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, why));
    }

    let issuer = caller.principal();
    let token = caller.issuing_token();
    let pending =
        password_links::create_for(Recipient::Webhook, &users, &found, issuer, token).await?;
    let event = json!(LinkEvent {
        event: EventKind::PasswordLink,
        address: account,
        at: muster_actors::now().0,
        url: &pending.link.url,
        expires: &pending.link.expires,
        requester: caller.name()
    });

    let outcomes = join_all(
        webhooks
            .iter()
            .map(|it| events::send_unqueued(it, event.clone())),
    )
    .await;
    let mut failures = 0;
    for (webhook, outcome) in webhooks.iter().zip(outcomes) {
        // The error can describe the operator's network, so only the log has it.
        if let Err(error) = outcome {
            tracing::warn!(webhook = %webhook.name, %error, "a webhook has not accepted a password link");
            failures += 1;
        }
    }

    if failures == 0 {
        let expires = pending.confirm(&users.host).await?.expires;
        return Ok(Json(SentPasswordLink { expires }));
    }
    // If one of several webhooks has accepted the link, the user can have either link.
    if failures == webhooks.len() {
        pending.withdraw(&users.host).await?;
    }
    Err(ApiError::unavailable(
        "the webhook has not accepted the link, so the user may not get it. An earlier link still works. Please try again later",
    ))
}
