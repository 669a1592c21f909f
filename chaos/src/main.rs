//! `muster-chaos`: injects faults into a cluster, and reports each violated invariant.
//!
//! This file is only the entry point. The library of this package has the command line in its
//! module `cli`, and its first page says where to read on.

fn main() -> std::process::ExitCode {
    muster_chaos::harness()
}
