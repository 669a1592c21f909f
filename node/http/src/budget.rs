//! The budget of each client address on an HTTP listener: a rate of input, and a share of the memory for bodies.
//! Its network has a rate too, so the addresses of one network cannot occupy a thread together.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use actix_web::http::StatusCode;
use muster_actors::{NetworkLimit, NetworkPermit, PermitHolder, network_and_address};
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::clients::Refusal;
use super::server::Backend;

// queue: HTTP requests of one address, also uploads | {WAIT_MAX} of waiting; {BODY_BYTES_MAX} of bodies for all | FIFO | – | The client gets status 429, or 503 after an eviction. A client that leaves cancels its wait.

const MIB: usize = 1024 * 1024;
/// The input of one address: 4 MiB in a second, and 16 MiB at once.
const RATE: Rate = Rate { tokens: 16 * MIB as u64, period: Duration::from_secs(4) };
/// The input of one network.
const NETWORK_RATE: Rate = Rate { tokens: 4 * RATE.tokens, ..RATE };
/// The longest delay by these rates. Input that would wait longer is refused.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The cost of a new connection, in bytes.
pub(super) const CONNECTION_BYTES: usize = 16 * 1024;
/// The cost of a request in addition to its size, in bytes.
pub(super) const REQUEST_BYTES: usize = 8 * 1024;
/// The further cost of each byte that is parsed as XML, in bytes. A network then gets a quarter of a thread for costly XML.
const XML_FACTOR: usize = 32;
/// The memory for which one permit pays, in bytes. A smaller body needs none, so small requests work during an attack.
pub(super) const PERMIT_BYTES: usize = 16 * 1024;
/// The memory for the bodies of requests and responses, in bytes.
const BODY_BYTES_MAX: usize = 32 * MIB;
/// The memory for imports of accounts, in bytes.
const IMPORT_BYTES_MAX: usize = 192 * MIB;

/// The permits for the memory of one body.
pub(super) type Memory = Vec<NetworkPermit>;

/// The use of a body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyKind {
    /// A handler holds the body in memory.
    Buffered,
    /// The same for a file of accounts, which is read only after the authentication.
    Import,
    /// An upload, which is written to the disk as it arrives.
    File,
}

/// The owner of a token bucket, with its number from [`network_and_address`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Sender {
    Network(u64),
    Address(u64, u64),
}

/// The budgets of all addresses on one listener.
pub(super) struct Budget {
    /// `None`: the listener has no rate limits.
    rates: Option<Mutex<HashMap<Sender, TokenBucket>>>,
    /// The source of `limits.shared_networks`, once the listener runs.
    pub(super) backend: OnceLock<Weak<dyn Backend>>,
    since: Instant,
    bodies: NetworkLimit,
    imports: NetworkLimit,
}

impl Budget {
    pub(super) fn new(is_rate_limited: bool) -> Self {
        Self {
            rates: is_rate_limited.then(Mutex::default),
            backend: OnceLock::new(),
            since: Instant::now(),
            bodies: NetworkLimit::new(Duration::ZERO, || count_excess("memory")),
            imports: NetworkLimit::new(Duration::ZERO, || count_excess("memory")),
        }
    }

    /// Charges input to an address, and waits until its rate and that of its network allow that input. Returns the delay.
    pub(super) async fn charge(&self, address: IpAddr, bytes: usize) -> Result<Duration, Refusal> {
        let wait = self.reserve(address, bytes as u64);
        if !wait.is_zero() {
            count_excess("rate");
            if wait > WAIT_MAX {
                return Err((
                    StatusCode::TOO_MANY_REQUESTS,
                    "this address or its network sends too much: try again later",
                ));
            }
            sleep(wait).await;
        }
        Ok(wait)
    }

    fn reserve(&self, address: IpAddr, bytes: u64) -> Duration {
        let Some(rates) = &self.rates else { return Duration::ZERO };
        let backend = self.backend.get().and_then(Weak::upgrade);
        let bytes = bytes / backend.map_or(1, |backend| backend.options().limits.address_factor(address));

        let (mut rates, now) = (rates.lock(), self.since.elapsed());
        // The map grows only if its entries are still needed.
        if rates.len() + 2 > rates.capacity() {
            rates.retain(|_, bucket| !bucket.is_full(now));
            let needed = rates.len();
            rates.reserve(needed);
        }

        let (network, address) = network_and_address(address);
        let limits = [(Sender::Network(network), NETWORK_RATE), (Sender::Address(network, address), RATE)];
        let waits =
            limits.iter().map(|(sender, rate)| rates.entry(*sender).or_default().wait_time(bytes, rate, now));
        let wait = waits.max().unwrap_or_default();

        if wait <= WAIT_MAX {
            for (sender, rate) in &limits {
                rates.entry(*sender).or_default().charge(bytes, rate, now);
            }
        }
        wait
    }

    /// Adds permits to `memory` until they pay for a body of this size. One address gets half of the memory at most.
    pub(super) fn hold(
        &self,
        client: (IpAddr, &PermitHolder),
        kind: BodyKind,
        bytes: usize,
        memory: &mut Memory,
    ) -> Result<(), Refusal> {
        let (pool, total_max) = match kind {
            BodyKind::Buffered => (&self.bodies, BODY_BYTES_MAX / PERMIT_BYTES),
            BodyKind::Import => (&self.imports, IMPORT_BYTES_MAX / PERMIT_BYTES),
            BodyKind::File => return Ok(()),
        };
        while memory.len() < bytes / PERMIT_BYTES {
            memory.push(pool.try_acquire(client, total_max / 2, total_max).ok_or_else(|| {
                count_excess("memory");
                (StatusCode::TOO_MANY_REQUESTS, "too many large requests are in progress: try again later")
            })?);
        }
        Ok(())
    }
}

/// The cost of parsing this number of bytes as XML. It is at most one burst, so a stanza of any permitted size can pass.
pub(super) fn xml_cost(bytes: usize) -> usize {
    (XML_FACTOR * bytes).min(RATE.tokens as usize)
}

/// Counts a delay or a refusal by a limit.
pub(super) fn count_excess(limit: &'static str) {
    muster_http_over_budget_total(limit).increment(1);
}

muster_metrics::declare! {
    Counter muster_http_over_budget_total(limit = ["rate"]): "Delays and refusals on HTTP listeners, by the exceeded limit.";
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_over_its_rate_waits_and_is_then_refused() {
        let budget = Budget::new(true);
        let charge = |address: &str, bytes| budget.charge(address.parse().unwrap(), bytes);
        assert_eq!(charge("2001:db8::1", 16 * MIB).await, Ok(Duration::ZERO));
        assert_eq!(charge("2001:db8::2", 4 * MIB).await, Ok(Duration::from_secs(1)));
        assert!((0..10).all(|_| charge("2001:db8::1", 4 * MIB).now_or_never().is_none()));
        assert!(charge("2001:db8::1", 4 * MIB).await.is_err());
        assert_eq!(charge("192.0.2.1", MIB).await, Ok(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn the_addresses_of_a_network_share_a_rate() {
        let budget = Budget::new(true);
        for host in 1..=4 {
            assert_eq!(budget.charge([192, 0, 2, host].into(), 16 * MIB).await, Ok(Duration::ZERO));
        }

        assert_eq!(budget.charge([198, 51, 100, 1].into(), 16 * MIB).await, Ok(Duration::ZERO));
        assert_eq!(budget.charge([192, 0, 2, 5].into(), 16 * MIB).await, Ok(Duration::from_secs(1)));
    }
}
