//! Thousands of XMPP clients in one thread, with one poll loop. Output is prepared once; input is
//! split into stanzas but not parsed.

mod account;
mod blocking;
mod connection;
mod engine;
mod login;
mod loss;
mod targets;
mod tls_resumption;
mod transport;
mod websocket;

pub use account::{Account, Accounts, RemoteAccounts, scram_keys};
pub use blocking::BlockingClient;
pub use engine::{Clients, Engine, Load};
pub use login::attribute;
pub use login::{ClientSettings, LoginResult, Mechanism, Purpose, ResumeState};
pub use loss::{Loss, LossCause};
use muster_xml::framer::{Frame, Framer};
pub use targets::{PairPlacement, SourceAddresses, Targets};
pub use transport::Security;

/// The index of a client in the engine.
pub type ClientId = usize;
