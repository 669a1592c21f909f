//! The command that a node runs for an import request, and the output of `muster import status`.

use muster_transfer::import_requests::RUN_VARIABLE;
use muster_transfer::routes::imports::LatestImportRequest;
use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit,
};

use super::{Failure, output, to_failure};

/// The memory of a command that a node runs, in bytes.
const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// The number of the run, if a node has started this process.
pub(super) fn run() -> Option<u64> {
    std::env::var(RUN_VARIABLE).ok()?.parse().ok()
}

/// If a node has started this process, limits its memory, and lets it end with that node.
pub(super) fn limit_process() -> Result<(), Failure> {
    if run().is_none() {
        return Ok(());
    }

    let limit = |bytes: u64| Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    let memory = getrlimit(Resource::Data)
        .current
        .unwrap_or(u64::MAX)
        .min(MEMORY_BYTES_MAX);
    setrlimit(Resource::Data, limit(memory)).map_err(to_failure)?;
    // The command aborts at that limit, and its core file could fill the disk.
    setrlimit(Resource::Core, limit(0)).map_err(to_failure)?;

    // If the machine runs out of memory first, the kernel kills this process and not the node. A
    // sandbox can refuse the change.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(to_failure)
}

/// Prints the response of `GET /import-request`.
pub(super) fn print(response: LatestImportRequest) {
    let Some(request) = response.request else {
        return say!("No import or restore was requested.");
    };

    let work = request.work;
    let dry_run = if work.dry_run { ", dry run" } else { "" };
    let rows = [
        ("work", format!("{}{dry_run}", output::name(work.kind))),
        ("source", work.source),
        ("only", work.only.join(", ")),
        ("who", request.who),
        ("state", output::name(request.state)),
        ("node", request.node.unwrap_or_else(|| "-".to_owned())),
        ("error", request.error.unwrap_or_default()),
    ];
    let rows = rows.into_iter().filter(|(_, value)| !value.is_empty());
    say!(
        "{}",
        output::table(rows.map(|(name, value)| [name.to_owned(), value]))
    );

    if !request.report.is_empty() {
        say!("\n{}", request.report.trim_end());
    }
}
