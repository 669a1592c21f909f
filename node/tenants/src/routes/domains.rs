//! The hosted domains: their settings, their usage, and their suspension and removal.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use jid::BareJid;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::guards::{parse_reason, require_all_scopes};
use muster_api::paging::{Cursor, TextFilter};
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use muster_certificates::description::DomainCertificate;
use muster_config::addresses::Entries;
use muster_config::{DomainSettings, without_secrets};
use muster_features::server::upload::domain_quota;
use muster_proto::accounts::{AccountQuery, Loss, Selection};
use muster_proto::authorization::{Scope, Target};
use muster_proto::domains::DomainState;
use muster_proto::lists::ListQuery;
use muster_proto::options::Domain;
use muster_proto::room::ROOMS;
use muster_tenant_state::settings::{Edit, SettingsPatch};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use super::billing;
use crate::cluster_settings::require_readers;
use crate::domains::{DomainAdmin, DomainError, normal_name};

/// The settings that the administrators of a domain may change. The others can use resources of the
/// server or its network.
const OWN_SETTINGS: [&str; 10] = [
    "title",
    "admins",
    "registration",
    "invitations",
    "password_chars_min",
    "search",
    "room_creators",
    "contacts",
    "certificate",
    "key",
];

/// Settings of a domain, as a JSON merge patch (RFC 7396): `null` restores the default of a key.
#[derive(Deserialize, ToSchema)]
#[schema(value_type = DomainSettings)]
pub(super) struct DomainPatch(Map<String, Value>);

/// The keys that version 0.1.0 lacks, as JSON pointers.
const NEWER_KEYS: [&str; 6] = [
    "/accounts/jwt/lifetime_seconds_max",
    "/accounts/jwt/local_accounts",
    "/push/apns/template",
    "/push/fcm/template",
    "/push/trusted_gateways",
    "/push/webpush/template",
];

/// Refuses a value that would make a node of an older version close the domain.
fn check_readable(shared: &Shared, settings: &Map<String, Value>) -> Result<(), ApiError> {
    let settings = Value::Object(settings.clone());
    let is_set = |key: &&str| settings.pointer(key).is_some_and(|it| !it.is_null());
    let what = match NEWER_KEYS.into_iter().find(is_set) {
        Some(key) => key[1..].replace('/', "."),
        None if settings["room_creators"] == "admins" => "room_creators=admins".to_owned(),
        None => return Ok(()),
    };
    Ok(require_readers(&system(shared)?, &what)?)
}

/// A page of domains.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DomainPage {
    pub domains: Vec<ListedDomain>,
    /// The number of all domains that the caller may see.
    total: usize,
    /// The value of `after` for the next page.
    pub(crate) next: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ListedDomain {
    pub name: String,
    pub title: String,
    /// `active`, `suspended` or `removing`.
    pub state: String,
    /// `file`: the files of the nodes name the domain. `store`: it was added at run time.
    pub source: String,
}

/// A domain with its usage.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DomainDetails {
    pub name: String,
    pub title: String,
    /// `active`, `suspended` or `removing`.
    pub state: String,
    /// Why the domain is suspended. Omitted if there is no reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// `file` or `store`.
    pub source: String,
    /// The addresses of its rooms, its publish-subscribe service and its file service.
    pub services: Vec<String>,
    pub web_url: String,
    /// Its administrators, also those that an ad-hoc command has appointed.
    pub admins: Vec<String>,
    /// The sources of its accounts beside the local ones, such as `ldap`.
    pub providers: Vec<String>,
    pub accounts: Usage,
    /// Persistent rooms, and public rooms in use.
    pub rooms: Usage,
    /// The bytes of the files that were uploaded and have not expired.
    pub upload_bytes: Usage,
    /// The bytes that its shared groups take in the memory of each node.
    pub group_bytes: Usage,
    /// The certificate that this node presents.
    pub certificate: Option<DomainCertificate>,
    /// The settings that were given, without secrets. `accounts` and `push` need rights in
    /// the whole cluster.
    #[schema(value_type = Object)]
    pub settings: Value,
    /// The names of the stored secrets, such as `ldap.password`.
    pub secrets: Vec<String>,
    /// Why this node cannot use the settings.
    pub problem: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = DomainUsage)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Usage {
    /// Null: it is not counted.
    pub used: Option<u64>,
    /// The quota. Null: there is none.
    pub max: Option<u64>,
}

#[derive(Deserialize, IntoParams)]
pub(super) struct Confirmation {
    /// The name of the domain again. It confirms that all its data is erased.
    #[serde(default)]
    confirm: String,
}

#[derive(Deserialize, IntoParams)]
pub(super) struct Suspension {
    /// Why the domain is suspended: one line of at most 200 characters. Its users see it after a
    /// login with correct credentials.
    reason: Option<String>,
}

impl From<DomainError> for ApiError {
    fn from(error: DomainError) -> Self {
        let status = match error {
            DomainError::Invalid(_) => StatusCode::BAD_REQUEST,
            DomainError::Conflict(_) => StatusCode::CONFLICT,
            DomainError::Forbidden(_) => StatusCode::FORBIDDEN,
            DomainError::Unknown(_) => StatusCode::NOT_FOUND,
            DomainError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

/// The operations on domains, or status 503 while the node starts.
pub fn admin(shared: &Shared) -> Result<DomainAdmin<'_>, ApiError> {
    Ok(DomainAdmin {
        system: system(shared)?,
        stored: &shared.stored_domains,
    })
}

fn listed(domain: &Domain) -> ListedDomain {
    ListedDomain {
        name: domain.name.clone(),
        title: domain.title.clone(),
        state: serde_json::json!(domain.state)
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        source: if domain.is_stored { "store" } else { "file" }.to_owned(),
    }
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    cursor: Query<Cursor>,
    text: Query<TextFilter>,
) -> ApiResult<DomainPage> {
    let range = cursor.range(vec![]);
    let permitted = Vec::from_iter(caller.permitted());
    let found = permitted
        .iter()
        .filter(|domain| range.contains(&domain.name) && text.matches(&domain.name, &domain.title));
    let (page, next) = cursor.page(found.map(|domain| (domain.name.clone(), domain)).collect());
    let domains = page.into_iter().map(|domain| listed(domain)).collect();
    Ok(Json(DomainPage {
        domains,
        total: permitted.len(),
        next,
    }))
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
) -> ApiResult<DomainDetails> {
    let name = normal_name(&name).unwrap_or_else(|_| name.into_inner());
    caller.require(Target::Domain(&name))?;
    Ok(Json(details(&caller, &shared, &name).await?))
}

async fn details(caller: &Caller, shared: &Shared, name: &str) -> Result<DomainDetails, ApiError> {
    let system = system(shared)?;
    let stored = &shared.stored_domains;
    let options = &*system.options();
    let domain = options.domain(name).map(|domain| Domain::clone(&domain));
    let domain = domain.ok_or_else(|| DomainError::Unknown(name.to_owned()))?;
    let providers = system.providers();
    let accounts = providers
        .select(AccountQuery::count(name, Selection::All))
        .await?;
    let rooms = providers
        .select(ListQuery::count(ROOMS.key(&domain.conference)))
        .await?;
    let upload_bytes = match options
        .upload
        .as_ref()
        .filter(|_| domain_quota::is_counted(&domain))
    {
        Some(upload) => Some(
            providers
                .select(domain_quota::used_bytes(name, upload, muster_actors::now()))
                .await?,
        ),
        None => None,
    };
    let record = stored.record(name).unwrap_or_default();
    let mut settings = record.settings.clone();
    let sources = stored
        .settings
        .config()
        .account_sources
        .get(name)
        .map(|sources| serde_json::json!(sources));
    let sources = sources
        .or_else(|| settings.get("accounts").cloned())
        .unwrap_or_default();
    if !caller.has_scope_on(Scope::Read, Target::Cluster) {
        settings.remove("accounts");
        settings.remove("push");
    }
    let mut admins = options.runtime_settings.for_domain(name).admins.clone();
    admins.extend(domain.admins.iter().map(ToString::to_string));
    let ListedDomain {
        name,
        title,
        state,
        source,
    } = listed(&domain);
    Ok(DomainDetails {
        services: domain
            .hosts()
            .skip(1)
            .map(|(name, _)| name.to_owned())
            .collect(),
        web_url: domain.web_url.clone(),
        admins: Vec::from_iter(admins),
        providers: sources
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .cloned()
            .collect(),
        accounts: Usage {
            used: Some(accounts),
            max: domain.quota.accounts_max,
        },
        rooms: Usage {
            used: Some(rooms),
            max: domain.quota.rooms_max,
        },
        upload_bytes: Usage {
            used: upload_bytes,
            max: domain.quota.upload_bytes_max,
        },
        group_bytes: Usage {
            used: Some(options.groups.bytes(&name) as u64),
            max: Some(domain.quota.group_bytes_limit()),
        },
        certificate: DomainCertificate::of_domain(&shared.certificates, &name),
        settings: without_secrets(&settings.into(), false),
        secrets: record.secrets.keys().cloned().collect(),
        problem: stored.problem(&name),
        reason: record.reason.as_ref().map(ToString::to_string),
        name,
        title,
        state,
        source,
    })
}

/// Names a domain and the changed keys in the audit log.
fn record(caller: &Caller, name: &str, settings: &Map<String, Value>) {
    if let Ok(domain) = BareJid::new(name) {
        caller.record(domain);
    }
    caller.record_change(Vec::from_iter(settings.keys().take(32).map(String::as_str)).join(" "));
}

/// Gives the administrators in a patch their normal form. The checks of rights must see that form.
fn parse_admins(
    shared: &Shared,
    name: &str,
    settings: &mut Map<String, Value>,
) -> Result<(), ApiError> {
    let Some(admins) = settings.get_mut("admins").filter(|it| !it.is_null()) else {
        return Ok(());
    };
    let options = shared.options();
    let known = options.domain(name).map(|it| it.admins.clone());
    let known = Vec::from_iter(known.iter().flatten().map(ToString::to_string));

    let parsed = Entries::Accounts(Some(name)).parse_value(admins, &known, &options);
    *admins = parsed.map_err(|why| ApiError::bad_request(format!("admins: {why}")))?;
    Ok(())
}

pub(super) async fn add(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<DomainPatch>,
) -> Created<DomainDetails> {
    let mut settings = new.into_inner().0;
    let name = normal_name(
        settings
            .remove("name")
            .unwrap_or_default()
            .as_str()
            .unwrap_or_default(),
    )?;
    record(&caller, &name, &settings);
    parse_admins(&shared, &name, &mut settings)?;
    billing::authorize_addition(&caller, &shared, &name, &settings).await?;
    // A token of a removed domain must not reach the next tenant with that name.
    let tokens = shared.settings.status().tokens.clone();
    let stale: Vec<_> = tokens
        .iter()
        .filter(|(_, token)| token.domain.as_ref() == Some(&name))
        .map(|(token, _)| token.clone())
        .collect();
    let is_gone = shared
        .options()
        .domain(&name)
        .is_none_or(|domain| domain.state == DomainState::Removing);
    if is_gone {
        crate::domains::check_no_tokens(&name, &stale)
            .map_err(|why| ApiError::new(StatusCode::CONFLICT, why))?;
    }

    check_readable(&shared, &settings)?;
    admin(&shared)?.add(&name, settings, caller.draft()).await?;
    Ok(WithStatus(details(&caller, &shared, &name).await?))
}

pub(super) async fn change(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
    changes: Json<DomainPatch>,
) -> ApiResult<DomainDetails> {
    let name = normal_name(&name).unwrap_or_else(|_| name.into_inner());
    let mut changes = changes.into_inner().0;
    record(&caller, &name, &changes);
    caller.require(Target::Domain(&name))?;
    parse_admins(&shared, &name, &mut changes)?;
    authorize_change(&caller, &shared, &name, &changes)?;
    super::lockout::check_admins(&caller, &system(&shared)?, &name, changes.get("admins")).await?;
    if shared
        .options()
        .domain(&name)
        .is_some_and(|domain| !domain.is_stored)
    {
        let patch = SettingsPatch {
            changes: [(format!("domain.{name}"), changes.into())].into(),
            replaces_lists: true,
            ..Default::default()
        };
        if shared.options().sites.is_enabled() {
            let why = format!(
                "each site has its own settings of {name}; run `muster config set` at each site"
            );
            return Err(ApiError::new(StatusCode::CONFLICT, why));
        }
        super::settings::edit(&caller, &shared, Edit::Patch(&patch)).await?;
    } else {
        check_readable(&shared, &changes)?;
        admin(&shared)?.set(&name, changes, caller.draft()).await?;
    }
    Ok(Json(details(&caller, &shared, &name).await?))
}

/// Checks that the caller may make these changes. An administrator of the domain, and the scope
/// `domains`, may change only some settings.
pub(super) fn authorize_change(
    caller: &Caller,
    shared: &Shared,
    name: &str,
    changes: &Map<String, Value>,
) -> Result<(), ApiError> {
    caller.require(Target::Domain(name))?;
    let Err(refusal) = require_all_scopes(caller, shared) else {
        return Ok(());
    };
    if caller.has_scope_on(Scope::Domains, Target::Cluster) {
        return billing::authorize_settings(caller, changes);
    }
    caller.session().ok_or(refusal)?;
    if let Some(key) = changes
        .keys()
        .find(|key| !OWN_SETTINGS.contains(&key.as_str()))
    {
        return Err(caller.forbidden(&format!(
            "only administrators of the cluster can change {key}"
        )));
    }
    // A role takes an account out of the reach of its own administrators.
    let known = shared
        .options()
        .domain(name)
        .map(|domain| domain.admins.clone())
        .unwrap_or_default();
    let admins = changes
        .get("admins")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let mut admins = admins.filter_map(|admin| BareJid::new(admin.as_str()?).ok());
    match admins.find(|admin| admin.domain().as_str() != name && !known.contains(admin)) {
        Some(admin) => Err(caller.forbidden(&format!("{admin} is not an account of {name}"))),
        None => Ok(()),
    }
}

pub(super) async fn act(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: Path<(String, String)>,
    suspension: Query<Suspension>,
    body: Option<Json<Suspension>>,
) -> ApiResult {
    billing::authorize_state(&caller, &shared, &normal_name(&path.0)?)?;
    if body.is_some_and(|body| body.reason.is_some()) {
        return Err(ApiError::bad_request(
            "give the reason in the query, as ?reason=TEXT, and not in the body",
        ));
    }

    let state = match path.1.as_str() {
        "suspend" => DomainState::Suspended,
        "resume" => DomainState::Active,
        _ => {
            return Err(ApiError::not_found(
                "the action is either suspend or resume",
            ));
        }
    };
    let reason = parse_reason(
        suspension.into_inner().reason,
        state == DomainState::Suspended,
    )?;

    if state == DomainState::Suspended {
        let name = normal_name(&path.0)?;
        super::lockout::check(&caller, &system(&shared)?, Loss::Domain(&name)).await?;
    }

    let is_billing = require_all_scopes(&caller, &shared).is_err();
    admin(&shared)?
        .set_state(
            &normal_name(&path.0)?,
            state,
            reason,
            is_billing,
            caller.draft(),
        )
        .await?;
    Ok(Json(Done {}))
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
    confirmation: Query<Confirmation>,
) -> Result<WithStatus<Done, 202>, ApiError> {
    let name = normal_name(&name)?;
    if normal_name(&confirmation.confirm).ok().as_ref() != Some(&name) {
        let why = format!(
            "this erases all accounts, rooms and files of {name}; confirm it with ?confirm={name}"
        );
        return Err(ApiError::bad_request(why));
    }
    super::lockout::check(&caller, &system(&shared)?, Loss::Domain(&name)).await?;
    admin(&shared)?
        .set_state(&name, DomainState::Removing, None, false, caller.draft())
        .await?;
    Ok(WithStatus(Done {}))
}
