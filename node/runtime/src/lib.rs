//! The runtime provides what the actors of a node need: sockets, certificates, files, logs, metrics
//! and the delivery of events.
//!
//! This crate lies between `muster_config`, whose settings it acts on, and `muster_actors`, which
//! it supplies. `muster_admin` and the HTTP crates build on it, and the module `serve` of
//! `muster_cli` starts its parts.
//!
//! Begin with `setup`, which turns the configuration into the settings of the cluster, and with
//! `listen`, which opens the sockets. Most other modules have one subject each, such as `acme`,
//! `push` or `events`.

pub mod accounts;
pub mod acme;
pub mod actor_setup;
pub mod audit_log;
pub mod auth_password;
pub mod author;
pub mod certificates;
pub mod choices;
pub mod cluster_setup;
pub mod credentials;
pub mod data_dir;
pub mod directories;
pub mod domains;
pub mod drain;
pub mod duplicate_id;
pub mod error;
pub mod escape;
pub mod events;
pub mod file_store;
pub mod filters;
pub mod http_client;
pub mod listen;
pub mod log;
pub mod members_file;
pub mod metrics;
pub mod proxy_protocol;
pub mod push;
pub mod recent_warnings;
pub mod redaction;
pub mod resources;
pub mod retention;
pub mod sealing;
pub mod secrets;
pub mod settings;
pub mod setup;
pub mod sites;
pub mod tls;
