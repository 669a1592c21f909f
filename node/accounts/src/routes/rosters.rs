//! Contact lists of accounts (RFC 6121 §2). The account's session changes them, so its clients get
//! a roster push at once.

use actix_web::web::{Data, Json, Path};
use jid::BareJid;
use muster_actors::System;
use muster_api::addresses::{ContactPath, PathAddress};
use muster_api::error::{ApiError, check_stanza};
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::accounts::users;

/// A contact.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Contact {
    /// The name in the contact list.
    name: Option<String>,
    /// The groups in the contact list.
    #[serde(default)]
    groups: Vec<String>,
    subscription: Option<Subscription>,
}

/// The direction of a subscription.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Subscription {
    None,
    To,
    From,
    Both,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Roster {
    contacts: Vec<RosterItem>,
}

#[derive(Serialize, ToSchema)]
struct RosterItem {
    jid: String,
    name: Option<String>,
    subscription: Option<String>,
    groups: Vec<String>,
}

async fn roster_request(
    system: &System,
    account: BareJid,
    kind: IqType,
    item: Option<minidom::Element>,
) -> Result<Stanza, ApiError> {
    let query = el("query", ns::ROSTER).children_of(item);
    let request = Stanza::iq(kind, "", Some(&query)).with_to(account);
    check_stanza(system.request(request).await?)
}

pub(super) async fn list(shared: Data<Shared>, PathAddress(jid): PathAddress) -> ApiResult<Roster> {
    let (system, users) = users(&shared)?;
    let answer = roster_request(&system, users.existing(&jid).await?, IqType::Get, None).await?;
    let query = answer.child("query", ns::ROSTER);
    let contact = |item: &minidom::Element| RosterItem {
        jid: item.attr("jid").unwrap_or_default().to_owned(),
        name: item.attr("name").map(str::to_owned),
        subscription: item.attr("subscription").map(str::to_owned),
        groups: item.children().map(minidom::Element::text).collect(),
    };
    let contacts: Vec<_> = query
        .iter()
        .flat_map(|query| query.children())
        .map(contact)
        .collect();
    Ok(Json(Roster { contacts }))
}

pub(super) async fn set(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
    contact: Json<Contact>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let subscription = contact.subscription.map(|subscription| match subscription {
        Subscription::None => "none",
        Subscription::To => "to",
        Subscription::From => "from",
        Subscription::Both => "both",
    });
    let groups = contact
        .groups
        .iter()
        .map(|group| el("group", ns::ROSTER).text_of(group.as_str()));
    let item = el("item", ns::ROSTER)
        .with("jid", path.contact.any()?.as_bare_str())
        .with_some("name", contact.name.as_deref())
        .with_some("subscription", subscription)
        .children_of(groups);
    roster_request(
        &system,
        users.existing(&jid).await?,
        IqType::Set,
        Some(item),
    )
    .await?;
    Ok(Json(Done {}))
}

pub(super) async fn remove(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let item = el("item", ns::ROSTER)
        .with("jid", path.contact.any()?.as_bare_str())
        .with("subscription", "remove");
    roster_request(
        &system,
        users.existing(&jid).await?,
        IqType::Set,
        Some(item),
    )
    .await?;
    Ok(Json(Done {}))
}
