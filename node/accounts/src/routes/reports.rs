//! The abuse reports of a domain. Each site has its own.

use actix_web::web::{Data, Json, Path, Query, ReqData};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::paging::HistoryCursor;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, system};
use muster_features::account::reports::{REPORTS, Report};
use muster_proto::authorization::Target;
use muster_proto::store::Store;
use muster_proto::{accounts, names};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
pub(super) struct AbuseReportPage {
    /// The reports, newest first.
    reports: Vec<AbuseReport>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct AbuseReport {
    /// The id, for closing the report.
    id: String,
    /// The time, in milliseconds since 1970.
    at: u64,
    /// The account or the other server that has sent the report.
    reporter: String,
    /// The address that the report is about.
    reported: String,
    /// `spam`, `abuse` or `unknown`.
    reason: String,
    /// The comment of the reporter. It is empty for a token without the scope `content`.
    text: String,
}

fn require_domain(caller: &Caller, shared: &Shared, name: &str) -> Result<(), ApiError> {
    caller.require(Target::Domain(name))?;
    let unknown = || ApiError::not_found(format!("{name} is not a domain of this server"));
    shared.options().domain(name).map(drop).ok_or_else(unknown)
}

/// An address of a report. That of a removed account is marked, so that no administrator acts
/// against the next holder of the name.
async fn holder_in(
    host: &muster_actors::AccountService,
    report: &Report,
    address: &str,
) -> Result<String, ApiError> {
    let Ok(account) = jid::Jid::new(address).map(|it| it.to_bare()) else {
        return Ok(address.to_owned());
    };

    let generation = names::changed_since(host, &(&account).into(), report.at.0).await?;
    let former = generation.and_then(|it| accounts::former_address(&account, &it.to_string()));
    Ok(former.map_or_else(|| address.to_owned(), |it| it.to_string()))
}

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
    cursor: Query<HistoryCursor>,
) -> ApiResult<AbuseReportPage> {
    require_domain(&caller, &shared, &domain)?;
    let mut pages = REPORTS
        .pages(domain.as_str(), cursor.limit())
        .after(&cursor.after);
    let stored = pages
        .next(&system(&shared)?.accounts())
        .await?
        .unwrap_or_default();
    // Users address their comments to the administrators, who also get them as messages.
    let shows_text =
        !stored.is_empty() && (caller.session().is_some() || caller.reads_content(&domain));
    if shows_text {
        caller.record_change("access to content".into());
    }

    let host = system(&shared)?.accounts();
    let mut reports = vec![];
    for (id, report) in stored {
        reports.push(AbuseReport {
            id,
            at: report.at.0,
            reporter: holder_in(&host, &report, &report.reporter).await?,
            reported: holder_in(&host, &report, &report.reported).await?,
            reason: report.reason,
            text: if shows_text {
                report.text
            } else {
                String::new()
            },
        });
    }
    Ok(Json(AbuseReportPage {
        reports,
        next: pages.position(),
    }))
}

pub(super) async fn close(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    path: Path<(String, String)>,
) -> ApiResult {
    let (domain, id) = path.into_inner();
    let store = system(&shared)?.accounts();
    require_domain(&caller, &shared, &domain)?;
    let report = REPORTS.get(&domain, &id).read(&store).await?;
    let report =
        report.ok_or_else(|| ApiError::not_found("there is no such report, or it is closed"))?;
    // An administrator of the domain must not hide a report about an account with more rights.
    let reported = holder_in(&store, &report, &report.reported).await?;
    if let Ok(reported) = jid::Jid::new(&reported).map(|it| it.to_bare()) {
        if reported.domain().as_str() == domain && shared.options().has_role(&reported) {
            caller.require(Target::Address(&reported))?;
        }
        caller.record(reported);
    }
    store.write(vec![REPORTS.remove(&domain, &id)]).await?;
    Ok(Json(Done {}))
}
