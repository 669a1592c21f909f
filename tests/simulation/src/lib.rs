//! Runs a whole cluster on one thread: real nodes with a simulated network, simulated clocks
//! and a simulated store. A seed determines everything, so the same seed gives the same history
//! to the millisecond.
//!
//! The tests of this crate search for histories that violate an invariant, and the scenes in
//! `tests/` run on its nodes. `chaos` injects faults into real processes instead.
//!
//! Begin with `play` in the module `runner`, which runs one history. `fault` lists the faults, and
//! `invariant` lists what must hold under them.

mod archives;
mod blocking;
mod changes;
mod client;
mod commits;
#[cfg(test)]
mod conversations;
pub mod counts;
pub mod cpu;
pub mod crashes;
mod environment;
mod external;
mod fault;
mod history;
mod invariant;
mod leftovers;
mod log;
mod network;
mod nodes;
mod oracle;
mod parser;
mod pipe;
mod platform;
mod probes;
pub mod races;
mod resuming;
mod rng;
mod runner;
mod service_gaps;
pub mod sites;
mod store;
mod subscribers;
mod tasks;
mod wrong_passwords;

pub use blocking::BlockingWorld;
pub use environment::skip_with_deadlines;
pub use fault::{Fault, FaultTargets, ScheduledFault, Stall};
pub use invariant::{FaultTolerance, Invariant};
pub use log::aloud;
pub use parser::Element;
pub use platform::Defect;
pub use resuming::LOGIN_WRITES;
pub use rng::Rng;
pub use runner::{Outcome, Script, play, play_script};
pub use store::{Snapshot, Store};
pub use tasks::{NodeTasks, play_with_tasks};
