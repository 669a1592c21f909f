//! The lengths of the queues of journals. One node counts them and finds the full shares, and all nodes read the result.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_actors::tasks::Next;
use muster_actors::{RefusalCause, Shares, System};
use muster_proto::events::backlog::{ANSWERS, Backlog, share_of_field};
use muster_proto::events::journal::QUEUE_MAX;
use muster_proto::events::{self, EVENTS, QUEUES};
use muster_proto::share::Share;
use muster_proto::store::{CLUSTER, QueueState, Store, StoreError, table};

table! {
    /// The waiting records, by the name of the journal.
    JOURNAL_BACKLOGS: Document<BTreeMap<String, Backlog>> = "journal-backlogs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

const INTERVAL: Duration = Duration::from_secs(1);
/// A count reads the whole queue, so the pause after it grows by a second for this number of records.
const RECORDS_PER_SECOND: u64 = 100_000;
/// The number of names in one read.
const PAGE: usize = 2_000;
/// The records that any sender may have, unless the queue is tiny. They can wait behind a flood in the same chain.
const SENDER_RECORDS_MIN: usize = 256;

muster_metrics::declare! {
    Gauge muster_journal_queue_ratio(): "The waiting records of the fullest journal, divided by its `queue_max`.";
}

/// The name and the limit of each journal.
fn journals(system: &System) -> Vec<(String, u64)> {
    system.options().receivers.iter().filter_map(|it| Some((it.name.clone(), it.journal_max?))).collect()
}

/// The number of waiting records, by the domain and the account of their share.
type Senders = BTreeMap<(String, String), usize>;

async fn measure(system: &System, name: &str, max: u64) -> Result<Backlog, StoreError> {
    let (store, mut waiting, mut senders) = (system.accounts(), 0, Senders::new());
    for number in 0..QUEUES {
        waiting += EVENTS.count(events::queue(name, number)).read(&store).await?;
    }
    // No share is full in a shorter queue.
    for number in (0..QUEUES).filter(|_| waiting > max / 8) {
        let mut pages = EVENTS.pages(events::queue(name, number), PAGE);
        while let Some(fields) = pages.next_names(&store).await? {
            for share in fields.iter().map(|field| share_of_field(field, &system.options())) {
                *senders.entry((share.domain.into(), share.account.into())).or_default() += 1;
            }
        }
    }
    Ok(Backlog { waiting, full: full_shares(&senders, max as usize) })
}

/// A share can overflow between two counts. That excess counts against no other domain.
/// It counts against the other accounts of its domain only above [`QUEUE_MAX`] records.
fn full_shares(senders: &Senders, max: usize) -> BTreeMap<String, BTreeMap<String, QueueState>> {
    let shares = || senders.iter().map(|((domain, account), count)| (Share { domain, account }, *count));
    let (mut all, mut permitted) = (Shares::default(), Shares::default());
    shares().for_each(|(share, count)| all.add(share.into(), count as isize));
    let limit_of = |share: Share<'_>| all.limits(share.into(), max)[1];
    shares().for_each(|(share, count)| permitted.add(share.into(), count.min(limit_of(share)) as isize));
    let mut domains = Shares::default();
    for (share, count) in shares() {
        let (key, count) = (share.into(), count.min(limit_of(share)));
        let limit = permitted.limits(key, max)[0].max(max / 16);
        domains.add(key, count.min(limit.saturating_sub(domains.held(key)[0])) as isize);
    }
    let mut full = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (share, count) in shares() {
        let key = share.into();
        let of_domain = permitted.held(key)[0].max(all.held(key)[0].saturating_sub(QUEUE_MAX as usize));
        let of_account = limit_of(share).max(SENDER_RECORDS_MIN.min(max / 8));
        let levels = [("", of_domain, domains.limits(key, max)[0]), (share.account, count, of_account)];
        for (account, held, limit) in levels.into_iter().filter(|(_, held, limit)| held >= limit) {
            let state = if held / 2 >= limit { QueueState::Overfull } else { QueueState::Full };
            full.entry(share.domain.to_owned()).or_default().insert(account.to_owned(), state);
        }
    }
    full
}

/// Starts both tasks. Without a journal they do not use the store.
pub(super) fn start(system: &System) {
    let node = system.clone();
    system.on_owner().every("journal-count", INTERVAL, async move || {
        let (store, mut counts) = (node.accounts(), BTreeMap::new());
        for (name, max) in journals(&node) {
            counts.insert(name.clone(), measure(&node, &name, max).await?);
        }
        if !counts.is_empty() && counts != *node.options().journal_backlogs.read() {
            store.write(vec![JOURNAL_BACKLOGS.put(CLUSTER, &counts)]).await?;
        }
        let waiting: u64 = counts.values().map(|it| it.waiting).sum();
        Ok(Next::After(INTERVAL + Duration::from_secs(waiting / RECORDS_PER_SECOND)))
    });
    let node = system.clone();
    system.tasks().every("journal-backlog", INTERVAL, async move || {
        let journals = journals(&node);
        let counts = match journals.is_empty() {
            true => BTreeMap::new(),
            false => JOURNAL_BACKLOGS.get(CLUSTER).read(&*node.storage()).await?.unwrap_or_default(),
        };
        let ratios =
            journals.iter().filter_map(|(name, max)| Some(counts.get(name)?.waiting as f64 / *max as f64));
        let ratio = ratios.fold(0.0, f64::max);
        for (name, backlog) in &counts {
            for (domain, accounts) in &backlog.full {
                let first =
                    accounts.keys().next().filter(|it| !it.is_empty() && domain != ANSWERS).unwrap_or(domain);
                RefusalCause::Journal.report(&format!("{name}, at least for {first}"));
            }
        }
        *node.options().journal_backlogs.write() = counts;
        muster_journal_queue_ratio().set(ratio);
        Ok(Next::Interval)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_senders_fill_only_their_shares_and_many_only_that_of_their_domain() {
        for (flooders, each, is_domain_full) in [(1, 50_000, false), (50, 5_000, false), (2_000, 300, true)] {
            let mut senders =
                Senders::from_iter((0..flooders).map(|it| (("a".into(), it.to_string()), each)));
            senders.extend(["a", "b"].map(|domain| ((domain.into(), "calm".into()), 200)));
            let full = full_shares(&senders, 10_000);
            assert_eq!(["0", "calm", ""].map(|it| full["a"].contains_key(it)), [true, false, is_domain_full]);
            assert!(!full.contains_key("b"));
        }
    }
}
