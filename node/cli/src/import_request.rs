//! The command that a node runs for an import request, and the output of `muster import status`.

use muster_transfer::import_requests::RUN_VARIABLE;
use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit,
};
use serde_json::Value;

use super::output::{self, elements, text};
use super::{Failure, to_failure};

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
pub(super) fn print(response: &Value) {
    let (request, work) = (&response["request"], &response["request"]["work"]);
    if request.is_null() {
        return say!("No import or restore was requested.");
    }

    let dry_run = if work["dry_run"] == true {
        ", dry run"
    } else {
        ""
    };
    let rows = [
        ("work", format!("{}{dry_run}", text(&work["kind"]))),
        ("source", text(&work["source"])),
        (
            "only",
            Vec::from_iter(elements(&work["only"]).iter().map(text)).join(", "),
        ),
        ("who", text(&request["who"])),
        ("state", text(&request["state"])),
        ("node", text(&request["node"])),
        (
            "error",
            request["error"].as_str().unwrap_or_default().to_owned(),
        ),
    ];
    let rows = rows.into_iter().filter(|(_, value)| !value.is_empty());
    say!(
        "{}",
        output::table(rows.map(|(name, value)| [name.to_owned(), value]))
    );

    if let Some(report) = request["report"]
        .as_str()
        .filter(|report| !report.is_empty())
    {
        say!("\n{}", report.trim_end());
    }
}
