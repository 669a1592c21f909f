//! Connections, sessions and rooms as supervised actors. Decisions are made in `proto`.

mod accounts;
mod across_sites;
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
mod lists;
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
pub mod testing;
mod transport;

pub use accounts::blocking::run_blocking;
pub use accounts::{
    AccountProviders, AccountService, AccountSource, Accounts, CacheLimits, CodeFlow, FileDeleter,
    StoredAccounts, TokenVerifier,
};
pub use connection::AcceptedStream;
pub use connection::certificate_selection::select_certificates;
pub use connection::listener::{ClientListener, ListenerTls};
pub use context::now;
pub use diagnostics::connections::{OnlineAccount, PageRange, PeerError, PeerStatus};
pub use diagnostics::push_failures::FailingAppServer;
pub use federation::Federation;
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
    pub use crate::context::NodeContext;
    pub use crate::entity::Call;
    pub use crate::entity::call::Inspector;
    pub use crate::entity::input::must_be_delivered;
    pub use crate::entity::registry::EntityRegistry;
    pub use crate::entity_requests::until_safe;
    pub use crate::metrics::connection_refused;
    pub use crate::replication::completion::{Completion, DeliveryContext, IdempotencyKey};
    pub use crate::router::REFUSED;
}
