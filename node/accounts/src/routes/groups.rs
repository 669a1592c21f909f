//! Shared groups: their settings and their members.

use std::collections::BTreeSet;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use muster_actors::System;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::guards::hosted;
use muster_api::paging::{PAGE, PAGE_MAX};
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use muster_proto::accounts::Loss;
use muster_proto::authorization::Target;
use muster_proto::groups::{self, Group, GroupError, GroupId, Member, Role};
use muster_proto::rules::ALL_DOMAINS;
use muster_proto::store::FieldRange;
use muster_tenants::domains::is_hosted_room;
use muster_tenants::routes::lockout;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::accounts::users;
use crate::users::UserError;

/// The domain and the id in the path of a request.
type GroupPath = Path<(String, String)>;

/// The parameters of a page of groups or members.
#[derive(Deserialize, IntoParams)]
pub(super) struct Search {
    /// Only groups whose id or name contains this text, or only members whose
    /// address begins with it.
    #[serde(default)]
    prefix: String,
    /// Only entries after this one: `next` of the previous page.
    #[serde(default)]
    after: String,
    /// The maximum number of entries: 50 by default, at most 1000.
    limit: Option<usize>,
}

/// The settings of a group. An omitted field keeps its value.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupSettings {
    /// The id of a new group. It cannot change.
    pub(crate) id: Option<String>,
    /// The name in contact lists. Default: the id.
    pub(crate) name: Option<String>,
    /// A text for administrators.
    pub(crate) description: Option<String>,
    /// Whether the members are each other's contacts. Default: yes.
    pub(crate) members_see_each_other: Option<bool>,
    /// The ids of further groups. Their members and the members of this group are contacts.
    pub(crate) sees: Option<Vec<String>>,
    /// The rooms of which the members are members, with a bookmark that joins them.
    #[schema(value_type = Option<Vec<String>>)]
    pub(crate) rooms: Option<Vec<GivenAddress>>,
    pub(crate) role: Option<GroupRole>,
}

/// The administrative role of the members.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum GroupRole {
    None,
    Viewer,
    DomainAdmin,
    ClusterAdmin,
    DomainHelpdesk,
    ClusterHelpdesk,
}

/// A group.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct GroupDetails {
    pub(crate) id: String,
    pub name: String,
    pub description: String,
    /// Whether a directory sets the name and the members.
    pub from_directory: bool,
    pub members_see_each_other: bool,
    pub sees: Vec<String>,
    #[schema(value_type = Vec<String>)]
    pub rooms: Vec<BareJid>,
    pub role: GroupRole,
    /// The number of members.
    pub members: usize,
    /// Whether the group has more members than `limits.roster_items_max`. Such a group
    /// shares no contacts.
    pub oversized: bool,
}

/// A page of groups.
#[derive(Serialize, ToSchema)]
pub(super) struct GroupPage {
    groups: Vec<GroupDetails>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

/// A page of members.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct MemberPage {
    pub members: Vec<GroupMember>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

/// A member of a group.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct GroupMember {
    #[schema(value_type = String)]
    pub jid: GivenAddress,
    /// The name in the contact lists of the other members.
    pub name: Option<String>,
}

/// A change of the members of a group.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct MemberChange {
    /// Accounts of the group's domain. An account that is a member already only gets the name.
    pub add: Vec<GroupMember>,
    #[schema(value_type = Vec<String>)]
    pub remove: Vec<GivenAddress>,
}

/// The result of a change of members.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ChangedMembers {
    pub added: usize,
    pub removed: usize,
}

impl Search {
    fn limit(&self) -> usize {
        self.limit.unwrap_or(PAGE).clamp(1, PAGE_MAX)
    }

    /// Cuts a list of up to `limit + 1` entries to one page. Returns the value of `next`.
    fn cut<T>(&self, entries: &mut Vec<T>, key: impl Fn(&T) -> String) -> Option<String> {
        let has_more = entries.len() > self.limit();
        entries.truncate(self.limit());
        entries.last().filter(|_| has_more).map(key)
    }
}

impl GroupSettings {
    fn apply(self, old: &Group) -> Result<Group, ApiError> {
        let old = old.clone();
        let rooms = self
            .rooms
            .map(|rooms| rooms.iter().map(GivenAddress::strict).collect())
            .transpose()?;
        let role = self.role.map(|role| match role {
            GroupRole::None => None,
            GroupRole::Viewer => Some(Role::Viewer),
            GroupRole::DomainAdmin => Some(Role::DomainAdmin),
            GroupRole::ClusterAdmin => Some(Role::ClusterAdmin),
            GroupRole::DomainHelpdesk => Some(Role::DomainHelpdesk),
            GroupRole::ClusterHelpdesk => Some(Role::ClusterHelpdesk),
        });
        Ok(Group {
            name: self.name.unwrap_or(old.name),
            description: self.description.unwrap_or(old.description),
            members_see_each_other: self
                .members_see_each_other
                .unwrap_or(old.members_see_each_other),
            sees: self.sees.map_or(old.sees, BTreeSet::from_iter),
            rooms: rooms.unwrap_or(old.rooms),
            role: role.unwrap_or(old.role),
            ..old
        })
    }
}

fn details(system: &System, (id, group, members): (String, Group, usize)) -> GroupDetails {
    GroupDetails {
        id,
        name: group.name,
        description: group.description,
        from_directory: group.is_from_directory,
        members_see_each_other: group.members_see_each_other,
        sees: group.sees.into_iter().collect(),
        rooms: group.rooms.into_iter().collect(),
        role: match group.role {
            None => GroupRole::None,
            Some(Role::Viewer) => GroupRole::Viewer,
            Some(Role::DomainAdmin) => GroupRole::DomainAdmin,
            Some(Role::ClusterAdmin) => GroupRole::ClusterAdmin,
            Some(Role::DomainHelpdesk) => GroupRole::DomainHelpdesk,
            Some(Role::ClusterHelpdesk) => GroupRole::ClusterHelpdesk,
        },
        members,
        oversized: !system.options().shares_contacts(members),
    }
}

async fn find(
    caller: &Caller,
    system: &System,
    path: GroupPath,
) -> Result<(GroupId, Group), ApiError> {
    let (domain, id) = path.into_inner();
    let id = GroupId::new(hosted(caller, system, &domain)?, id);
    let group = groups::get(&system.accounts(), &id)
        .await?
        .ok_or(GroupError::Unknown)?;
    Ok((id, group))
}

async fn read(system: &System, id: GroupId, group: Group) -> Result<GroupDetails, ApiError> {
    let members = groups::count_members(&system.accounts(), &id).await?;
    Ok(details(system, (id.id, group, members as usize)))
}

/// Refuses the request unless the caller has everything that the group grants, and administers the
/// rules that name it.
pub(super) fn require_grants(
    caller: &Caller,
    system: &System,
    id: &GroupId,
    group: &Group,
) -> Result<(), ApiError> {
    if system.options().rules.owner_naming(id) == Some(ALL_DOMAINS) && !caller.may(Target::Cluster)
    {
        return Err(caller.forbidden("a delivery rule of the cluster names this group"));
    }
    if system.options().rules.owner_naming(id).is_some() {
        caller.require_administrator()?;
    }
    let why = "the group grants a role or a room that the caller does not administer";
    // A room whose domain has left grants nothing, and has no administrator.
    let mut group = group.clone();
    group
        .rooms
        .retain(|room| is_hosted_room(&system.options(), room));
    let may = system
        .options()
        .may_change_group(caller.principal(), id, &group);
    may.then_some(()).ok_or_else(|| caller.forbidden(why))
}

fn require_local(group: &Group) -> Result<(), ApiError> {
    let why = "this group comes from the directory: change its name and its members there";
    (!group.is_from_directory)
        .then_some(())
        .ok_or_else(|| ApiError::new(StatusCode::CONFLICT, why))
}

/// Applies settings to a group, and stores it.
async fn save(
    caller: &Caller,
    system: &System,
    (id, old): (GroupId, Group),
    settings: GroupSettings,
) -> Result<GroupDetails, ApiError> {
    if settings.id.as_ref().is_some_and(|new| *new != id.id) {
        return Err(ApiError::bad_request("the id of a group cannot change"));
    }
    let host = system.accounts();
    let mut new = settings.apply(&old)?;
    let is_hosted = |room: &BareJid| is_hosted_room(&system.options(), room);
    new.rooms
        .retain(|room| is_hosted(room) || !old.rooms.contains(room));
    system.options().check_group(&id, &new)?;
    if let Some(room) = new.rooms.iter().find(|room| !is_hosted(room)) {
        return Err(ApiError::bad_request(format!(
            "the domain of {room} is being removed"
        )));
    }
    [&old, &new]
        .into_iter()
        .try_for_each(|group| require_grants(caller, system, &id, group))?;
    if new.name != old.name {
        require_local(&old)?;
    }
    for seen in new.sees.difference(&old.sees) {
        if groups::get(&host, &GroupId::new(&id.domain, seen))
            .await?
            .is_none()
        {
            return Err(ApiError::bad_request(format!(
                "{} has no group {seen:?}",
                id.domain
            )));
        }
    }
    let role = serde_json::json!(new.role);
    caller.record_change(format!(
        "group {id}: role {}, {} rooms",
        role.as_str().unwrap_or("none"),
        new.rooms.len()
    ));
    if old.role.is_some() && new.role != old.role {
        lockout::check(caller, system, Loss::Group(&id, None)).await?;
    }
    groups::put(&host, &id, &new).await?;
    read(system, id, new).await
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
    search: Query<Search>,
) -> ApiResult<GroupPage> {
    let system = system(&shared)?;
    let domain = hosted(&caller, &system, &domain)?;
    muster_api::guards::require_active(&shared.options(), &domain, StatusCode::CONFLICT)?;
    let mut found =
        system
            .options()
            .groups
            .search(&domain, &search.prefix, &search.after, search.limit() + 1);
    let next = search.cut(&mut found, |(id, ..)| id.clone());
    Ok(Json(GroupPage {
        groups: found
            .into_iter()
            .map(|group| details(&system, group))
            .collect(),
        next,
    }))
}

pub(super) async fn of_account(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<GroupPage> {
    let (system, users) = users(&shared)?;
    let mut found = vec![];
    for id in groups::of_account(&users.host, &users.existing(&jid).await?).await? {
        if let Some(group) = groups::get(&users.host, &id).await? {
            found.push(read(&system, id, group).await?);
        }
    }
    Ok(Json(GroupPage {
        groups: found,
        next: None,
    }))
}

pub(super) async fn create(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
    settings: Json<GroupSettings>,
) -> Created<GroupDetails> {
    let system = system(&shared)?;
    let domain = hosted(&caller, &system, &domain)?;
    // A URL cannot have the segment "." or "..".
    let id = settings
        .id
        .clone()
        .filter(|id| !id.trim_matches('.').is_empty());
    let id =
        id.ok_or_else(|| ApiError::bad_request("a new group needs an id, such as \"sales\""))?;
    let group = Group::named(&id);
    let id = GroupId::new(domain, id);
    system.options().check_group(&id, &group)?;
    if groups::get(&system.accounts(), &id).await?.is_some() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("the group {:?} exists already", id.id),
        ));
    }
    Ok(WithStatus(
        save(&caller, &system, (id, group), settings.into_inner()).await?,
    ))
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: GroupPath,
) -> ApiResult<GroupDetails> {
    let system = system(&shared)?;
    let (id, group) = find(&caller, &system, path).await?;
    Ok(Json(read(&system, id, group).await?))
}

pub(super) async fn change(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: GroupPath,
    settings: Json<GroupSettings>,
) -> ApiResult<GroupDetails> {
    let system = system(&shared)?;
    let found = find(&caller, &system, path).await?;
    Ok(Json(
        save(&caller, &system, found, settings.into_inner()).await?,
    ))
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: GroupPath,
) -> ApiResult {
    let system = system(&shared)?;
    let (id, group) = find(&caller, &system, path).await?;
    require_grants(&caller, &system, &id, &group)?;
    lockout::check(&caller, &system, Loss::Group(&id, None)).await?;
    groups::remove(&system.accounts(), &id).await?;
    Ok(Json(Done {}))
}

pub(super) async fn members(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: GroupPath,
    search: Query<Search>,
) -> ApiResult<MemberPage> {
    let system = system(&shared)?;
    let (id, _) = find(&caller, &system, path).await?;
    let range = FieldRange {
        prefix: search.prefix.to_lowercase(),
        after: search.after.clone(),
        limit: search.limit() + 1,
    };
    let mut found = groups::members_in(&system.accounts(), &id, range).await?;
    let next = search.cut(&mut found, |member| member.address.to_string());
    let listed = |Member { address, name }| GroupMember {
        jid: address.into(),
        name,
    };
    Ok(Json(MemberPage {
        members: found.into_iter().map(listed).collect(),
        next,
    }))
}

pub(super) async fn change_members(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: GroupPath,
    change: Json<MemberChange>,
) -> ApiResult<ChangedMembers> {
    let (system, users) = users(&shared)?;
    let (id, group) = find(&caller, &system, path).await?;
    require_grants(&caller, &system, &id, &group)?;
    require_local(&group)?;
    let mut add = vec![];
    for GroupMember { jid, name } in &change.add {
        let address = jid.strict()?;
        if address.node().is_none() || address.domain().as_str() != id.domain {
            return Err(ApiError::bad_request(format!(
                "{jid} is not an account of {}",
                id.domain
            )));
        }
        add.push(Member {
            address,
            name: name.clone(),
        });
    }
    let addresses = Vec::from_iter(add.iter().map(|member| &member.address));
    let missing = groups::missing_accounts(&users.host, &id.domain, &addresses).await?;
    if let Some(address) = missing.into_iter().next() {
        return Err(UserError::Unknown(address).into());
    }

    let remove = change
        .remove
        .iter()
        .map(GivenAddress::strict)
        .collect::<Result<Vec<_>, _>>()?;
    for jid in add.iter().map(|member| &member.address).chain(&remove) {
        caller.record(jid.clone());
    }
    if group.role.is_some() {
        lockout::check(&caller, &system, Loss::Group(&id, Some(&remove))).await?;
    }
    let changes = groups::change_members(&users.host, &id, &add, &remove).await?;
    Ok(Json(ChangedMembers {
        added: changes.added,
        removed: changes.removed,
    }))
}
