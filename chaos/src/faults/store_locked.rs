//! Another process holds the write lock of the SQLite file. Reads succeed, and writes wait.

use anyhow::Context;
use muster_testbed::Store;
use rusqlite::{Connection, TransactionBehavior};

use super::{Fault, Injection};

pub(super) const STORE_LOCKED: Fault = Fault {
    name: "store-locked",
    description: "another process holds the write lock of the SQLite file for some seconds",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    injection: |injection| during(injection, |injection| injection.wait_fault_duration()),
};

/// Runs `meanwhile` while the file is locked.
pub(super) fn during(
    injection: &mut Injection<'_>,
    meanwhile: impl FnOnce(&mut Injection<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let file = injection.testbed.directory().join("muster.db");
    let mut connection = Connection::open(&file).with_context(|| file.display().to_string())?;
    connection.busy_timeout(std::time::Duration::from_secs(10))?;
    let lock = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    injection.step("the SQLite file is locked by another process");
    meanwhile(injection)?;
    lock.rollback()?;
    injection.step("the lock is given up");
    injection.healed();
    Ok(())
}
