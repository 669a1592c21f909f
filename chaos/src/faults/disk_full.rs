//! A full disk: a limit on the size of files that the nodes may write (setrlimit(2), RLIMIT_FSIZE).
//! Logs are limited as well, as on a shared disk.

use muster_testbed::Store;

use super::{Fault, Injection};

pub(super) const DISK_FULL: Fault = Fault {
    name: "disk-full",
    description: "no node can make a file longer than 4 KiB for some seconds: writes to the SQLite file fail",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    injection: |injection| during(injection, |injection| injection.wait_fault_duration()),
};

/// Less than a page and a frame of the write-ahead log, so the store can write nothing.
pub(super) const FILE_BYTES_MAX: u64 = 4096;

/// Runs `meanwhile` while the disk is full.
pub(super) fn during(
    injection: &mut Injection<'_>,
    meanwhile: impl FnOnce(&mut Injection<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    injection.step("the disk is full");
    for node in injection.testbed.running() {
        injection.testbed.nodes[node].limit_files(Some(FILE_BYTES_MAX))?;
    }
    meanwhile(injection)?;
    injection.step("there is room again");
    for node in injection.testbed.running() {
        injection.testbed.nodes[node].limit_files(None)?;
    }
    injection.healed();
    Ok(())
}
