//! The stored table of sites. A node changes it by compare-and-set, and then makes all nodes
//! of its site read it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use muster_actors::StartError;
use muster_actors::requests::Request;
use muster_actors::storage::Storage;
use muster_proto::site::Sites;
use muster_proto::site::table::{RECOVERY_KEY, SITES};
use muster_proto::site::{Site, SiteId, SiteTable};
use muster_proto::store::{CLUSTER, StoreError};
use serde::{Deserialize, Serialize};

use super::{LinkReport, Links};

/// The time limit for other nodes to answer.
const NODES_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause after a failed read at the start of a node.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A node of this site reads the table, and responds when it acts by it.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReloadSiteTable;

impl Request for ReloadSiteTable {
    const NAME: &'static str = "reload-sites";
    const TIME_MAX: Duration = NODES_TIME_MAX;
    type State = Links;
    type Response = ();

    async fn answer(self, links: Arc<Links>, _: SiteId) -> Result<(), String> {
        links.load_site_table().await;
        Ok(())
    }
}

/// Asks a node of this site for the reports of its links.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReportLinks;

impl Request for ReportLinks {
    const NAME: &'static str = "site-links";
    const TIME_MAX: Duration = NODES_TIME_MAX;
    type State = Links;
    type Response = Vec<LinkReport>;

    async fn answer(self, links: Arc<Links>, _: SiteId) -> Result<Vec<LinkReport>, String> {
        Ok(links.link_reports())
    }
}

/// Why a change of the table of sites has failed.
#[derive(Debug, thiserror::Error)]
pub enum SiteTableError {
    /// The change is not allowed. The text is for the operator.
    #[error("{0}")]
    Refused(String),
    /// The store has failed. The change may have taken effect.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Computes the next table from the stored one. It runs again if another node has changed
/// the table meanwhile.
pub type TableChange<'a> = &'a mut dyn FnMut(Option<SiteTable>) -> Result<SiteTable, String>;

/// Reads the table. `None`: the cluster is no site.
///
/// # Errors
/// The store has failed, or the table is damaged.
pub async fn read_site_table(storage: &dyn Storage) -> Result<Option<SiteTable>, StoreError> {
    SITES.get(CLUSTER).read(storage).await
}

/// The value of [`Site::proof`] for a recovery from this store. A store without a key gives 0.
///
/// # Errors
/// The store has failed.
pub async fn recovery_proof(storage: &dyn Storage, generation: u64) -> Result<u64, StoreError> {
    let key = SITES.raw().get(RECOVERY_KEY).read(storage).await?;
    Ok(key.map_or(0, |key| Site::proof_of(generation, &key)))
}

impl Links {
    /// Reads the table at the start of the node, and waits as long as the store is unavailable.
    pub(crate) async fn load_site_table(self: &Arc<Self>) {
        while !self.refresh_site_table().await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Acts by the stored table. Returns whether the store has answered.
    pub(crate) async fn refresh_site_table(self: &Arc<Self>) -> bool {
        // An earlier read must not be applied after a later one.
        let _guard = self.table_reads.lock().await;
        match read_site_table(&*self.storage).await {
            Ok(Some(table)) => self.apply_site_table(table),
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "the table of sites could not be read");
                return false;
            }
        }
        true
    }

    /// Makes this node act by the table, if it differs from the present one.
    fn apply_site_table(self: &Arc<Self>, table: SiteTable) {
        if self.table.borrow().as_deref() == Some(&table) {
            return;
        }

        tracing::info!(
            site = table.name(table.me),
            version = table.version,
            "this node has read the list of sites"
        );

        self.options.sites.set_table(table.clone());
        self.add_site_links(&table);
        self.table.send_replace(Some(Arc::new(table)));

        let links = self.clone();
        self.executors[0].run(move || {
            if let Some(events) = links.events.upgrade() {
                events.on_site_table();
            }
        });
    }

    /// Changes the stored table, and waits until the nodes of this site act by it. A node
    /// that misses the change reads it after the next change of the view, or within the
    /// interval of the settings.
    ///
    /// # Errors
    /// See [`SiteTableError`].
    pub async fn change_site_table(
        self: &Arc<Self>,
        change: TableChange<'_>,
    ) -> Result<SiteTable, SiteTableError> {
        let change = |old: Option<&SiteTable>| {
            change(old.cloned())
                .map(Some)
                .map_err(SiteTableError::Refused)
        };
        let next = SITES.update(&*self.storage, CLUSTER, change).await?;

        let (confirmed, is_read) = join(
            self.requests.confirm(&ReloadSiteTable),
            self.refresh_site_table(),
        )
        .await;
        if !is_read {
            self.settings_outdated.request(None);
        }
        if !is_read || confirmed.is_err() {
            tracing::warn!("a node has not confirmed the new table of sites in time");
        }
        Ok(next.expect("each change stores a table"))
    }

    /// Stores the newer facts in the table of an authenticated site. For a branch, see
    /// [`SiteTable::credible`].
    ///
    /// # Errors
    /// See [`SiteTableError`].
    pub(crate) async fn merge_site_table(
        self: &Arc<Self>,
        from: SiteId,
        theirs: &SiteTable,
    ) -> Result<(), SiteTableError> {
        let Some(ours) = self.options.sites.table() else {
            return Ok(());
        };

        let is_primary = ours.me == SiteId::PRIMARY;
        let newer = theirs.get(ours.me).filter(|it| {
            is_primary && ours.own().is_some_and(|own| own.generation < it.generation)
        });
        let is_proven = match newer {
            Some(site) => recovery_proof(&*self.storage, site.generation).await? == site.proof,
            None => false,
        };
        let theirs = &match from {
            SiteId::PRIMARY => theirs.clone(),
            _ => {
                let is_replaying = is_primary
                    && self
                        .events
                        .upgrade()
                        .is_some_and(|events| events.is_replaying());
                ours.credible(theirs, from, is_replaying, is_proven)
            }
        };

        let merged = |mut table: SiteTable| {
            table.merge(theirs);
            table
        };
        let next = merged(SiteTable::clone(&ours));
        let stays = muster_actors::sabotage::is_on(muster_actors::sabotage::SITE_ANY_GENERATION)
            && next.stop_reason().is_some();
        if next == *ours || stays {
            return Ok(());
        }

        let stored = self
            .change_site_table(&mut |table| Ok(table.map_or_else(|| next.clone(), merged)))
            .await;
        if stored.is_err() && next.stop_reason().is_some() {
            // An outdated site stops even if its store cannot keep the reason.
            self.apply_site_table(next);
        }
        stored.map(drop)
    }
}

/// Reads the table of sites before the node enters its cluster. Waits while the
/// store is unavailable.
pub(crate) async fn admit(storage: &dyn Storage, sites: &Sites) -> Result<(), StartError> {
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
