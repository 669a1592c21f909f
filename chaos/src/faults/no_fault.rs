//! Injects no fault, so that a run shows the effects of its clients alone.

use super::{Fault, Injection};

pub(super) const CALM: Fault = Fault {
    name: "calm",
    description: "nothing breaks for a while; for loads that are hostile themselves",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.step("nothing breaks");
    injection.wait_fault_duration()?;
    injection.healed();
    Ok(())
}
