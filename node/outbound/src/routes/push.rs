//! The push registrations of an account. Its session entity checks and stores them, as
//! it does for clients.

use actix_web::web::{Data, Json, Path, ReqData};
use jid::BareJid;
use minidom::Element;
use muster_accounts::routes::accounts::users;
use muster_actors::System;
use muster_api::addresses::{IdPath, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::{ApiError, check_stanza};
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus};
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::ns;
use muster_proto::push::{Service, provider};
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A device of your own app.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PushDevice {
    /// `apns`, `fcm` or `webpush`.
    #[schema(value_type = String)]
    service: Service,
    /// The XMPP resource of the app. Without it, the device is also notified while
    /// the app is in use.
    resource: Option<String>,
    /// APNs and FCM: the device token.
    device_id: Option<String>,
    /// APNs: the token of PushKit, for calls.
    voip_device_id: Option<String>,
    /// APNs: the bundle id. Default: the first one in the setting `topics`.
    topic: Option<String>,
    /// APNs: `prod` (the default) or `dev`.
    mode: Option<String>,
    /// Web Push: the URL of the subscription.
    endpoint: Option<String>,
    /// Web Push: the public key of the subscription, in base64url.
    p256dh: Option<String>,
    /// Web Push: the secret of the subscription, in base64url.
    auth: Option<String>,
    /// Whether the app takes notifications that it does not show. Default: true,
    /// except for Web Push.
    background: Option<bool>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PushRegistration {
    id: String,
    /// `apns`, `fcm`, `webpush`, or the address of an app server.
    service: String,
    /// The XMPP resource of the app.
    resource: Option<String>,
    /// The last login or registration of the device, to within a day, in milliseconds since 1970.
    seen: u64,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PushRegistrations {
    registrations: Vec<PushRegistration>,
    /// The `applicationServerKey` with which a browser subscribes. Null: the
    /// domain has no Web Push.
    vapid_public_key: Option<String>,
}

/// Sends a request to the account, and returns the registrations in its answer.
async fn ask(
    system: &System,
    account: BareJid,
    kind: IqType,
    request: Element,
) -> Result<Vec<PushRegistration>, ApiError> {
    let answer = check_stanza(
        system
            .request(Stanza::iq(kind, "", Some(&request)).with_to(account))
            .await?,
    )?;
    let read = |item: &Element| PushRegistration {
        id: item.attr("id").unwrap_or_default().to_owned(),
        service: item.attr("service").unwrap_or_default().to_owned(),
        resource: item.attr("resource").map(str::to_owned),
        seen: item
            .attr("seen")
            .and_then(|millis| millis.parse().ok())
            .unwrap_or_default(),
    };
    Ok(answer
        .child("list", ns::DIRECT_PUSH)
        .iter()
        .flat_map(Element::children)
        .map(read)
        .collect())
}

pub(super) async fn list(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<PushRegistrations> {
    let (system, users) = users(&shared)?;
    let account = users.existing(&jid).await?;
    let web_push = provider(
        &system.options(),
        account.domain().as_str(),
        Service::WebPush,
    );
    let registrations = ask(&system, account, IqType::Get, el("list", ns::DIRECT_PUSH)).await?;
    Ok(Json(PushRegistrations {
        registrations,
        vapid_public_key: web_push.map(|it| it.key_id.clone()),
    }))
}

pub(super) async fn add(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    device: Json<PushDevice>,
) -> Created<PushRegistration> {
    let (system, users) = users(&shared)?;
    let account = users.existing(&jid).await?;
    let options = &*system.options();
    let domain = account.domain().as_str();
    if provider(options, domain, device.service).is_some_and(|it| it.has_content)
        && !caller.reads_content(domain)
    {
        return Err(caller.forbidden(
            "the device would get the text of messages, which needs the scope \"content\"",
        ));
    }
    let fields = serde_json::json!(*device);
    let mut form = Form::new(FormKind::Submit, ns::PUSH);
    for (name, value) in fields
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !value.is_null())
    {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        if text.contains(|char: char| char.is_control() || matches!(char, '\u{fffe}' | '\u{ffff}'))
        {
            return Err(ApiError::bad_request(format!(
                "{name} has control characters"
            )));
        }
        form = form.field(Field::text(name).value(text));
    }
    let request = el("add", ns::DIRECT_PUSH)
        .with_some("resource", device.resource.as_deref())
        .child(form.to_element());
    let added = ask(&system, account, IqType::Set, request).await?.pop();
    added
        .map(WithStatus)
        .ok_or_else(|| ApiError::unavailable("the account has not confirmed the registration"))
}

pub(super) async fn remove(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<IdPath>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let number = u64::from_str_radix(&path.id, 16)
        .map_err(|_| ApiError::not_found("no registration has this id"))?;
    let request = el("remove", ns::DIRECT_PUSH).with("id", format!("{number:x}"));
    ask(&system, users.existing(&jid).await?, IqType::Set, request).await?;
    Ok(Json(Done {}))
}
