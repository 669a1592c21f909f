//! A node: its configuration, its listeners, its metrics and its command line.
//!
//! The modules are layers: `config`, `runtime`, `admin`, `http`, `cli`. Each imports only from those before it.

mod admin;
pub mod cli;
pub mod config;
mod http;
mod runtime;

pub use cli::serve::{Command, Node, Running};
pub use config::Config;
pub use http::assets;
pub use runtime::error::StartError;
