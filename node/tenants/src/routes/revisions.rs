//! The history of all settings. An undo needs the rights, and passes the checks, of the
//! change that it makes.

use actix_web::web::{Data, Json, Query, ReqData};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::accounts::{self, AccountError};
use muster_proto::authorization::Target;
use muster_proto::revisions::{Revision, Subject};
use muster_tenant_state::domains::WITH_SECRETS;
use muster_tenant_state::settings::{
    Edit, Editor, SettingChange, SettingsError, SettingsOutcome, check_holders,
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{domains, rules, settings};
use crate::cluster_settings::{History, RevisionList};

#[derive(Deserialize, IntoParams)]
pub(super) struct HistoryOwner {
    /// Only the revisions of this domain. Default: those of the cluster, and of the domains
    /// that changed last.
    domain: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Undo {
    /// The revision to revert. Default: the last one that is not undone. Without `domain`, the
    /// default skips those of tenants and of joins.
    pub revision: Option<u64>,
}

impl HistoryOwner {
    async fn read(&self, caller: &Caller, shared: &Shared) -> Result<History, ApiError> {
        let system = system(shared)?;
        let domain = match &self.domain {
            Some(name) => Some(muster_api::guards::hosted(caller, &system, name)?),
            None => caller.require(Target::Cluster).map(|()| None)?,
        };
        Ok(History::read(
            &Editor::new(&shared.settings.config(), &*system.storage()),
            domain.as_deref(),
        )
        .await?)
    }
}

/// The answer to a change whose revision was not stored, or not confirmed.
pub(super) fn failure(error: AccountError) -> ApiError {
    match error {
        AccountError::Domain(why) => SettingsError::Conflict(why).into(),
        AccountError::Busy => {
            ApiError::unavailable("another change is in progress; please try again in a minute")
        }
        error => ApiError::unavailable(error.to_string()),
    }
}

pub(super) async fn revisions(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    owner: Query<HistoryOwner>,
) -> ApiResult<RevisionList> {
    let mut history = owner.read(&caller, &shared).await?;
    if !caller.may(Target::Cluster) {
        history.revisions.retain_mut(|revision| {
            revision
                .values
                .retain(|key, _| !WITH_SECRETS.contains(&&**key));
            !revision.values.is_empty()
        });
    }
    Ok(Json(history.list()))
}

pub(super) async fn undo(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    owner: Query<HistoryOwner>,
    undo: Json<Undo>,
) -> ApiResult<SettingsOutcome> {
    let Revision {
        number,
        at,
        subject,
        domain,
        mut values,
        ..
    } = owner.read(&caller, &shared).await?.find(undo.revision)?;
    for pair in values.values_mut() {
        pair.reverse();
    }
    let name = domain.clone().unwrap_or_default();
    let mut failed = vec![];
    let mut draft = Revision {
        undoes: Some(number),
        domain,
        values,
        ..caller.draft()
    };
    let changes = SettingChange::all(&draft);
    if subject != Subject::Keys {
        check_holders(&*system(&shared)?.storage(), &draft, at).await?;
    }
    let mut earlier =
        serde_json::Map::from_iter(changes.iter().map(|it| (it.key.clone(), it.new.clone())));
    match subject {
        Subject::Keys => return settings::edit(&caller, &shared, Edit::Undo(number)).await,
        Subject::Rules => failed = rules::revert(&shared, &caller, &mut draft).await?,
        Subject::Domain => {
            caller.authorize_name(&name)?;
            domains::authorize_change(&caller, &shared, &name, &earlier)?;
            let admins = earlier.get("admins");
            super::lockout::check_admins(&caller, &system(&shared)?, &name, admins).await?;
            domains::admin(&shared)?.revert(&name, &mut draft).await?;
        }
        Subject::Commands => {
            caller.authorize_name(&name)?;
            earlier.retain(|key, _| key == "admins");
            domains::authorize_change(&caller, &shared, &name, &earlier)?;
            muster_api::guards::require_active(
                &shared.options(),
                &name,
                actix_web::http::StatusCode::CONFLICT,
            )?;
            for SettingChange { key, new, .. } in &changes {
                let host = system(&shared)?.accounts();
                let json = (!new.is_null()).then(|| new.to_string());
                match accounts::configure(&host, &name, key, json, &mut draft).await {
                    Err(late @ AccountError::Unconfirmed) => failed.push(late.to_string()),
                    stored => stored.map_err(failure)?,
                }
            }
        }
    }
    caller.record_revision(draft.number, draft.values.keys());
    Ok(Json(SettingsOutcome {
        revision: draft.number,
        changes,
        failed,
        warnings: vec![],
    }))
}
