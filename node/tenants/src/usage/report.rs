//! Reads the usage of a month, and writes it as CSV.

use futures_util::future::try_join_all;
use muster_actors::AccountService;
use muster_api::site_calls;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::store::{CLUSTER, FieldRange, StoreError};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Month, Record, Tenant, USAGE_ACTIVE, USAGE_MESSAGES, USAGE_MONTHS, USAGE_SUMMARY,
    USAGE_TENANTS, owner_of_month,
};

/// The number of records that are read at once.
const AT_ONCE: usize = 32;
const CSV_HEADER: &str =
    "month,site,domain,added,active_accounts,messages,archive_bytes,file_bytes,sampled_at";

/// The usage of one domain in one month.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UsageRow {
    /// The month in UTC, such as `2027-01`.
    month: String,
    /// The site that has counted. Null if the cluster is no site.
    site: Option<String>,
    /// The name of the domain. It can have been removed.
    domain: String,
    /// When the domain was added, in milliseconds since 1970. It tells two holders of one name
    /// apart. Null for a domain of the configuration file.
    added: Option<u64>,
    /// The accounts that had a session at any time of the month, without guests.
    active_accounts: u64,
    /// The messages with content that its clients have sent, and those sent in its
    /// name through the API.
    messages: u64,
    /// The largest sample of the archives of its accounts and rooms, in bytes. Null if the
    /// month has no sample.
    archive_bytes: Option<u64>,
    /// The largest sample of its uploads that have not expired, in bytes. Null if the
    /// month has no sample.
    file_bytes: Option<u64>,
    /// The time of the last sample, in milliseconds since 1970.
    sampled_at: Option<u64>,
}

/// A page of the usage of a month.
pub struct UsageRows {
    /// The rows, in the order of the store.
    pub rows: Vec<UsageRow>,
    /// The position after which the next page begins. `None`: this is the last page.
    pub next: Option<String>,
}

/// The tenants of a report.
pub enum Selection {
    /// All tenants, also the removed ones.
    All,
    /// All tenants that have had this name.
    Domain(String),
    /// Only these tenants.
    Tenants(Vec<Tenant>),
}

/// The months that have records, oldest first.
///
/// # Errors
/// The store has failed.
pub async fn months(host: &AccountService) -> Result<Vec<String>, StoreError> {
    USAGE_MONTHS.all_names(CLUSTER).read(host).await
}

/// Reads at most `limit` rows after a position. An empty position is the start.
///
/// # Errors
/// The store has failed.
pub async fn read(
    host: &AccountService,
    month: Month,
    selection: &Selection,
    after: &str,
    limit: usize,
) -> Result<UsageRows, StoreError> {
    let owner = owner_of_month(month);
    let range = |prefix: String| FieldRange {
        prefix,
        after: after.to_owned(),
        limit: limit + 1,
    };
    let mut ids = match selection {
        Selection::All => {
            USAGE_TENANTS
                .names(&owner, range(String::new()))
                .read(host)
                .await?
        }
        Selection::Domain(name) => {
            USAGE_TENANTS
                .names(&owner, range(format!("{name}/")))
                .read(host)
                .await?
        }
        Selection::Tenants(tenants) => {
            let later = tenants
                .iter()
                .map(Tenant::id)
                .filter(|id| id.as_str() > after);
            let listed = USAGE_TENANTS.get_many(&owner, later).read(host).await?;
            listed.into_iter().map(|(id, ())| id).collect()
        }
    };
    let has_more = ids.len() > limit;
    ids.truncate(limit);

    let mut rows = Vec::new();
    for some in ids.chunks(AT_ONCE) {
        let tenants = some.iter().filter_map(|id| Tenant::from_id(id));
        rows.extend(
            try_join_all(tenants.map(|tenant| read_row(Record { month, tenant }, host))).await?,
        );
    }
    Ok(UsageRows {
        rows,
        next: ids.pop().filter(|_| has_more),
    })
}

async fn read_row(record: Record, host: &AccountService) -> Result<UsageRow, StoreError> {
    let owner = record.owner();
    let messages = USAGE_MESSAGES.all(&owner).read(host).await?;
    // The closing of a month sets the number before it empties the set. So the set is read first.
    let accounts_in_set = USAGE_ACTIVE.count(&owner).read(host).await?;
    let summary = USAGE_SUMMARY
        .get(&owner)
        .read(host)
        .await?
        .unwrap_or_default();

    let has_sample = summary.sampled_at.is_some();
    Ok(UsageRow {
        month: record.month.to_string(),
        site: site_calls::own_name(host.options()),
        added: Some(record.tenant.added).filter(|added| *added > 0),
        domain: record.tenant.domain,
        active_accounts: summary.active_accounts.unwrap_or(accounts_in_set),
        messages: messages.iter().map(|(_, count)| count).sum(),
        archive_bytes: has_sample.then_some(summary.peak.archives),
        file_bytes: has_sample.then_some(summary.peak.files),
        sampled_at: summary.sampled_at.map(|at| at.0),
    })
}

/// The rows as CSV with a header. Times have the form of RFC 3339, and a missing value is empty.
/// No name of a domain or a site has a character that needs quotes.
pub fn csv(rows: &[UsageRow]) -> String {
    let number = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let time = |millis: Option<u64>| {
        millis
            .map(Timestamp)
            .map(datetime::stamp)
            .unwrap_or_default()
    };
    let line = |row: &UsageRow| {
        let cells = [
            row.month.clone(),
            row.site.clone().unwrap_or_default(),
            row.domain.clone(),
            time(row.added),
            row.active_accounts.to_string(),
            row.messages.to_string(),
            number(row.archive_bytes),
            number(row.file_bytes),
            time(row.sampled_at),
        ];
        cells.join(",") + "\n"
    };
    format!(
        "{CSV_HEADER}\n{}",
        rows.iter().map(line).collect::<String>()
    )
}
