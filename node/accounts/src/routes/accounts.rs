//! Accounts: lists, details, creation, changes and deletion.

use std::collections::BTreeMap;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Payload, Query, ReqData};
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::{System, run_blocking};
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::asking::{Address, inspect};
use muster_api::caller::Caller;
use muster_api::error::{ApiError, malformed};
use muster_api::forwarding::{self, is_forwarded};
use muster_api::guards::parse_reason;
use muster_api::paging::{Cursor, DomainFilter, read_page};
use muster_api::placement::{find_site, named_site};
use muster_api::site_calls::{Call, own_name};
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus};
use muster_features::admin::adhoc::inspection::{ClientDetails, InspectAccount};
use muster_proto::accounts::AccountQuery::List;
use muster_proto::accounts::{Loss, Selection};
use muster_proto::archive::ARCHIVE;
use muster_proto::authorization::{Scope, Target};
use muster_proto::machine::{Order, Read};
use muster_proto::sasl::tokens::{ClientTokens, TOKENS};
use muster_proto::sasl::{Credentials, ExternalState, Source};
use muster_proto::session::offline::{OFFLINE, WAITING};
use muster_proto::store::FieldRange;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use crate::link::{LinkEntry, LinkRequest, Linker, SourceName};
use crate::logins;
use crate::password_links::{self, PasswordLink};
use crate::users::{self, ImportList, UserError, Users};

/// The number of lines of an import that one call passes to another site.
const LINES_PER_CALL: usize = 500;
/// The number of accounts whose rights an import checks before other requests get their turn.
const CHECKS_PER_TURN: usize = 1_000;
/// The maximum size of a file of accounts, in bytes.
const IMPORT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The size of a file of accounts from a domain's administrator, in bytes and in lines.
const TENANT_IMPORT_BYTES_MAX: usize = 1024 * 1024;
const TENANT_IMPORT_LINES_MAX: usize = 10_000;

/// A new account.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewAccount {
    /// The address.
    #[schema(value_type = String)]
    pub jid: GivenAddress,
    /// The password of a local account, in clear text.
    pub password: Option<String>,
    /// The system that checks the user's logins. Default: `local`.
    #[serde(default)]
    pub source: SourceName,
    /// The claim `sub` that the user's tokens must have. By default the first login sets it.
    pub subject: Option<String>,
    /// The home site. Default: the site that is asked.
    pub site: Option<String>,
}

/// The filter of a list of accounts.
#[derive(Deserialize, IntoParams)]
pub(super) struct AccountFilter {
    /// `false`: only disabled accounts.
    enabled: Option<bool>,
    /// `true`: only accounts with stored messages, with their number.
    waiting: Option<bool>,
}

/// The parts of an account's details that the caller requests.
#[derive(Deserialize, IntoParams)]
pub(super) struct AccountQuery {
    /// Whether the messages of the archive are counted, which takes long for a large
    /// one. Default: yes.
    archive: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
pub(super) struct ImportOptions {
    /// Whether existing accounts get the passwords of their lines. Default: no.
    replace: Option<bool>,
}

/// A change of an account.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountChange {
    password: Option<String>,
    enabled: Option<bool>,
    /// Why the account is disabled: one line of at most 200 characters. The user sees it after a
    /// login with correct credentials.
    reason: Option<String>,
}

/// A page of accounts.
#[derive(Serialize, ToSchema)]
pub(super) struct AccountPage {
    accounts: Vec<ListedAccount>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The sites that have not answered. Their entries are missing. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unanswered_sites: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct ListedAccount {
    jid: String,
    /// The home site. Omitted if the cluster is no site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    enabled: bool,
    /// The system that manages the account: `ldap`, `oidc`, `jwt` or `http`. Null
    /// for a local account.
    #[schema(value_type = Option<String>)]
    source: Option<Source>,
    /// Whether the user can log in, or why not.
    state: AccountState,
    /// The last known login, in seconds since 1970.
    last_login: Option<u64>,
    /// The number of stored messages; only with `waiting`.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
}

/// `pending`: the first user whom the source gives this name gets the account. `disabled`: by an
/// administrator. `domain_suspended`: the account is enabled, but its domain refuses all logins.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum AccountState {
    Active,
    Pending,
    Disabled,
    DisabledInSource,
    RemovedFromSource,
    DomainSuspended,
}

impl AccountState {
    fn of(account: &Credentials, jid: &str, system: &System) -> Self {
        let domain = jid.rsplit('@').next().unwrap_or_default();

        match &account.external {
            Some(user) if user.state == ExternalState::Disabled => Self::DisabledInSource,
            Some(user) if user.state == ExternalState::Removed => Self::RemovedFromSource,
            _ if account.disabled => Self::Disabled,
            _ if system.options().unavailability(domain).is_some() => Self::DomainSuspended,
            Some(user) if user.is_unclaimed() => Self::Pending,
            _ => Self::Active,
        }
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ImportResult {
    /// The number of accounts in the text.
    pub added: usize,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Account {
    #[schema(value_type = String)]
    jid: BareJid,
    /// The home site. Omitted if the cluster is no site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    pub enabled: bool,
    /// The system that manages the account: `ldap`, `oidc`, `jwt` or `http`. Null
    /// for a local account.
    #[schema(value_type = Option<String>)]
    pub source: Option<Source>,
    /// Whether the user can log in, or why not.
    state: AccountState,
    /// Why an administrator has disabled the account. Omitted if there is no reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The last known login, in seconds since 1970.
    last_login: Option<u64>,
    contacts: u64,
    /// The number of stored messages that wait for the account.
    waiting: u64,
    /// The number of messages in its archive. Omitted if the request has `archive=false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    archived: Option<u64>,
    /// In seconds since 1970.
    last_active: Option<u64>,
    clients: Vec<Client>,
    /// Clients that can log in with a token (XEP-0484).
    devices: Vec<Device>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Client {
    resource: String,
    /// The node that holds the connection.
    node: Option<String>,
    software: Option<String>,
    available: bool,
    show: Option<String>,
    priority: i8,
    unacknowledged: u64,
    /// In seconds since 1970. Set while the client has no connection.
    resumable_until: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Device {
    software: Option<String>,
    device: Option<String>,
    /// In seconds since 1970.
    since: u64,
}

impl From<UserError> for ApiError {
    fn from(error: UserError) -> Self {
        let status = match &error {
            UserError::Jid(..)
            | UserError::Domain(_)
            | UserError::Line(_)
            | UserError::InvitationDays(_)
            | UserError::Password(..) => StatusCode::BAD_REQUEST,
            UserError::Keys(_) | UserError::AmbiguousDomain | UserError::TooManyInvitations(..) => {
                StatusCode::BAD_REQUEST
            }
            UserError::Exists(_) | UserError::ReadOnly(_) | UserError::Disabled(_) => {
                StatusCode::CONFLICT
            }
            UserError::Source(..)
            | UserError::NotInSource(_)
            | UserError::Elsewhere(..)
            | UserError::OtherPasswords(..)
            | UserError::Held(_)
            | UserError::Quota(..)
            | UserError::ClosedGroup(_) => StatusCode::CONFLICT,
            UserError::Unknown(_) | UserError::UnknownGroup(_) => StatusCode::NOT_FOUND,
            UserError::Store(_) | UserError::SourceUnavailable(_) | UserError::Unavailable(..) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Self::new(status, error.to_string())
    }
}

/// The actors and the operations on accounts, or status 503 while the node starts.
pub fn users(shared: &Shared) -> Result<(System, Users), ApiError> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let users = Users::of_node(&system);
    Ok((system, users))
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    cursor: Query<Cursor>,
    domain: Query<DomainFilter>,
    filter: Query<AccountFilter>,
) -> ApiResult<AccountPage> {
    let (system, _) = users(&shared)?;
    let query: fn(String, FieldRange) -> Read = match (filter.enabled, filter.waiting) {
        (None, None) => |domain, names| List(domain, Selection::All, names).into(),
        (Some(false), None) => |domain, names| List(domain, Selection::Disabled, names).into(),
        (None, Some(true)) => |domain, names| WAITING.names(domain, names).query.into(),
        _ => {
            return Err(ApiError::bad_request(
                "either enabled=false or waiting=true can be given",
            ));
        }
    };
    let (found, next) = read_page(&system, query, &cursor, domain.select(caller.domains())).await?;
    let listed = async |(jid, last_login): (String, Option<u64>)| {
        let account = match BareJid::stored(&jid) {
            Ok(address) => system
                .providers()
                .uncached(&address)
                .await?
                .unwrap_or_default(),
            Err(_) => Credentials::default(),
        };
        let messages = match filter.waiting {
            Some(_) => Some(OFFLINE.count(&jid).read(&*system.storage()).await?),
            None => None,
        };
        let site = own_name(&system.options());
        let enabled = !account.disabled;
        let state = AccountState::of(&account, &jid, &system);
        let source = account.external.map(|user| user.source);
        Ok::<_, ApiError>(ListedAccount {
            jid,
            site,
            enabled,
            source,
            state,
            last_login,
            messages,
        })
    };
    let last_logins = logins::last(&system, &found).await;
    let accounts = try_join_all(found.into_iter().zip(last_logins).map(&listed))
        .await?
        .into_iter();
    // An entry can be older than the last message that was fetched or removed.
    let accounts = accounts
        .filter(|account| account.messages != Some(0))
        .collect();
    Ok(Json(AccountPage {
        accounts,
        next,
        unanswered_sites: vec![],
    }))
}

pub(super) async fn create(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    account: Json<NewAccount>,
) -> Created<Address> {
    let address = account.jid.bare()?;
    caller.authorize_new(&address)?;
    account
        .site
        .as_deref()
        .map(|name| find_site(&shared.options(), name))
        .transpose()?;

    let jid = add(&caller, &shared, account.0).await?;
    Ok(WithStatus(Address { jid }))
}

/// Creates an account at this site. The rights for its address are checked.
pub(super) async fn add(
    caller: &Caller,
    shared: &Shared,
    account: NewAccount,
) -> Result<BareJid, ApiError> {
    let address = account.jid.bare()?;
    let NewAccount {
        jid,
        password,
        source,
        subject,
        ..
    } = account;
    let (_, users) = users(shared)?;
    let jid = match (source == SourceName::Local, password) {
        (true, Some(password)) if subject.is_none() => users.add(&address, &password).await?,
        (false, None) => {
            caller.record_change(json!({ "source": source, "subject": subject }).to_string());
            let request = &LinkRequest {
                source,
                ..LinkRequest::default()
            };
            Linker {
                users: &users,
                principal: caller.principal(),
                request,
                settings: shared.stored_domains.account_sources(),
            }
            .create(&LinkEntry { jid, subject })
            .await?
        }
        _ => {
            return Err(ApiError::bad_request(
                "give either a password, or a source other than local",
            ));
        }
    };
    Ok(jid)
}

/// Reads a file of accounts. It discards the excess of a tenant's file, so that a client that still
/// sends gets the refusal.
async fn read_import(mut body: Payload, is_tenant: bool) -> Result<String, ApiError> {
    let bytes_max = if is_tenant {
        TENANT_IMPORT_BYTES_MAX
    } else {
        IMPORT_BYTES_MAX
    };
    let too_large = |max: usize, unit: &str| {
        ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the file may have {max} {unit}; divide it"),
        )
    };
    let mut kept = Vec::new();
    let mut bytes = 0;
    while bytes <= IMPORT_BYTES_MAX
        && let Some(part) = body.try_next().await.map_err(|error| malformed(&error))?
    {
        bytes += part.len();
        if bytes <= bytes_max {
            kept.extend_from_slice(&part);
        }
    }
    if bytes > bytes_max {
        return Err(too_large(bytes_max, "bytes"));
    }
    let text = muster_text::decode_owned(kept)
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let lines = text.lines().flat_map(|line| line.split('\r'));
    if is_tenant && lines.count() > TENANT_IMPORT_LINES_MAX {
        return Err(too_large(TENANT_IMPORT_LINES_MAX, "lines"));
    }
    Ok(text)
}

pub(super) async fn import(
    request: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    query: Query<ImportOptions>,
    body: Payload,
) -> ApiResult<ImportResult> {
    let replace = query.replace.unwrap_or(false);
    let is_tenant = caller.tenant().is_some();
    let text = read_import(body, is_tenant).await?;
    let (system, users) = users(&shared)?;
    let options = shared.options();
    let me = options.sites.me();
    let for_new = named_site(&options, &request)?.unwrap_or(me);

    let mut by_site = run_blocking(move || {
        let mut by_site = BTreeMap::<_, ImportList>::new();
        let read = users::for_each_account(text, |jid, secret| {
            // A tenant must not learn which other domains exist, so its rights come first.
            if !is_tenant {
                users::require_domain(&options, jid.domain().as_str())?;
            }
            let home = options.home_record(jid).map_or(for_new, |it| it.home);
            by_site.entry(home).or_default().push(jid, secret);
            Ok(())
        });
        read.map(|()| by_site)
    })
    .await?;

    // The audit log names an account when its import begins, or if it causes the refusal.
    let mut added = 0_usize;
    for (address, _) in by_site.values().flat_map(ImportList::iter) {
        let jid = BareJid::new(address).map_err(|error| malformed(&error))?;
        let right = caller.require(Target::Address(&jid));
        right.inspect_err(|_| caller.record(jid))?;
        added += 1;
        if added.is_multiple_of(CHECKS_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }

    let announce = async |jids: &[BareJid]| {
        for jid in jids {
            caller.record(jid.clone());
        }
        Ok(())
    };
    users
        .import(by_site.remove(&me).unwrap_or_default(), replace, announce)
        .await?;
    if is_forwarded(&request) && !by_site.is_empty() {
        return Err(ApiError::unavailable(
            "an account has just changed its home; please repeat the import",
        ));
    }
    for (site, accounts) in by_site {
        let mut rest = accounts.iter();
        while rest.len() > 0 {
            let mut text = String::new();
            for (jid, secret) in rest.by_ref().take(LINES_PER_CALL) {
                caller.authorize_name(jid)?;
                text.extend([jid, " ", secret, "\n"]);
            }
            let mut call = forwarding::call(&request, text, Some(caller.known()));
            if let Call::Http(_, call) = &mut call {
                // The query can name another site.
                call.uri = format!("{}?replace={replace}", request.path());
            }
            forwarding::send(&system, site, &call).await?.text()?;
        }
    }
    Ok(Json(ImportResult { added }))
}

pub(super) async fn show(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    details: Query<AccountQuery>,
) -> ApiResult<Account> {
    let (system, users) = users(&shared)?;
    let jid = users.existing(&jid).await?;
    let session = inspect::<InspectAccount>(&system, &jid).await?;
    let clients = clients(&system, session.clients);
    let site = own_name(&system.options());

    let found = system.providers().uncached(&jid).await?.unwrap_or_default();
    let state = AccountState::of(&found, jid.as_str(), &system);
    let last_login = logins::last(&system, &[jid.to_string()])
        .await
        .pop()
        .flatten();
    let archived = if details.archive.unwrap_or(true) {
        Some(ARCHIVE.count(&jid).read(&*system.storage()).await?)
    } else {
        None
    };
    let tokens = TOKENS.all(&jid).read(&*system.storage()).await?;
    let device = |(_, tokens): (_, ClientTokens)| Device {
        software: tokens.software,
        device: tokens.device,
        since: tokens.since.0 / 1_000,
    };

    Ok(Json(Account {
        jid,
        site,
        enabled: !found.disabled,
        source: found.external.map(|external| external.source),
        state,
        reason: found.reason.map(|reason| reason.to_string()),
        last_login,
        contacts: session.contacts,
        waiting: session.waiting,
        archived,
        last_active: session.last_active,
        clients,
        devices: tokens.into_iter().map(device).collect(),
    }))
}

/// The clients of an account, with the names of their nodes.
fn clients(system: &System, details: Vec<ClientDetails>) -> Vec<Client> {
    let members = system.members();
    let client = |client: ClientDetails| Client {
        resource: client.resource,
        node: members
            .iter()
            .find(|seen| seen.member.incarnation == client.node)
            .map(|seen| seen.member.node.to_string()),
        software: client.software,
        available: client.available,
        show: client.show,
        priority: client.priority,
        unacknowledged: client.unacknowledged,
        resumable_until: client.resumable_until,
    };
    details.into_iter().map(client).collect()
}

pub(super) async fn change(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    change: Json<AccountChange>,
) -> ApiResult {
    let (_, users) = users(&shared)?;
    let state = change
        .enabled
        .map(|enabled| if enabled { "enable" } else { "disable" });
    let parts = [change.password.as_ref().map(|_| "set password"), state];
    caller.record_change(Vec::from_iter(parts.into_iter().flatten()).join(", "));
    let reason = parse_reason(change.reason.clone(), change.enabled == Some(false))?;
    if change.enabled == Some(false) {
        check_loss(&caller, &shared, &jid).await?;
    }

    if let Some(password) = &change.password {
        users.set_password(&jid, password).await?;
    }
    match change.enabled {
        Some(true) => drop(users.enable(&jid).await?),
        Some(false) => drop(users.disable(&jid, reason).await?),
        None => {}
    }
    Ok(Json(Done {}))
}

/// Refuses to disable or remove the last administrator, who can only be the caller.
pub(super) async fn check_loss(
    caller: &Caller,
    shared: &Shared,
    jid: &BareJid,
) -> Result<(), ApiError> {
    let own = caller.session().map(|session| &session.account);
    match own.filter(|own| *own == jid) {
        Some(own) => {
            muster_tenants::routes::lockout::check(
                caller,
                &muster_api::system(shared)?,
                Loss::Account(own),
            )
            .await
        }
        None => Ok(()),
    }
}

pub(super) async fn revoke_access(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult {
    let account = users(&shared)?.1.revoke_access(&jid).await?;
    muster_tenants::routes::settings::revoke_tokens_of(&account, &caller, &shared).await?;
    Ok(Json(Done {}))
}

pub(super) async fn password_link(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> Created<PasswordLink> {
    Ok(WithStatus(
        password_links::create(
            &users(&shared)?.1,
            &jid,
            caller.principal(),
            caller.issuing_token(),
        )
        .await?,
    ))
}

#[derive(Serialize, ToSchema)]
pub(super) struct RemovedAccount {
    /// What has happened to each API token that the account has created.
    warnings: Vec<String>,
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<RemovedAccount> {
    check_loss(&caller, &shared, &jid).await?;
    let before = shared.settings.status().tokens.clone();
    let account = users(&shared)?.1.remove(&jid).await?;

    let may_list = caller.has_scope_on(Scope::Read, Target::Cluster);
    let created = before
        .iter()
        .filter(|(_, token)| may_list && token.author == account.as_str());
    let warnings = created.map(|(name, token)| match token.owner {
        Some(_) => format!("the API token {name} was removed with its owner"),
        None => format!("{account} has created the API token {name}, which stays"),
    });
    Ok(Json(RemovedAccount {
        warnings: warnings.collect(),
    }))
}

async fn has_sessions(system: &System, jid: &BareJid) -> bool {
    inspect::<InspectAccount>(system, jid)
        .await
        .is_ok_and(|account| !account.clients.is_empty())
}

pub(super) async fn end_sessions(shared: Data<Shared>, PathAddress(jid): PathAddress) -> ApiResult {
    let (system, users) = users(&shared)?;
    let account = match users.existing(&jid).await {
        // A guest has sessions without an account.
        Err(UserError::Unknown(guest)) if has_sessions(&system, &guest).await => guest,
        account => account?,
    };
    system.order(&account, Order::EndStreams).await?;
    Ok(Json(Done {}))
}

#[derive(Deserialize)]
pub(super) struct ResourcePath {
    resource: String,
}

pub(super) async fn end_session(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    path: Path<ResourcePath>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let ResourcePath { resource } = path.into_inner();
    system
        .order(
            &users.existing(&jid).await?,
            Order::EndResource(resource.into()),
        )
        .await?;
    Ok(Json(Done {}))
}
