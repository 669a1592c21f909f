//! Opens connections to another site. Addresses that have failed recently are tried last.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use muster_actors::other_sites::{SiteConnection, SiteError};
use muster_cluster::simulation;
use muster_proto::site::SiteId;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use super::Links;
use super::connections::Purpose;
use super::handshake::{ConnectError, in_time};
use super::tls::{PeerCertificate, SecuredStream};

/// The time limit for all addresses together.
const DIAL_TIME_MAX: Duration = Duration::from_secs(15);
/// The time limit for DNS. A name that is late is left out.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);
/// The delay before the next address is tried in parallel. TCP and TLS need two round trips.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(750);
/// The time for which a failed address is tried last.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);
/// The number of IP addresses of one site that are tried.
const ADDRESSES_MAX: usize = 64;

impl Links {
    /// Opens a connection to any node of that site, on the thread of the caller. The attempt ends
    /// within 15 seconds.
    ///
    /// # Errors
    /// No node answered in time, or one side has refused the other.
    pub(crate) async fn dial_site(
        self: &Arc<Self>,
        site: SiteId,
        purpose: Purpose,
    ) -> Result<SiteConnection, SiteError> {
        let dialled = self.dial_any_address(site, purpose).await;
        dialled
            .map(|(connection, _)| connection)
            .map_err(|_| SiteError::Unreachable(self.site_name(site)))
    }

    /// As [`Links::dial_site`], with the chosen address or the reason of the failure.
    pub(crate) async fn dial_any_address(
        self: &Arc<Self>,
        site: SiteId,
        purpose: Purpose,
    ) -> Result<(SiteConnection, SocketAddr), ConnectError> {
        // A node without a lease may run on a copy of the store that is not recovered yet.
        if self.cluster.is_fenced() {
            return Err(io::Error::other("this node has no lease").into());
        }

        // The future is large, and many callers await it.
        let dialled = timeout(DIAL_TIME_MAX, Box::pin(self.race_addresses(site, purpose))).await;
        dialled.map_err(|_| io::Error::other("no address answers in time"))?
    }

    /// Tries the addresses of a site until one completes the greetings. A slow address does not
    /// delay the next one for long.
    ///
    /// Only TCP and TLS run in parallel, so that the other site accepts at most one
    /// connection at a time.
    async fn race_addresses(
        self: &Arc<Self>,
        site: SiteId,
        purpose: Purpose,
    ) -> Result<(SiteConnection, SocketAddr), ConnectError> {
        let mut addresses = self.resolve_site(site).await?.into_iter();
        let mut attempts = FuturesUnordered::new();
        let mut failure = ConnectError::from(io::Error::other("the site has no address"));

        loop {
            let newest = addresses.next();
            attempts.extend(
                newest.map(|address| async move { (address, in_time(self.open(address)).await) }),
            );
            let (address, opened) = match timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
                Ok(Some(attempt)) => attempt,
                Ok(None) => return Err(failure),
                Err(_) => {
                    newest.inspect(|address| self.record_failed_address(*address));
                    continue;
                }
            };

            let greeted = async { self.greet(opened?, site, purpose).await };
            match (greeted.await, &failure) {
                (Ok(connection), _) => {
                    self.failed_addresses.lock().remove(&address);
                    self.handshakes.record_site(address.ip());
                    return Ok((connection, address));
                }
                // A refusal tells the operator more than another address that is unreachable.
                (Err(ConnectError::Failed(_)), ConnectError::Refused(_)) => {}
                (Err(ConnectError::Failed(error)), _) => {
                    failure = io::Error::other(format!("{address}: {error}")).into()
                }
                (Err(ConnectError::Refused(refusal)), _) => {
                    self.record_refusal(Some(site), &refusal);
                    failure = refusal.into();
                }
            }

            self.record_failed_address(address);
        }
    }

    /// Connects to one address, and completes TLS.
    async fn open(&self, address: SocketAddr) -> io::Result<SecuredStream> {
        if let Some(environment) = self.simulated.get() {
            let stream = Box::new(environment.dial(address).await?);
            return Ok(SecuredStream {
                stream,
                certificate: PeerCertificate::Simulated,
            });
        }

        let tls = self.tls.load_full();
        let tls = tls.ok_or_else(|| {
            io::Error::other("this node has not loaded the certificate of its site")
        })?;
        tls.secure(TcpStream::connect(address).await?, true).await
    }

    /// The IP addresses of a site, in the order of the attempts. The order is random, so that
    /// connections spread over the nodes.
    async fn resolve_site(&self, site: SiteId) -> io::Result<Vec<SocketAddr>> {
        let table = self
            .options
            .sites
            .table()
            .filter(|table| table.stop_reason().is_none());
        let entry = table
            .as_deref()
            .and_then(|table| table.get(site))
            .filter(|entry| !entry.is_removed);
        let entry = entry.ok_or_else(|| io::Error::other("one of the sites no longer exists"))?;

        let replaced = self.addresses.get().and_then(|all| all.get(&entry.name));
        let names = replaced.unwrap_or(&entry.addresses);
        let look_up = |name: &String| timeout(LOOKUP_TIME_MAX, lookup_host(name.clone()));
        let found = join_all(names.iter().take(ADDRESSES_MAX).map(look_up)).await;
        // Names whose lookup has timed out or failed are left out.
        let mut addresses: Vec<_> = found
            .into_iter()
            .flatten()
            .flatten()
            .flatten()
            .take(ADDRESSES_MAX)
            .collect();
        if addresses.is_empty() {
            return Err(io::Error::other(format!(
                "DNS has no address for {}",
                names.join(", ")
            )));
        }

        let mut failed = self.failed_addresses.lock();
        failed.retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        addresses
            .sort_by_cached_key(|address| (failed.get(address).copied(), simulation::random()));
        Ok(addresses)
    }

    pub(crate) fn record_failed_address(&self, address: SocketAddr) {
        self.failed_addresses.lock().insert(address, Instant::now());
    }
}
