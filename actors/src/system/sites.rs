//! The interface of a node's actors for the administration of sites.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use muster_cluster::{Member, State};
use muster_proto::site::greeting::SiteProfile;
use muster_proto::site::{SiteTable, Sites};
use muster_proto::store::StoreError;
use tokio::sync::{mpsc, watch};

use super::{StartError, System};
use crate::site::links::LinkReport;
use crate::site::table::{RETRY_INTERVAL, ReportLinks, SiteTableError, TableChange, read_site_table};
use crate::site::tls::{SiteJoinRequest, SiteTls};
use crate::storage::Storage;

/// The first version of records whose nodes know sites.
const SITES_SINCE: u8 = 10;
/// The number of tokens that wait for their check. Further ones get an error.
const JOIN_REQUESTS_MAX: usize = 8;

/// Reads the table of sites before the node enters its cluster. Waits while the store is unavailable.
pub(super) async fn admit(storage: &dyn Storage, sites: &Sites) -> Result<(), StartError> {
    loop {
        match read_site_table(storage).await {
            Ok(None) => return Ok(()),
            Ok(Some(table)) => {
                let reason = table.stop_reason();
                sites.set_table(table);
                return reason.map_or(Ok(()), |reason| Err(StartError::Site(reason)));
            }
            Err(StoreError::Unavailable(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
            Err(error) => return Err(StartError::Site(error.to_string())),
        }
    }
}

impl System {
    /// The table of sites by which this node acts, and its changes.
    pub fn watch_site_table(&self) -> watch::Receiver<Option<Arc<SiteTable>>> {
        self.context.site_links.table.subscribe()
    }

    /// Changes the stored table, and waits until the nodes of this site act by it. `change` gets the stored table, and
    /// runs again if another node has changed that table meanwhile.
    ///
    /// # Errors
    /// `change` has refused, or the store has failed.
    pub async fn change_site_table(&self, change: TableChange<'_>) -> Result<SiteTable, SiteTableError> {
        self.context.change_site_table(change).await
    }

    /// Waits until this node has read the home registry. Before that, a login would go to the registrar instead of the home.
    pub async fn homes_loaded(&self) {
        self.context.homes_loaded().await;
    }

    /// Whether the home registry is up to date. A recovered site must first read the registries of the other sites.
    pub fn knows_homes(&self) -> bool {
        self.context.knows_homes()
    }

    /// Uses this certificate for new connections between sites.
    pub fn set_site_tls(&self, tls: SiteTls) {
        self.context.site_links.tls.store(Some(Arc::new(tls)));
    }

    /// Replaces the table's addresses of some sites for this node. Only the first call has an effect.
    pub fn replace_site_addresses(&self, addresses: BTreeMap<String, Vec<String>>) {
        drop(self.context.site_links.addresses.set(addresses));
    }

    /// Records why other sites cannot connect to this node. `None`: they can.
    pub fn report_site_listener(&self, error: Option<String>) {
        *self.context.site_links.listener_error.lock() = error;
    }

    /// The requests of clusters that present a token. Only the first call gets them.
    pub fn site_join_requests(&self) -> mpsc::Receiver<SiteJoinRequest> {
        let (sender, requests) = mpsc::channel(JOIN_REQUESTS_MAX);
        drop(self.context.site_links.join_requests.set(sender));
        requests
    }

    /// The facts about this node that must fit those of other sites.
    pub fn site_profile(&self) -> SiteProfile {
        self.context.site_profile()
    }

    /// The members, also those that are down, whose version does not know sites.
    pub fn nodes_without_sites(&self) -> Vec<String> {
        let table = self.context.table();
        let old = table.view().members.iter().filter(|member| member.messages < SITES_SINCE);
        old.map(|member| member.node.to_string()).collect()
    }

    /// The reports of the links of each node that answers within two seconds, with the name of the node.
    pub async fn site_link_reports(&self) -> Vec<(String, Vec<LinkReport>)> {
        let ask = async |member: &Member| {
            Some((
                member.node.to_string(),
                self.requests().ask(member.incarnation.0, &ReportLinks).await.ok()?,
            ))
        };
        let table = self.context.table();
        let members = table.view().members.iter().filter(|member| member.state != State::Down);
        join_all(members.map(&ask)).await.into_iter().flatten().collect()
    }

    /// Completes with the reason when this site is outdated or removed. The node has ended its sessions by then.
    pub async fn site_stopped(&self) -> String {
        let mut tables = self.watch_site_table();
        loop {
            let reason = tables.borrow_and_update().as_deref().and_then(SiteTable::stop_reason);
            if let Some(reason) = reason {
                self.stop_outdated_site();
                return reason;
            }
            // This node holds the sender.
            drop(tables.changed().await);
        }
    }

    /// Ends all service of a site that is outdated or removed.
    pub(super) fn stop_outdated_site(&self) {
        let sites = &self.context.options.sites;
        let Some(reason) = sites.is_enabled().then(|| sites.table()?.stop_reason()).flatten() else { return };
        if !self.context.draining.swap(true, Ordering::Relaxed) {
            tracing::error!("{reason}");
        }
        self.discard_state("this site no longer serves the domain; please connect again");
        self.cluster.stop();
    }
}
