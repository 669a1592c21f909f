//! The budget of each client address on an HTTP listener: a rate of input, and a share of the
//! memory for bodies. Its network has a rate too, so the addresses of one network cannot occupy a
//! thread together. They take turns at that rate, so they cannot starve each other either.

use std::collections::HashMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use actix_web::http::StatusCode;
use futures_util::future::poll_immediate;
use muster_actors::{AddressLimit, NetworkLimit, NetworkPermit, PermitHolder, network_and_address};
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout_at};

use super::clients::Refusal;
use super::server::Backend;

// queue: HTTP requests of one address, also uploads | {WAIT_MAX} of waiting; {BODY_BYTES_MAX} of bodies for all | FIFO; the addresses of a network in turn | – | The client gets status 429, or 503 after an eviction. A client that leaves cancels its wait.

const MIB: usize = 1024 * 1024;
/// The input of one address: 4 MiB in a second, and 16 MiB at once.
const RATE: Rate = Rate {
    tokens: 16 * MIB as u64,
    period: Duration::from_secs(4),
};
/// The input of one network.
const NETWORK_RATE: Rate = Rate {
    tokens: 4 * RATE.tokens,
    ..RATE
};
/// The input that an address takes from the rate of its network at once.
const QUANTUM_BYTES: u64 = 16 * 1024;
/// The longest delay by these rates. Input that would wait longer is refused.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The cost of a new connection, in bytes.
pub(super) const CONNECTION_BYTES: usize = 16 * 1024;
/// The cost of a request in addition to its size, in bytes.
pub(super) const REQUEST_BYTES: usize = 8 * 1024;
/// The further cost of each byte that is parsed as XML, in bytes. A network then gets a quarter of
/// a thread for costly XML.
const XML_FACTOR: usize = 32;
/// The memory for which one permit pays, in bytes. A smaller body needs none, so small requests
/// work during an attack.
pub(super) const PERMIT_BYTES: usize = 16 * 1024;
/// The memory for the bodies of requests and responses, in bytes.
const BODY_BYTES_MAX: usize = 32 * MIB;
/// The memory for imports of accounts, in bytes.
const IMPORT_BYTES_MAX: usize = 192 * MIB;

/// The refusal of input that would wait too long.
const TOO_MUCH: Refusal = (
    StatusCode::TOO_MANY_REQUESTS,
    "this address or its network sends too much: try again later",
);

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

/// The use of the rates, by the numbers of [`network_and_address`].
#[derive(Default)]
struct Rates {
    networks: HashMap<u64, TokenBucket>,
    addresses: HashMap<(u64, u64), AddressUse>,
}

#[derive(Default)]
struct AddressUse {
    bucket: TokenBucket,
    /// One request of the address at a time takes turns at the rate of the network. The others
    /// wait for this lock.
    network_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Rates {
    /// Removes the entries that say nothing, if the next one would need more memory.
    fn make_room(&mut self, now: Duration) {
        if self.addresses.len() == self.addresses.capacity() {
            self.networks.retain(|_, bucket| !bucket.is_full(now));
            self.addresses
                .retain(|_, it| !it.bucket.is_full(now) || Arc::strong_count(&it.network_lock) > 1);
            self.addresses.reserve(self.addresses.len());
        }
    }
}

/// The budgets of all addresses on one listener.
pub(super) struct Budget {
    /// `None`: the listener has no rate limits.
    rates: Option<Mutex<Rates>>,
    /// The node, once the listener runs.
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
            bodies: NetworkLimit::of_memory(|| count_excess("memory")),
            imports: NetworkLimit::of_memory(|| count_excess("memory")),
        }
    }

    /// Charges input to an address, and waits until its rate and that of its network allow that
    /// input. Returns the delay.
    pub(super) async fn charge(&self, address: IpAddr, bytes: usize) -> Result<Duration, Refusal> {
        let Some(rates) = &self.rates else {
            return Ok(Duration::ZERO);
        };
        let began = Instant::now();
        let factor = self.backend().map_or(1, |backend| {
            backend.options().limits.address_factor(address)
        });
        let key = network_and_address(address);
        let bytes = bytes as u64 / factor;

        // Without `unconstrained`, `network_lock` would yield to other tasks, which would
        // look like a delay.
        let mut taken = pin!(unconstrained(self.take(rates, key, bytes)));
        let at_once = poll_immediate(&mut taken).await;
        if at_once == Some(Ok(())) {
            return Ok(Duration::ZERO);
        }

        count_excess("rate");
        self.note_limited(address, AddressLimit::HttpInput);
        at_once.transpose()?;

        if timeout_at(began + WAIT_MAX, taken).await.is_err() {
            // Refused input leaves no debt.
            rates
                .lock()
                .addresses
                .entry(key)
                .and_modify(|own| own.bucket.refund(bytes, &RATE));
            return Err(TOO_MUCH);
        }
        Ok(began.elapsed())
    }

    /// Takes bytes from the rate of an address, and then from that of its network.
    /// If the address would have to wait too long for its own rate, nothing is taken.
    async fn take(
        &self,
        rates: &Mutex<Rates>,
        address: (u64, u64),
        bytes: u64,
    ) -> Result<(), Refusal> {
        let (wait, network_lock) = {
            let mut rates = rates.lock();
            let now = self.since.elapsed();
            rates.make_room(now);

            let own = rates.addresses.entry(address).or_default();
            let wait = own.bucket.wait_time(bytes, &RATE, now);
            if wait > WAIT_MAX {
                return Err(TOO_MUCH);
            }
            own.bucket.charge(bytes, &RATE, now);
            (wait, own.network_lock.clone())
        };
        pause(wait).await;

        for taken in (0..bytes).step_by(QUANTUM_BYTES as usize) {
            let _guard = network_lock.lock().await;
            let wait = self.reserve_for_network(rates, address.0, QUANTUM_BYTES.min(bytes - taken));
            pause(wait).await;
        }
        Ok(())
    }

    /// Takes bytes from the rate of a network, and returns the time until it allows them.
    fn reserve_for_network(&self, rates: &Mutex<Rates>, network: u64, bytes: u64) -> Duration {
        let mut rates = rates.lock();
        let now = self.since.elapsed();

        let bucket = rates.networks.entry(network).or_default();
        let wait = bucket.wait_time(bytes, &NETWORK_RATE, now);
        bucket.charge(bytes, &NETWORK_RATE, now);
        wait
    }

    fn backend(&self) -> Option<Arc<dyn Backend>> {
        self.backend.get()?.upgrade()
    }

    /// Lists an address for the operator, because a limit has delayed or refused it.
    pub(super) fn note_limited(&self, address: IpAddr, limit: AddressLimit) {
        if let Some(system) = self.backend().and_then(|backend| backend.system()) {
            system.note_limited(address, limit);
        }
    }

    /// Adds permits to `memory` until they pay for a body of this size. One address gets half of
    /// the memory at most.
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
        let (address, holder) = client;
        while memory.len() < bytes / PERMIT_BYTES {
            memory.push(
                pool.try_acquire(address, holder, total_max / 2, total_max)
                    .ok_or_else(|| {
                        count_excess("memory");
                        (
                            StatusCode::TOO_MANY_REQUESTS,
                            "too many large requests are in progress: try again later",
                        )
                    })?,
            );
        }
        Ok(())
    }
}

/// A `sleep` of no time would wait for the next millisecond.
async fn pause(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

/// The cost of parsing this number of bytes as XML. It is at most one burst, so a stanza of any
/// permitted size can pass.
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
        assert_eq!(
            charge("2001:db8::2", 4 * MIB).await,
            Ok(Duration::from_secs(1))
        );
        assert!((0..10).all(|_| charge("2001:db8::1", 4 * MIB).now_or_never().is_none()));
        assert!(charge("2001:db8::1", 4 * MIB).await.is_err());
        assert_eq!(charge("192.0.2.1", MIB).await, Ok(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn the_addresses_of_a_network_share_a_rate() {
        let budget = Budget::new(true);
        for host in 1..=4 {
            assert_eq!(
                budget.charge([192, 0, 2, host].into(), 16 * MIB).await,
                Ok(Duration::ZERO)
            );
        }

        assert_eq!(
            budget.charge([198, 51, 100, 1].into(), 16 * MIB).await,
            Ok(Duration::ZERO)
        );
        // The bucket rounds each quantum down to microseconds, so the delay is slightly
        // less than a second.
        assert_eq!(
            budget.charge([192, 0, 2, 5].into(), 16 * MIB).await,
            Ok(Duration::from_millis(998))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_addresses_of_a_network_take_turns() {
        let budget = Budget::new(true);
        let requests = (0..400_usize)
            .map(|number| budget.charge([192, 0, 2, (number % 40) as u8].into(), MIB));
        let neighbour = async {
            sleep(Duration::from_secs(1)).await;
            budget.charge([192, 0, 2, 200].into(), REQUEST_BYTES).await
        };

        let (flood, delay) = tokio::join!(futures_util::future::join_all(requests), neighbour);

        assert!(flood.contains(&Err(TOO_MUCH)));
        assert!(delay.unwrap() < Duration::from_millis(50), "{delay:?}");
        assert!(
            budget.charge([192, 0, 2, 200].into(), MIB).await.unwrap() < Duration::from_millis(200),
            "no debt is left"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn input_that_waits_too_long_for_its_network_is_refunded_to_its_address() {
        let budget = Budget::new(true);
        let charge = |host: u8, bytes| budget.charge([192, 0, 2, host].into(), bytes);

        // The rate of each address allows this input after nine seconds. That of
        // the network does not.
        let flood =
            futures_util::future::join_all((0..10).map(|host| charge(host, 52 * MIB))).await;

        assert_eq!(flood[9], Err(TOO_MUCH));
        assert!(charge(9, 12 * MIB).await.unwrap() < Duration::from_secs(1));
    }
}
