//! The subscribers of a room (MucSub). The server sends the requests of a moderator, so the room
//! checks and announces each change as it does for clients.

use std::collections::BTreeMap;

use actix_web::web::{Data, Json, Path, Query, ReqData};
use minidom::Element;
use muster_api::addresses::{ContactPath, GivenAddress, PathAddress};
use muster_api::asking::request;
use muster_api::caller::Caller;
use muster_api::error::{ApiError, check_stanza};
use muster_api::paging::Cursor;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, system};
use muster_proto::mucsub::{Node, Subscription};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::room_admin::administer;
use super::rooms::room;

/// A user who gets the events of a room without joining it.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Subscriber {
    /// The address of the user.
    #[schema(value_type = String)]
    jid: GivenAddress,
    /// The nickname under which the user writes. No other user can take it.
    nick: String,
    /// The events that the user gets: `messages`, `presence`, `affiliations`, `subject`, `config`,
    /// `participants` and `subscribers`. The default is `messages`.
    #[schema(value_type = Option<Vec<String>>)]
    nodes: Option<Vec<Node>>,
}

/// A page of the subscribers of a room.
#[derive(Serialize, ToSchema)]
pub(super) struct SubscriberPage {
    subscribers: Vec<Subscriber>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

pub(super) async fn list(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    cursor: Query<Cursor>,
) -> ApiResult<SubscriberPage> {
    let query = el("subscriptions", ns::MUCSUB);
    let answer = request(&shared, IqType::Get, &room(&shared, &jid)?, &query).await?;
    let list = answer.child("subscriptions", ns::MUCSUB);

    let range = cursor.range(vec![]);
    let read = |item: &Element| {
        let jid = item.attr("jid").filter(|jid| range.contains(jid))?;
        let Subscription { nick, nodes } = Subscription::of(item)?;
        let subscriber = Subscriber {
            jid: jid.into(),
            nick,
            nodes: Some(nodes.iter().collect()),
        };
        Some((jid.to_owned(), subscriber))
    };
    let all: BTreeMap<_, _> = list
        .iter()
        .flat_map(Element::children)
        .filter_map(read)
        .collect();

    let (subscribers, next) = cursor.page(all);
    Ok(Json(SubscriberPage { subscribers, next }))
}

pub(super) async fn add(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    Json(subscriber): Json<Subscriber>,
) -> ApiResult {
    let room = room(&shared, &jid)?;
    let user = subscriber.jid.bare()?;
    caller.record(user.clone());
    caller.record_change("subscribed".to_owned());

    // The account would end the subscription at once. Another domain's accounts are not revealed.
    let system = system(&shared)?;
    let options = system.options();
    let is_of_domain = options
        .conference(room.domain().as_str())
        .is_some_and(|it| it.name == user.domain().as_str());
    if is_of_domain && options.is_here(&user) && system.providers().exists(&user).await?.is_none() {
        return Err(ApiError::not_found(format!("{user} does not exist")));
    }

    let subscription = Subscription {
        nick: subscriber.nick,
        nodes: subscriber
            .nodes
            .unwrap_or(vec![Node::Messages])
            .into_iter()
            .collect(),
    };
    let payload = subscription.to_element("subscribe", Some(user.as_str()));
    let iq = Stanza::iq(IqType::Set, "", Some(&payload)).with_to(room.clone());
    let answer = system.request(iq).await?;

    let error = answer.child("error", ns::CLIENT);
    if error.is_some_and(|it| it.has_child("registration-required", ns::STANZAS)) {
        caller.record_change("affiliation member, subscribed".to_owned());
        let item = el("item", ns::MUC_ADMIN)
            .with("jid", user.as_str())
            .with("affiliation", "member");
        administer(&shared, &room, item).await?;
        request(&shared, IqType::Set, &room, &payload).await?;
    } else {
        check_stanza(answer)?;
    }
    Ok(Json(Done {}))
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ContactPath>,
) -> ApiResult {
    let room = room(&shared, &jid)?;
    let user = path.contact.bare()?;
    caller.record(user.clone());
    caller.record_change("unsubscribed".to_owned());

    let payload = el("unsubscribe", ns::MUCSUB).with("jid", user.as_str());
    request(&shared, IqType::Set, &room, &payload).await?;
    Ok(Json(Done {}))
}
