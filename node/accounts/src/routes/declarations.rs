//! The declaration of an account. A request names the wanted values, and only those that differ
//! are changed. So a repeated request ends no session.

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use jid::BareJid;
use muster_api::ApiResult;
use muster_api::addresses::PathAddress;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::guards::parse_reason;
use muster_api::placement::find_site;
use muster_api::state::Shared;
use muster_proto::sasl::{Credentials, ExternalState, Source};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::accounts::{NewAccount, add, check_loss, users};
use crate::link::SourceName;
use crate::users::UserError;

/// The wanted values of an account. An existing account keeps the values that are omitted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountDeclaration {
    /// The password of a local account, in clear text. A new local account needs one.
    password: Option<String>,
    /// Whether the user can log in. A new account is enabled by default.
    enabled: Option<bool>,
    /// Why the account is disabled: one line of at most 200 characters.
    reason: Option<String>,
    /// The system that checks the user's logins. A new account is `local` by default.
    source: Option<SourceName>,
    /// The claim `sub` that the user's tokens must have.
    subject: Option<String>,
    /// The home site of a new account. Default: the site that is asked.
    site: Option<String>,
}

/// The effect of the declaration of an account.
#[derive(Serialize, ToSchema)]
pub(super) struct DeclaredAccount {
    /// Whether the request has created or changed the account.
    changed: bool,
    /// Whether the account is new.
    created: bool,
    /// The changed values of an existing account: `password`, `enabled` or `reason`.
    fields: Vec<String>,
}

impl AccountDeclaration {
    /// The text of the audit log for the creation of the account.
    fn creation(&self) -> String {
        match self.source.unwrap_or_default() {
            SourceName::Local => "create".to_owned(),
            source => format!(
                "create {}",
                json!({ "source": source, "subject": self.subject })
            ),
        }
    }

    /// Refuses the values that this request cannot give an existing account.
    fn check_source(&self, jid: &BareJid, found: &Credentials) -> Result<(), UserError> {
        let external = found.external.as_ref();
        let source = match external.map(|user| user.source) {
            None => SourceName::Local,
            Some(Source::Ldap) => SourceName::Ldap,
            Some(Source::Oidc) => SourceName::Oidc,
            Some(Source::Jwt) => SourceName::Jwt,
            Some(Source::Http) => SourceName::Http,
        };
        let subject = found.subject.as_ref().or(external.map(|user| &user.id));

        if self.source.is_some_and(|wanted| wanted != source)
            || self.subject.is_some() && self.subject.as_ref() != subject
        {
            let why = "the account has another source or subject; POST /accounts/link changes them";
            Err(UserError::Source(jid.clone(), why))
        } else if self.password.is_some() && external.is_some() {
            Err(UserError::ReadOnly(jid.clone()))
        } else {
            Ok(())
        }
    }
}

/// Whether an account stays disabled, whatever its source says.
fn is_disabled_here(found: &Credentials) -> bool {
    match &found.external {
        Some(user) if user.state != ExternalState::Active => user.stays_disabled,
        _ => found.disabled,
    }
}

/// The credentials of an account that exists already. `None`: this call has created the account.
async fn find_or_create(
    caller: &Caller,
    shared: &Shared,
    jid: &BareJid,
    wanted: &AccountDeclaration,
) -> Result<Option<Credentials>, ApiError> {
    let system = muster_api::system(shared)?;
    if let Some(found) = system.providers().uncached(jid).await? {
        return Ok(Some(found));
    }

    let new = NewAccount {
        jid: jid.clone().into(),
        password: wanted.password.clone(),
        source: wanted.source.unwrap_or_default(),
        subject: wanted.subject.clone(),
        site: None,
    };
    caller.record_change(wanted.creation());
    match add(caller, shared, new).await {
        Ok(_) => Ok(None),
        // Another request can have created the account meanwhile.
        Err(refusal) if refusal.status_code() == StatusCode::CONFLICT => {
            let found = system.providers().uncached(jid).await?;
            found.map(Some).ok_or(refusal)
        }
        Err(refusal) => Err(refusal),
    }
}

pub(super) async fn account(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    wanted: Json<AccountDeclaration>,
) -> ApiResult<DeclaredAccount> {
    let (_, users) = users(&shared)?;
    let jid = users.account(&jid)?;
    if let Some(site) = &wanted.site {
        find_site(&shared.options(), site)?;
    }
    let disables = wanted.enabled == Some(false);
    let reason = parse_reason(wanted.reason.clone(), disables)?;
    if disables {
        check_loss(&caller, &shared, &jid).await?;
    }

    // The audit log names each change before it begins, because a failed one can have its effect.
    let mut steps = Vec::new();
    let mut record = |step: &str| {
        steps.push(step.to_owned());
        caller.record_change(steps.join(", "));
    };

    let Some(found) = find_or_create(&caller, &shared, &jid, &wanted).await? else {
        record(&wanted.creation());
        if disables {
            record("disable");
            users.disable(&jid, reason).await?;
        }
        return Ok(Json(DeclaredAccount {
            changed: true,
            created: true,
            fields: vec![],
        }));
    };
    wanted.check_source(&jid, &found)?;

    let mut fields = Vec::new();
    if let Some(password) = &wanted.password
        && !users.has_password(&jid, found.clone(), password).await?
    {
        record("set password");
        users.set_password(&jid, password).await?;
        fields.push("password".to_owned());
    }

    let has_new_state = match wanted.enabled {
        Some(true) => found.disabled,
        Some(false) => !is_disabled_here(&found),
        None => false,
    };
    let has_new_reason = reason.is_some() && reason != found.reason;
    if disables && (has_new_state || has_new_reason) {
        record("disable");
        users.disable(&jid, reason).await?;
    } else if has_new_state {
        record("enable");
        users.enable(&jid).await?;
    }
    fields.extend(has_new_state.then(|| "enabled".to_owned()));
    fields.extend(has_new_reason.then(|| "reason".to_owned()));

    if fields.is_empty() {
        record("none");
    }
    Ok(Json(DeclaredAccount {
        changed: !fields.is_empty(),
        created: false,
        fields,
    }))
}
