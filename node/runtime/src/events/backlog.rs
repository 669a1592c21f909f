//! The lengths of the queues of webhooks. For each webhook, one node counts them and finds the full shares. All nodes read the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::tasks::{Next, Singleton};
use muster_actors::{RefusalCause, Shares, System};
use muster_config::Webhook;
use muster_proto::events::backlog::{ANSWERS, Backlog, share_of_field};
use muster_proto::events::journal::QUEUE_MAX;
use muster_proto::events::{self, EVENTS, QUEUES};
use muster_proto::share::Share;
use muster_proto::store::{CLUSTER, QueueState, StoreError, table};

use crate::settings::StoredSettings;

table! {
    /// The waiting records, by the name of the webhook.
    EVENT_BACKLOGS: Document<BTreeMap<String, Backlog>> = "journal-backlogs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

const INTERVAL: Duration = Duration::from_secs(1);
const TASK: Singleton = Singleton { name: "event-count", interval: INTERVAL, takes_turns: false };
/// A count reads the whole queue, so the pause after it grows by a second for this number of records.
const RECORDS_PER_SECOND: u64 = 100_000;
/// The number of names in one read.
const PAGE: usize = 2_000;
/// The records that any sender may have, unless the queue is tiny. They can wait behind a flood in the same chain.
const SENDER_RECORDS_MIN: usize = 256;

muster_metrics::declare! {
    Gauge muster_journal_queue_ratio(): "The waiting records of the fullest journal, divided by its `queue_max`.";
}

/// The number of waiting records, by the domain and the account of their share.
type Senders = BTreeMap<(String, String), usize>;

async fn measure(system: &System, webhook: &Webhook) -> Result<Backlog, StoreError> {
    let (name, max) = (&webhook.name, webhook.queue_max);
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
    Ok(Backlog { waiting, full: full_shares(&senders, max as usize, webhook.journal) })
}

/// A share can overflow between two counts. That excess counts against no other domain.
/// It counts against the other accounts of its domain only above [`QUEUE_MAX`] records.
/// Only a journal refuses a whole domain, because the outage of another webhook must not stop all messages.
fn full_shares(
    senders: &Senders,
    max: usize,
    is_journal: bool,
) -> BTreeMap<String, BTreeMap<String, QueueState>> {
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
        for (account, held, limit) in
            levels.into_iter().skip(usize::from(!is_journal)).filter(|(_, held, limit)| held >= limit)
        {
            let state = if held / 2 >= limit { QueueState::Overfull } else { QueueState::Full };
            full.entry(share.domain.to_owned()).or_default().insert(account.to_owned(), state);
        }
    }
    full
}

/// Counts the events of one webhook, and stores the result.
async fn count(system: &System, webhooks: &[Webhook], name: &str) -> Result<Next, StoreError> {
    let Some(webhook) = webhooks.iter().find(|it| it.name == name) else { return Ok(Next::End) };
    let backlog = measure(system, webhook).await?;
    if system.options().event_backlogs.load().get(name) != Some(&backlog) {
        let insert = |old: Option<&BTreeMap<String, Backlog>>| {
            let mut all = old.cloned().unwrap_or_default();
            all.retain(|name, _| webhooks.iter().any(|it| it.name == *name));
            all.insert(name.to_owned(), backlog.clone());
            Ok::<_, StoreError>(Some(all))
        };
        EVENT_BACKLOGS.update(&system.accounts(), CLUSTER, insert).await?;
    }
    Ok(Next::After(INTERVAL + Duration::from_secs(backlog.waiting / RECORDS_PER_SECOND)))
}

/// Starts both tasks. Without a webhook they do not use the store.
pub(super) fn start(system: &System, settings: &Arc<StoredSettings>) {
    let (node, listed, counted) = (system.clone(), settings.clone(), settings.clone());
    let names = move || Vec::from_iter(listed.config().webhooks.iter().map(|it| it.name.clone()));
    system.on_owner().for_each(TASK, Arc::default(), names, move |assignment| {
        let (node, settings) = (node.clone(), counted.clone());
        async move || Ok(count(&node, &settings.config().webhooks, &assignment.work).await?)
    });
    let (node, settings) = (system.clone(), settings.clone());
    system.tasks().every("event-backlog", INTERVAL, async move || {
        let (config, mut ratio) = (settings.config(), 0.0_f64);
        let counts = match config.webhooks.is_empty() {
            true => BTreeMap::new(),
            false => EVENT_BACKLOGS.get(CLUSTER).read(&*node.storage()).await?.unwrap_or_default(),
        };
        let mut current = BTreeMap::new();
        for Webhook { name, journal, queue_max, .. } in &config.webhooks {
            let Some(backlog) = counts.get(name) else { continue };
            let kind = if *journal { "journal" } else { "webhook" };
            for (domain, accounts) in &backlog.full {
                let first =
                    accounts.keys().next().filter(|it| !it.is_empty() && domain != ANSWERS).unwrap_or(domain);
                RefusalCause::EventQueue.report(&format!("{kind} {name}, at least for {first}"));
            }
            if *journal {
                ratio = ratio.max(backlog.waiting as f64 / *queue_max as f64);
            }
            current.insert(name.clone(), backlog.clone());
        }
        node.options().event_backlogs.store(Arc::new(current));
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
            let full = full_shares(&senders, 10_000, true);
            assert_eq!(["0", "calm", ""].map(|it| full["a"].contains_key(it)), [true, false, is_domain_full]);
            assert!(!full.contains_key("b"));
            let of_webhook = full_shares(&senders, 10_000, false);
            assert_eq!(["0", "calm", ""].map(|it| of_webhook["a"].contains_key(it)), [true, false, false]);
        }
    }
}
