//! A client repeats a stanza that ends a sabotaged server. The harness only restarts dead
//! processes, as systemd does.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::RngExt;

use super::{Fault, Injection};
use crate::history::{Poison, Target};
use crate::invariants::POISON_CONTAINED;

pub(crate) const POISON: Fault = Fault {
    name: "poison",
    description: "a client repeats stanzas that end the process, and dead nodes are restarted; needs the build feature `sabotage`",
    nodes_min: 1,
    stores: &[],
    injection,
};

/// `RestartSec` of `node/package/muster.service`.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The time limit for containing one stanza.
const CONTAIN_TIME_MAX: Duration = Duration::from_secs(120);

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.mark_multiple();
    for target in [
        Target::Sender,
        Target::Receiver,
        Target::Room,
        Target::Occupant,
    ] {
        injection.step(format!(
            "a client sends poison for the owner of the {target:?}"
        ));
        let logged = refusals_in_logs(injection);
        let id = injection.rng.random();
        injection.history().poison = Some(Poison {
            target,
            id,
            is_refused: false,
        });
        let violation = supervise(injection, logged)?;
        injection.history().poison = None;
        if let Some(violation) = violation {
            injection.record_violation(POISON_CONTAINED, format!("{target:?}: {violation}"));
            injection.testbed.heal()?;
            break;
        }
        injection.wait(1.0)?;
    }
    injection.healed();
    Ok(())
}

/// Restarts dead nodes until the stanza is refused and the cluster has recovered. Returns the
/// violation, if there is one.
fn supervise(injection: &mut Injection<'_>, logged: usize) -> anyhow::Result<Option<String>> {
    // The first crash is not recorded. A node that does not get the crash records of the others in
    // time crashes twice more.
    let deaths_max = 1 + 2 * injection.testbed.config.nodes;
    let began = Instant::now();
    let mut deaths = 0;
    let mut restarts = BTreeMap::new();
    while deaths <= deaths_max && began.elapsed() < CONTAIN_TIME_MAX {
        for node in injection.testbed.running() {
            if injection.testbed.nodes[node].ended().is_some() {
                injection.poisoned(node);
                injection.testbed.kill_node(node)?;
                restarts.insert(node, Instant::now() + RESTART_AFTER);
                deaths += 1;
            }
        }
        for (node, _) in restarts.extract_if(.., |_, due| *due <= Instant::now()) {
            injection.testbed.start_node(node)?;
        }
        if deaths > 0
            && restarts.is_empty()
            && is_refused(injection, logged)
            && injection.testbed.why_not_recovered().is_none()
        {
            injection.step(format!("the stanza is refused after {deaths} deaths"));
            return Ok(None);
        }
        injection.wait(0.05)?;
    }
    Ok(Some(match deaths {
        0 => "no node died: the server needs the build feature `sabotage`".to_owned(),
        _ => format!(
            "the cluster has not recovered after {deaths} deaths: {:?}",
            injection.testbed.why_not_recovered()
        ),
    }))
}

/// Whether the refusal was answered, logged and counted. The error for an occupant's
/// copy goes to the room.
fn is_refused(injection: &Injection<'_>, logged: usize) -> bool {
    let is_answered = injection
        .history()
        .poison
        .is_some_and(|it| it.is_refused || it.target == Target::Occupant);
    let mut counts = injection.testbed.nodes.iter().filter_map(|node| {
        node.observer
            .metrics()
            .ok()?
            .sum("muster_poison_refused_total")
    });
    is_answered && refusals_in_logs(injection) > logged && counts.any(|count| count > 0.0)
}

fn refusals_in_logs(injection: &Injection<'_>) -> usize {
    let logs = injection
        .testbed
        .nodes
        .iter()
        .filter_map(|node| std::fs::read_to_string(node.log()).ok());
    let is_refusal = |line: &&str| line.contains("poison message was refused");
    logs.map(|log| log.lines().filter(is_refusal).count()).sum()
}
