//! The declaration of a room. A request names the wanted settings and affiliations.
//!
//! The creation, the settings and the affiliations are separate requests to the room. Each step
//! begins from the present state, so a repetition completes a request that has failed halfway.

use std::collections::{BTreeMap, HashMap};

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use jid::BareJid;
use jid::nickname::Nickname;
use muster_api::addresses::PathAddress;
use muster_api::asking::{inspect, request};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::placement::find_site;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_features::admin::adhoc::inspection::InspectRoom;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::room::affiliations::Entry;
use muster_proto::room::{AFFILIATIONS, Creation, ROOM};
use muster_proto::stanza::IqType;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::room_admin::{
    Affiliation, AffiliationEntry, PERSISTENT, administer, affiliation_item, fields, name, submit,
    submitted,
};
use super::rooms;

/// The fields of the form that list users. A declaration has these users among its affiliations.
const USER_LISTS: [&str; 2] = ["muc#roomconfig_roomowners", "muc#roomconfig_roomadmins"];

const PUBLIC: &str = "muc#roomconfig_publicroom";
const MEMBERS_ONLY: &str = "muc#roomconfig_membersonly";
const HAS_PASSWORD: &str = "muc#roomconfig_passwordprotectedroom";
const PASSWORD: &str = "muc#roomconfig_roomsecret";
const REACH: &str = "muc#roomconfig_reach";
/// The boolean fields that every room has. They are checked before a room is created.
const FLAGS: [&str; 7] = [
    PERSISTENT,
    PUBLIC,
    MEMBERS_ONLY,
    HAS_PASSWORD,
    "muc#roomconfig_moderatedroom",
    "muc#roomconfig_changesubject",
    "muc#roomconfig_allowinvites",
];

/// The wanted state of a room. An existing room keeps all that is omitted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoomDeclaration {
    /// The settings, by the names of the fields in the configuration form.
    #[serde(default)]
    values: BTreeMap<String, Vec<String>>,
    /// The owners, administrators, members and banned users.
    affiliations: Option<Vec<AffiliationEntry>>,
    /// Removes the owners, administrators and members whom the affiliations do not name. Bans, the
    /// members through groups and the administrators of the server stay.
    #[serde(default)]
    remove_others: bool,
    /// The home site of a new room. Default: the site that is asked.
    site: Option<String>,
}

/// The effect of the declaration of a room.
#[derive(Serialize, ToSchema)]
pub(super) struct DeclaredRoom {
    /// Whether the request has created or changed the room.
    changed: bool,
    /// Whether the room is new.
    created: bool,
    /// The names of the changed settings. For a new room: all declared ones.
    fields: Vec<String>,
    /// The users whose affiliation, nickname or reason has changed, sorted by address. A membership
    /// that a user has granted changes too, because it becomes one of the API.
    affiliations: Vec<ChangedAffiliation>,
}

/// The former and the present affiliation of a user.
#[derive(Serialize, ToSchema)]
struct ChangedAffiliation {
    #[schema(value_type = String)]
    jid: BareJid,
    before: Affiliation,
    after: Affiliation,
}

impl RoomDeclaration {
    /// The value of a boolean field. `None`: the field is omitted, or its value is invalid.
    fn flag(&self, name: &str) -> Option<bool> {
        match self.values.get(name)?.as_slice() {
            [value] if value == "1" || value == "true" => Some(true),
            [value] if value == "0" || value == "false" => Some(false),
            _ => None,
        }
    }

    /// Refuses the settings that a declaration cannot have.
    fn check_values(&self) -> Result<(), ApiError> {
        let is_invalid = |name: &&str| self.values.contains_key(*name) && self.flag(name).is_none();
        if let Some(name) = FLAGS.into_iter().find(is_invalid) {
            let why = format!("{name:?} takes exactly one of the values 1, 0, true and false");
            return Err(ApiError::bad_request(why));
        }
        if self.flag(PERSISTENT) == Some(false) {
            return Err(ApiError::bad_request(
                "a declared room is persistent; a change of its configuration can make it temporary",
            ));
        }

        let has = |name: &&str| self.values.contains_key(*name);
        USER_LISTS.into_iter().find(has).map_or(Ok(()), |name| {
            let why = format!("{name:?} cannot be declared: name these users in the affiliations");
            Err(ApiError::bad_request(why))
        })
    }

    /// The declared affiliations, by user.
    fn users(&self) -> Result<BTreeMap<BareJid, &AffiliationEntry>, ApiError> {
        if self.remove_others && self.affiliations.is_none() {
            return Err(ApiError::bad_request(
                "remove_others needs the affiliations that stay",
            ));
        }

        let mut users = BTreeMap::new();
        for entry in self.affiliations.iter().flatten() {
            let user = entry.user()?;
            if users.insert(user.clone(), entry).is_some() {
                let why = format!("the affiliations name {user} twice");
                return Err(ApiError::bad_request(why));
            }
        }
        Ok(users)
    }

    /// The request for a new room. With it, a private room is closed from its first moment.
    ///
    /// That request has no password and no reach. So a room with these begins members-only and
    /// unlisted, and its form opens it. The declaration must say how far, because a repeated request
    /// cannot tell such a room from one that has to stay members-only.
    fn creation(&self) -> Result<Creation, ApiError> {
        let is_filled = |name: &str| {
            let mut values = self.values.get(name).into_iter().flatten();
            values.any(|value| !value.is_empty())
        };
        let begins_closed =
            is_filled(PASSWORD) || is_filled(REACH) || self.flag(HAS_PASSWORD) == Some(true);

        let (public, members_only) = match self.flag(MEMBERS_ONLY) {
            members_only if !begins_closed => (self.flag(PUBLIC), members_only),
            Some(_) => (Some(false), Some(true)),
            None => {
                return Err(ApiError::bad_request(format!(
                    "a new room with a password or a reach also needs a value for {MEMBERS_ONLY:?}"
                )));
            }
        };
        Ok(Creation {
            name: String::new(),
            owner: None,
            public,
            members_only,
        })
    }
}

/// Whether an address owns a room whatever its lists say. The room refuses to give it a lower
/// affiliation, and so to remove its entry.
fn owns_every_room(options: &Options, room: &BareJid, user: &BareJid) -> bool {
    let service = room.domain().as_str();
    let domain_of = |host: &str| Some(options.domains.find(host)?.0.name.clone());
    let is_own_host =
        options.is_host_address(user) && domain_of(user.domain().as_str()) == domain_of(service);
    is_own_host || options.is_administrator(user, service)
}

/// Refuses the affiliations that a room cannot have, and names the user. The room itself compares
/// a nickname only with the stored ones.
fn check_users(
    options: &Options,
    room: &BareJid,
    users: &BTreeMap<BareJid, &AffiliationEntry>,
) -> Result<(), ApiError> {
    let conflict = |why: String| Err(ApiError::new(StatusCode::CONFLICT, why));
    let groups = options.groups.of_room(room);
    let mut holders = HashMap::new();

    for (user, entry) in users {
        if entry.affiliation != Affiliation::Owner && owns_every_room(options, room, user) {
            return conflict(format!(
                "{user} administers the server and owns every room: declare an owner, or omit the address"
            ));
        }
        if entry.affiliation == Affiliation::None
            && groups.iter().any(|group| group.member(user).is_some())
        {
            return conflict(format!(
                "{user} is a member through a shared group: ban the user, or change the group"
            ));
        }

        let nick = Nickname::new(entry.nick.as_deref().unwrap_or_default());
        if entry.affiliation.is_membership()
            && !nick.is_empty()
            && let Some(other) = holders.insert(nick, user)
        {
            let why = format!("the affiliations give {other} and {user} the same nickname");
            return Err(ApiError::bad_request(why));
        }
    }
    Ok(())
}

/// Whether no setting can remove an occupant of a room. That holds for a locked room.
async fn has_only_owners(shared: &Shared, room: &BareJid) -> Result<bool, ApiError> {
    let details = inspect::<InspectRoom>(&system(shared)?, room).await?;
    let mut occupants = details.occupants.iter();
    Ok(occupants.all(|occupant| occupant.affiliation == name(Affiliation::Owner)))
}

/// The configuration form of a room, and whether this call has created the room.
async fn find_or_create(
    shared: &Shared,
    room: &BareJid,
    wanted: &RoomDeclaration,
    record: &mut impl FnMut(&str),
) -> Result<(Vec<Field>, bool), ApiError> {
    match fields(shared, room).await {
        Err(refusal) if refusal.status_code() == StatusCode::NOT_FOUND => {}
        found => return Ok((found?, false)),
    }

    let creation = wanted.creation()?.to_element();
    record("create");
    match request(shared, IqType::Set, room, &creation).await {
        Ok(_) => Ok((fields(shared, room).await?, true)),
        // Another request can have created the room meanwhile.
        Err(refusal) if refusal.status_code() == StatusCode::CONFLICT => {
            Ok((fields(shared, room).await.map_err(|_| refusal)?, false))
        }
        Err(refusal) => Err(refusal),
    }
}

pub(super) async fn room(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    wanted: Json<RoomDeclaration>,
) -> ApiResult<DeclaredRoom> {
    let room = rooms::room(&shared, &jid)?;
    if let Some(site) = &wanted.site {
        find_site(&shared.options(), site)?;
    }
    wanted.check_values()?;
    let users = wanted.users()?;
    let options = shared.options();
    check_users(&options, &room, &users)?;

    // The audit log names each change before it begins, because a failed one can have its effect.
    let mut steps = Vec::new();
    let mut record = |step: &str| {
        steps.push(step.to_owned());
        caller.record_change(steps.join(", "));
    };

    let (before, created) = find_or_create(&shared, &room, &wanted, &mut record).await?;
    let mut form = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG);
    for (name, values) in &wanted.values {
        form.fields.push(submitted(&before, name, values)?);
    }
    let has_values = !wanted.values.is_empty();

    // The affiliations are compared with the store, which has only persistent rooms.
    let storage = system(&shared)?.storage();
    let is_temporary = !created && ROOM.get(&room).read(&*storage).await?.is_none();

    // A new room gets its settings first, because they decide on the nicknames and the invitations
    // of its members. So does a locked room, because its first form unlocks it. Any other room gets
    // them last, so that they remove no future member.
    let configures_first =
        has_values && (created || is_temporary && has_only_owners(&shared, &room).await?);
    if is_temporary || configures_first {
        let mut first = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG);
        if is_temporary {
            record("make persistent");
            first.fields.push(Field::boolean(PERSISTENT, true));
        }
        if configures_first {
            record("configure");
            let others = form.fields.iter().filter(|field| field.var != PERSISTENT);
            first.fields.extend(others.cloned());
        }
        submit(&shared, &room, &first).await?;
    }

    let mut affiliations = Vec::new();
    if wanted.affiliations.is_some() {
        let stored = AFFILIATIONS.all(&room).read(&*storage).await?;
        let stored = BTreeMap::from_iter(stored);
        let removes =
            |user: &BareJid| wanted.remove_others && !owns_every_room(&options, &room, user);
        affiliations = differences(&room, &stored, &users, removes);
        if !affiliations.is_empty() {
            record("set affiliations");
            for change in &affiliations {
                caller.record_with(&change.jid, &name(change.after));
            }
            set_affiliations(&shared, &room, &affiliations, &stored, &users).await?;
        }
    }
    // Only the room knows the normal form of each value, so it always gets the form. The occupants
    // are told only of a real change.
    if has_values && !configures_first {
        record("configure");
        submit(&shared, &room, &form).await?;
    }

    let names = if created {
        wanted.values.keys().cloned().collect()
    } else {
        changed_fields(&before, fields(&shared, &room).await?)
    };
    let changed = created || is_temporary || !names.is_empty() || !affiliations.is_empty();
    if !changed {
        caller.record_change("none".to_owned());
    } else if !names.is_empty() {
        record(&names.join(" "));
    }
    Ok(Json(DeclaredRoom {
        changed,
        created,
        fields: names,
        affiliations,
    }))
}

/// The sorted names of the settings that differ between two forms.
fn changed_fields(before: &[Field], after: Vec<Field>) -> Vec<String> {
    let is_changed = |new: &Field| {
        new.kind != Some(FieldKind::JidMulti)
            && !before
                .iter()
                .any(|old| old.var == new.var && old.values == new.values)
    };

    let mut names = Vec::from_iter(after.into_iter().filter(is_changed).map(|it| it.var));
    names.sort();
    names
}

/// The users whose stored entries differ from the declaration, sorted by address. `removes` says
/// whether a member whom the declaration omits is removed.
fn differences(
    room: &BareJid,
    stored: &BTreeMap<BareJid, Entry>,
    declared: &BTreeMap<BareJid, &AffiliationEntry>,
    removes: impl Fn(&BareJid) -> bool,
) -> Vec<ChangedAffiliation> {
    let change = |user: &BareJid, after| ChangedAffiliation {
        jid: user.clone(),
        before: stored
            .get(user)
            .map_or(Affiliation::None, |old| old.affiliation.into()),
        after,
    };

    let different = declared
        .iter()
        .filter(|(user, new)| !is_fulfilled(room, stored.get(*user), new))
        .map(|(user, new)| change(user, new.affiliation));
    let others = stored
        .keys()
        .filter(|user| !declared.contains_key(*user) && removes(user))
        .map(|user| change(user, Affiliation::None))
        .filter(|change| change.before.is_membership());

    let mut all = Vec::from_iter(different.chain(others));
    all.sort_by(|one, other| one.jid.cmp(&other.jid));
    all
}

/// Whether a stored entry has all values of a declared one. A membership that the user has got by
/// registering does not count, because it ends when the room is restricted. Neither does one that a
/// user has granted, because only the members of the API write without joining.
fn is_fulfilled(room: &BareJid, old: Option<&Entry>, new: &AffiliationEntry) -> bool {
    let Some(old) = old else {
        return new.affiliation == Affiliation::None;
    };

    // The room stores the normal form of a nickname, and no nickname for a ban.
    let has_nick = |nick: &str| {
        let normal = room.with_resource_str(nick).ok();
        let normal = normal.as_ref().map_or(nick, |it| it.resource().as_str());
        new.affiliation == Affiliation::Outcast || old.nick.as_deref().unwrap_or_default() == normal
    };
    let has_reason = |reason: &str| old.reason.as_deref().unwrap_or_default() == reason;

    new.affiliation == Affiliation::from(old.affiliation)
        && !old.self_registered
        && old.granted_by.is_none()
        && new.nick.as_deref().is_none_or(has_nick)
        && new.reason.as_deref().is_none_or(has_reason)
}

/// Makes the changes. The room checks each request against its earlier state. So the removals come
/// first, and free their nicknames and their places in the lists.
async fn set_affiliations(
    shared: &Shared,
    room: &BareJid,
    changes: &[ChangedAffiliation],
    stored: &BTreeMap<BareJid, Entry>,
    declared: &BTreeMap<BareJid, &AffiliationEntry>,
) -> Result<(), ApiError> {
    let item = |change: &ChangedAffiliation| {
        let new = declared.get(&change.jid);
        let nick = new.and_then(|new| new.nick.as_deref());
        // An item without a reason erases the stored one.
        let old = stored
            .get(&change.jid)
            .filter(|_| change.before == change.after);
        let reason = new
            .and_then(|new| new.reason.as_deref())
            .or(old.and_then(|old| old.reason.as_deref()));
        affiliation_item(&change.jid, change.after, nick, reason)
    };

    // The last owner leaves together with the arrival of the next one. Without a next one, the room
    // refuses the single request, and removes nobody.
    let is_owner = |affiliation: Affiliation| affiliation == Affiliation::Owner;
    let owners = stored
        .values()
        .filter(|old| is_owner(old.affiliation.into()));
    let leaving = changes
        .iter()
        .filter(|it| is_owner(it.before) && !is_owner(it.after));
    let leaving = leaving.count();
    let loses_owners = leaving > 0 && leaving == owners.count();
    let has_successor = changes.iter().any(|change| is_owner(change.after));
    let is_early = |change: &&ChangedAffiliation| {
        let is_removal = change.before != Affiliation::None && !change.after.is_membership();
        is_removal && (!loses_owners || has_successor && !is_owner(change.before))
    };

    let (early, late): (Vec<_>, Vec<_>) = changes.iter().partition(is_early);
    for some in [early, late] {
        if !some.is_empty() {
            administer(shared, room, some.into_iter().map(&item)).await?;
        }
    }
    Ok(())
}
