//! Passes the version that another site reports to the node's
//! [`Versions`](muster_proto::versions::Versions), and to the store.

use futures_util::future::join;
use muster_actors::storage::Batch;
use muster_proto::store::CLUSTER;
use muster_proto::versions::SITE_VERSIONS;
use tokio::time::sleep;

use super::table::RETRY_INTERVAL;
use super::{Links, SiteLink};

impl SiteLink {
    /// Follows the reports of the site. Until the first one, the stored version applies.
    pub(super) async fn follow_version(&self, links: &Links) {
        let field = self.site.0.to_string();
        let versions = &links.options.versions;
        let set = |version| versions.set_site(self.site, &self.name, version);

        // The store must not delay a report.
        let applying = self.each_report(async |version| set(version));
        let storing = async {
            let stored = loop {
                match SITE_VERSIONS
                    .get(CLUSTER, &field)
                    .read(&*links.storage)
                    .await
                {
                    Ok(stored) => break stored,
                    Err(_) => sleep(RETRY_INTERVAL).await,
                }
            };
            if let Some(version) = stored.filter(|_| self.oldest_version.borrow().is_none()) {
                set(version);
            }

            self.each_report(async |version| {
                let batch = || Batch::unfenced(vec![SITE_VERSIONS.set(CLUSTER, &field, &version)]);
                while links.storage.write(batch()).await.is_err() {
                    sleep(RETRY_INTERVAL).await;
                }
            })
            .await;
        };

        join(applying, storing).await;
    }

    /// Runs `work` for the present report, and then for the newest one after each change.
    async fn each_report(&self, work: impl AsyncFn(u8)) {
        let mut reports = self.oldest_version.subscribe();
        reports.mark_changed();

        while reports.changed().await.is_ok() {
            let report = *reports.borrow_and_update();
            if let Some(version) = report {
                work(version).await;
            }
        }
    }
}
