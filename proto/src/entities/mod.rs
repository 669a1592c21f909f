//! The state machines, and the code that runs in their steps. Begin with [`machine`].

pub(crate) mod archive;
pub mod component;
pub mod ended_rights;
pub(crate) mod events;
pub mod external;
pub mod hooks;
pub mod host;
pub mod machine;
#[cfg(feature = "next-version")]
pub mod next;
pub mod pubsub;
pub mod remote_domain;
pub mod room;
pub(crate) mod rules;
pub mod session;
pub(crate) mod site;
pub mod sm_queue;
