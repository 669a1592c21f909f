//! The rooms of an account. The list comes from the store and from the node's copy of the groups,
//! so it loads no room.

use std::collections::BTreeMap;

use actix_web::web::{Data, Json, Query, ReqData};
use futures_util::future::{try_join, try_join_all};
use jid::BareJid;
use muster_actors::System;
use muster_api::addresses::PathAddress;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::paging::{Cursor, PAGE_MAX};
use muster_api::site_calls::own_name;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::authorization::Target;
use muster_proto::room::{AFFILIATIONS, MEMBERSHIPS, ROOMS};
use muster_proto::store::FieldRange;
use serde::Serialize;
use utoipa::ToSchema;

use super::room_admin::Affiliation;

/// A page of the rooms of an account. It can be short or empty although it has a `next`.
#[derive(Serialize, ToSchema)]
pub(super) struct MembershipPage {
    rooms: Vec<Membership>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

/// A room of an account.
#[derive(Serialize, ToSchema)]
struct Membership {
    #[schema(value_type = String)]
    jid: BareJid,
    /// The home site of the room. Omitted if the cluster is no site.
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    /// Null if the room has another home site than the account, or if nobody has used this room
    /// of a group yet.
    name: Option<String>,
    /// Null if the room has another home site than the account.
    affiliation: Option<Affiliation>,
    /// Whether a shared group gives the account this room.
    through_group: bool,
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(account): PathAddress,
    cursor: Query<Cursor>,
) -> ApiResult<MembershipPage> {
    let system = system(&shared)?;
    let options = system.options();
    caller.record_change("rooms read".to_owned());
    let is_account = account.node().is_some()
        && options.domain(account.domain().as_str()).is_some()
        && system.providers().exists(&account).await?.is_some();
    if !is_account {
        return Err(ApiError::not_found(format!("{account} does not exist")));
    }

    // The rights are checked before the page is cut, because `next` is the address of a room too.
    let is_visible = |room: &BareJid| caller.may(Target::Domain(room.domain().as_str()));
    let stored = stored_rooms(&system, &account, &cursor, is_visible).await?;
    let granted = options.groups.rooms_of(&account);
    let range = cursor.range(vec![]);
    let all = granted
        .iter()
        .filter(|room| range.contains(room.as_str()) && is_visible(room))
        .chain(&stored)
        .map(|room| (room.to_string(), room));
    let (page, next) = cursor.page(BTreeMap::from_iter(all));

    let reads = page
        .into_iter()
        .map(|room| read(&system, &account, room, granted.contains(room)));
    let rooms = try_join_all(reads).await?.into_iter().flatten().collect();
    Ok(Json(MembershipPage { rooms, next }))
}

/// The first visible rooms that the store has after the cursor. They are more than a page, unless
/// the list ends.
async fn stored_rooms(
    system: &System,
    account: &BareJid,
    cursor: &Cursor,
    is_visible: impl Fn(&BareJid) -> bool,
) -> Result<Vec<BareJid>, ApiError> {
    let storage = system.storage();
    let page = cursor.range(vec![]);
    let mut range = FieldRange {
        prefix: page.prefix,
        after: page.after,
        limit: page.limit,
    };

    let mut rooms = Vec::new();
    loop {
        let names = MEMBERSHIPS.names(account, range.clone());
        let names = names.read(&*storage).await?;
        let is_full = names.len() >= range.limit;
        let last = names.last().filter(|_| is_full).map(ToString::to_string);
        rooms.extend(names.into_iter().filter(&is_visible));

        let Some(last) = last.filter(|_| rooms.len() < page.limit) else {
            return Ok(rooms);
        };
        range.after = last;
        range.limit = PAGE_MAX;
    }
}

/// The details of a membership. `None`: the membership has ended, or a ban cancels it.
async fn read(
    system: &System,
    account: &BareJid,
    room: &BareJid,
    through_group: bool,
) -> Result<Option<Membership>, ApiError> {
    let options = system.options();
    let mut membership = Membership {
        jid: room.clone(),
        site: own_name(&options),
        name: None,
        affiliation: None,
        through_group,
    };
    if let Some(home) = options.foreign_home(room) {
        membership.site = Some(options.site_name(home));
        return Ok(Some(membership));
    }

    let storage = system.storage();
    let domain = account.to_domain();
    let entries = AFFILIATIONS.get_many(room, [account, &domain]);
    let listing = ROOMS.get(room.domain().as_str(), room);
    let (entries, listing) = try_join(entries.read(&*storage), listing.read(&*storage)).await?;

    let stored = |address: &BareJid| {
        let (_, entry) = entries.iter().find(|(user, _)| user == address)?;
        Some(Affiliation::from(entry.affiliation))
    };
    let is_granted = through_group && stored(&domain) != Some(Affiliation::Outcast);
    let affiliation = stored(account).or(is_granted.then_some(Affiliation::Member));

    membership.name = listing.map(|listing| listing.name);
    membership.affiliation = affiliation;
    Ok(affiliation
        .is_some_and(Affiliation::is_membership)
        .then_some(membership))
}
