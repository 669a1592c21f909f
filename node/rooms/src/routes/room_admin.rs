//! The configuration, the affiliations and the roles of a room. The server sends the requests of
//! XEP-0045 as an owner, so the room checks and announces each change as it does for clients.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Query, ReqData};
use futures_util::future::try_join_all;
use jid::BareJid;
use minidom::Element;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::asking::{inspect, request};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::paging::Cursor;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, system};
use muster_features::admin::adhoc::inspection::InspectRoom;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::mucsub::ALLOW_FIELD;
use muster_proto::ns;
use muster_proto::room::admin::UNCHANGED;
use muster_proto::room::affiliations;
use muster_proto::room::declaration::offered_field;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::rooms::room;

/// The field that makes a room persistent.
pub(super) const PERSISTENT: &str = "muc#roomconfig_persistentroom";

/// The beginning of the standard fields, which a short name leaves out.
pub const FIELD_PREFIX: &str = "muc#roomconfig_";

/// The name in the form for a short or a full name.
pub fn field_name(name: &str) -> String {
    if name.contains(['#', '}']) || name == ALLOW_FIELD {
        name.to_owned()
    } else {
        format!("{FIELD_PREFIX}{name}")
    }
}

/// Reads values by short or full names, so that each later check sees only full names.
pub(super) fn by_field_name<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Vec<String>>, D::Error> {
    let mut fields = BTreeMap::<String, Vec<String>>::new();
    for (name, values) in BTreeMap::<String, Vec<String>>::deserialize(deserializer)? {
        fields.entry(field_name(&name)).or_default().extend(values);
    }
    Ok(fields)
}

/// The configuration form of a room (XEP-0045 §10.2).
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct RoomConfiguration {
    pub fields: Vec<FormField>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct FormField {
    /// Such as `muc#roomconfig_roomname`.
    pub name: String,
    /// The type of the field in XEP-0004, such as `boolean` or `list-single`.
    kind: String,
    pub label: String,
    /// A boolean is `1` or `0`. Empty for a password.
    pub values: Vec<String>,
    /// The possible values of a list.
    pub options: Vec<FormOption>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct FormOption {
    pub value: String,
    label: String,
}

/// A change of the configuration of a room.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConfigurationChange {
    /// The new values by the name of the field, which can omit `muc#roomconfig_`. Other fields do
    /// not change.
    #[serde(deserialize_with = "by_field_name")]
    values: BTreeMap<String, Vec<String>>,
    /// Confirms that a persistent room becomes temporary. That erases its archive at once, and
    /// the room itself as soon as it is empty.
    #[serde(default)]
    erase: bool,
}

/// The lasting rank of a user in a room. `outcast` is a ban, and `none` removes the
/// user from the lists.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Affiliation {
    Owner,
    Admin,
    Member,
    Outcast,
    None,
}

impl Affiliation {
    /// The affiliations for which a room has a list.
    const LISTED: [Self; 4] = [Self::Owner, Self::Admin, Self::Member, Self::Outcast];

    /// Whether the user is a member or more.
    pub(super) fn is_membership(self) -> bool {
        matches!(self, Self::Owner | Self::Admin | Self::Member)
    }
}

impl From<affiliations::Affiliation> for Affiliation {
    fn from(stored: affiliations::Affiliation) -> Self {
        match stored {
            affiliations::Affiliation::Owner => Self::Owner,
            affiliations::Affiliation::Admin => Self::Admin,
            affiliations::Affiliation::Member => Self::Member,
            affiliations::Affiliation::Outcast => Self::Outcast,
            affiliations::Affiliation::None => Self::None,
        }
    }
}

/// The rank of an occupant for one visit. `none` kicks the occupant, and a `visitor` cannot write.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Moderator,
    Participant,
    Visitor,
    None,
}

/// The affiliation of a user, or of all users of a domain.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AffiliationEntry {
    /// The address of a user, or a domain.
    #[schema(value_type = String)]
    jid: GivenAddress,
    pub(super) affiliation: Affiliation,
    /// The registered nickname, which no other user can take. Without one, a member writes
    /// under the user name, or under a neutral nickname in an anonymous room.
    #[serde(skip_serializing_if = "Option::is_none")]
    nick: Option<String>,
    /// The room stores the reason, and shows it to its occupants.
    reason: Option<String>,
}

impl AffiliationEntry {
    /// The user or the domain, or status 400.
    pub(super) fn user(&self) -> Result<BareJid, ApiError> {
        self.jid.parsed_bare().map_err(|error| {
            ApiError::bad_request(format!(
                "{:?} is not the address of a user or a domain ({error})",
                self.jid
            ))
        })
    }

    /// The item that gives this affiliation to its parsed user.
    pub(super) fn item(&self, user: &BareJid) -> Element {
        el("item", ns::MUC_ADMIN)
            .with("jid", user.as_str())
            .with("affiliation", name(self.affiliation))
            .with_some("nick", self.nick.as_deref())
            .children_of(self.reason.as_deref().map(reason_element))
    }
}

/// The effect of setting an affiliation.
#[derive(Serialize, ToSchema)]
pub(super) struct AffiliationOutcome {
    /// Whether the affiliation, the nickname or the reason has changed. A membership that a user has
    /// granted changes too, because it becomes one of the API.
    changed: bool,
}

/// The filter of a list of affiliations.
#[derive(Deserialize, IntoParams)]
pub(super) struct AffiliationFilter {
    /// Only users with this affiliation.
    #[param(inline)]
    affiliation: Option<Affiliation>,
}

/// A page of the affiliations of a room.
#[derive(Serialize, ToSchema)]
pub(super) struct AffiliationPage {
    affiliations: Vec<AffiliationEntry>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

/// The new role of an occupant.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoleChange {
    /// The nickname of the occupant.
    nick: String,
    role: Role,
    /// The room shows the reason to its occupants.
    reason: Option<String>,
}

/// The name of a role or an affiliation, which is the same in JSON and in XML.
pub(super) fn name(rank: impl Serialize) -> String {
    serde_json::json!(rank)
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// The fields that an owner can change.
async fn fields(shared: &Shared, room: &BareJid) -> Result<Vec<Field>, ApiError> {
    let answer = request(shared, IqType::Get, room, &el("query", ns::MUC_OWNER)).await?;
    let form = answer
        .child("query", ns::MUC_OWNER)
        .and_then(|query| Form::inside(&query).ok()?);
    let mut fields = form
        .ok_or_else(|| ApiError::not_found("the room has no configuration"))?
        .fields;
    fields.retain(|field| !matches!(field.kind, Some(FieldKind::Hidden | FieldKind::Fixed)));
    Ok(fields)
}

pub(super) async fn configuration(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<RoomConfiguration> {
    let describe = |field: Field| {
        let kind = field.kind.unwrap_or(FieldKind::TextSingle);
        let option = |(value, label): (String, Option<String>)| FormOption {
            label: label.unwrap_or_else(|| value.clone()),
            value,
        };
        FormField {
            label: field.label.unwrap_or_else(|| field.var.clone()),
            name: field.var,
            kind: kind.name().to_owned(),
            values: if kind == FieldKind::TextPrivate {
                vec![]
            } else {
                field.values
            },
            options: field.options.into_iter().map(option).collect(),
        }
    };
    let fields = fields(&shared, &room(&shared, &jid)?).await?;
    Ok(Json(RoomConfiguration {
        fields: fields.into_iter().map(describe).collect(),
    }))
}

pub(super) async fn configure(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    change: Json<ConfigurationChange>,
) -> ApiResult {
    let room = room(&shared, &jid)?;
    let offered = fields(&shared, &room).await?;
    let mut form = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG);
    for (name, values) in &change.values {
        let field = offered_field(&offered, name, values).map_err(ApiError::bad_request)?;
        if field.kind == Some(FieldKind::JidMulti) {
            for user in values.iter().filter_map(|user| BareJid::new(user).ok()) {
                caller.record(user);
            }
        }
        form.fields.push(Field {
            label: None,
            values: values.clone(),
            options: vec![],
            ..field.clone()
        });
    }

    let is_kept = |field: &Field| field.var == PERSISTENT && field.values == ["1"];
    let is_dropped = matches!(form.boolean(PERSISTENT), Ok(Some(false)));
    if is_dropped && offered.iter().any(is_kept) && !change.erase {
        let why = "nothing was changed, because a room that is not kept loses its archive at once, and is deleted \
                   as soon as it is empty. Confirm this with --erase, or with \"erase\": true in the API";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }

    caller.record_change(
        change
            .values
            .keys()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(" "),
    );
    let query = el("query", ns::MUC_OWNER).child(form.to_element());
    request(&shared, IqType::Set, &room, &query).await?;
    Ok(Json(Done {}))
}

pub(super) async fn affiliations(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    cursor: Query<Cursor>,
    filter: Query<AffiliationFilter>,
) -> ApiResult<AffiliationPage> {
    let room = room(&shared, &jid)?;
    let range = cursor.range(vec![]);
    // The room finds a page by the address before it. For a prefix it sends the whole list.
    let is_address = range.after.is_empty() || BareJid::new(&range.after).is_ok();
    let page = (is_address && range.prefix.is_empty()).then(|| page(&range.after, range.limit));
    let wanted = filter
        .affiliation
        .map_or(Affiliation::LISTED.to_vec(), |affiliation| {
            vec![affiliation]
        });

    let mut entries = read_lists(&shared, &room, &wanted, page).await?;
    entries.retain(|jid, _| range.contains(jid));
    let (affiliations, next) = cursor.page(entries);
    Ok(Json(AffiliationPage { affiliations, next }))
}

/// Limits each list to its first entries after a text (XEP-0059).
fn page(after: &str, limit: usize) -> Element {
    el("set", ns::RSM)
        .child(el("max", ns::RSM).text_of(limit.to_string()))
        .child(el("after", ns::RSM).text_of(after))
}

/// The entries of some lists of a room, by address. They include the members through groups.
async fn read_lists(
    shared: &Shared,
    room: &BareJid,
    wanted: &[Affiliation],
    page: Option<Element>,
) -> Result<BTreeMap<String, AffiliationEntry>, ApiError> {
    let list = async |affiliation: Affiliation| {
        let item = el("item", ns::MUC_ADMIN).with("affiliation", name(affiliation));
        let query = el("query", ns::MUC_ADMIN)
            .child(item)
            .children_of(page.clone());
        let answer = request(shared, IqType::Get, room, &query).await?;
        Ok::<_, ApiError>((affiliation, answer.child("query", ns::MUC_ADMIN)))
    };

    let mut entries = BTreeMap::new();
    for (affiliation, query) in try_join_all(wanted.iter().copied().map(list)).await? {
        for item in query.iter().flat_map(Element::children) {
            let Some(jid) = item.attr("jid") else {
                continue;
            };
            let reason = item.get_child("reason", ns::MUC_ADMIN).map(Element::text);
            let nick = item.attr("nick").map(str::to_owned);
            entries.insert(
                jid.to_owned(),
                AffiliationEntry {
                    jid: jid.into(),
                    affiliation,
                    nick,
                    reason,
                },
            );
        }
    }
    Ok(entries)
}

pub(super) async fn set_affiliation(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    entry: Json<AffiliationEntry>,
) -> ApiResult<AffiliationOutcome> {
    let room = room(&shared, &jid)?;
    let user = entry.user()?;
    caller.record(user.clone());
    caller.record_change(format!("affiliation {}", name(entry.affiliation)));

    let answer = administer(&shared, &room, entry.item(&user)).await?;
    let changed = answer.child(UNCHANGED, ns::INSPECTION).is_none();
    Ok(Json(AffiliationOutcome { changed }))
}

fn reason_element(reason: &str) -> Element {
    el("reason", ns::MUC_ADMIN).text_of(reason)
}

pub(super) async fn set_role(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    change: Json<RoleChange>,
) -> ApiResult {
    let room = room(&shared, &jid)?;
    let role = name(change.role);
    let details = inspect::<InspectRoom>(&system(&shared)?, &room).await?;
    let occupant = details
        .occupants
        .iter()
        .find(|occupant| occupant.nick == change.nick);
    let occupant = occupant
        .ok_or_else(|| ApiError::not_found("the room has no occupant with this nickname"))?;
    caller.record(occupant.jid.clone());
    caller.record_change(format!("role {role}"));
    let item = el("item", ns::MUC_ADMIN)
        .with("nick", change.nick.as_str())
        .with("role", role)
        .children_of(change.reason.as_deref().map(reason_element));
    administer(&shared, &room, item).await?;
    Ok(Json(Done {}))
}

/// Sends the change of a role or an affiliation.
pub(super) async fn administer(
    shared: &Shared,
    room: &BareJid,
    item: Element,
) -> Result<Stanza, ApiError> {
    let query = el("query", ns::MUC_ADMIN).child(item);
    request(shared, IqType::Set, room, &query).await
}
