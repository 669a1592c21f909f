//! The requests that bring a change of settings, domains or rules to all nodes.

use std::collections::HashMap;
use std::sync::Arc;

use muster_actors::System;
use muster_api::rpc::requests;
use muster_tenant_state::domains::StoredDomains;

requests! {
    state: Counters;

    /// The node reads the settings of the cluster, and answers why it does not use some of them.
    "read-settings": ReadSettings -> Vec<String> = |node| {
        let is_read = node.domains.settings.refresher.refresh(None).await;
        is_read.then(|| node.domains.settings.status().problems.clone()).ok_or_else(|| "the store has failed".into())
    };
    "setting-notes": SettingNotes -> Vec<String> = |node| {
        let status = node.domains.settings.status();
        Ok(status.warnings().chain(status.difference.clone()).collect())
    };
    /// The node reads the changes of the domains, and answers whether it could.
    "domains": ReadDomains -> bool = |node| {
        let is_read = node.domains.refresh().await.is_ok();
        node.domains.close_sessions(&node.system);
        node.state.usage.collect(&node.system, &node.domains);
        (node.state.collect_others)(&node.system, &node.domains);
        Ok(is_read)
    };
    /// The node measures the archives and files of some addresses of a domain.
    "measure-storage" READ: MeasureStorage(page: crate::usage::StoragePage) -> crate::usage::MeasuredPage =
        |node| crate::usage::measure(&node.system, page).await;
    /// The node reads the changed delivery rules, and answers with its counters of one list.
    "rules": ReadRules(owner: String) -> HashMap<String, u64> = |node| {
        let is_read = node.system.reload_groups().await;
        let list = node.system.options().rules.list(&owner).unwrap_or_default();
        is_read.then(|| list.counts().collect()).ok_or_else(|| "the store has failed".into())
    };
}

/// The counts of a node that belong to domains. They are collected when the domains change, so the
/// next holder of a name gets none of them.
pub struct Counters {
    /// The counts for invoices.
    pub usage: Arc<crate::usage::Ledger>,
    /// Collects the counts of other subjects.
    pub collect_others: Box<Collector>,
}

type Collector = dyn Fn(&System, &StoredDomains) + Send + Sync;
