//! HTTP listeners: connections and their limits, WebSocket, BOSH and uploaded files.
//!
//! Stanzas pass this crate. The API and the pages are in `muster_routes`, which
//! implements [`Backend`].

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
