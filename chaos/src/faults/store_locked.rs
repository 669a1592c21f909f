//! Another process holds the write lock of the SQLite file. Reads succeed, and writes wait.

use anyhow::Context;
use rusqlite::{Connection, TransactionBehavior};

use super::{Fault, Strike};
use crate::site::Store;

pub(super) const STORE_LOCKED: Fault = Fault {
    name: "store-locked",
    what: "another process holds the write lock of the SQLite file for some seconds",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    strike: |strike| during(strike, |strike| strike.last()),
};

/// Runs `meanwhile` while the file is locked.
pub(super) fn during(
    strike: &mut Strike<'_>,
    meanwhile: impl FnOnce(&mut Strike<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let file = strike.site.folder().join("muster.db");
    let mut connection = Connection::open(&file).with_context(|| file.display().to_string())?;
    connection.busy_timeout(std::time::Duration::from_secs(10))?;
    let lock = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    strike.step("the SQLite file is locked by another process");
    meanwhile(strike)?;
    lock.rollback()?;
    strike.step("the lock is given up");
    strike.healed();
    Ok(())
}
