//! The settings of the cluster, and the API tokens among them.

use actix_web::web::{Data, Json, Path, ReqData};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::guards::require_all_scopes;
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, WithStatus, system};
use muster_base::data_dir::random_secret;
use muster_config::tokens::{self, StoredToken};
use muster_proto::authorization::Scope;
use muster_tenant_state::settings::{Edit, SettingsOutcome, SettingsPatch, TOKEN};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use crate::cluster_settings::{self, SettingList};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    /// Letters, digits, - and _. The audit log shows this name.
    name: String,
    /// Some of `read`, `accounts`, `logins`, `rooms`, `messages`, `content`, `nodes`, `domains`,
    /// `support` and `requests`, or `all`.
    scopes: Vec<String>,
    /// Limits the token to this domain and its rooms. Default: all domains.
    domain: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct IssuedToken {
    /// The name of the token.
    name: String,
    /// Its scopes.
    scopes: Vec<String>,
    /// The bearer token. Only this answer shows it.
    secret: String,
    /// The running nodes that have not confirmed the change.
    failed: Vec<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct TokenList {
    /// Sorted by name.
    tokens: Vec<ListedToken>,
}

#[derive(Serialize, ToSchema)]
struct ListedToken {
    /// The name of the token.
    name: String,
    /// Its scopes.
    scopes: Vec<String>,
    /// The domain to which it is limited.
    domain: Option<String>,
    /// The time of its creation, in milliseconds since 1970.
    created: u64,
    /// The account or token that has created it.
    author: String,
    /// The administrator with whose role and account it ends. Null: it has no owner.
    owner: Option<String>,
    /// Why it is refused now. Null: it works.
    suspension: Option<String>,
}

/// Makes a change for a caller with all rights, and names its keys in the audit log.
pub async fn edit(caller: &Caller, shared: &Shared, edit: Edit<'_>) -> ApiResult<SettingsOutcome> {
    require_all_scopes(caller, shared)?;
    super::lockout::check_settings(caller, shared, &edit).await?;
    let outcome = cluster_settings::change(
        &system(shared)?,
        &shared.settings.config(),
        caller.name(),
        &edit,
    )
    .await?;
    match edit {
        Edit::Patch(SettingsPatch { dry_run: true, .. }) => {
            caller.record_change("dry run".to_owned())
        }
        _ => caller.record_revision(
            outcome.revision,
            outcome.changes.iter().map(|change| &change.key),
        ),
    }
    Ok(Json(outcome))
}

/// The key of a token or a webhook.
pub fn key(prefix: &str, name: &str) -> Result<String, ApiError> {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let key = (is_plain && (1..=64).contains(&name.len())).then(|| format!("{prefix}{name}"));
    key.ok_or_else(|| ApiError::bad_request("a name has 1 to 64 letters, digits, - and _"))
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<SettingList> {
    let notes = cluster_settings::notes(&system(&shared)?).await;
    Ok(Json(cluster_settings::list(
        &shared.settings.config(),
        &shared.settings.status().document,
        notes,
    )))
}

pub(super) async fn change(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    patch: Json<SettingsPatch>,
) -> ApiResult<SettingsOutcome> {
    edit(&caller, &shared, Edit::Patch(&patch)).await
}

pub(super) async fn tokens(shared: Data<Shared>) -> ApiResult<TokenList> {
    let system = system(&shared)?;
    let mut tokens = vec![];
    for (name, token) in shared.settings.status().tokens.clone() {
        let suspension = shared.token_owners.suspension(&system, &token).await;
        tokens.push(ListedToken {
            suspension: suspension.unwrap_or_else(|error| Some(error.to_string())),
            name,
            scopes: token.scopes,
            domain: token.domain,
            created: token.created,
            author: token.author,
            owner: token.owner.map(|it| it.to_string()),
        });
    }
    Ok(Json(TokenList { tokens }))
}

pub(super) async fn create_token(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewToken>,
) -> Created<IssuedToken> {
    let NewToken {
        name,
        scopes,
        domain,
    } = new.into_inner();
    let secret = random_secret();
    let granted = tokens::scopes(&scopes.join(",")).map_err(ApiError::bad_request)?;
    if let Some(unknown) = domain
        .as_ref()
        .filter(|name| shared.options().domain(name).is_none())
    {
        return Err(ApiError::bad_request(format!(
            "there is no domain {unknown:?}: see `muster domain list`"
        )));
    }
    if domain.is_some()
        && granted
            .iter()
            .all(|scope| matches!(scope, Scope::Nodes | Scope::Domains))
    {
        return Err(ApiError::bad_request(
            "the scopes nodes and domains apply only to the whole cluster, so a token of one domain could not use them",
        ));
    }
    // Such a token can fetch the keys of the cluster, which a password alone must not give.
    if caller.session().is_some()
        && domain.is_none()
        && Scope::ALL.iter().all(|scope| granted.contains(scope))
    {
        return Err(caller
            .forbidden("a token with all scopes needs the command line, or another such token"));
    }
    let created = muster_actors::now().0;
    let author = caller.name().to_owned();
    let token = StoredToken {
        scopes: scopes.clone(),
        domain,
        digest: StoredToken::digest(&secret),
        created,
        author,
        owner: caller.session().map(|session| session.account.clone()),
    };
    let failed = edit(
        &caller,
        &shared,
        Edit::Create(key(TOKEN, &name)?, json!(token)),
    )
    .await?
    .0
    .failed;
    Ok(WithStatus(IssuedToken {
        name,
        scopes,
        secret,
        failed,
    }))
}

pub(super) async fn revoke_token(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
) -> ApiResult<SettingsOutcome> {
    let mut outcome = edit(&caller, &shared, Edit::Delete(format!("{TOKEN}{name}"))).await?;
    // These tokens stay, because a program can replace its own token.
    let status = shared.settings.status();
    let author = format!("token {name}");
    let created = status.tokens.iter().filter(|(_, it)| it.author == author);
    outcome
        .warnings
        .extend(created.map(|(it, _)| format!("{name} has created the token {it}, which stays")));
    Ok(outcome)
}

/// Removes the tokens of an account whose access is revoked, because a thief can have made them.
pub async fn revoke_tokens_of(
    owner: &jid::BareJid,
    caller: &Caller,
    shared: &Shared,
) -> Result<(), ApiError> {
    let system = system(shared)?;
    let status = shared.settings.status();
    let owned = status
        .tokens
        .iter()
        .filter(|(_, it)| it.owner.as_ref() == Some(owner));
    for (name, _) in owned {
        let edit = Edit::Delete(format!("{TOKEN}{name}"));
        cluster_settings::change(&system, &shared.settings.config(), caller.name(), &edit).await?;
    }
    Ok(())
}
