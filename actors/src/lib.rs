//! Runs the state machines of `muster_proto` on a node. This crate connects them to sockets
//! and to the store, and replicates their state to a backup node. The decisions about XMPP are
//! in `muster_proto`.
//!
//! The crate builds on `muster_cluster`, which says which node owns an address, and on
//! `muster_storage`. The crates in `node/` use it through `System`. Each module is a layer, and
//! imports only the layers below it.
//!
//! Begin with `system`, which starts the actors of a node. Then follow one message: `connection`
//! reads it from a socket, and `router` finds the owner of its address. There `entity` runs the
//! state machine, and `replication` sends the changes to the backup node. `handover` moves entities
//! when a node joins or drains.

mod account_providers;
mod connection;
mod context;
mod delivery;
pub mod diagnostics;
mod dispatcher;
mod entity;
mod federation;
mod handover;
mod kinds;
mod message;
pub mod other_sites;
mod overload;
mod poison;
mod replication;
pub mod requests;
mod router;
mod runtime;
mod services;
mod state;
mod system;
pub mod tasks;
pub mod testing;

pub use account_providers::blocking::run_blocking;
pub use account_providers::key_derivation;
pub use account_providers::removal_hooks::FileDeleter;
pub use account_providers::{
    AccountProviders, AccountSource, Accounts, CacheLimits, CodeFlow, Logout, Refresh,
    StoredAccounts, TokenVerifier,
};
pub use connection::AcceptedStream;
pub use connection::admission::closed_by_peer;
pub use connection::certificate_selection::select_certificates;
pub use connection::dialer::Federation;
pub use connection::listener::{ClientListener, ListenerTls};
pub use connection::tls_info::server_end_point;
pub use delivery::retention::key_retention_seconds;
pub use diagnostics::connections::{OnlineAccount, PageRange, PeerError, PeerStatus};
pub use diagnostics::push_failures::FailingAppServer;
pub use diagnostics::status::{NodeStatus, RingSample, RingStatus, Status};
pub use federation::name_servers::NameServers;
pub use kinds::{EntityInput, EntityKind, KindId};
pub use muster_storage::{self as storage, redis_stream};
pub use overload::address_limits::{AddressLimit, LimitedAddress, network};
pub use overload::admission::{
    AdmissionQueue, LoginTurn, NotAdmitted, PeerClass, network_and_address,
};
pub use overload::failed_logins::{Attempt, LoginSource, Secret};
pub use overload::json;
pub use overload::planned::pause_after;
pub use overload::rate_limits::Admission;
pub use overload::{
    FairPermit, FairSemaphore, KeyedSemaphore, NetworkLimit, NetworkPermit, Permit, PermitHolder,
    Priority, RefusalCause, ShareKey, Shares,
};
pub use runtime::clock::{local_clocks, now};
pub use runtime::sabotage;
pub use services::accounts::AccountService;
pub use services::accounts::api_tokens::{NodeHasToken, TokenLookup};
pub use state::maintenance::{DELAY_FIELD, MAINTENANCE_REQUESTS, MaintenanceRequest, RequestState};
pub use state::stops::{
    discard_room_snapshot, discard_snapshot, discard_unconfirmed, invalidate_snapshots,
    is_batch_of_stop, is_record_of_stop, without_entity_state,
};
pub use system::assembly::{KindSpec, SITE_KINDS};
pub use system::queued_messages::keep_longest;
pub use system::sites::SiteSupport;
pub use system::stop::IncompleteStop;
pub use system::{Setup, StartError, System};

/// The inner parts of a node, for the crate that implements [`other_sites::OtherSites`].
pub mod extension {
    pub use crate::connection::relay::accept_relay;
    pub use crate::context::NodeContext;
    pub use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
    pub use crate::delivery::input::must_be_delivered;
    pub use crate::delivery::key_source::KeySource;
    pub use crate::delivery::refusal::reserve;
    pub use crate::delivery::store_outage::StoreOutage;
    pub use crate::message::call::{Call, Inspector};
    pub use crate::overload::Overload;
    pub use crate::router::entity_requests::until_safe;
    pub use crate::runtime::executor::Executor;
    pub use crate::runtime::live_options::LiveOptions;
    pub use crate::runtime::membership::{Membership, slot_of_name};
    pub use crate::runtime::metrics::{connection_refused, count_dropped};
    pub use crate::state::lifecycle::Lifecycle;
    pub use crate::state::moving_slots::Handovers;
    pub use crate::state::registry::{EntityRegistry, Kinds};
}
