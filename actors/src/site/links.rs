//! The state of this node's links to the other sites.
//!
//! Each node keeps one connection for requests and heartbeats to each site. It regards a link as down when no heartbeat
//! was answered for [`DOWN_AFTER`]. An answer needs both directions, so both sites notice a one-way cut.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::{Either, select};
use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use muster_cluster::simulation::{self, Environment};
use muster_proto::site::greeting::{RefusalReason, SiteRefusal, SiteVersion};
use muster_proto::site::{SiteId, SiteTable};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep};

use super::connections::Purpose;
use super::handshake::{ConnectError, HandshakeLimits};
use super::multiplexer::RequestQueue;
use super::tls::{SiteJoinRequest, SiteTls};
use crate::context::NodeContext;

/// The time without an answered heartbeat after which a link is down.
pub const DOWN_AFTER: Duration = Duration::from_secs(15);
/// The interval at which that time is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before the next attempt to connect. It doubles after each failure.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The interval at which refusals of one site and reason are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The links of this node, and everything that new connections need. Without sites it is empty.
pub struct SiteLinks {
    /// The table by which this node acts.
    pub(crate) table: watch::Sender<Option<Arc<SiteTable>>>,
    pub(super) table_reads: tokio::sync::Mutex<()>,
    pub(crate) tls: ArcSwapOption<SiteTls>,
    /// The network of a simulation.
    pub(crate) simulated: OnceLock<Arc<dyn Environment>>,
    /// Addresses that replace those of the table, by the name of the site.
    pub(crate) addresses: OnceLock<BTreeMap<String, Vec<String>>>,
    pub(crate) join_requests: OnceLock<mpsc::Sender<SiteJoinRequest>>,
    /// The reason why other sites cannot connect to this node.
    pub(crate) listener_error: Mutex<Option<String>>,
    pub(super) handshakes: HandshakeLimits,
    /// The permits for the requests of each other site that this node is answering.
    pub(super) answers: Mutex<BTreeMap<SiteId, Arc<Semaphore>>>,
    pub(super) failed_addresses: Mutex<BTreeMap<SocketAddr, Instant>>,
    logged_refusals: Mutex<BTreeMap<(String, &'static str), Instant>>,
    links: Mutex<BTreeMap<SiteId, Arc<SiteLink>>>,
}

impl Default for SiteLinks {
    fn default() -> Self {
        Self {
            table: watch::Sender::new(None),
            table_reads: Default::default(),
            tls: Default::default(),
            simulated: OnceLock::new(),
            addresses: OnceLock::new(),
            join_requests: OnceLock::new(),
            listener_error: Mutex::default(),
            handshakes: HandshakeLimits::default(),
            answers: Mutex::default(),
            failed_addresses: Mutex::default(),
            logged_refusals: Mutex::default(),
            links: Mutex::default(),
        }
    }
}

/// The link to one site.
pub(super) struct SiteLink {
    pub(super) site: SiteId,
    pub(super) name: String,
    pub(super) requests: RequestQueue,
    /// Whether the link is down. Requests that wait for a connection end then.
    pub(super) is_down: watch::Sender<bool>,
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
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
    /// The other site. The node's own site stands for its listener, which is reported only if it has failed.
    pub site: SiteId,
    /// The state.
    pub state: LinkState,
    /// The last failure, for operators.
    pub reason: Option<String>,
    /// The last round-trip time of a link that is up.
    pub round_trip: Option<Duration>,
}

/// Registers the metrics.
pub(crate) fn describe() {
    describe_gauge!(
        "muster_site_link_up",
        Unit::Count,
        "1 while this node's link to another site is up, by site."
    );
    describe_gauge!(
        "muster_site_round_trip_seconds",
        Unit::Seconds,
        "The last round-trip time to another site, by site."
    );
    describe_gauge!(
        "muster_site_standby_lag_seconds",
        Unit::Seconds,
        "The lag of the slowest PostgreSQL standby of this site."
    );
    describe_counter!(
        "muster_site_refusals_total",
        Unit::Count,
        "Connections between sites that one side has refused, by site and reason (see docs/sites.md)."
    );
}

impl SiteLink {
    /// A heartbeat was answered after this time.
    pub(super) fn record_answer(&self, context: &Arc<NodeContext>, round_trip: Duration) {
        let mut health = self.health.lock();
        (health.answered_at, health.round_trip, health.failure) = (Instant::now(), Some(round_trip), None);
        drop(health);
        gauge!("muster_site_round_trip_seconds", "site" => self.name.clone()).set(round_trip.as_secs_f64());
        self.set_down(context, false);
    }

    fn set_down(&self, context: &Arc<NodeContext>, is_down: bool) {
        gauge!("muster_site_link_up", "site" => self.name.clone()).set(f64::from(u8::from(!is_down)));
        if !context.options.sites.set_down(self.site, is_down) {
            return;
        }
        self.is_down.send_replace(is_down);
        match is_down {
            true => {
                tracing::warn!(site = self.name, reason = self.report().reason, "the link to a site is down")
            }
            false => tracing::info!(site = self.name, "the link to a site is up again"),
        }
        context.on_link_change(self.site, is_down);
    }

    fn report(&self) -> LinkReport {
        let health = self.health.lock();
        let state = match (&health.failure, health.round_trip) {
            (Some(ConnectError::Refused(_)), _) => LinkState::Refused,
            (_, Some(_)) if !*self.is_down.borrow() => LinkState::Up,
            _ => LinkState::Down,
        };
        let reason = health.failure.as_ref().map(ToString::to_string);
        let reason = reason.or_else(|| (state == LinkState::Down).then(|| "no answer yet".to_owned()));
        LinkReport {
            site: self.site,
            state,
            reason,
            round_trip: health.round_trip.filter(|_| state == LinkState::Up),
        }
    }

    /// Runs the link until one of its sites no longer exists.
    async fn run(self: Arc<Self>, context: Arc<NodeContext>) {
        for reason in RefusalReason::LABELS {
            counter!("muster_site_refusals_total", "site" => self.name.clone(), "reason" => reason)
                .increment(0);
        }
        gauge!("muster_site_link_up", "site" => self.name.clone()).set(0.0);
        let (watching, connecting) =
            (Box::pin(self.watch(&context)), Box::pin(self.keep_connected(&context)));
        if let Either::Left((true, _)) = select(watching, connecting).await {
            self.set_down(&context, true);
            // The recorder cannot remove a series, and no alert must fire for a removed site.
            gauge!("muster_site_link_up", "site" => self.name.clone()).set(f64::NAN);
        }
        self.is_down.send_replace(true);
    }

    /// Declares the link down when answers stay out. Returns `true` when the other site is removed, and `false` when this one stops.
    async fn watch(&self, context: &Arc<NodeContext>) -> bool {
        while let Some(table) = context.options.sites.table().filter(|table| table.stop_reason().is_none()) {
            if table.get(self.site).is_some_and(|site| site.is_removed) {
                return true;
            }
            if self.health.lock().answered_at.elapsed() >= DOWN_AFTER {
                self.set_down(context, true);
            }
            sleep(CHECK_INTERVAL).await;
        }
        false
    }

    async fn keep_connected(&self, context: &Arc<NodeContext>) {
        let mut pause = PAUSE_MIN;
        loop {
            let started = Instant::now();
            let failure = match context.dial_any_address(self.site, Purpose::Requests).await {
                Ok((connection, address)) => {
                    let error = context.send_site_requests(self, connection).await;
                    context.record_failed_address(address);
                    std::io::Error::other(format!("{address}: {error}")).into()
                }
                Err(failure) => failure,
            };
            tracing::debug!(site = self.name, %failure, "this node has no connection to a site");
            let was_answered = {
                let mut health = self.health.lock();
                health.failure = Some(failure);
                health.answered_at > started + PAUSE_MAX
            };
            pause = if was_answered { PAUSE_MIN } else { PAUSE_MAX.min(pause * 2) };
            sleep(pause.mul_f64(0.5 + simulation::random_fraction() / 2.0)).await;
        }
    }
}

impl NodeContext {
    /// Starts a link to each site of the table that has none.
    pub(super) fn add_site_links(self: &Arc<Self>, table: &SiteTable) {
        let mut links = self.site_links.links.lock();
        for (site, entry) in table.peers() {
            links.entry(site).or_insert_with(|| {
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
                    health: Mutex::new(health),
                });
                let (context, running) = (self.clone(), link.clone());
                self.executors[0].run(move || drop(actix_rt::spawn(running.run(context))));
                link
            });
        }
    }

    pub(super) fn site_link(&self, site: SiteId) -> Option<Arc<SiteLink>> {
        self.site_links.links.lock().get(&site).cloned()
    }

    /// The name of a site, for messages.
    pub fn site_name(&self, site: SiteId) -> String {
        self.options.sites.table().map_or_else(|| "unknown".to_owned(), |table| table.name(site).to_owned())
    }

    /// The versions and capabilities in the last greeting of that site. During its upgrade, its nodes can differ.
    pub fn site_version(&self, site: SiteId) -> Option<SiteVersion> {
        let link = self.site_link(site)?;
        link.health.lock().version.clone()
    }

    pub(super) fn record_site_version(&self, site: SiteId, version: &SiteVersion) {
        if let Some(link) = self.site_link(site) {
            link.health.lock().version = Some(version.clone());
        }
    }

    /// Counts and logs a refusal by either side. `None`: the peer is not authenticated.
    pub(super) fn record_refusal(&self, site: Option<SiteId>, refusal: &SiteRefusal) {
        let (name, reason) =
            (site.map_or_else(|| "unknown".to_owned(), |site| self.site_name(site)), refusal.reason.label());
        counter!("muster_site_refusals_total", "site" => name.clone(), "reason" => reason).increment(1);
        let mut logged = self.site_links.logged_refusals.lock();
        logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        logged.entry((name.clone(), reason)).or_insert_with(|| {
            tracing::error!(site = name, reason, "a link between sites was refused: {}", refusal.text);
            Instant::now()
        });
    }

    /// This node's reports of its links.
    pub(crate) fn link_reports(&self) -> Vec<LinkReport> {
        let listener = self.site_links.listener_error.lock().clone().map(|error| LinkReport {
            site: self.options.sites.me(),
            state: LinkState::Down,
            reason: Some(error),
            round_trip: None,
        });
        self.site_links.links.lock().values().map(|link| link.report()).chain(listener).collect()
    }
}
