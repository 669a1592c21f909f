//! The state of this node's links to the other sites.
//!
//! Each node keeps one connection for requests and heartbeats to each site. It regards a link as
//! down when no heartbeat was answered for [`DOWN_AFTER`]. An answer needs both directions, so both
//! sites notice a one-way cut.

pub(crate) mod connections;
mod dial;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod handshake;
mod multiplexer;
pub(crate) mod reads;
pub(crate) mod table;
pub(crate) mod tls;
mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::{Either, join, join_all, select};
use muster_actors::System;
use muster_backoff::Backoff;
use muster_cluster::simulation::{self, Environment};
use muster_cluster::{Member, State};
use muster_proto::site::greeting::{RefusalReason, SiteRefusal, SiteVersion};
use muster_proto::site::{SiteId, SiteTable};
use muster_proto::versions::UNREPORTED;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep};

use self::connections::Purpose;
use self::events::LinkEvents;
use self::handshake::{ConnectError, HandshakeLimits};
use self::multiplexer::RequestQueue;
use self::table::ReportLinks;
use self::tls::{SiteJoinRequest, SiteTls};

// queue: Connections to other sites | one for requests, and one for each outbox | – | {REDIAL} | The link is down after {DOWN_AFTER}.

/// The time without an answered heartbeat after which a link is down.
pub const DOWN_AFTER: Duration = Duration::from_secs(15);
/// The interval at which that time is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pauses between attempts to connect to a site. A connection that outlasts the longest pause
/// counts as a success.
pub(crate) const REDIAL: Backoff = Backoff::millis(50, 2_000);
/// The number of tokens that wait for their check. Further ones get an error.
const JOIN_REQUESTS_MAX: usize = 8;
/// The interval at which refusals of one site and reason are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

crate::parts::part! {
    /// The links of this node, and everything that new connections need. Without sites it is empty.
    pub struct Links(
        /// The receiver of connections and events. It is gone when the node has stopped.
        events: Weak<dyn LinkEvents>
    )
    uses cluster, executors, lifecycle, membership, options, providers, requests, settings_outdated, sites,
        storage, tasks {
        /// The table by which this node acts.
        table: watch::Sender<Option<Arc<SiteTable>>>,
        table_reads: tokio::sync::Mutex<()>,
        tls: ArcSwapOption<SiteTls>,
        /// The network of a simulation.
        simulated: OnceLock<Arc<dyn Environment>>,
        /// Addresses that replace those of the table, by the name of the site.
        addresses: OnceLock<BTreeMap<String, Vec<String>>>,
        join_requests: OnceLock<mpsc::Sender<SiteJoinRequest>>,
        /// The reason why other sites cannot connect to this node.
        listener_error: Mutex<Option<String>>,
        /// The names of the notices that this node applies.
        notice_names: OnceLock<Vec<&'static str>>,
        handshakes: HandshakeLimits,
        /// The permits for the requests of each other site that this node is answering.
        answers: Mutex<BTreeMap<SiteId, Arc<Semaphore>>>,
        failed_addresses: Mutex<BTreeMap<SocketAddr, Instant>>,
        logged_refusals: Mutex<BTreeMap<(String, &'static str), Instant>>,
        by_site: Mutex<BTreeMap<SiteId, Arc<SiteLink>>>,
    }
}

/// The link to one site.
pub(crate) struct SiteLink {
    pub(crate) site: SiteId,
    pub(crate) name: String,
    pub(crate) requests: RequestQueue,
    /// Whether the link is down. Requests that wait for a connection end then.
    pub(crate) is_down: watch::Sender<bool>,
    /// The oldest version of records at that site. `None` until the first heartbeat is answered.
    oldest_version: watch::Sender<Option<u8>>,
    health: Mutex<LinkHealth>,
}

struct LinkHealth {
    /// The time of the last answered heartbeat, or of the start.
    answered_at: Instant,
    /// `None` until the first heartbeat is answered.
    round_trip: Option<Duration>,
    /// The last failure since that answer.
    failure: Option<ConnectError>,
    version: Option<SiteVersion>,
}

/// The state of a link, from best to worst.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "lowercase")]
#[schema(as = SiteLinkState)]
pub enum LinkState {
    /// The other site answers.
    Up,
    /// The other site has not answered for 15 seconds, or not yet.
    Down,
    /// One site refuses the other.
    Refused,
}

/// One node's report of a link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The other site. The node's own site stands for its listener, which is reported
    /// only if it has failed.
    pub site: SiteId,
    /// The state.
    pub state: LinkState,
    /// The last failure, for operators.
    pub reason: Option<String>,
    /// The last round-trip time of a link that is up.
    pub round_trip: Option<Duration>,
}

muster_metrics::declare! {
    Gauge muster_site_round_trip_seconds(site): "The last round-trip time to another site, by site.";
    Gauge muster_site_link_up(site): "1 while this node's link to another site is up, by site.";
    Counter muster_site_refusals_total(site, reason):
        "Connections between sites that one side has refused, by site and reason (see docs/sites.md).";
}

impl SiteLink {
    /// A heartbeat was answered after this time.
    pub(crate) fn record_answer(&self, links: &Arc<Links>, round_trip: Duration) {
        let mut health = self.health.lock();
        health.answered_at = Instant::now();
        health.round_trip = Some(round_trip);
        health.failure = None;
        drop(health);

        muster_site_round_trip_seconds(self.name.clone()).set(round_trip.as_secs_f64());
        self.set_down(links, false);
    }

    /// Sets the state of the link. A change is logged, and begins a repair of presence and rooms.
    fn set_down(&self, links: &Arc<Links>, is_down: bool) {
        muster_site_link_up(self.name.clone()).set(f64::from(u8::from(!is_down)));
        if !links.options.sites.set_down(self.site, is_down) {
            return;
        }

        self.is_down.send_replace(is_down);
        if is_down {
            tracing::warn!(
                site = self.name,
                reason = self.report().reason,
                "the link to a site is down"
            )
        } else {
            tracing::info!(site = self.name, "the link to a site is up again")
        }

        if let Some(events) = links.events.upgrade() {
            events.on_link_change(self.site, is_down);
        }
    }

    fn report(&self) -> LinkReport {
        let health = self.health.lock();
        let state = match (&health.failure, health.round_trip) {
            (Some(ConnectError::Refused(_)), _) => LinkState::Refused,
            (_, Some(_)) if !*self.is_down.borrow() => LinkState::Up,
            _ => LinkState::Down,
        };
        let reason = health.failure.as_ref().map(ToString::to_string);
        let reason =
            reason.or_else(|| (state == LinkState::Down).then(|| "no answer yet".to_owned()));

        LinkReport {
            site: self.site,
            state,
            reason,
            round_trip: health.round_trip.filter(|_| state == LinkState::Up),
        }
    }

    /// Runs the link until one of its sites no longer exists.
    async fn run(&self, links: &Arc<Links>) {
        for reason in RefusalReason::LABELS {
            muster_site_refusals_total(self.name.clone(), reason).increment(0);
        }
        muster_site_link_up(self.name.clone()).set(0.0);

        let watching = Box::pin(self.watch(links));
        let connecting = Box::pin(join(self.keep_connected(links), self.follow_version(links)));
        if let Either::Left((true, _)) = select(watching, connecting).await {
            self.set_down(links, true);
            links.options.versions.remove_site(self.site);
            // The recorder cannot remove a series, and no alert must fire for a removed site.
            muster_site_link_up(self.name.clone()).set(f64::NAN);
        }

        self.is_down.send_replace(true);
    }

    /// Declares the link down when no heartbeat is answered in time. Returns `true` when the other
    /// site is removed, and `false` when this one stops.
    async fn watch(&self, links: &Arc<Links>) -> bool {
        while let Some(table) = links
            .options
            .sites
            .table()
            .filter(|table| table.stop_reason().is_none())
        {
            if table.get(self.site).is_some_and(|site| site.is_removed) {
                return true;
            }
            if self.health.lock().answered_at.elapsed() >= DOWN_AFTER {
                self.set_down(links, true);
            }
            sleep(CHECK_INTERVAL).await;
        }
        false
    }

    /// Keeps one connection for requests and heartbeats, and dials again after each failure.
    async fn keep_connected(&self, links: &Arc<Links>) {
        let mut failures = 0_u32;
        loop {
            let started = Instant::now();
            let failure = match links.dial_any_address(self.site, Purpose::Requests).await {
                Ok((connection, address)) => {
                    let error = links.send_site_requests(self, connection).await;
                    links.record_failed_address(address);
                    std::io::Error::other(format!("{address}: {error}")).into()
                }
                Err(failure) => failure,
            };
            tracing::debug!(site = self.name, %failure, "this node has no connection to a site");

            let was_answered = {
                let mut health = self.health.lock();
                health.failure = Some(failure);
                health.answered_at > started + REDIAL.max
            };
            failures = if was_answered {
                0
            } else {
                failures.saturating_add(1)
            };
            sleep(REDIAL.pause(failures, simulation::random())).await;
        }
    }
}

impl Links {
    /// Starts a link to each site of the table that has none.
    pub(crate) fn add_site_links(self: &Arc<Self>, table: &SiteTable) {
        let mut by_site = self.by_site.lock();
        for (site, entry) in table.peers() {
            by_site.entry(site).or_insert_with(|| {
                let health = LinkHealth {
                    answered_at: Instant::now(),
                    round_trip: None,
                    failure: None,
                    version: None,
                };
                let link = Arc::new(SiteLink {
                    site,
                    name: entry.name.clone(),
                    requests: RequestQueue::default(),
                    is_down: watch::Sender::new(false),
                    oldest_version: watch::Sender::new(None),
                    health: Mutex::new(health),
                });
                self.options
                    .versions
                    .set_site(site, &entry.name, UNREPORTED);

                let links = self.clone();
                let running = link.clone();
                let tasks = self.tasks.clone();
                self.executors[0]
                    .run(move || tasks.serve("site-link", async move || running.run(&links).await));
                link
            });
        }
    }

    pub(crate) fn site_link(&self, site: SiteId) -> Option<Arc<SiteLink>> {
        self.by_site.lock().get(&site).cloned()
    }

    /// The name of a site, for messages.
    pub(crate) fn site_name(&self, site: SiteId) -> String {
        self.options
            .sites
            .table()
            .map_or_else(|| "unknown".to_owned(), |table| table.name(site).to_owned())
    }

    /// The versions and capabilities in the last greeting of that site. During its upgrade,
    /// its nodes can differ.
    pub(crate) fn site_version(&self, site: SiteId) -> Option<SiteVersion> {
        let link = self.site_link(site)?;
        link.health.lock().version.clone()
    }

    pub(crate) fn record_site_version(&self, site: SiteId, version: &SiteVersion) {
        if let Some(link) = self.site_link(site) {
            link.health.lock().version = Some(version.clone());
        }
    }

    /// Counts and logs a refusal by either side. `None`: the peer is not authenticated.
    pub(crate) fn record_refusal(&self, site: Option<SiteId>, refusal: &SiteRefusal) {
        let name = site.map_or_else(|| "unknown".to_owned(), |site| self.site_name(site));
        let reason = refusal.reason.label();
        muster_site_refusals_total(name.clone(), reason).increment(1);

        let mut logged = self.logged_refusals.lock();
        logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        logged.entry((name.clone(), reason)).or_insert_with(|| {
            tracing::error!(
                site = name,
                reason,
                "a link between sites was refused: {}",
                refusal.text
            );
            Instant::now()
        });
    }

    /// This node's reports of its links.
    pub(crate) fn link_reports(&self) -> Vec<LinkReport> {
        let listener = self.listener_error.lock().clone().map(|error| LinkReport {
            site: self.options.sites.me(),
            state: LinkState::Down,
            reason: Some(error),
            round_trip: None,
        });
        self.by_site
            .lock()
            .values()
            .map(|link| link.report())
            .chain(listener)
            .collect()
    }

    /// The table of sites by which this node acts, and its changes.
    pub fn watch_site_table(&self) -> watch::Receiver<Option<Arc<SiteTable>>> {
        self.table.subscribe()
    }

    /// Uses this certificate for new connections between sites.
    pub fn set_site_tls(&self, tls: SiteTls) {
        self.tls.store(Some(Arc::new(tls)));
    }

    /// Replaces the table's addresses of some sites for this node. Only the first
    /// call has an effect.
    pub fn replace_site_addresses(&self, addresses: BTreeMap<String, Vec<String>>) {
        drop(self.addresses.set(addresses));
    }

    /// Records why other sites cannot connect to this node. `None`: they can.
    pub fn report_site_listener(&self, error: Option<String>) {
        *self.listener_error.lock() = error;
    }

    /// The requests of clusters that present a token. Only the first call gets them.
    pub fn site_join_requests(&self) -> mpsc::Receiver<SiteJoinRequest> {
        let (sender, requests) = mpsc::channel(JOIN_REQUESTS_MAX);
        drop(self.join_requests.set(sender));
        requests
    }

    /// The reports of the links of each node that answers within two seconds, with
    /// the name of the node.
    pub async fn site_link_reports(&self) -> Vec<(String, Vec<LinkReport>)> {
        let ask = async |member: &Member| {
            let reports = self
                .requests
                .ask(member.incarnation, &ReportLinks)
                .await
                .ok()?;
            Some((member.node.to_string(), reports))
        };

        let table = self.membership.table();
        let members = table
            .view()
            .members
            .iter()
            .filter(|member| member.state != State::Down);
        join_all(members.map(&ask))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Dials other sites over the network of a simulation. Only the first call has an effect.
    pub fn simulate(&self, environment: Arc<dyn Environment>) {
        self.simulated.get_or_init(|| environment);
    }

    /// Completes with the reason when this site is outdated or removed. The node has ended
    /// its sessions by then.
    pub async fn site_stopped(&self, system: &System) -> String {
        let mut tables = self.watch_site_table();
        loop {
            let reason = tables
                .borrow_and_update()
                .as_deref()
                .and_then(SiteTable::stop_reason);
            if let Some(reason) = reason {
                system.stop_outdated_site();
                return reason;
            }
            // This node holds the sender.
            drop(tables.changed().await);
        }
    }
}
