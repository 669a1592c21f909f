//! The declaration of a room. A request names the wanted settings and affiliations.
//!
//! The creation, the settings and the affiliations are separate requests to the room. Each step
//! begins from the present state, so a repetition completes a request that has failed halfway.

use std::collections::BTreeMap;

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use jid::BareJid;
use muster_api::addresses::PathAddress;
use muster_api::asking::request;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::placement::find_site;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::ns;
use muster_proto::room::affiliations::Entry;
use muster_proto::room::{AFFILIATIONS, Creation, ROOM};
use muster_proto::stanza::IqType;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::room_admin::{
    Affiliation, AffiliationEntry, PERSISTENT, administer, affiliation_item, fields, submit,
    submitted,
};
use super::rooms;

/// The fields of the form that list users. A declaration has these users among its affiliations.
const USER_LISTS: [&str; 2] = ["muc#roomconfig_roomowners", "muc#roomconfig_roomadmins"];

/// The wanted state of a room. An existing room keeps all that is omitted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoomDeclaration {
    /// The settings, by the names of the fields in the configuration form.
    #[serde(default)]
    values: BTreeMap<String, Vec<String>>,
    /// The owners, administrators, members and banned users.
    affiliations: Option<Vec<AffiliationEntry>>,
    /// Removes the owners, administrators and members whom the affiliations do not name. Bans and
    /// the members through groups stay.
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
    /// The users whose affiliation, nickname or reason has changed, sorted by address.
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
        match self.values.get(name)?.first()?.as_str() {
            "1" | "true" => Some(true),
            "0" | "false" => Some(false),
            _ => None,
        }
    }

    /// Refuses the settings that a declaration cannot have.
    fn check_values(&self) -> Result<(), ApiError> {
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
    fn creation(&self) -> Creation {
        Creation {
            name: String::new(),
            owner: None,
            public: self.flag("muc#roomconfig_publicroom"),
            members_only: self.flag("muc#roomconfig_membersonly"),
        }
    }
}

/// The configuration form of a room, and whether this call has created the room.
async fn find_or_create(
    shared: &Shared,
    room: &BareJid,
    wanted: &RoomDeclaration,
) -> Result<(Vec<Field>, bool), ApiError> {
    match fields(shared, room).await {
        Err(refusal) if refusal.status_code() == StatusCode::NOT_FOUND => {}
        found => return Ok((found?, false)),
    }

    match request(shared, IqType::Set, room, &wanted.creation().to_element()).await {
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

    // The audit log names each change before it begins, because a failed one can have its effect.
    let mut steps = Vec::new();
    let mut record = |step: &str| {
        steps.push(step.to_owned());
        caller.record_change(steps.join(", "));
    };

    let (before, created) = find_or_create(&shared, &room, &wanted).await?;
    if created {
        record("create");
    }
    let mut form = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG);
    for (name, values) in &wanted.values {
        form.fields.push(submitted(&before, name, values)?);
    }
    let has_values = !wanted.values.is_empty();

    // The affiliations are compared with the store, which has only persistent rooms.
    let storage = system(&shared)?.storage();
    let is_temporary = !created && ROOM.get(&room).read(&*storage).await?.is_none();
    if is_temporary {
        record("make persistent");
        let persistent = Field::boolean(PERSISTENT, true);
        let form = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG).field(persistent);
        submit(&shared, &room, &form).await?;
    }

    // A new room gets its settings first, because they decide on the nicknames and the invitations
    // of its members. An existing room gets them last, so that they remove no future member.
    if has_values && created {
        record("configure");
        submit(&shared, &room, &form).await?;
    }
    let mut affiliations = Vec::new();
    if wanted.affiliations.is_some() {
        let stored = AFFILIATIONS.all(&room).read(&*storage).await?;
        let stored = BTreeMap::from_iter(stored);
        affiliations = differences(&room, &stored, &users, wanted.remove_others);
        if !affiliations.is_empty() {
            record("set affiliations");
            for change in &affiliations {
                caller.record(change.jid.clone());
            }
            set_affiliations(&shared, &room, &affiliations, &stored, &users).await?;
        }
    }
    // Only the room knows the normal form of each value, so it always gets the form. The occupants
    // are told only of a real change.
    if has_values && !created {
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

/// The users whose stored entries differ from the declaration, sorted by address.
fn differences(
    room: &BareJid,
    stored: &BTreeMap<BareJid, Entry>,
    declared: &BTreeMap<BareJid, &AffiliationEntry>,
    remove_others: bool,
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
        .filter(|user| remove_others && !declared.contains_key(*user))
        .map(|user| change(user, Affiliation::None))
        .filter(|change| change.before.is_membership());

    let mut all = Vec::from_iter(different.chain(others));
    all.sort_by(|one, other| one.jid.cmp(&other.jid));
    all
}

/// Whether a stored entry has all values of a declared one. A membership that the user has got by
/// registering does not count, because it ends when the room is restricted.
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
        && new.nick.as_deref().is_none_or(has_nick)
        && new.reason.as_deref().is_none_or(has_reason)
}

/// Makes all changes in one request, so one request can replace the last owner.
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

    administer(shared, room, changes.iter().map(item)).await
}
