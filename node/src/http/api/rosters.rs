//! Contact lists of accounts (RFC 6121 §2). The account's own session changes them, so its clients are told at once.

use actix_web::HttpResponse;
use actix_web::web::{Data, Json, Path};
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::Deserialize;
use serde_json::json;

use super::Answer;
use super::accounts::users;
use super::refused::{Refused, accepted};
use crate::http::state::Shared;

/// A contact.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Contact {
    name: Option<String>,
    #[serde(default)]
    groups: Vec<String>,
    subscription: Option<Subscription>,
}

/// The direction of a subscription.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Subscription {
    None,
    To,
    From,
    Both,
}

async fn ask(
    system: &System,
    account: BareJid,
    kind: IqType,
    item: Option<minidom::Element>,
) -> Result<Stanza, Refused> {
    let query = el("query", ns::ROSTER).children_of(item);
    let question = Stanza::iq(kind, "", Some(&query)).with_to(account);
    accepted(system.ask(question, None).await?.ok_or_else(Refused::starting)?)
}

/// All contacts of an account.
pub(super) async fn list(shared: Data<Shared>, jid: Path<String>) -> Answer {
    let (system, users) = users(&shared)?;
    let answer = ask(&system, users.existing(&jid).await?, IqType::Get, None).await?;
    let query = answer.child("query", ns::ROSTER);
    let contact = |item: &minidom::Element| {
        json!({
            "jid": item.attr("jid"),
            "name": item.attr("name"),
            "subscription": item.attr("subscription"),
            "groups": item.children().map(minidom::Element::text).collect::<Vec<_>>(),
        })
    };
    let contacts: Vec<_> = query.iter().flat_map(|query| query.children()).map(contact).collect();
    Ok(HttpResponse::Ok().json(json!({ "contacts": contacts })))
}

fn named(contact: &str) -> Result<String, Refused> {
    let jid =
        Jid::new(contact).map_err(|error| Refused::bad(format!("{contact:?} is not an address: {error}")))?;
    Ok(jid.into_bare().to_string())
}

/// Adds or changes a contact. The contact's own list does not change.
pub(super) async fn set(
    shared: Data<Shared>,
    path: Path<(String, String)>,
    contact: Json<Contact>,
) -> Answer {
    let (system, users) = users(&shared)?;
    let (jid, other) = path.into_inner();
    let subscription = contact.subscription.map(|subscription| match subscription {
        Subscription::None => "none",
        Subscription::To => "to",
        Subscription::From => "from",
        Subscription::Both => "both",
    });
    let groups = contact.groups.iter().map(|group| el("group", ns::ROSTER).text_of(group.as_str()));
    let item = el("item", ns::ROSTER)
        .with("jid", named(&other)?)
        .with_some("name", contact.name.as_deref())
        .with_some("subscription", subscription)
        .children_of(groups);
    ask(&system, users.existing(&jid).await?, IqType::Set, Some(item)).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}

/// Removes a contact and ends the subscriptions.
pub(super) async fn remove(shared: Data<Shared>, path: Path<(String, String)>) -> Answer {
    let (system, users) = users(&shared)?;
    let (jid, other) = path.into_inner();
    let item = el("item", ns::ROSTER).with("jid", named(&other)?).with("subscription", "remove");
    ask(&system, users.existing(&jid).await?, IqType::Set, Some(item)).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}
