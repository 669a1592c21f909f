//! The results of checks, which each subject contributes to the health page and to `muster doctor`.

use std::time::Duration;

use muster_proto::store::StoreError;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The time for which Health waits for the store. Health must also answer during an outage.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

/// The subject of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum Check {
    Cluster,
    Dns,
    Certificates,
    Ports,
    Federation,
    Turn,
    Clocks,
    Store,
    Backups,
    Uploads,
    Directory,
    Sites,
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Finding {
    pub check: Check,
    pub level: Severity,
    pub what: String,
    /// The action that resolves it; empty if none is needed.
    pub fix: String,
}

impl Check {
    /// A finding of this check.
    pub fn finding(
        self,
        level: Severity,
        what: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding {
            check: self,
            level,
            what: what.into(),
            fix: fix.into(),
        }
    }
}

/// The result of a check, the worst first. Only probes give `skipped` and `ok`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum Severity {
    Error,
    Warning,
    Skipped,
    Ok,
}

/// The findings that `read` gets from the store. If the store fails or is slow, one warning says
/// that the state of `subject` is unknown.
pub async fn stored_findings(
    check: Check,
    subject: &str,
    read: impl Future<Output = Result<Vec<Finding>, StoreError>>,
) -> Vec<Finding> {
    let cause = match tokio::time::timeout(READ_TIME_MAX, read).await {
        Ok(Ok(findings)) => return findings,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the store has not answered in time".to_owned(),
    };

    let what = format!("The state of {subject} is unknown, because {cause}.");
    vec![check.finding(Severity::Warning, what, "Check the store.")]
}
