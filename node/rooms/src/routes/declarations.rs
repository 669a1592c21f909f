//! The declaration of a room. A request names the wanted settings and affiliations, and the room
//! makes all changes or none: see [`muster_proto::room::declaration`].

use std::collections::BTreeMap;

use actix_web::ResponseError;
use actix_web::web::{Data, Json, ReqData};
use jid::BareJid;
use muster_api::ApiResult;
use muster_api::addresses::PathAddress;
use muster_api::asking::request;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::placement::find_site;
use muster_api::state::Shared;
use muster_proto::room::affiliations;
use muster_proto::room::declaration::{Declaration, Declared};
use muster_proto::stanza::IqType;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::room_admin::{Affiliation, AffiliationEntry, PERSISTENT, by_field_name, name};
use super::rooms;

/// The fields of the form that list users. A declaration has these users among its affiliations.
const USER_LISTS: [&str; 2] = ["muc#roomconfig_roomowners", "muc#roomconfig_roomadmins"];

/// The wanted state of a room. An existing room keeps all that is omitted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoomDeclaration {
    /// The settings, by the names of the fields in the configuration form. A name can omit
    /// `muc#roomconfig_`.
    #[serde(default, deserialize_with = "by_field_name")]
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
    /// Refuses the settings that a declaration cannot have.
    fn check_values(&self) -> Result<(), ApiError> {
        let mut persistent = self.values.get(PERSISTENT).into_iter().flatten();
        if persistent.any(|value| value == "0" || value == "false") {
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

    let declaration = Declaration {
        values: wanted.values.clone(),
        items: users.iter().map(|(user, entry)| entry.item(user)).collect(),
        remove_others: wanted.remove_others,
    };
    let answer = request(&shared, IqType::Set, &room, &declaration.into_element()).await;
    let declared = answer.and_then(|answer| {
        Declared::of(&answer).ok_or_else(|| ApiError::unavailable("the room's answer is malformed"))
    });

    let declared = declared.inspect_err(|error| {
        // After a timeout or a failure of the store, the request can have had its effect.
        if error.status_code().is_server_error() {
            for (user, entry) in &users {
                caller.record_with(user, &name(entry.affiliation));
            }
            let removal = wanted.remove_others.then_some("remove_others");
            let names = Vec::from_iter(wanted.values.keys().map(String::as_str).chain(removal));
            caller.record_change(format!("outcome unknown: {}", names.join(" ")));
        }
    })?;

    let change = |(jid, ranks): (BareJid, [affiliations::Affiliation; 2])| {
        let [before, after] = ranks.map(Affiliation::from);
        ChangedAffiliation { jid, before, after }
    };
    let effect = DeclaredRoom {
        changed: declared.changed,
        created: declared.created,
        fields: if declared.created {
            wanted.values.keys().cloned().collect()
        } else {
            declared.fields
        },
        affiliations: declared.affiliations.into_iter().map(change).collect(),
    };
    effect.record(&caller);
    Ok(Json(effect))
}

impl DeclaredRoom {
    /// Names the changes in the audit log.
    fn record(&self, caller: &Caller) {
        for change in &self.affiliations {
            caller.record_with(&change.jid, &name(change.after));
        }

        let fields = format!("configure {}", self.fields.join(" "));
        let steps = [
            (self.created, "create"),
            (!self.affiliations.is_empty(), "set affiliations"),
            (!self.fields.is_empty(), fields.as_str()),
            (!self.changed, "none"),
        ];
        let done = steps
            .into_iter()
            .filter_map(|(is_done, step)| is_done.then_some(step));
        caller.record_change(Vec::from_iter(done).join(", "));
    }
}
