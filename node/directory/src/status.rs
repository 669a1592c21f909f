//! The synchronisation with directories as administrators see it: its state at the responsible
//! nodes, and its warnings.

use std::collections::BTreeMap;

use muster_actors::System;
use muster_api::rpc::query_all;
use muster_base::findings::{Check, Finding, Severity};
use muster_sync::Report;
use muster_tenant_state::domains::StoredDomains;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::runner::Progress;

/// The domains that the health page names.
const WARNINGS_MAX: usize = 20;

/// The synchronisation of a domain with its directory.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DirectoryStatus {
    pub domain: String,
    /// The node that synchronises the domain; null while none does.
    pub node: Option<String>,
    /// The number of the last request for a pass that this node has accepted.
    pub requests: u64,
    /// The number of the last request that it has completed.
    pub handled_request: u64,
    pub report: Report,
}

/// The state of one domain. For an empty name, that of all domains that have a directory, without
/// their skipped entries.
pub async fn status(
    system: &System,
    domains: &StoredDomains,
    domain: &str,
) -> Vec<DirectoryStatus> {
    let mut names = crate::runner::configured(system, domains);
    names.retain(|name, _| domain.is_empty() || name == domain);
    if names.is_empty() {
        return vec![];
    }
    let mut known = BTreeMap::new();
    for (node, answer) in query_all(system, &crate::requests::Directories(domain.into())).await {
        known.extend(
            answer
                .into_iter()
                .flatten()
                .map(|(domain, progress)| (domain, (node.clone(), progress))),
        );
    }
    let status = |domain: String| {
        let (node, progress) = known.remove(&domain).unzip();
        let Progress {
            report,
            requests,
            handled_requests,
        } = progress.unwrap_or_default();
        DirectoryStatus {
            domain,
            node,
            requests,
            handled_request: handled_requests,
            report,
        }
    };
    names.into_keys().map(status).collect()
}

/// Requests a pass. Returns the responsible node and the number of the request; `None`: no node
/// synchronises the domain now.
pub async fn request_pass(system: &System, domain: &str, is_full: bool) -> Option<(String, u64)> {
    let answers = query_all(
        system,
        &crate::requests::Synchronise(domain.into(), is_full),
    )
    .await;
    answers
        .into_iter()
        .find_map(|(node, request)| Some((node, request??)))
}

/// The warnings for the health page.
pub async fn warnings(system: &System, domains: &StoredDomains) -> Vec<Finding> {
    let mut all = vec![];
    for DirectoryStatus {
        domain,
        node,
        report,
        ..
    } in status(system, domains, "").await
    {
        if let Some(hold) = report.hold {
            let what = format!("A mass removal in {domain} waits for an administrator: {hold}.");
            let fix = "Repair the directory or its settings. If the removal is intended, confirm it on the page Directory, \
                       or with: muster directory confirm.";
            all.push(Check::Directory.finding(Severity::Error, what, fix));
        }
        if let Some(error) = report.error {
            let what =
                format!("The synchronisation of {domain} with its directory fails: {error}.");
            let fix = "Users who leave the directory keep their sessions until it works again. It is repeated automatically.";
            all.push(Check::Directory.finding(Severity::Error, what, fix));
        }
        if node.is_none() {
            let what = format!("No node synchronises {domain} with its directory.");
            let fix = "Another node takes over within seconds. If this persists, give all nodes the same version and settings.";
            all.push(Check::Directory.finding(Severity::Warning, what, fix));
        }
    }
    all.truncate(WARNINGS_MAX);
    all
}
