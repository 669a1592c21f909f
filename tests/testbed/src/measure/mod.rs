//! Measurements: CPU time and memory of processes, latencies, and lost, repeated or
//! reordered messages.

mod latency;
mod order;
mod process;

pub use latency::{Latency, Percentiles};
pub use order::{SequenceChecker, SequenceErrors};
pub use process::{Cores, Memory, Processes, own_cpu};
