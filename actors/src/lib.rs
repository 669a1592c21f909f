//! Connections, sessions and rooms as supervised actors. Decisions are made in `proto`.

mod accounts;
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
mod overload;
mod poison;
mod redacted;
mod registration;
mod replication;
pub mod requests;
mod router;
#[cfg(not(feature = "sabotage"))]
mod sabotage;
#[cfg(feature = "sabotage")]
pub mod sabotage;
mod site;
mod status;
mod store_outage;
mod system;
#[cfg(test)]
mod testing;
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
pub use site::SiteError;
pub use site::administration::{SiteCall, is_moving};
pub use site::links::{LinkReport, LinkState};
pub use site::reads::LIST_TIME_MAX;
pub use site::table::{SiteTableError, read_site_table, recovery_proof};
pub use site::tls::{SiteJoinRequest, SiteTls};
pub use status::{NodeStatus, RingSample, RingStatus, Status};
pub use system::queued_messages::keep_longest;
pub use system::{Setup, StartError, System};
