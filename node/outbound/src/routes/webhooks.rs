//! Webhooks: their settings, their test, and the replay of their events.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, ReqData};
use data_encoding::BASE64;
use muster_api::caller::Caller;
use muster_api::state::Shared;
use muster_api::{ApiError, ApiResult, Created, Done, WithStatus, system};
use muster_config::{Webhook, without_secrets};
use muster_proto::datetime;
use muster_tenant_state::settings::{Edit, SettingsOutcome};
use muster_tenants::routes::settings::{edit, key};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use crate::events::{self, DeliveryStatus, REPLAY_MAX};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplayPeriod {
    /// The time of the earliest event, such as `2026-01-31T08:00:00Z`. Events are kept for a day.
    start: String,
    /// The time of the latest event. Default: now.
    end: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ReplayOutcome {
    /// The number of events that are sent again.
    events: usize,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewWebhook {
    /// Letters, digits, - and _.
    name: String,
    /// The HTTPS URL to which events are posted. A journal can name `files:`, or `s3:` and
    /// the URL of a bucket.
    url: String,
    /// The kinds of events, such as `message` and `room_message`. /manual/events lists all. A
    /// journal names none.
    #[serde(default)]
    events: Vec<String>,
    /// The number of events in one request, up to 100. Above 1, the body is an array. Default: 1.
    batch_max: Option<u64>,
    /// Whether it is a journal, which gets every message and loses none.
    #[serde(default)]
    journal: bool,
    /// Whether the event `push_needed` has the stanza, its text and its archive id.
    #[serde(default)]
    push_content: bool,
    /// The accounts, rooms and domains whose events are sent; `*` means all.
    addresses: Vec<String>,
    /// The signing secret: at least 24 bytes in base64. Default: a random one.
    secret: Option<String>,
}

/// The settings of a new webhook. An omitted key has its default.
#[derive(Serialize)]
struct WebhookKeys<'a> {
    url: String,
    events: Vec<String>,
    addresses: Vec<String>,
    secret: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch_max: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    journal: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    push_content: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct AddedWebhook {
    /// The name of the webhook.
    name: String,
    /// The signing secret. Only this answer shows it.
    secret: String,
    /// The running nodes that have not confirmed the change.
    failed: Vec<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct WebhookList {
    /// The webhooks that this node can use.
    webhooks: Vec<ListedWebhook>,
}

#[derive(Serialize, ToSchema)]
struct ListedWebhook {
    /// The name of the webhook.
    name: String,
    /// Its URL without the path, which can be a secret.
    url: String,
    /// Whether it is a journal.
    journal: bool,
    /// The kinds of its events.
    #[schema(value_type = Vec<String>)]
    events: Vec<muster_proto::events::EventKind>,
    /// The accounts, rooms and domains whose events it gets.
    addresses: Vec<String>,
    #[serde(flatten)]
    status: DeliveryStatus,
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<WebhookList> {
    let store = system(&shared)?.storage();
    let mut webhooks = vec![];
    for it in shared.settings.config().webhooks.clone() {
        webhooks.push(ListedWebhook {
            status: DeliveryStatus::read(&*store, &it.name).await?,
            name: it.name,
            url: without_secrets(&it.url.into(), true)
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            journal: it.journal,
            events: it.events,
            addresses: it.addresses,
        });
    }
    Ok(Json(WebhookList { webhooks }))
}

pub(super) async fn add(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewWebhook>,
) -> Created<AddedWebhook> {
    let NewWebhook {
        name,
        url,
        events,
        batch_max,
        journal,
        push_content,
        addresses,
        secret,
    } = new.into_inner();
    let secret =
        secret.unwrap_or_else(|| format!("whsec_{}", BASE64.encode(&rand::random::<[u8; 32]>())));
    let keys = json!(WebhookKeys {
        url,
        events,
        addresses,
        secret: &secret,
        batch_max,
        journal,
        push_content
    });
    let failed = edit(
        &caller,
        &shared,
        Edit::Create(key("webhook.", &name)?, keys),
    )
    .await?
    .0
    .failed;
    Ok(WithStatus(AddedWebhook {
        name,
        secret,
        failed,
    }))
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
) -> ApiResult<SettingsOutcome> {
    let key = key("webhook.", &name)?;
    let waiting = DeliveryStatus::read(&*system(&shared)?.storage(), &name)
        .await?
        .waiting;
    let mut outcome = edit(&caller, &shared, Edit::Delete(key)).await?;
    let warning = format!(
        "{waiting} events or records were not delivered. They wait for a new webhook named {name}"
    );
    outcome.warnings.extend((waiting > 0).then_some(warning));
    Ok(outcome)
}

fn find(shared: &Shared, name: &str) -> Result<Webhook, ApiError> {
    let webhook = shared
        .settings
        .config()
        .webhooks
        .iter()
        .find(|it| it.name == name)
        .cloned();
    webhook
        .ok_or_else(|| ApiError::not_found("there is no such webhook: see `muster webhook list`"))
}

pub(super) async fn test(shared: Data<Shared>, name: Path<String>) -> ApiResult {
    let failed = |why| {
        ApiError::new(
            StatusCode::CONFLICT,
            format!("the webhook has not accepted the event: {why}"),
        )
    };
    let result = events::test(&shared.settings.config(), &find(&shared, &name)?).await;
    events::record_test(&system(&shared)?.accounts(), &name, &result).await?;
    result.map_err(failed)?;
    Ok(Json(Done {}))
}

pub(super) async fn replay(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
    period: Json<ReplayPeriod>,
) -> ApiResult<ReplayOutcome> {
    if !find(&shared, &name)?.replay {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("webhook.{name}.replay is off"),
        ));
    }
    let time = |text| {
        datetime::parse(text)
            .ok_or_else(|| ApiError::bad_request("write a time as 2026-01-31T08:00:00Z"))
    };
    let start = time(&period.start)?;
    let end = period
        .end
        .as_deref()
        .map_or(Ok(muster_actors::now()), time)?;
    if period.end.is_some() && end.0 < start.0 {
        return Err(ApiError::bad_request(
            "the end of the period is before its start",
        ));
    }
    caller.record_change(format!(
        "replay to {name}: {} to {}",
        datetime::stamp(start),
        datetime::stamp(end)
    ));
    let events = events::replay(&system(&shared)?.accounts(), &name, start.0..=end.0).await?;
    let too_many = || {
        ApiError::bad_request(format!(
            "the period has more than {REPLAY_MAX} events: divide it"
        ))
    };
    Ok(Json(ReplayOutcome {
        events: events.ok_or_else(too_many)?,
    }))
}
