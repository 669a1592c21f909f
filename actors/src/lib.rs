//! Connections, sessions and rooms as supervised actors. Decisions are made in `proto`.

mod account_service;
mod accounts;
mod assembly;
mod block_lists;
mod call;
mod clock;
mod completion;
mod compressed;
mod connection;
mod context;
mod deliveries;
pub mod diagnostics;
mod dispatcher;
mod entity;
mod executor;
mod federation;
#[cfg(test)]
mod golden;
mod groups;
mod handover;
mod input;
mod journal;
pub mod json;
pub mod key_derivation;
mod kinds;
mod live_options;
mod mailbox;
mod membership;
mod message;
mod metrics;
mod moving_slots;
mod nodes;
pub mod other_sites;
mod overload;
mod poison;
mod redacted;
mod registration;
mod registry;
mod replicas;
mod replication;
pub mod requests;
mod router;
pub mod sabotage;
mod status;
mod store_outage;
mod system;
pub mod tasks;
pub mod testing;

pub use account_service::AccountService;
pub use accounts::blocking::run_blocking;
pub use accounts::removal_hooks::FileDeleter;
pub use accounts::{
    AccountProviders, AccountSource, Accounts, CacheLimits, CodeFlow, StoredAccounts, TokenVerifier,
};
pub use assembly::KindSpec;
pub use clock::{local_clocks, now};
pub use connection::AcceptedStream;
pub use connection::certificate_selection::select_certificates;
pub use connection::dialer::Federation;
pub use connection::listener::{ClientListener, ListenerTls};
pub use diagnostics::connections::{OnlineAccount, PageRange, PeerError, PeerStatus};
pub use diagnostics::push_failures::FailingAppServer;
pub use federation::name_servers::NameServers;
pub use kinds::{EntityInput, EntityKind, KindId};
pub use muster_storage::{self as storage, redis_stream};
pub use overload::rate_limits::{Admission, LoginSource, network};
pub use overload::{FairPermit, FairSemaphore, KeyedSemaphore, Permit};
pub use status::{NodeStatus, RingSample, RingStatus, Status};
pub use system::queued_messages::keep_longest;
pub use system::sites::SiteSupport;
pub use system::{Setup, StartError, System};

/// The inner parts of a node, for the crate that implements [`other_sites::OtherSites`].
pub mod extension {
    pub use crate::call::{Call, Inspector};
    pub use crate::completion::{Completion, DeliveryContext, IdempotencyKey};
    pub use crate::connection::relay::accept_relay;
    pub use crate::context::{Lifecycle, NodeContext};
    pub use crate::executor::Executor;
    pub use crate::input::must_be_delivered;
    pub use crate::membership::{Membership, slot_of_name};
    pub use crate::metrics::{connection_refused, count_dropped};
    pub use crate::moving_slots::Handovers;
    pub use crate::overload::Overload;
    pub use crate::registry::{EntityRegistry, Kinds};
    pub use crate::router::REFUSED;
    pub use crate::router::entity_requests::until_safe;
    pub use crate::store_outage::StoreOutage;
}
