//! The lengths of the queues of events. For each receiver, one node counts them and finds the full
//! shares. All nodes read the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_actors::tasks::{Next, Singleton, report_progress};
use muster_actors::{RefusalCause, Shares, System};
use muster_config::Config;
use muster_proto::events::backlog::{ANSWERS, Backlog, author_of_field, path_of_field};
use muster_proto::events::journal::QUEUE_MAX;
use muster_proto::events::{self, EVENTS, QUEUES};
use muster_proto::share::{OTHER_SERVERS, Share};
use muster_proto::store::{CLUSTER, QueueState, StoreError, table};
use muster_tenant_state::settings::StoredSettings;

table! {
    /// The waiting records, by the name of the receiver.
    EVENT_BACKLOGS: Document<BTreeMap<String, Backlog>> = "journal-backlogs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

const INTERVAL: Duration = Duration::from_secs(1);
const TASK: Singleton = Singleton {
    name: "event-count",
    interval: INTERVAL,
    takes_turns: false,
};
/// A count reads the whole queue, so the pause after it grows by a second for this
/// number of records.
const RECORDS_PER_SECOND: u64 = 100_000;
/// The number of names in one read.
const PAGE: usize = 2_000;
/// The records that any sender may have, unless the queue is tiny. They can wait behind a flood
/// in the same chain.
const SENDER_RECORDS_MIN: usize = 256;
/// The number of busy inner shares that fill the share around them.
const PARTS: usize = 8;
/// As [`SENDER_RECORDS_MIN`], for an inner share.
const PART_RECORDS_MIN: usize = 32;
/// The number of hosted authors whose nicknames fill the share of another server.
const AUTHORS: usize = 4;
/// The limit of the queue for a Redis stream, as a multiple of its `length_max`.
const STREAM_LENGTHS: u64 = 10;
/// The kind of a journal in [`queues`].
const JOURNAL: &str = "journal";

muster_metrics::declare! {
    Gauge muster_journal_queue_ratio(): "The waiting records of the fullest queue of events, divided by its limit.";
}

/// The kind, the name and the limit of each receiver's queue.
fn queues(config: &Config) -> impl Iterator<Item = (&'static str, &String, u64)> {
    let kind = |is_journal| if is_journal { JOURNAL } else { "webhook" };
    let webhooks = config
        .webhooks
        .iter()
        .map(move |it| (kind(it.journal), &it.name, it.queue_max));
    let streams = config.redis_streams.iter();
    webhooks.chain(streams.map(|it| {
        (
            "Redis stream",
            &it.name,
            it.length_max.saturating_mul(STREAM_LENGTHS),
        )
    }))
}

/// The states of a domain's full shares. See [`Backlog::full`].
type FullShares = BTreeMap<String, QueueState>;

/// The waiting records of a share, and of the shares within it.
#[derive(Default)]
struct Usage {
    count: usize,
    inner: BTreeMap<String, Usage>,
    /// For a nickname, the hosted accounts that have used it.
    authors: BTreeSet<String>,
}

impl Usage {
    /// Returns the innermost share.
    fn add(&mut self, path: &[&str], count: usize) -> &mut Self {
        self.count += count;
        let [first, rest @ ..] = path else {
            return self;
        };
        self.inner
            .entry((*first).to_owned())
            .or_default()
            .add(rest, count)
    }

    fn count_by_author<'a>(&'a self, counts: &mut BTreeMap<&'a str, usize>) {
        for it in self.authors.iter() {
            *counts.entry(it).or_default() += self.count;
        }
        for it in self.inner.values() {
            it.count_by_author(counts);
        }
    }

    /// A share at its limit refuses its busy inner shares. Each counts for one part, so only many
    /// fill the whole share. An inner share may use what the others leave.
    fn find_full(
        &self,
        name: &str,
        limit: usize,
        (state, factor): (QueueState, usize),
        full: &mut FullShares,
    ) {
        if self.count / factor < limit {
            return;
        }
        let part = limit.div_ceil(PARTS);
        let held: usize = self
            .inner
            .values()
            .map(|it| it.count.min(part * factor))
            .sum();
        if self.inner.is_empty() || held / factor >= limit {
            full.insert(name.to_owned(), state);
            return;
        }
        for (inner, usage) in &self.inner {
            let left = limit.saturating_sub((self.count - usage.count).div_ceil(factor));
            let limit = left.max(part).max(PART_RECORDS_MIN).min(limit);
            usage.find_full(&format!("{name} {inner}"), limit, (state, factor), full);
        }
    }
}

async fn measure(
    system: &System,
    name: &str,
    max: u64,
    is_journal: bool,
) -> Result<Backlog, StoreError> {
    let store = system.accounts();
    let mut waiting = 0;
    let mut senders = Usage::default();
    for number in 0..QUEUES {
        waiting += EVENTS
            .count(events::queue(name, number))
            .read(&store)
            .await?;
    }
    // No share is full in a shorter queue.
    for number in (0..QUEUES).filter(|_| waiting > max / 8) {
        let mut pages = EVENTS.pages(events::queue(name, number), PAGE);
        while let Some(fields) = pages.next_names(&store).await? {
            for field in &fields {
                let sender = senders.add(&path_of_field(field, &system.options()), 1);
                sender
                    .authors
                    .extend(author_of_field(field).map(str::to_owned));
            }
            report_progress();
        }
    }
    Ok(Backlog {
        waiting,
        full: full_shares(&senders, max as usize, is_journal),
    })
}

/// A share can overflow between two counts. That excess counts against no other domain. It
/// counts against the other accounts of its domain only above [`QUEUE_MAX`] records. Only a
/// journal refuses a whole domain, because the outage of another receiver must not stop all
/// messages and logins.
fn full_shares(senders: &Usage, max: usize, is_journal: bool) -> BTreeMap<String, FullShares> {
    let usages = || {
        senders.inner.iter().flat_map(|(domain, accounts)| {
            accounts
                .inner
                .iter()
                .map(|(account, usage)| (Share { domain, account }, usage))
        })
    };
    let shares = || usages().map(|(share, usage)| (share, usage.count));
    let mut all = Shares::default();
    let mut permitted = Shares::default();
    for (share, count) in shares() {
        all.add(share.into(), count as isize);
    }
    let limit_of = |share: Share<'_>| all.limits(share.into(), max)[1];
    for (share, count) in shares() {
        permitted.add(share.into(), count.min(limit_of(share)) as isize)
    }
    let mut domains = Shares::default();
    for (share, count) in shares() {
        let key = share.into();
        let count = count.min(limit_of(share));
        let limit = permitted.limits(key, max)[0].max(max / 16);
        domains.add(
            key,
            count.min(limit.saturating_sub(domains.held(key)[0])) as isize,
        );
    }
    let mut full = BTreeMap::<_, FullShares>::new();
    for (share, usage) in usages() {
        let key = share.into();
        let of_domain =
            permitted.held(key)[0].max(all.held(key)[0].saturating_sub(QUEUE_MAX as usize));
        let of_account = limit_of(share).max(SENDER_RECORDS_MIN.min(max / 8));
        let full = full.entry(share.domain.to_owned()).or_default();
        for level in [(QueueState::Full, 1), (QueueState::Overfull, 2)] {
            if is_journal && of_domain / level.1 >= domains.limits(key, max)[0] {
                full.insert(String::new(), level.0);
            }
            usage.find_full(share.account, of_account, level, full);
        }
        if share.domain == OTHER_SERVERS {
            let mut authors = BTreeMap::new();
            usage.count_by_author(&mut authors);
            authors.retain(|_, count| *count >= of_account / AUTHORS);
            full.extend(
                authors
                    .keys()
                    .map(|it| (format!("{} {it}", share.account), QueueState::Full)),
            );
        }
    }
    full.retain(|_, shares| !shares.is_empty());
    full
}

/// Counts the events of one receiver, and stores the result.
async fn count(system: &System, config: &Config, name: &str) -> Result<Next, StoreError> {
    let Some((kind, _, max)) = queues(config).find(|it| it.1 == name) else {
        return Ok(Next::End);
    };
    let backlog = measure(system, name, max, kind == JOURNAL).await?;
    if system.options().event_backlogs.load().get(name) != Some(&backlog) {
        let insert = |old: Option<&BTreeMap<String, Backlog>>| {
            let mut all = old.cloned().unwrap_or_default();
            all.retain(|name, _| queues(config).any(|it| it.1 == name));
            all.insert(name.to_owned(), backlog.clone());
            Ok::<_, StoreError>(Some(all))
        };
        EVENT_BACKLOGS
            .update(&system.accounts(), CLUSTER, insert)
            .await?;
    }
    Ok(Next::After(
        INTERVAL + Duration::from_secs(backlog.waiting / RECORDS_PER_SECOND),
    ))
}

/// Starts both tasks. Without a receiver they do not use the store.
pub(super) fn start(system: &System, settings: &Arc<StoredSettings>) {
    let node = system.clone();
    let listed = settings.clone();
    let counted = settings.clone();
    let names = move || Vec::from_iter(queues(&listed.config()).map(|it| it.1.clone()));
    system
        .on_owner()
        .for_each(TASK, Arc::default(), names, move |assignment| {
            let node = node.clone();
            let settings = counted.clone();
            async move || Ok(count(&node, &settings.config(), &assignment.work).await?)
        });
    let node = system.clone();
    let settings = settings.clone();
    system
        .tasks()
        .every("event-backlog", INTERVAL, async move || {
            let config = settings.config();
            let mut ratio = 0.0_f64;
            let counts = if config.options.receivers.is_empty() {
                BTreeMap::new()
            } else {
                EVENT_BACKLOGS
                    .get(CLUSTER)
                    .read(&*node.storage())
                    .await?
                    .unwrap_or_default()
            };
            let mut current = BTreeMap::new();
            for (kind, name, max) in queues(&config) {
                let Some(backlog) = counts.get(name) else {
                    continue;
                };
                for (domain, shares) in &backlog.full {
                    // The name of a nickname's share is a hash, so the report names its room.
                    let first = shares
                        .keys()
                        .next()
                        .and_then(|path| path.rsplit(' ').find(|it| !it.contains(':')));
                    let first = first
                        .filter(|it| !it.is_empty() && domain != ANSWERS)
                        .unwrap_or(domain);
                    RefusalCause::EventQueue
                        .report(&format!("{kind} {name}, at least for {first}"));
                }
                ratio = ratio.max(backlog.waiting as f64 / max as f64);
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
        for (flooders, each, is_domain_full) in
            [(1, 50_000, false), (50, 5_000, false), (2_000, 300, true)]
        {
            let mut senders = Usage::default();
            for it in 0..flooders {
                _ = senders.add(&["a", &it.to_string()], each);
            }
            for domain in ["a", "b"] {
                _ = senders.add(&[domain, "calm"], 200);
            }
            let full = full_shares(&senders, 10_000, true);
            assert_eq!(
                ["0", "calm", ""].map(|it| full["a"].contains_key(it)),
                [true, false, is_domain_full]
            );
            assert!(!full.contains_key("b"));
            let of_webhook = full_shares(&senders, 10_000, false);
            assert_eq!(
                ["0", "calm", ""].map(|it| of_webhook["a"].contains_key(it)),
                [true, false, false]
            );
        }
    }

    #[test]
    fn the_ordinary_occupants_beside_a_flooder_do_not_fill_their_room() {
        let mut senders = Usage::default();
        senders.add(&["far", "server", "host", "room", "flooder"], 5_000);
        for nick in 0..20 {
            _ = senders.add(&["far", "server", "host", "room", &nick.to_string()], 40)
        }
        let full = full_shares(&senders, 10_000, true);
        assert_eq!(
            Vec::from_iter(full["far"].keys()),
            ["server host room flooder"]
        );
    }

    #[test]
    fn an_author_with_many_nicknames_is_refused_before_any_room() {
        let mut senders = Usage::default();
        senders
            .add(&[OTHER_SERVERS, "server", "host", "0", "calm"], 50)
            .authors
            .insert("calm@a".into());
        for nick in 0..100 {
            let path = [
                OTHER_SERVERS,
                "server",
                "host",
                &(nick % 10).to_string(),
                &nick.to_string(),
            ];
            senders.add(&path, 10).authors.insert("flooder@a".into());
        }
        assert_eq!(
            Vec::from_iter(full_shares(&senders, 10_000, true)[OTHER_SERVERS].keys()),
            ["server flooder@a"]
        );
    }

    #[test]
    fn a_flood_fills_only_the_innermost_share_that_has_all_its_senders() {
        for flooded in [
            "server host room nick",
            "server host room *",
            "server host * nick",
            "server * room nick",
        ] {
            let mut senders = Usage::default();
            senders.add(&["far", "server", "host", "room", "calm"], 20);
            for number in 0..5_000 {
                let path = format!("far {}", flooded.replace('*', &number.to_string()));
                senders.add(&Vec::from_iter(path.split(' ')), 1);
            }
            let expected = flooded.split(" *").next().unwrap().to_owned();
            assert_eq!(
                full_shares(&senders, 10_000, true)["far"],
                [(expected, QueueState::Overfull)].into()
            );
        }
    }
}
