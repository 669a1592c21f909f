//! Thousands of XMPP clients in one thread, with one poll loop. Output is prepared once; input is split into stanzas
//! but not parsed.

mod account;
mod connection;
mod engine;
mod login;
mod sasl;
mod targets;
mod tickets;
mod websocket;
mod wire;

pub use account::{Account, Accounts, Far};
pub use engine::{Clients, Engine, Load};
pub(crate) use login::attribute;
pub use login::{Entrance, Manners, Mechanism, Purpose, Ticket};
use muster_xml::framer::{Frame, Framer};
pub use sasl::scram_keys;
pub(crate) use sasl::{hmac_sha256, plain};
pub use targets::{Distance, Spread, Targets};
pub use wire::Security;

/// The number of a client: its place in the engine.
pub type ClientId = usize;
