//! All nodes are killed at once (SIGKILL) and started again. Only the store survives.

use super::{Fault, Strike};

pub(super) const CRASH_ALL: Fault = Fault {
    name: "crash-all",
    what: "all nodes are killed at once (SIGKILL), and started again",
    nodes_min: 1,
    stores: &[],
    strike,
};

fn strike(strike: &mut Strike<'_>) -> anyhow::Result<()> {
    let all = strike.site.running();
    strike.mark_multiple();
    all.iter().for_each(|node| strike.hits(*node));
    strike.step("all nodes are killed");
    // A suspended node cannot take over from one that is killed before it.
    all.iter().try_for_each(|node| strike.site.nodes[*node].pause())?;
    all.iter().try_for_each(|node| strike.site.kill_node(*node))?;
    strike.wait(1.0)?;
    strike.step("all nodes are started again");
    all.iter().try_for_each(|node| strike.site.start_node(*node))?;
    strike.healed();
    Ok(())
}
