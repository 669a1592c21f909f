//! Counts and logs the limits that the step of an entity has reached.

use muster_proto::BareJid;
use muster_proto::machine::{BudgetExcess, ExpiredEntries, Machine, Out};

use crate::context::NodeContext;

muster_metrics::declare! {
    Counter muster_partitions_busy_total(): "Minutes in which a partition of a peer or component was busy.";
}

/// Reports the limits that a step of the entity at `address` has reached.
pub fn report<M: Machine>(context: &NodeContext, address: &BareJid, out: &Out<M>) {
    if let Some(excess) = &out.budget_excess {
        over_budget(context, excess);
    }
    if let Some(expired) = &out.expired {
        archive_expired(context, expired);
    }
    if out.is_partition_busy {
        busy_partition(address.domain().as_str());
    }
}

fn busy_partition(domain: &str) {
    muster_partitions_busy_total().increment(1);
    tracing::warn!(
        domain,
        "the queue for a server or component is busy; raise its `partitions`"
    );
}

/// Counts and logs that an account or a peer has exceeded one of its budgets.
fn over_budget(context: &NodeContext, excess: &BudgetExcess) {
    // An address without a local part is a peer: another server or a component. Peers have
    // metrics of their own.
    if excess.account.node().is_none() {
        return crate::federation::peer_metrics::limited(excess);
    }

    let action = if excess.is_refused {
        "refused"
    } else {
        "delayed"
    };
    crate::runtime::metrics::muster_over_budget_total(excess.limit, action).increment(1);

    if excess.is_logged {
        let jid = context.redacted(&excess.account);
        let limit = excess.limit;
        tracing::info!(%jid, limit, "an account exceeds a rate limit; its stanzas are refused for a while");
    }
}

/// Counts and logs that an archive has lost entries because of its limits.
fn archive_expired(context: &NodeContext, expired: &ExpiredEntries) {
    let messages = expired.size.entries;
    let bytes = expired.size.bytes;
    crate::runtime::metrics::muster_archive_removed_total().increment(messages);

    let Ok(jid) = BareJid::new(&expired.archive.owner) else {
        return;
    };
    let jid = context.redacted(&jid);
    if expired.is_first_time {
        tracing::info!(%jid, messages, bytes, "an archive has reached a limit; from now on it loses its oldest messages")
    } else {
        tracing::debug!(%jid, messages, bytes, "an archive has lost its oldest messages")
    }
}
