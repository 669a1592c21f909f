//! Rooms: lists, details, creation and destruction.

use std::collections::{BTreeMap, HashMap};

use actix_web::web::{Data, Json, Query, ReqData};
use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::asking::{Address, inspect, request};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::paging::{Cursor, DomainFilter, TextFilter, read_page};
use muster_api::placement::find_site;
use muster_api::site_calls::own_name;
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use muster_features::admin::adhoc::inspection::InspectRoom;
use muster_proto::ns;
use muster_proto::room::inspection::{OccupantDetails, any_reach};
use muster_proto::room::{Listing, ROOMS};
use muster_proto::stanza::IqType;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The number of the longest pages that one request searches.
const SEARCHED_PAGES_MAX: usize = 10;

/// A new room.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRoom {
    /// The address of the room.
    #[schema(value_type = String)]
    jid: GivenAddress,
    /// The name that clients show.
    #[serde(default)]
    name: String,
    /// The account that owns the room.
    #[schema(value_type = Option<String>)]
    owner: Option<GivenAddress>,
    /// `true`: everybody can find the room, also at other servers. `false`: no list has it.
    /// By default, only the users of its domain can find and enter it.
    public: Option<bool>,
    /// Whether only members can join.
    members_only: Option<bool>,
    /// The home site. Default: the site that is asked.
    site: Option<String>,
}

/// A page of rooms.
#[derive(Serialize, ToSchema)]
pub(super) struct RoomPage {
    rooms: Vec<ListedRoom>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The sites that have not answered. Their entries are missing. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unanswered_sites: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct ListedRoom {
    #[schema(value_type = String)]
    jid: BareJid,
    /// The home site. Omitted if the cluster is no site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    name: String,
    /// Whether everybody finds the room, also outside its domain.
    public: bool,
    /// Whether the users of its domain find the room.
    listed: bool,
    open: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct Room {
    #[schema(value_type = String)]
    jid: BareJid,
    /// The home site. Omitted if the cluster is no site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    name: String,
    description: String,
    /// With `members_only` or a password, it needs the scope `content`.
    subject: Option<String>,
    persistent: bool,
    public: bool,
    /// Who needs no invitation if the room is not public: `domain`, `unlisted` or `anyone`.
    #[serde(default = "any_reach")]
    reach: String,
    members_only: bool,
    moderated: bool,
    password: bool,
    anonymous: bool,
    #[schema(value_type = Vec<String>)]
    owners: Vec<BareJid>,
    #[schema(value_type = Vec<String>)]
    admins: Vec<BareJid>,
    members: u64,
    banned: u64,
    occupants: Vec<Occupant>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Occupant {
    nick: String,
    #[schema(value_type = String)]
    jid: BareJid,
    role: String,
    affiliation: String,
    clients: u64,
}

/// The address, if a room in a hosted conference service can have it.
pub fn room(shared: &Shared, jid: &Jid) -> Result<BareJid, ApiError> {
    let is_room = jid.is_bare()
        && jid.node().is_some()
        && jid.check_strict().is_ok()
        && shared.options().conference(jid.domain().as_str()).is_some();
    is_room
        .then(|| jid.to_bare())
        .ok_or_else(|| no_room(shared, jid.as_str()))
}

fn no_room(shared: &Shared, text: &str) -> ApiError {
    let example = shared
        .options()
        .domains
        .first()
        .map(|it| it.conference.clone())
        .unwrap_or_default();
    ApiError::bad_request(format!(
        "{text:?} is not the address of a room, such as hall@{example}"
    ))
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    cursor: Query<Cursor>,
    domain: Query<DomainFilter>,
    text: Query<TextFilter>,
) -> ApiResult<RoomPage> {
    let system = system(&shared)?;
    // The filter names a service, or the domain that has it.
    let mut services = domain.select(caller.conferences());
    if services.is_empty() {
        let service = |name: String| {
            system
                .options()
                .domain(&name)
                .map(|it| it.conference.clone())
        };
        services.extend(
            domain
                .select(caller.domains())
                .into_iter()
                .filter_map(service),
        );
    }

    let (rooms, next) = if text.is_empty() {
        read_rooms(&system, &cursor, services).await?
    } else {
        search(&system, &cursor, &text, &services).await?
    };
    Ok(Json(RoomPage {
        rooms,
        next,
        unanswered_sites: vec![],
    }))
}

/// The matches among the next rooms, and the address after which the search continues.
async fn search(
    system: &System,
    cursor: &Cursor,
    text: &TextFilter,
    services: &[String],
) -> Result<(Vec<ListedRoom>, Option<String>), ApiError> {
    let mut found = BTreeMap::new();
    let mut end = Some(cursor.after.clone());
    for _ in 0..SEARCHED_PAGES_MAX {
        let Some(after) = end.take_if(|_| found.len() <= cursor.limit()) else {
            break;
        };
        let longest = cursor.longest_after(after);
        let (mut rooms, next) = read_rooms(system, &longest, services.to_vec()).await?;
        rooms.retain(|room| text.matches(room.jid.as_str(), &room.name));
        found.extend(rooms.into_iter().map(|room| (room.jid.to_string(), room)));
        end = next;
    }

    let (rooms, next) = cursor.page(found);
    Ok((rooms, next.or(end)))
}

/// A page of the rooms of these services, and the value of `after` for the next page.
async fn read_rooms(
    system: &System,
    cursor: &Cursor,
    services: Vec<String>,
) -> Result<(Vec<ListedRoom>, Option<String>), ApiError> {
    let query = |domain: String, names| ROOMS.names(domain, names).query.into();
    let (found, next) = read_page(system, query, cursor, services).await?;

    let storage = system.storage();
    let found: Vec<_> = found.iter().flat_map(|jid| BareJid::stored(jid)).collect();
    let mut by_service = BTreeMap::<_, Vec<_>>::new();
    for jid in &found {
        by_service
            .entry(jid.domain().as_str())
            .or_default()
            .push(jid);
    }
    let reads = by_service
        .into_iter()
        .map(|(service, jids)| ROOMS.get_many(service, jids).read(&*storage));
    let mut listings: HashMap<_, _> = try_join_all(reads).await?.into_iter().flatten().collect();

    let mut rooms = Vec::new();
    for jid in &found {
        // An administrator must also see a room with a damaged listing.
        let Listing {
            name,
            public: listed,
            domain_only,
            is_open: open,
            ..
        } = listings.remove(jid).unwrap_or_default();
        rooms.push(ListedRoom {
            jid: jid.clone(),
            site: own_name(&system.options()),
            name,
            public: listed && !domain_only,
            listed,
            open,
        });
    }
    Ok((rooms, next))
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<Room> {
    let room = room(&shared, &jid)?;
    let details = inspect::<InspectRoom>(&system(&shared)?, &room).await?;

    let is_private = details.members_only || details.password;
    let subject = details
        .subject
        .filter(|_| !is_private || caller.reads_content(room.domain().as_str()));
    let occupant = |occupant: OccupantDetails| Occupant {
        nick: occupant.nick,
        jid: occupant.jid,
        role: occupant.role,
        affiliation: occupant.affiliation,
        clients: occupant.clients,
    };
    Ok(Json(Room {
        jid: details.jid,
        site: own_name(&shared.options()),
        name: details.name,
        description: details.description,
        subject,
        persistent: details.persistent,
        public: details.public,
        reach: details.reach,
        members_only: details.members_only,
        moderated: details.moderated,
        password: details.password,
        anonymous: details.anonymous,
        owners: details.owners,
        admins: details.admins,
        members: details.members,
        banned: details.banned,
        occupants: details.occupants.into_iter().map(occupant).collect(),
    }))
}

pub(super) async fn create(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewRoom>,
) -> Created<Address> {
    let jid = new
        .jid
        .parsed()
        .map_err(|_| no_room(&shared, new.jid.as_str()))?;
    let room = room(&shared, &jid)?;
    caller.authorize_new(&room)?;
    new.site
        .as_deref()
        .map(|name| find_site(&shared.options(), name))
        .transpose()?;
    let owner = new
        .owner
        .as_ref()
        .map(GivenAddress::parsed_bare)
        .transpose();
    let owner = owner
        .map_err(|error| ApiError::bad_request(format!("the owner is not an address: {error}")))?;
    for owner in owner.iter() {
        caller.record(owner.clone());
    }
    let creation = muster_proto::room::Creation {
        name: new.name.clone(),
        owner,
        public: new.public,
        members_only: new.members_only,
    };
    request(&shared, IqType::Set, &room, &creation.to_element()).await?;
    Ok(WithStatus(Address { jid: room }))
}

pub(super) async fn remove(shared: Data<Shared>, PathAddress(jid): PathAddress) -> ApiResult {
    let room = room(&shared, &jid)?;
    let reason = el("reason", ns::MUC_OWNER).text_of("An administrator has removed this room.");
    let destroy = el("destroy", ns::MUC_OWNER).child(reason);
    request(
        &shared,
        IqType::Set,
        &room,
        &el("query", ns::MUC_OWNER).child(destroy),
    )
    .await?;
    Ok(Json(Done {}))
}
