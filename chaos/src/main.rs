//! `muster-chaos`: injects faults into a cluster, and reports each violated invariant.

fn main() -> std::process::ExitCode {
    muster_chaos::harness()
}
