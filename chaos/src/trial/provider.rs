//! The conditions of a run with the fault `import-restore`, and its usage.

use anyhow::{Context, ensure};
use muster_testbed::{DOMAIN, Node};
use serde_json::Value;

use super::Plan;
use crate::faults::IMPORT_RESTORE;
use crate::history::History;
use crate::invariants::permitted_usage;
use crate::traffic::UNRECORDED;

/// Refuses a plan in which the usage would be unknown, or in which the server refuses an import.
pub(super) fn check_plan(plan: &Plan) -> anyhow::Result<()> {
    let name = IMPORT_RESTORE.name;
    if !plan.faults.iter().any(|fault| fault == name) {
        return Ok(());
    }

    let is_alone = plan.faults.len() == 1 && plan.sites == 1 && !plan.federated;
    ensure!(is_alone, "{name} needs a run of its own, with one cluster");
    let unrecorded = Vec::from_iter(
        plan.loads
            .iter()
            .filter(|load| UNRECORDED.contains(&load.as_str())),
    );
    ensure!(
        unrecorded.is_empty(),
        "{name} must know each message of the run: remove the loads {unrecorded:?}"
    );
    Ok(())
}

/// Records the usage of the load's domain, if the run has the fault. The nodes have stored their
/// counts when they stopped.
pub(super) fn read_usage(node: &Node, history: &mut History) -> anyhow::Result<()> {
    let permitted = permitted_usage(history);
    let Some(provider) = &mut history.provider else {
        return Ok(());
    };
    let usage = |options: &[&str]| -> anyhow::Result<Value> {
        let words = [&["usage", "list", "--json", "--domain", DOMAIN], options].concat();
        Ok(serde_json::from_str(&node.run(&words)?)?)
    };

    // A run can include the end of a month.
    let months: Vec<String> = serde_json::from_value(usage(&[])?["months"].take())?;
    for month in months {
        for row in usage(&["--month", &month])?["domains"]
            .as_array()
            .context("the usage has no rows")?
        {
            provider.counted_messages += row["messages"]
                .as_u64()
                .context("the usage has no messages")?;
        }
    }

    let counted = provider.counted_messages;
    let least = permitted.start();
    let most = permitted.end();
    eprintln!("          the usage has {counted} messages, and may have {least} to {most}");
    Ok(())
}
