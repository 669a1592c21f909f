//! All nodes stop, and an empty store is restored from a backup, as `docs/backup.md` describes.
//!
//! All sessions end. The messages that have waited for them must still arrive.

use anyhow::Context;
use muster_testbed::Store;
use rand::RngExt;

use super::{Fault, Injection};
use crate::history::Restore;

/// The body of the waiting message. No archive keeps it, so only the stored session has it.
const BODY: &str = "written before the backup";

pub(super) const BACKUP_RESTORE: Fault = Fault {
    name: "backup-restore",
    description: "all nodes are asked to end (SIGTERM); an empty store is restored from a backup, and they start again",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let phone = leave_waiting_message(injection, node)?;

    injection.mark_multiple();
    let all = injection.stop_all(true);

    injection.step("the store is saved, emptied and restored");
    let backup = injection.testbed.directory().join("chaos.backup");
    let backup = backup
        .to_str()
        .context("the directory of the run has no name in UTF-8")?;
    injection.testbed.nodes[node].run(&["backup", backup])?;
    injection.testbed.remove_sqlite_store()?;
    injection.testbed.nodes[node].run(&["restore", backup])?;

    let last_commit_at = injection
        .testbed
        .commits()
        .pop()
        .map(|commit| commit.at)
        .unwrap_or_default();
    injection
        .history()
        .restores
        .push(Restore { last_commit_at });

    injection.start_all(&all)?;
    injection.testbed.wait_until_ready(&all)?;
    injection.healed();

    let mut client = injection.log_in_at_node(node, &phone)?;
    client.send("<presence/>")?;
    if let Err(error) = client.expect(|stanza| stanza.contains(BODY)) {
        injection.record_violation(
            "offline-is-kept",
            format!("{phone} lacks its waiting message: {error:#}"),
        );
    }
    Ok(())
}

/// Creates an account whose session has a message that its client never acknowledges.
/// Returns that account.
fn leave_waiting_message(injection: &mut Injection<'_>, node: usize) -> anyhow::Result<String> {
    let prefix = format!("backup-{:08x}", injection.rng.random::<u32>());
    let [phone, sender] = ["phone", "sender"]
        .map(|name| format!("{prefix}-{name}@{}", injection.testbed.config.domain));
    let mut receiver = injection.create_session(node, &phone)?;
    let mut sender = injection.create_session(node, &sender)?;

    let hint = "<no-permanent-store xmlns='urn:xmpp:hints'/>";
    sender.send(&format!(
        "<message to='{}' type='chat'><body>{BODY}</body>{hint}</message>",
        receiver.address
    ))?;
    receiver.expect(|stanza| stanza.contains(BODY))?;
    Ok(phone)
}
