//! The ordered, durable logs between sites: notices, the outboxes of this node, and their backlogs.
//!
//! Each direction of a link has partitions, chosen by the sender's slot. An outbox is an entity. An
//! inbox is not, because its whole state is stored. After a recovery the cursors roll back with the
//! store, and peers repeat the entries.

pub(crate) mod log_metrics;
pub(crate) mod retries;
mod routing;
mod sender;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use jid::Jid;
use muster_actors::extension::DeliveryContext;
use muster_actors::other_sites::SiteError;
use muster_actors::requests::Request;
use muster_actors::{EntityKind, now};
use muster_cluster::{Incarnation, Slot};
use muster_proto::machine::Machine;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Class, Content, Refusal};
use muster_proto::site::outbox::{self, Append, Backlog, Outbox, Status};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, SiteId};
use muster_proto::store::Write;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::retries::RetryQueues;
use self::routing::outbox_call;
use self::sender::OutboxFeed;
use crate::error::HomeError;
use crate::links::Links;

/// The time limit for another node to answer.
pub(crate) const NODE_TIME_MAX: Duration = Duration::from_secs(3);
/// The interval at which [`Logs::await_confirmed`] asks the outbox.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An entry of a log that is no stanza and no order. It is JSON, has reserved space,
/// and never expires.
pub trait SiteNotice: Serialize + DeserializeOwned + 'static {
    /// Its name in the protocol between sites.
    const NAME: &'static str;
    /// The part of the site that applies it.
    type State: Send + Sync + 'static;

    /// The sites that may send this notice.
    fn senders(&self) -> Senders<'_>;

    /// Applies the notice at the receiving site, after all earlier entries of its partition are
    /// safe. Later entries wait. The inbox repeats the notice after an error and after a failover,
    /// so it must be idempotent. The inbox sets a notice aside that keeps failing. An error of an
    /// unavailable store does not count.
    ///
    /// `fence` is a condition that fails after another attempt has begun. A write that can replace
    /// newer data must begin with it.
    fn apply(
        self,
        state: Arc<Self::State>,
        from: SiteId,
        partition: Partition,
        fence: Write,
    ) -> impl Future<Output = Result<(), HomeError>>;

    /// Informs the senders of the stanzas in a notice that is set aside.
    fn refuse(self, _state: &Self::State, _delivery: &DeliveryContext) {}
}

/// Presence of this partition's senders may be missing before this entry, or these senders may
/// have lost their state.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Resync {
    /// The slots of the senders whose presence or room traffic was refused, or has expired.
    pub(crate) lost_senders: BTreeSet<Slot>,
}

/// The other site and the partition.
pub(crate) type LogId = (SiteId, Partition);

crate::parts::part! {
    /// The outboxes that this node runs, and the entries that wait for an outbox.
    pub struct Logs(links: Arc<Links>, retries: RetryQueues)
    uses cluster, diagnostics, executors, handovers, kinds, membership, options, requests, router, sites,
        storage, store_outage, tasks {
        outboxes: Mutex<BTreeMap<LogId, Arc<OutboxFeed>>>,
        /// The slots of the senders whose presence or room traffic has not reached its outbox.
        losses: Mutex<BTreeMap<LogId, BTreeSet<Slot>>>,
    }
}

impl Logs {
    /// Remembers that an entry which needs a repair has not reached its outbox.
    pub(crate) fn note_loss(&self, append: &Append) {
        self.losses
            .lock()
            .entry((append.site, append.partition))
            .or_default()
            .insert(append.slot);
    }

    fn statuses(&self, site: SiteId) -> Vec<(Partition, Status)> {
        let outboxes = self.outboxes.lock();
        let of_site = outboxes.iter().filter(|((other, _), _)| *other == site);
        of_site
            .map(|((_, partition), feed)| (*partition, feed.status()))
            .collect()
    }
}

/// Asks a node of this site for its outboxes for that site.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReportOutboxes(SiteId);

impl Request for ReportOutboxes {
    const NAME: &'static str = "outboxes";
    const TIME_MAX: Duration = NODE_TIME_MAX;
    type State = Logs;
    type Response = Vec<(Partition, Status)>;

    async fn answer(self, logs: Arc<Logs>, _: SiteId) -> Result<Vec<(Partition, Status)>, String> {
        Ok(logs.statuses(self.0))
    }
}

/// The partition for the stanzas that this address sends, and for the orders to it.
pub fn partition_of(address: &Jid) -> Partition {
    Partition::of_slot(Slot::of(address.to_bare().as_str().as_bytes()))
}

pub(crate) fn outbox_slot((site, partition): LogId) -> Slot {
    Slot::of(outbox::address(site, partition).as_str().as_bytes())
}

impl Logs {
    /// Appends a notice to a log for another site. The completion is settled when this site has
    /// stored the notice.
    pub(crate) fn notify_site<N: SiteNotice>(
        self: &Arc<Self>,
        site: SiteId,
        partition: Partition,
        notice: &N,
        delivery: DeliveryContext,
    ) {
        let notice = serde_json::to_value(notice).unwrap_or_default();
        let content = Content::Notice {
            name: N::NAME.to_owned(),
            notice,
        };
        self.append_reserved((site, partition), &content, delivery);
    }

    /// Appends an entry that uses the reserved space of the outbox, so a full outbox
    /// does not refuse it.
    fn append_reserved(
        self: &Arc<Self>,
        (site, partition): LogId,
        content: &Content,
        delivery: DeliveryContext,
    ) {
        let content = content.encode();
        if content.len() > CONTENT_BYTES_MAX {
            tracing::error!(
                site = self.site_label(site),
                bytes = content.len(),
                "a change is too large for a link, and was not sent to another site"
            );
            return self.count_refused_entry(site, Refusal::Oversized);
        }

        let append = Append {
            site,
            partition,
            class: Class::Reserved,
            slot: Slot(0),
            sender: 0,
            content,
        };
        self.append(append, delivery);
    }

    /// Waits until that site has confirmed the entries that a partition has now, and those that
    /// this node has routed to it.
    ///
    /// # Errors
    /// The link is down, or the outbox does not answer.
    pub(crate) async fn await_confirmed(
        self: &Arc<Self>,
        site: SiteId,
        partition: Partition,
    ) -> Result<(), SiteError> {
        let unreachable = || SiteError::Unreachable(self.site_label(site));
        let is_reachable = || {
            let is_peer = self
                .options
                .sites
                .table()
                .is_some_and(|table| table.peers().any(|(id, _)| id == site));
            is_peer && !self.options.sites.is_down(site)
        };
        if !is_reachable() {
            return Err(unreachable());
        }

        // An empty entry follows all that this node has routed. When it is stored, those entries
        // are in the outbox too.
        let marker = |completion| {
            self.append_reserved(
                (site, partition),
                &Content::Empty,
                DeliveryContext::new(completion, None),
            );
        };
        self.until_appended(marker)
            .await
            .map_err(|_| unreachable())?;

        let mut last = None;
        while is_reachable() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let statuses = self.outbox_statuses(site, &[partition]).await;
            if statuses
                .get(&partition)
                .is_some_and(|status| status.confirmed >= *last.get_or_insert(status.last))
            {
                return Ok(());
            }
        }
        Err(unreachable())
    }

    /// The entries that wait for a site in all partitions. The figures can lag by a second.
    pub async fn site_backlog(self: &Arc<Self>, site: SiteId) -> Backlog {
        let partitions: Vec<_> = Partition::all().collect();
        let mut statuses = self.outbox_statuses(site, &partitions).await;

        // An outbox without an owner is measured in the store.
        let missing = partitions
            .into_iter()
            .filter(|partition| !statuses.contains_key(partition));
        let stored = join_all(missing.map(async |partition| {
            let address = outbox::address(site, partition);
            let replies = try_join_all(
                Outbox::load(&address)
                    .into_iter()
                    .map(|query| self.storage.query(query)),
            );
            let mut outbox = Outbox::new(address);
            outbox.restore(replies.await.ok()?).ok()?;
            Some((partition, outbox.status()?))
        }));
        let stored = stored.await;
        statuses.extend(stored.into_iter().flatten());

        statuses.values().map(|status| status.backlog(now())).sum()
    }

    /// Asks the owners of these outboxes. The result lacks those whose owners do not answer.
    async fn outbox_statuses(
        self: &Arc<Self>,
        site: SiteId,
        partitions: &[Partition],
    ) -> BTreeMap<Partition, Status> {
        let table = self.membership.table();
        let owner = |partition| {
            let member = table.owner(Outbox::ROLE, outbox_slot((site, partition)))?;
            Some(member.incarnation)
        };
        let owners: BTreeSet<Incarnation> = partitions.iter().copied().filter_map(owner).collect();
        let ask = |node: &Incarnation| self.requests.ask(*node, &ReportOutboxes(site));

        let mut statuses = BTreeMap::new();
        for (node, response) in owners.iter().zip(join_all(owners.iter().map(ask)).await) {
            let Ok(reported) = response else { continue };
            statuses.extend(
                reported
                    .into_iter()
                    .filter(|(partition, _)| owner(*partition) == Some(*node)),
            );
        }
        statuses
    }

    /// Loads the outboxes that this node owns, so that a backlog is sent without new input.
    /// Called periodically.
    pub(crate) fn wake_outboxes(self: &Arc<Self>) {
        let Some(table) = self.options.sites.table() else {
            return;
        };

        let can_load = !self.cluster.is_fenced() && self.storage.is_reachable();
        // The outboxes for a removed site return their entries as errors.
        for (site, entry) in (0..=u8::MAX)
            .map(SiteId)
            .zip(&table.sites)
            .filter(|(site, _)| *site != table.me)
        {
            let statuses = self.statuses(site);
            let backlog = statuses
                .iter()
                .map(|(_, status)| status.backlog(now()))
                .sum();
            log_metrics::report(&entry.name, backlog);

            let is_missing =
                |partition: &Partition| statuses.iter().all(|(other, _)| other != partition);
            for partition in Partition::all().filter(is_missing).filter(|_| can_load) {
                let address = outbox::address(site, partition);
                let slot = outbox_slot((site, partition));
                // A running outbox lacks its task if it has arrived before the table
                // that names this node.
                if self.membership.owns(Outbox::ROLE, slot)
                    && !self.handovers.awaits(Outbox::ROLE, slot)
                {
                    self.router.call(
                        Outbox::ID,
                        &address,
                        outbox_call(outbox::Input::Wake, DeliveryContext::default()),
                    );
                }
            }
        }

        if can_load && !self.store_outage.is_ongoing() && !self.sites.are_retries_full() {
            let losses = std::mem::take(&mut *self.losses.lock());
            for ((site, partition), slots) in losses {
                self.report_lost_room_traffic(site, partition, slots);
            }
        }
    }

    /// Tells a site that presence or room traffic of the senders in these slots was lost.
    pub(crate) fn report_lost_room_traffic(
        self: &Arc<Self>,
        site: SiteId,
        partition: Partition,
        slots: BTreeSet<Slot>,
    ) {
        let resync = Resync {
            lost_senders: slots,
        };
        self.notify_site(site, partition, &resync, DeliveryContext::default());
    }
}
