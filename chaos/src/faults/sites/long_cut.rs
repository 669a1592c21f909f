//! A long cut, in which large messages fill an outbox. The memory of its site must not follow.

use muster_testbed::measure::Processes;

use super::{Fault, Injection, large_message};

/// Each spare account of the last site sends this number of messages of this size, which is below
/// its default rate limit.
const ROUNDS: usize = 60;
const MESSAGE_BYTES: usize = 50_000;

pub(super) const LONG_CUT: Fault = Fault {
    name: "site-long-cut",
    description: "a site is cut off for --outage-seconds, and up to 48 MB of messages wait in an outbox",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let site = injection.testbed.site();
    let sender = injection.site_count() - 1;
    let receiver = if site == sender { 0 } else { site };
    let mut clients = injection.log_in(sender, usize::MAX)?;
    let to = injection.spare_accounts(receiver).remove(0);
    injection.cut_off(site)?;
    injection.select_site(sender);
    let from = injection.now();
    let rounds = ROUNDS.min(injection.outage_seconds as usize);
    let mut middle = None;
    for round in 0..rounds {
        // The first half fills the caches of the store.
        if round == rounds / 2 {
            middle = Some(backlog_and_memory(injection)?);
        }
        // The receiver is offline, so its site stores no headline.
        let message = large_message(&to, "headline", round, MESSAGE_BYTES);
        for client in &mut clients {
            client.send(&message)?;
        }
        injection.wait(injection.outage_seconds / rounds as f64)?;
    }
    injection.record_hold(from, None);
    let (backlog, memory) = backlog_and_memory(injection)?;
    if let Some((backlog_before, memory_before)) = middle {
        let growth = (
            backlog.saturating_sub(backlog_before),
            memory.saturating_sub(memory_before),
        );
        injection.step(format!(
            "in the second half, the backlog has grown by {} KiB and the memory by {} KiB",
            growth.0 / 1024,
            growth.1 / 1024
        ));
        injection.with_sites(|sites| sites.growth.push(growth));
    }
    injection.end_cut()
}

/// The bytes in the outboxes of the selected site, and the resident bytes of its nodes.
fn backlog_and_memory(injection: &Injection<'_>) -> anyhow::Result<(u64, u64)> {
    let nodes = &injection.testbed.nodes;
    let backlog = nodes[0]
        .observer
        .sites()?
        .iter()
        .filter_map(|site| site.backlog_bytes)
        .sum();
    let processes = Processes::new(
        nodes
            .iter()
            .filter_map(|node| node.observer.pid())
            .collect(),
    );
    Ok((backlog, processes.memory().rss_kib * 1024))
}
