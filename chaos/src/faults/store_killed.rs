//! The server of the store is killed and started again with its data.

use super::{Fault, Strike};
use crate::site::Store;

pub(super) const STORE_KILLED: Fault = Fault {
    name: "store-killed",
    what: "the server of the store is killed (SIGKILL), and started again some seconds later",
    nodes_min: 1,
    stores: &[Store::Redis, Store::Postgres],
    strike: |strike| during(strike, |strike| strike.last()),
};

/// Runs `meanwhile` while the store is dead.
pub(super) fn during(
    strike: &mut Strike<'_>,
    meanwhile: impl FnOnce(&mut Strike<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    strike.step("the store is killed");
    if let Some(server) = &mut strike.site.server {
        server.kill()?;
    }
    meanwhile(strike)?;
    strike.step("the store is started again");
    if let Some(server) = &mut strike.site.server {
        server.heal()?;
    }
    strike.healed();
    Ok(())
}
