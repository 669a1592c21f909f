//! The runtime provides what the actors of a node need: sockets, certificates, files, logs, metrics and the delivery of events.

pub(crate) mod accounts;
pub(crate) mod acme;
pub(crate) mod auth_password;
pub(crate) mod certificates;
pub(crate) mod credentials;
pub(crate) mod data_dir;
pub(crate) mod directories;
pub(crate) mod domains;
pub(crate) mod drain;
pub(crate) mod duplicate_id;
pub(crate) mod error;
pub(crate) mod escape;
pub(crate) mod events;
pub(crate) mod file_store;
pub(crate) mod http_client;
pub(crate) mod listen;
pub(crate) mod log;
pub(crate) mod members_file;
pub(crate) mod metrics;
pub(crate) mod proxy_protocol;
pub(crate) mod retention;
pub(crate) mod sealing;
pub(crate) mod secrets;
pub(crate) mod setup;
pub(crate) mod sites;
pub(crate) mod tls;
