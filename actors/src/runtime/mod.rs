//! The basic parts that all actors use: threads, mailboxes, time, options, the routing table,
//! metrics and log lines.

pub mod clock;
pub mod executor;
pub mod live_options;
pub mod mailbox;
pub mod membership;
pub mod metrics;
pub mod redacted;
pub mod sabotage;
