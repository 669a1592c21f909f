//! The cluster key and all certificates are rotated. Then a node restarts, so that new links
//! must use the new ones.

use super::{Fault, Injection};

pub(super) const ROTATE: Fault = Fault {
    name: "rotate",
    description: "the cluster key and all link certificates are replaced; then a node is killed and started again",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let before = epochs(injection)?;
    for command in ["rotate-key", "rotate-certificates"] {
        injection.step(format!(
            "{} runs `muster cluster {command}`",
            injection.name(node)
        ));
        injection.testbed.nodes[node].run(&["cluster", command])?;
    }
    injection.wait_fault_duration()?;
    let after = epochs(injection)?;
    anyhow::ensure!(
        after == before,
        "a rotation has changed the epochs from {before:?} to {after:?}"
    );
    let other = injection.another(node);
    injection.record_affected(other);
    injection.step(format!("{} is killed", injection.name(other)));
    injection.testbed.kill_node(other)?;
    injection.wait(2.0)?;
    injection.step(format!("{} is started again", injection.name(other)));
    injection.testbed.start_node(other)?;
    injection.healed();
    Ok(())
}

/// The epoch of the view of each running node.
fn epochs(injection: &Injection<'_>) -> anyhow::Result<Vec<u64>> {
    let epoch = |node: usize| Ok(injection.testbed.nodes[node].observer.status()?.view_epoch);
    injection.testbed.running().into_iter().map(epoch).collect()
}
