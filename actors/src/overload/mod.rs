//! Overload control: when a node accepts a connection, starts a login, and reads from a socket.
//!
//! | part | limits |
//! |---|---|
//! | [`TokenBucket`] | a fixed rate |
//! | [`KeyedSemaphore`] | concurrent use, in total and for each key |
//! | [`NetworkLimit`] | connections or memory, of which the largest network loses some near the limit |
//! | [`Shares`] | the part of a pool that a domain and an account may use |
//! | [`FairSemaphore`] | concurrent use by those shares, with a queue |
//! | [`EvictionOrder`](eviction::EvictionOrder) | the share of a domain in a full table |
//! | [`Pacer`] | work to the rate at which queues stay short |
//! | [`ReadGate`](read_gate::ReadGate) | the reads of one socket |
//!
//! [`rate_limits`] and [`failed_logins`] apply some of them to IP addresses, with the values of
//! [`address_limits`]. [`admission`] paces new connections and new sessions. `OVERLOAD.md`
//! explains the whole design.
//!
//! Three queues have a fair order. They share no code, because each would serve the same arrivals
//! in another order:
//!
//! | queue | next is | because |
//! |---|---|---|
//! | `FairQueue` | the oldest item of the earliest round | some inputs of a room must keep their place among all others |
//! | [`FairSemaphore`] | the domain with the fewest permits, and its next account below its limit | permits are held for different times |
//! | [`admission`] | the next class, network and address, and after a long wait its newest connection | old connections are about to give up |
//!
//! [`NetworkLimit`] has no queue. It evicts from the largest network, which it finds with the same
//! ranking as [`Shares`] and [`EvictionOrder`](eviction::EvictionOrder).

pub mod address_limits;
pub mod admission;
pub mod backpressure;
pub(crate) mod cpu_quota;
pub mod eviction;
pub mod failed_logins;
pub(crate) mod fair_queue;
pub mod json;
pub mod load;
mod network_limit;
pub mod pacer;
pub mod planned;
pub mod rate_limits;
pub mod read_gate;
mod refusals;
mod semaphore;
mod shares;

use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_cluster::map::HashMap;
use muster_proto::options::Options;
use muster_proto::token_bucket::TokenBucket;
use parking_lot::Mutex;

use crate::requests::Requests;
use crate::runtime::executor::Executor;
use crate::runtime::membership::Membership;
use address_limits::AddressLimits;
use admission::AdmissionQueue;
use failed_logins::FailedLogins;
use load::LoadMeter;
pub use network_limit::{NetworkLimit, NetworkPermit, PermitHolder, Priority};
use pacer::Pacer;
use rate_limits::RateLimits;
pub use refusals::RefusalCause;
pub use semaphore::{FairPermit, FairSemaphore, KeyedSemaphore, Permit};
pub use shares::{ShareKey, Shares};

/// The overload state that the actors of a node share.
pub struct Overload {
    /// How long work waits at this node and at its peers.
    pub load: Arc<LoadMeter>,
    /// The credit for bursts of clients and for busy rooms.
    pub pacer: Arc<Pacer>,
    /// The values of the limits for each address.
    pub address_limits: Arc<AddressLimits>,
    /// The counters of connections and registrations.
    pub rate_limits: RateLimits,
    /// The counters of failed logins.
    pub failed_logins: Arc<FailedLogins>,
    /// The queue of new connections.
    pub admission: Arc<AdmissionQueue>,
    /// Limits the log lines about refused stanzas: first those of components and servers,
    /// then those of clients.
    pub(crate) refusal_lines: [Mutex<TokenBucket>; 2],
    /// The memory of the entities of each domain that has a quota.
    memory_by_domain: Mutex<HashMap<String, Weak<DomainBytes>>>,
}

/// The bytes of one domain at this node.
#[derive(Default)]
pub struct DomainBytes {
    /// The bytes of its entities, and of the unfinished stanzas of its clients.
    pub entities: AtomicU64,
    /// The bytes of its writes that wait for the store.
    pub writes: AtomicU64,
}

impl Overload {
    pub(crate) fn new(
        options: &Options,
        executors: &[Executor],
        membership: &Arc<Membership>,
        requests: &Arc<Requests>,
    ) -> Self {
        let address_limits = AddressLimits::new(options.limits.clone());
        let load = Arc::<LoadMeter>::default();

        Self {
            pacer: Arc::new(Pacer::new(
                executors.to_vec(),
                membership.clone(),
                requests.clone(),
            )),
            rate_limits: RateLimits::new(address_limits.clone()),
            failed_logins: FailedLogins::new(address_limits.clone(), options.sasl_secret.clone()),
            admission: AdmissionQueue::new(executors, address_limits.clone(), load.clone()),
            load,
            address_limits,
            refusal_lines: Default::default(),
            memory_by_domain: Mutex::default(),
        }
    }

    /// Exchanges the measurements of the load meter and the admission queue. `peer_delay` is the
    /// delay of the busier peers.
    pub(crate) fn tick(&self, peer_delay: Duration) {
        self.load.set_admission_wait(self.admission.longest_wait());
        self.load.set_peer_delay(peer_delay);
        self.admission.tick();
    }

    /// Resets all counters of an address, except that of its open connections. The HTTP
    /// listeners keep their own rates of input, which recover within seconds.
    pub(crate) fn release_address(&self, address: IpAddr) {
        self.rate_limits.release(address);
        self.failed_logins.release(address);
        self.admission.release(address);
        self.address_limits.release(address);
    }

    /// How long the work of users waits at this node, at its busier peers, or for the store.
    /// Planned work follows this delay.
    pub(crate) fn users_delay(&self, storage: &dyn muster_storage::Storage) -> Duration {
        self.load.cluster_delay().max(storage.write_delay())
    }

    /// The counter of the bytes that the entities of a domain use at this node.
    pub(crate) fn memory_of(&self, domain: &str) -> Arc<DomainBytes> {
        let mut all = self.memory_by_domain.lock();
        let entry = all.entry(domain.to_owned()).or_default();
        let total = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&total);
        total
    }
}
