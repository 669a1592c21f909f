//! Overload control: when a node accepts a connection, starts a login, and reads from a socket.
//!
//! | part | limits |
//! |---|---|
//! | [`TokenBucket`](muster_proto::token_bucket::TokenBucket) | a fixed rate |
//! | [`KeyedSemaphore`] | concurrent use, in total and for each key |
//! | [`FairSemaphore`] | the same with a queue, in which domains take turns |
//! | [`EvictionOrder`](eviction::EvictionOrder) | the share of a domain in a full table |
//! | [`Pacer`](pacer::Pacer) | work to the rate at which queues stay short |
//! | [`ReadGate`](read_gate::ReadGate) | the reads of one socket |
//!
//! [`rate_limits`] applies the first two to IP addresses. [`login_admission`] and [`handshakes`] order the work of logins.

pub mod eviction;
pub mod handshakes;
pub mod login_admission;
pub mod pacer;
pub mod rate_limits;
pub mod read_gate;
mod semaphore;

pub use semaphore::{FairPermit, FairSemaphore, KeyedSemaphore, Permit};
