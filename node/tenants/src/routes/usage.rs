//! The usage of each domain in a month, for invoices.

use actix_web::body::BoxBody;
use actix_web::http::header::CONTENT_DISPOSITION;
use actix_web::web::{Data, Query, ReqData};
use actix_web::{HttpRequest, HttpResponse, Responder};
use muster_actors::AccountService;
use muster_api::caller::Caller;
use muster_api::error::{ApiError, malformed};
use muster_api::forwarding::is_forwarded;
use muster_api::state::Shared;
use muster_api::{openapi, system};
use muster_proto::authorization::Target;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::usage::{self, Month, Selection, Tenant, UsageRow};

/// The default and the maximum number of rows in a page.
const ROWS: usize = 50;
const ROWS_MAX: usize = 1_000;

#[derive(Deserialize, IntoParams)]
pub(super) struct UsageQuery {
    /// The month in UTC, such as `2027-01`. Default: the present month.
    month: Option<String>,
    /// Only this domain. It can have been removed.
    domain: Option<String>,
    /// `json`, which is the default, or `csv`. CSV has all rows and no pages.
    format: Option<String>,
    /// Only later rows: `next` of the previous page.
    #[serde(default)]
    after: String,
    /// The maximum number of rows: 50 by default, at most 1000.
    limit: Option<usize>,
}

/// A page of the usage of a month. Each node adds its counts once a minute.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UsagePage {
    /// The month in UTC.
    month: String,
    /// One row for each domain that has a record in this month.
    pub domains: Vec<UsageRow>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// All months that have records, oldest first.
    months: Vec<String>,
    /// The other sites. Each has its own rows, which the parameter `site` selects. Omitted
    /// if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    other_sites: Vec<String>,
}

/// The usage in the requested format.
pub(super) enum UsageResponse {
    Json(UsagePage),
    Csv { month: Month, text: String },
}

impl Responder for UsageResponse {
    type Body = BoxBody;

    fn respond_to(self, _: &HttpRequest) -> HttpResponse {
        match self {
            Self::Json(page) => HttpResponse::Ok().json(page),
            Self::Csv { month, text } => HttpResponse::Ok()
                .content_type("text/csv; charset=utf-8")
                .insert_header((
                    CONTENT_DISPOSITION,
                    format!("attachment; filename=\"usage-{month}.csv\""),
                ))
                .body(text),
        }
    }
}

impl openapi::Response for UsageResponse {
    fn describe(description: &mut openapi::Description<'_>) {
        description.json_or_csv::<UsagePage>();
    }
}

/// The administrators of a domain see only its present holder, because an earlier one
/// was another customer.
fn select(caller: &Caller, shared: &Shared, domain: Option<String>) -> Result<Selection, ApiError> {
    if caller.may(Target::Cluster) {
        return Ok(domain.map_or(Selection::All, Selection::Domain));
    }

    let names = match domain {
        Some(name) => caller
            .require(Target::Domain(&name))
            .map(|()| vec![name.clone()])?,
        None => caller.domains(),
    };
    let options = shared.options();
    let tenants = names
        .iter()
        .filter_map(|name| Tenant::of(name, &options, &shared.stored_domains));
    Ok(Selection::Tenants(tenants.collect()))
}

async fn all_rows(
    host: &AccountService,
    month: Month,
    selection: &Selection,
) -> Result<Vec<UsageRow>, ApiError> {
    let mut rows = Vec::new();
    let mut position = Some(String::new());
    while let Some(after) = position {
        let page = usage::read(host, month, selection, &after, ROWS_MAX).await?;
        rows.extend(page.rows);
        position = page.next;
    }
    Ok(rows)
}

pub(super) async fn list(
    request: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    query: Query<UsageQuery>,
) -> Result<UsageResponse, ApiError> {
    let host = system(&shared)?.accounts();
    let month = match &query.month {
        Some(text) => text.parse::<Month>().map_err(|error| malformed(&error))?,
        None => Month::now(),
    };
    let selection = select(
        &caller,
        &shared,
        query.domain.as_deref().map(str::to_lowercase),
    )?;

    match query.format.as_deref() {
        None | Some("json") => {}
        Some("csv") if is_forwarded(&request) => {
            let why = "only JSON passes between sites: ask a node of that site, or run `muster usage csv --site NAME`";
            return Err(ApiError::bad_request(why));
        }
        Some("csv") => {
            let text = usage::csv(&all_rows(&host, month, &selection).await?);
            return Ok(UsageResponse::Csv { month, text });
        }
        Some(_) => return Err(ApiError::bad_request("the format must be json or csv")),
    }

    let limit = query.limit.unwrap_or(ROWS).clamp(1, ROWS_MAX);
    let page = usage::read(&host, month, &selection, &query.after, limit).await?;
    let months = usage::months(&host).await?;
    let sites = shared.options().sites.table();
    let other_sites = sites
        .iter()
        .flat_map(|table| table.peers())
        .map(|(_, site)| site.name.clone())
        .collect();
    let month = month.to_string();
    Ok(UsageResponse::Json(UsagePage {
        month,
        domains: page.rows,
        next: page.next,
        months,
        other_sites,
    }))
}
