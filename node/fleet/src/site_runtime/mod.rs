//! The resources of a node of a site: its certificate, its listener, and the lag of its standby.

pub mod credentials;

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::storage::{self, Kind};
use muster_actors::tasks::{Next, Tasks};
use muster_base::listen::{self, AdmissionPolicy, Port};
use muster_config::Config;
use muster_sites::HasSite;
use parking_lot::Mutex;
use tokio::time::timeout;

use credentials::SiteCredentials;

muster_metrics::declare! {
    Gauge muster_site_standby_lag_seconds(): "The lag of the slowest PostgreSQL standby of this site.";
}

/// The pause after a failure to load the certificate or to bind.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval and the time limit of the query for standbys.
const STANDBY_INTERVAL: Duration = Duration::from_secs(10);

/// The state of these resources.
#[derive(Default)]
pub struct SiteRuntime {
    /// The bound address of the listener.
    pub address: OnceLock<SocketAddr>,
    standby_lag_seconds: Mutex<Option<f64>>,
}

impl SiteRuntime {
    /// Starts the tasks of a site.
    pub fn start(self: &Arc<Self>, system: &System, config: &Config) {
        system
            .site()
            .links
            .replace_site_addresses(config.sites.addresses.clone());
        self.clone()
            .follow_table(system.clone(), config.sites.listen);
        if config.storage.kind == Kind::Postgres {
            self.clone()
                .follow_standbys(system.tasks(), config.storage.clone());
        }
    }

    /// The lag of the slowest standby. `None`: no standby is known.
    pub fn standby_lag_seconds(&self) -> Option<f64> {
        *self.standby_lag_seconds.lock()
    }

    /// Loads the certificate that the table demands, and binds the listener. Repeats
    /// both after a failure.
    fn follow_table(self: Arc<Self>, system: System, listen: SocketAddr) {
        let mut tables = system.site().links.watch_site_table();
        let mut loaded = None;
        system.tasks().clone().every("site-certificate", RETRY_INTERVAL, async move || {
            let demanded =
                tables.borrow_and_update().as_ref().and_then(|table| Some(table.own()?.certificate));
            let prepare = async {
                if loaded < demanded {
                    let credentials = SiteCredentials::load(&system).await?;
                    system.site().links.set_site_tls(credentials.tls()?);
                    loaded = Some(credentials.serial);
                }
                self.listen(&system, listen)
                    .map_err(|error| format!("cannot listen on {listen} for other sites: {error}. Free the port, or change sites.listen"))?;
                Ok::<_, Box<dyn Error>>(())
            };
            let prepared = prepare.await;
            system.site().links.report_site_listener(prepared.as_ref().err().map(ToString::to_string));
            prepared?;
            timeout(RETRY_INTERVAL, tables.changed()).await.unwrap_or(Ok(()))?;
            Ok(Next::After(Duration::ZERO))
        });
    }

    fn listen(&self, system: &System, address: SocketAddr) -> io::Result<()> {
        if self.address.get().is_some() {
            return Ok(());
        }
        let mut port = Port::reserve_for_links(address)?;
        let address = port.address();
        self.address.get_or_init(|| address);
        tracing::info!(%address, "this node listens for other sites");
        let node = system.clone();
        system.tasks().serve("site-listener", async move || {
            listen::accept_all(&mut port, SitePolicy(node.clone())).await
        });
        Ok(())
    }

    fn follow_standbys(self: Arc<Self>, tasks: &Tasks, config: storage::Config) {
        let mut complete_at = Instant::now();
        tasks.every("standbys", STANDBY_INTERVAL, async move || {
            let answer = timeout(STANDBY_INTERVAL, storage::standbys(&config)).await;
            let answer = answer.unwrap_or_else(|_| Err("the store does not answer".to_owned()));
            let standbys = answer.as_ref().ok();
            if standbys.is_some_and(|standbys| !standbys.is_one_missing) {
                complete_at = Instant::now();
            }
            // PostgreSQL reports nothing about a standby that is cut off, and its lag
            // grows with the cut.
            let lag = standbys.and_then(|standbys| {
                if standbys.is_one_missing {
                    Some(
                        complete_at
                            .elapsed()
                            .as_secs_f64()
                            .max(standbys.lag_seconds.unwrap_or(0.0)),
                    )
                } else {
                    standbys.lag_seconds
                }
            });
            let before = std::mem::replace(&mut *self.standby_lag_seconds.lock(), lag);
            if lag.or(before).is_some() {
                muster_site_standby_lag_seconds().set(lag.unwrap_or(f64::NAN));
            }
            Ok(answer.map_or_else(
                |error| Next::Retry(STANDBY_INTERVAL, error),
                |_| Next::Interval,
            ))
        });
    }
}

/// Closes the port while the node does not serve other sites. A load balancer tries another node
/// only after a refusal.
struct SitePolicy(System);

impl AdmissionPolicy for SitePolicy {
    type Permit = IpAddr;

    fn takes_connections(&self) -> bool {
        self.0.site().links.serves_sites()
    }

    fn admit(&self, peer: SocketAddr) -> Option<IpAddr> {
        Some(peer.ip())
    }

    /// Links get the shortest keep-alive time.
    fn idle_time_max(&self) -> Duration {
        Duration::ZERO
    }

    fn accept(&self, socket: TcpStream, from: IpAddr) {
        self.0.site().links.accept_site(socket, from);
    }
}
