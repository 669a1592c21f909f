//! The lengths of the queues of journals. One node counts them, and all nodes read the result.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_proto::events::{self, EVENTS, QUEUES};
use muster_proto::store::{CLUSTER, Store, table};

table! {
    /// The number of waiting records, by the name of the journal.
    JOURNAL_BACKLOGS: Document<BTreeMap<String, u64>> = "journal-backlogs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

const INTERVAL: Duration = Duration::from_secs(1);
/// A count reads the whole queue, so the pause after it grows by a second for this number of records.
const RECORDS_PER_SECOND: u64 = 100_000;

muster_metrics::declare! {
    Gauge muster_journal_queue_ratio(): "The waiting records of the fullest journal, divided by its `queue_max`. At 1, messages are refused.";
}

/// The name and the limit of each journal.
fn journals(system: &System) -> Vec<(String, u64)> {
    system.options().receivers.iter().filter_map(|it| Some((it.name.clone(), it.journal_max?))).collect()
}

/// Starts both tasks. Without a journal they do not use the store.
pub(super) fn start(system: &System) {
    let node = system.clone();
    system.on_owner().every("journal-count", INTERVAL, async move || {
        let (store, mut counts) = (node.accounts(), BTreeMap::<String, u64>::new());
        for (name, _) in journals(&node) {
            for number in 0..QUEUES {
                let count = EVENTS.count(events::queue(&name, number)).read(&store).await?;
                *counts.entry(name.clone()).or_default() += count;
            }
        }
        if !counts.is_empty() && counts != *node.options().journal_backlogs.read() {
            store.write(vec![JOURNAL_BACKLOGS.put(CLUSTER, &counts)]).await?;
        }
        Ok(Next::After(INTERVAL + Duration::from_secs(counts.values().sum::<u64>() / RECORDS_PER_SECOND)))
    });
    let node = system.clone();
    system.tasks().every("journal-backlog", INTERVAL, async move || {
        let journals = journals(&node);
        let counts = match journals.is_empty() {
            true => BTreeMap::new(),
            false => JOURNAL_BACKLOGS.get(CLUSTER).read(&*node.storage()).await?.unwrap_or_default(),
        };
        let ratios = journals.iter().filter_map(|(name, max)| Some(*counts.get(name)? as f64 / *max as f64));
        let ratio = ratios.fold(0.0, f64::max);
        *node.options().journal_backlogs.write() = counts;
        muster_journal_queue_ratio().set(ratio);
        Ok(Next::Interval)
    });
}
