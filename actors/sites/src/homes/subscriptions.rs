//! After a recovery, the recovered site and each of its peers send a comparison for every
//! subscription between them.
//!
//! [`muster_proto::session::subscription_repair`] has the decisions. The nodes share the buckets of
//! the home registry, and the store records each finished bucket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jid::BareJid;
use muster_actors::extension::DeliveryContext;
use muster_actors::tasks::{Next, report_progress};
use muster_proto::accounts::references::is_local;
use muster_proto::session::roster::{REQUESTS, ROSTER};
use muster_proto::session::subscription::State;
use muster_proto::session::subscription_repair::comparison;
use muster_proto::site::SiteId;
use muster_proto::site::homes::stored::{self, Progress};
use muster_proto::site::repair::SITE_COMPARED;
use muster_proto::store::CLUSTER;

use super::Homes;
use crate::error::HomeError;

/// The interval at which a node looks for new generations in its table.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after each comparison, which loads an account at the other site.
const PAUSE: Duration = Duration::from_millis(5);
const RECORDS_PER_PAGE: usize = 1_000;

/// Compares the subscriptions with each reachable site, once for each pair of generations.
pub(super) fn start(homes: Arc<Homes>) {
    let mut done = BTreeMap::<SiteId, [u64; 2]>::new();
    homes
        .tasks
        .clone()
        .every("site-subscriptions", INTERVAL, async move || {
            let Some(table) = homes.options.sites.table() else {
                return Ok(Next::Interval);
            };
            if !homes.is_loaded.load(Ordering::Acquire) || !homes.knows_homes() {
                return Ok(Next::Interval);
            }

            for (site, peer) in table.peers() {
                let generations = [Progress::generation(&table), peer.generation];
                if generations != done.get(&site).copied().unwrap_or_default()
                    && !homes.options.sites.is_down(site)
                    && homes.compare_buckets(site, generations).await?
                {
                    done.insert(site, generations);
                }
            }
            Ok(Next::Interval)
        });
}

impl Homes {
    /// Does this node's part of the comparison with a site. Returns whether all parts are done.
    async fn compare_buckets(
        &self,
        site: SiteId,
        generations: [u64; 2],
    ) -> Result<bool, HomeError> {
        let compared = BTreeMap::from_iter(SITE_COMPARED.all(CLUSTER).read(&*self.storage).await?);
        let mut is_complete = true;

        for bucket in 0..=u8::MAX {
            let name = format!("{}-{bucket}", site.0);
            if compared.get(name.as_str()) == Some(&generations) {
                continue;
            }
            if self.membership.owner_of_name(&name) != Some(self.membership.me())
                || self.options.sites.is_down(site)
            {
                is_complete = false;
                continue;
            }

            let mut pages = stored::pages(bucket, RECORDS_PER_PAGE);
            while let Some(entries) = pages.next_names(&*self.storage).await? {
                for entry in entries
                    .iter()
                    .filter(|it| !it.is_room && it.record.home == self.options.sites.me())
                {
                    self.compare_contacts(&entry.address, site).await?;
                    report_progress();
                }
            }

            self.write_unfenced(vec![SITE_COMPARED.set(
                CLUSTER,
                name.as_str(),
                &generations,
            )])
            .await?;
        }
        Ok(is_complete)
    }

    /// Sends the stored states of an account to its contacts at that site.
    async fn compare_contacts(&self, account: &BareJid, site: SiteId) -> Result<(), HomeError> {
        let mut states = BTreeMap::<BareJid, State>::new();
        for (contact, item) in ROSTER.all(account).read(&*self.storage).await? {
            states.insert(
                contact,
                State {
                    to: item.to,
                    from: item.from,
                    ask: item.ask,
                    ..State::default()
                },
            );
        }
        for contact in REQUESTS.all_names(account).read(&*self.storage).await? {
            states.entry(contact).or_default().pending_in = true;
        }

        states.retain(|contact, _| {
            is_local(contact, &self.options) && self.options.load().home(contact) == site
        });

        for (contact, state) in states {
            let stanza = comparison(account, &contact, state, None);
            let sent = self
                .logs
                .until_appended(|done| self.router.route(stanza, DeliveryContext::new(done, None)));
            sent.await
                .map_err(|error| HomeError::Busy(error.to_string()))?;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}
