//! Refuses a change after which no administrator could log in to undo it.
//!
//! A token keeps working after such a change. So it can still disable a stolen account, even
//! that of the last administrator.

use actix_web::http::StatusCode;
use jid::BareJid;
use muster_actors::System;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::system;
use muster_config::Config;
use muster_proto::accounts::records::TOTP;
use muster_proto::accounts::{AccountEnvironment, Loss};
use muster_proto::sasl::Source;
use muster_tenant_state::settings::{Edit, Editor};
use serde_json::Value;

/// Checks a change for the cluster, or else for each domain that the caller's account administers.
pub async fn check(caller: &Caller, system: &System, loss: Loss<'_>) -> Result<(), ApiError> {
    let Some(session) = caller.session() else {
        return Ok(());
    };
    let options = system.options();
    if options.is_cluster_admin(&session.account) {
        return check_domain(system, None, loss).await;
    }

    let domains = options.administered_by(&session.account).into_iter();
    for name in Vec::from_iter(domains.map(|it| it.name.clone())) {
        check_domain(system, Some(&name), loss).await?;
    }
    Ok(())
}

/// Checks a new list of the administrators of a domain. Those of the cluster do not need it.
pub(super) async fn check_admins(
    caller: &Caller,
    system: &System,
    domain: &str,
    list: Option<&Value>,
) -> Result<(), ApiError> {
    let Some(list) = list.filter(|_| caller.session().and(caller.tenant()).is_some()) else {
        return Ok(());
    };

    let entries = list.as_array().into_iter().flatten();
    let admins = Vec::from_iter(entries.filter_map(|it| BareJid::new(it.as_str()?).ok()));
    let loss = Loss::Settings {
        admins: &admins,
        removed_sources: &[],
    };
    check_domain(system, Some(domain), loss).await
}

/// Checks a change of the settings of the cluster.
pub(super) async fn check_settings(
    caller: &Caller,
    shared: &Shared,
    edit: &Edit<'_>,
) -> Result<(), ApiError> {
    let session = caller.session();
    // The undo of the command line is the way back from each setting.
    if !matches!(
        (edit, session),
        (Edit::Patch(_), _) | (Edit::Undo(_), Some(_))
    ) {
        return Ok(());
    }
    let system = system(shared)?;
    let storage = system.storage();
    let old = shared.settings.config();
    let is_of_logins = |key: &str| key.starts_with("admin.") || key.contains(".accounts.");
    let editor = Editor::new(&old, &*storage);
    let Some(new) = editor.preview(edit, is_of_logins).await? else {
        return Ok(());
    };
    let new = new.config;
    let roles = &new.options.roles;

    let mut removed_sources = Vec::new();
    if let Some(session) = session {
        let kept = sources(&new);
        removed_sources.extend(sources(&old).into_iter().filter(|it| !kept.contains(it)));

        if roles.totp_required && !shared.options().roles.totp_required {
            require_enrolment(&system, &session.account).await?;
        }
    } else if roles.admins.is_empty() {
        // A token may close the dashboard, but a list of unusable names is a mistake.
        return Ok(());
    }

    let loss = Loss::Settings {
        admins: &roles.admins,
        removed_sources: &removed_sources,
    };
    check_domain(&system, None, loss).await
}

/// Refuses to require one-time codes of a caller who could not give one. Only a login by single
/// sign-on needs none.
async fn require_enrolment(system: &System, account: &BareJid) -> Result<(), ApiError> {
    let host = system.accounts();
    let external = host.exists(account).await?.and_then(|it| it.external);
    if external.is_some_and(|it| it.source == Source::Oidc)
        || TOTP.get(account).read(&host).await?.is_some()
    {
        return Ok(());
    }

    let why = "nothing was changed, because you could not log in again without an authenticator app. \
         On a node, run `muster config set admin.totp_required=true` and `muster user reset-totp` with your address";
    Err(ApiError::new(StatusCode::CONFLICT, why))
}

/// The sources of accounts, each with its domain.
fn sources(config: &Config) -> Vec<(String, Source)> {
    let mut all = Vec::new();
    for (domain, it) in &config.account_sources {
        let present = [
            it.ldap.is_some().then_some(Source::Ldap),
            it.oidc.is_some().then_some(Source::Oidc),
            it.jwt.is_some().then_some(Source::Jwt),
            it.http.is_some().then_some(Source::Http),
        ];
        all.extend(present.into_iter().flatten().map(|it| (domain.clone(), it)));
    }
    all
}

async fn check_domain(
    system: &System,
    domain: Option<&str>,
    loss: Loss<'_>,
) -> Result<(), ApiError> {
    if !loss.locks_out(&system.accounts(), domain).await? {
        return Ok(());
    }

    let cause = match loss {
        Loss::Settings {
            admins: [_, ..],
            removed_sources: [],
        } => {
            "None of the remaining names is an enabled account: check their spelling, or create the account first"
        }
        _ => "First make another account an administrator",
    };
    let why = format!(
        "nothing was changed, because {} would lose its last administrator who can log in. {cause}",
        domain.unwrap_or("the cluster")
    );
    Err(ApiError::new(StatusCode::CONFLICT, why))
}
