//! Fetches the records that another site has and this site lacks. One node of each site does this.
//!
//! Two sites compare one digest for each bucket, so an exchange without differences is
//! one small request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use muster_actors::extension::slot_of_name;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::tasks::Next;
use muster_proto::site::homes::stored::{self, HomeChanges, Progress};
use muster_proto::site::homes::{HomeEntry, HomeState};
use muster_proto::site::trust::Senders;
use muster_proto::site::{SiteId, SiteTable};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::Homes;
use crate::error::HomeError;

/// The owner of this name fetches the records.
const TASK: &str = "home-exchange";
/// The pause before a failed exchange is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// The interval of exchanges without a cause.
const INTERVAL: Duration = Duration::from_secs(300);
const RECORDS_PER_PAGE: usize = 1_000;
/// The number of pages of one bucket. All buckets then have 65 million records.
const PAGES_MAX: usize = 256;
/// The time limit for the exchange with one site, which delays the next exchange with the others.
const FETCH_TIME_MAX: Duration = Duration::from_secs(600);
const BUCKETS_AT_ONCE: usize = 8;

/// Asks for the digests of all buckets.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadDigests {}

impl Request for ReadDigests {
    const NAME: &'static str = "home-digests";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = Homes;
    type Response = Vec<u64>;

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<Vec<u64>, String> {
        let registry = homes.options.sites.homes();
        if homes.is_loaded.load(Ordering::Acquire) && !registry.is_adopting() {
            Ok(registry.digests())
        } else {
            Err("The site is still preparing its home registry.".into())
        }
    }
}

/// Asks for a page of one bucket. The response has the records, and `after` for the next
/// page if there is one.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadRecords {
    bucket: u8,
    after: String,
}

impl Request for ReadRecords {
    const NAME: &'static str = "home-records";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = Homes;
    type Response = (Vec<HomeEntry>, Option<String>);

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<Self::Response, String> {
        let mut pages = stored::pages(self.bucket, RECORDS_PER_PAGE).after(&self.after);
        let entries = pages
            .next_names(&*homes.storage)
            .await
            .map_err(HomeError::from)?;
        Ok((entries.unwrap_or_default(), pages.position()))
    }
}

/// Completes the registry of a new or recovered site, and compares it with the other sites
/// from time to time.
pub(super) fn start(homes: Arc<Homes>) {
    // The sites whose records were fetched, with the generation of this site at that time.
    let mut merged = vec![];
    let mut next_round = Instant::now();

    let node = homes.clone();
    let owner = homes.clone();
    let owns = move |name: &str| {
        owner.is_loaded.load(Ordering::Acquire) && owner.holds_slot(slot_of_name(name))
    };

    node.tasks
        .on_owner(owns)
        .follow(TASK, RETRY, &node.exchange_due, async move |_| {
            if Instant::now() >= next_round {
                next_round = Instant::now() + INTERVAL;
                for site in homes.other_sites() {
                    homes.mark_outdated(site);
                }
            }

            let failure = homes.exchange_records(&mut merged).await?;
            Ok(failure.map_or(Next::Interval, |failure| Next::Retry(RETRY, failure)))
        });
}

/// The bit of a site in the set of outdated sites.
fn bit(site: SiteId) -> u64 {
    1_u64.checked_shl(site.0.into()).unwrap_or(0)
}

impl Homes {
    /// Makes this site compare its records with those of another site soon.
    pub(crate) fn compare_homes_with(&self, site: SiteId) {
        self.mark_outdated(site);
        self.exchange_due.request(None);
    }

    fn mark_outdated(&self, site: SiteId) {
        self.outdated.fetch_or(bit(site), Ordering::AcqRel);
    }

    /// Fetches the records of the reachable sites that need it. Returns the last
    /// failure of such a site.
    async fn exchange_records(
        self: &Arc<Self>,
        merged: &mut Vec<(SiteId, u64)>,
    ) -> Result<Option<String>, HomeError> {
        let table = self.table_of_sites()?;
        let mut progress = *self.progress.lock();

        if progress.is_adopting(&table) {
            self.adopt_addresses().await?;
            progress.is_adopted = true;
            self.store_progress(progress).await?;
        }

        let generation = Progress::generation(&table);
        let outdated = self.outdated.swap(0, Ordering::AcqRel);
        let mut missing = progress.sources(&table);
        missing.retain(|site| !merged.contains(&(*site, generation)));

        let is_wanted = |site: &SiteId| outdated & bit(*site) != 0 || missing.contains(site);
        let mut sites = self.other_sites();
        // A site is marked again when its link comes back.
        sites.retain(|site| is_wanted(site) && !self.options.sites.is_down(*site));

        let results = join_all(sites.iter().map(|site| self.fetch_records(*site))).await;
        let mut failure = None;
        for (site, result) in sites.into_iter().zip(results) {
            match result {
                Ok(()) if missing.contains(&site) => merged.push((site, generation)),
                Ok(()) => {}
                Err(error) => {
                    tracing::debug!(site = table.name(site), %error, "the homes of a site were not read");
                    self.mark_outdated(site);
                    failure = Some(format!(
                        "the homes of the site {} were not read: {error}",
                        table.name(site)
                    ));
                }
            }
        }

        missing.retain(|site| !merged.contains(&(*site, generation)));
        self.note_merged(&table, progress, &missing).await?;
        Ok(failure)
    }

    /// Stores the progress of a new or recovered site. `missing` lists the sites whose records it
    /// has not fetched yet. The site may serve when all of those are down.
    async fn note_merged(
        self: &Arc<Self>,
        table: &SiteTable,
        before: Progress,
        missing: &[SiteId],
    ) -> Result<(), HomeError> {
        let mut progress = before;
        let generation = Progress::generation(table);
        if missing.iter().all(|site| self.options.sites.is_down(*site)) {
            progress.served = generation;
        }
        if missing.is_empty() {
            progress.merged = Some(generation);
        }

        if progress == before {
            Ok(())
        } else {
            self.store_progress(progress).await
        }
    }

    async fn store_progress(self: &Arc<Self>, progress: Progress) -> Result<(), HomeError> {
        self.write_unfenced(vec![progress.write()]).await?;
        self.set_progress(progress);

        let changes = HomeChanges {
            progress: Some(progress),
            ..HomeChanges::default()
        };
        self.tell_nodes(changes).await
    }

    /// Compares the digests with those of another site, and fetches the buckets that differ.
    async fn fetch_records(self: &Arc<Self>, site: SiteId) -> Result<(), HomeError> {
        let registry = self.options.sites.homes();
        let theirs = self.sites.ask(site, ReadDigests {}).await?;
        let digests = (0..=u8::MAX).zip(registry.digests().into_iter().zip(theirs));
        let differing = digests.filter(|(_, (ours, theirs))| ours != theirs);
        let buckets = stream::iter(differing.map(|(bucket, _)| bucket)).map(Ok);

        let fetched = buckets
            .try_for_each_concurrent(BUCKETS_AT_ONCE, |bucket| self.fetch_bucket(site, bucket));
        timeout(FETCH_TIME_MAX, fetched)
            .await
            .map_err(|_| HomeError::busy("The site sends its records too slowly."))?
    }

    /// Reads one bucket of another site page by page, and keeps the records that are newer.
    async fn fetch_bucket(self: &Arc<Self>, site: SiteId, bucket: u8) -> Result<(), HomeError> {
        let registry = self.options.sites.homes();
        let mut next = Some(String::new());

        for _ in 0..PAGES_MAX {
            let Some(after) = next.take() else { break };
            let (mut entries, after) = self.sites.ask(site, ReadRecords { bucket, after }).await?;
            next = after;

            // This site may have forgotten a removal that the other site still keeps.
            entries.retain(|entry| match registry.get(entry.address.as_str()) {
                Some(known) => known < entry.record,
                None => entry.record.state != HomeState::Removed,
            });
            if !entries.is_empty() {
                self.keep_records(site, entries).await?;
            }
        }

        if next.is_none() {
            Ok(())
        } else {
            Err(HomeError::busy("The site sends too many records."))
        }
    }
}
