//! Connections, sessions and rooms as supervised actors. Decisions are made in `proto`.

mod account_service;
mod accounts;
mod across_sites;
mod clock;
mod completion;
mod connection;
mod context;
pub mod diagnostics;
mod entity;
mod entity_requests;
mod executor;
mod federation;
#[cfg(test)]
mod golden;
mod groups;
mod handover;
pub mod json;
pub mod key_derivation;
mod kinds;
mod membership;
mod metrics;
mod nodes;
pub mod other_sites;
mod overload;
mod poison;
mod redacted;
mod registration;
mod replication;
pub mod requests;
mod router;
pub mod sabotage;
mod status;
mod store_outage;
mod system;
pub mod tasks;
pub mod testing;
mod transport;

pub use account_service::{AccountService, FileDeleter};
pub use accounts::blocking::run_blocking;
pub use accounts::{
    AccountProviders, AccountSource, Accounts, CacheLimits, CodeFlow, StoredAccounts, TokenVerifier,
};
pub use clock::now;
pub use connection::AcceptedStream;
pub use connection::certificate_selection::select_certificates;
pub use connection::dialer::Federation;
pub use connection::listener::{ClientListener, ListenerTls};
pub use diagnostics::connections::{OnlineAccount, PageRange, PeerError, PeerStatus};
pub use diagnostics::push_failures::FailingAppServer;
pub use federation::name_servers::NameServers;
pub use kinds::{EntityInput, EntityKind, KindId, KindSpec};
pub use muster_storage::{self as storage, redis_stream};
pub use overload::rate_limits::{Admission, network};
pub use overload::{FairPermit, FairSemaphore, KeyedSemaphore, Permit};
pub use status::{NodeStatus, RingSample, RingStatus, Status};
pub use system::queued_messages::keep_longest;
pub use system::sites::SiteSupport;
pub use system::{Setup, StartError, System};

/// The inner parts of a node, for the crate that implements [`other_sites::OtherSites`].
pub mod extension {
    pub use crate::completion::{Completion, DeliveryContext, IdempotencyKey};
    pub use crate::connection::relay::accept_relay;
    pub use crate::context::{Lifecycle, NodeContext};
    pub use crate::entity::Call;
    pub use crate::entity::call::Inspector;
    pub use crate::entity::input::must_be_delivered;
    pub use crate::entity::registry::EntityRegistry;
    pub use crate::entity_requests::until_safe;
    pub use crate::executor::Executor;
    pub use crate::handover::Handovers;
    pub use crate::kinds::Kinds;
    pub use crate::membership::{Membership, slot_of_name};
    pub use crate::metrics::{connection_refused, count_dropped};
    pub use crate::overload::Overload;
    pub use crate::router::REFUSED;
    pub use crate::store_outage::StoreOutage;
}
