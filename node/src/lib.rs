//! A node: its configuration, its listeners, its metrics and its command line.

pub mod api;
pub mod archives;
pub mod assets;
mod authpassword;
pub mod cli;
pub mod config;
mod data_folder;
mod drain;
pub mod error;
mod events;
mod http;
mod invitations;
mod life;
pub mod listen;
pub mod log;
pub mod metrics;
mod pace;
mod replaced;
mod running;
pub mod setup;
mod shared;
pub mod tls;
mod upload;
mod users;

pub use config::Config;
pub use error::StartError;
pub use running::{Command, Node, Running};
