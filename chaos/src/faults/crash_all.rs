//! All nodes are killed at once (SIGKILL) and started again. Only the store survives.

use super::{Fault, Injection};

pub(super) const CRASH_ALL: Fault = Fault {
    name: "crash-all",
    description: "all nodes are killed at once (SIGKILL), and started again",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let all = injection.kill_all()?;
    injection.wait(1.0)?;
    injection.start_all(&all)?;
    injection.healed();
    Ok(())
}

impl Injection<'_> {
    /// Kills the running nodes of the cluster at once, and returns them.
    pub(super) fn kill_all(&mut self) -> anyhow::Result<Vec<usize>> {
        let all = self.testbed.running();
        for node in all.iter() {
            self.record_affected(*node);
        }
        self.step(format!(
            "all nodes{} are killed",
            self.testbed.name_suffix()
        ));
        // A suspended node cannot take over from one that is killed before it.
        all.iter()
            .try_for_each(|node| self.testbed.nodes[*node].pause())?;
        match &self.testbed.config.site {
            Some(site) => self.record(|incident, at| incident.site_death = Some((site.index, at))),
            None => self.mark_multiple(),
        }
        all.iter()
            .try_for_each(|node| self.testbed.kill_node(*node))?;
        Ok(all)
    }

    /// Starts the nodes that [`Self::kill_all`] has killed.
    pub(super) fn start_all(&mut self, all: &[usize]) -> anyhow::Result<()> {
        self.step(format!(
            "all nodes{} are started again",
            self.testbed.name_suffix()
        ));
        all.iter()
            .try_for_each(|node| self.testbed.start_node(*node))
    }
}
