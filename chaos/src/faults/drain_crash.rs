//! All nodes but one are drained and keep running. The last node confirms changes, and
//! is killed (SIGKILL).
//!
//! The replicas on the drained nodes lack these changes. Sessions may end, but no confirmed
//! change may be undone.

use std::time::Duration;

use anyhow::ensure;
use muster_testbed::client::BlockingClient;
use rand::RngExt;

use super::{Fault, Injection};

/// The number of accounts that change their rosters once. The load cannot show an undone change,
/// because it soon overwrites each entry.
const ACCOUNTS: usize = 8;
const CONTACT: &str = "added-after-the-drain@example.org";
const END_TIME_MAX: Duration = Duration::from_secs(40);

pub(super) const DRAIN_CRASH: Fault = Fault {
    name: "drain-crash",
    description: "all nodes but one are emptied and keep running; the last one confirms changes and is killed (SIGKILL)",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let last = injection.victim();
    let mut drained = injection.testbed.running();
    for node in drained.iter() {
        injection.record_affected(*node);
    }
    drained.retain(|node| *node != last);

    let prefix = format!("drain-{:08x}", injection.rng.random::<u32>());
    let domain = &injection.testbed.config.domain;
    let accounts =
        Vec::from_iter((0..ACCOUNTS).map(|number| format!("{prefix}-{number}@{domain}")));
    let clients = accounts
        .iter()
        .map(|account| injection.create_session(last, account));
    let mut clients = clients.collect::<anyhow::Result<Vec<_>>>()?;

    injection.step(format!(
        "all nodes but {} are drained",
        injection.name(last)
    ));
    for node in &drained {
        if let Err(error) = injection.testbed.nodes[*node].run(&["node", "drain"]) {
            injection.record_violation("ends-when-asked", format!("{error:#}"));
        }
    }
    for client in &mut clients {
        ask_roster(client, "set", &format!("<item jid='{CONTACT}'/>"))?;
    }
    injection.wait(3.0)?;

    injection.step(format!(
        "{} is killed, and started again",
        injection.name(last)
    ));
    injection.mark_multiple();
    injection.testbed.kill_node(last)?;
    injection.wait(1.0)?;
    injection.testbed.start_node(last)?;
    injection.testbed.wait_until_ready(&[last])?;

    for account in &accounts {
        if !ask_roster(&mut injection.log_in_at_node(last, account)?, "get", "")?.contains(CONTACT)
        {
            injection.record_violation(
                "rosters-are-kept",
                format!("{account} has lost a confirmed contact"),
            );
        }
    }

    injection.step("the drained nodes are stopped and started again");
    for node in drained {
        if let Err(error) = injection.testbed.stop_node(node, END_TIME_MAX) {
            injection.record_violation("ends-when-asked", format!("{error:#}"));
        }
        injection.testbed.start_node(node)?;
    }
    injection.healed();
    Ok(())
}

/// Returns the result of a roster request.
fn ask_roster(client: &mut BlockingClient, kind: &str, items: &str) -> anyhow::Result<String> {
    client.send(&format!(
        "<iq type='{kind}' id='roster'><query xmlns='jabber:iq:roster'>{items}</query></iq>"
    ))?;
    let answer = client.expect(|stanza| stanza.contains("id='roster'"))?;

    ensure!(
        answer.contains("type='result'"),
        "{} got {answer}",
        client.address
    );
    Ok(answer)
}
