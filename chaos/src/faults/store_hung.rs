//! The Redis master is suspended until the sentinels have promoted its replica. When it continues, it still answers as
//! a master for a while.

use super::takeover::{Takeover, sentinels_of};
use super::{Fault, Injection};
use crate::testbed::Store;

pub(super) const STORE_HUNG: Fault = Fault {
    name: "store-hung",
    description: "Redis' master stands still (SIGSTOP), a replica takes over, and the former master goes on as if it were the master",
    nodes_min: 1,
    stores: &[Store::Sentinel],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let takeover = Takeover::of(injection)?;
    let Takeover { master, old, new, .. } = &takeover;
    sentinels_of(injection)?.pause(*master)?;
    injection.step(format!("{old} stands still"));
    takeover.wait(injection)?;
    injection.step(format!("{new} is the master"));
    takeover.wake(injection)?;
    let believes = sentinels_of(injection)?.server(*master).info("replication", "role:").unwrap_or_default();
    injection.step(format!("{old} goes on as {believes}"));
    takeover.end(injection)
}
