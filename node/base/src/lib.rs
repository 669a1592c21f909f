//! This crate has the parts that all subjects use: logs, metrics, secrets, listening sockets, the
//! data directory and the client for outgoing HTTP requests.
//!
//! Nothing here knows a subject. Code that only one subject needs belongs to that subject.

pub mod audit_log;
pub mod author;
pub mod data_dir;
pub mod error;
pub mod escape;
pub mod findings;
pub mod http_client;
pub mod lenient;
pub mod listen;
pub mod log;
pub mod metrics;
pub mod proxy_protocol;
pub mod recent_warnings;
pub mod redaction;
pub mod sealing;
pub mod secrets;
pub mod setup;
