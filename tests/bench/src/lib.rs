//! Benchmarks: loads for any XMPP server, and the comparisons that `muster-bench` makes with them.

pub mod baseline;
mod certificate;
pub mod compare;
pub mod load;
pub mod million;
mod nodes;
pub mod resumptions;
pub mod site_bench;
