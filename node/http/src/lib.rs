//! HTTP listeners: connections and their limits, WebSocket, BOSH and uploaded files.
//!
//! Stanzas over HTTP pass through this crate on their way to `muster_actors`. `muster_server` adds
//! the routes of the API and of the pages, through [`Backend`].
//!
//! Begin with `serve` in the module `server`, which runs one listener. `listener` says which
//! services a listener has. The two transports of XMPP are `websocket` and `bosh`.

pub mod bosh;
mod budget;
mod clients;
mod connection;
mod exchange;
mod headers;
pub mod listener;
mod server;
pub mod upload;
pub mod websocket;

pub use exchange::protect_connection;
pub use listener::HttpListener;
pub use server::{Backend, Routes, serve};

/// The path of the API.
pub const API_PATH: &str = "/api/v1";
