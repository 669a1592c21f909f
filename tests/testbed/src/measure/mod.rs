//! Measurements: CPU time and memory of processes, latencies, and lost, repeated or
//! reordered messages.

mod latency;
mod meter;
mod order;
mod process;

pub use latency::{Latency, Percentiles};
pub use meter::Meter;
pub use order::{SequenceChecker, SequenceErrors};
pub use process::{Cores, Memory, Processes, own_cpu};
