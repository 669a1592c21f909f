//! Follows the shared block lists. One node of a site subscribes and writes each list to the store,
//! and all nodes read it there.
//!
//! A notification can arrive at any site, which passes it to the subscribing node of each site. A
//! periodic fetch of all items repairs lost notifications.
//!
//! A list is a publish-subscribe node of another service, and contains hashes of blocked senders.
//! Its *source* is the text that identifies it. The owner of that name's slot subscribes. Each
//! write sets a new *revision* in the store, by which the other nodes notice the change.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jid::Jid;
use muster_backoff::Backoff;
use muster_cluster::{Epoch, simulation};
use muster_proto::rules::block_lists::{
    BLOCK_LIST, BLOCK_LIST_REVISIONS, BlockList, ENTRIES_MAX, Hashes, ListChange, ListEvent,
};
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::stanza::{IqType, Kind, Stanza};
use muster_proto::store::{CLUSTER, Store, StoreError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::requests::{Request, SiteSenders};
use crate::tasks::{Next, OnOwner, Outcome, Singleton};

// queue: Fetches of a shared block list | one | – | {RETRY} | –

/// The interval at which notifications are stored, and at which nodes compare their copies.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the subscription is renewed and all items are fetched.
const FETCH_INTERVAL: Duration = Duration::from_secs(3_600);
/// The time between a change of the view and the fetch that it causes.
const VIEW_DELAY: Duration = Duration::from_secs(10);
/// The pauses after failed fetches.
const RETRY: Backoff = Backoff::millis(1_000, 300_000);
/// The number of hashes in one request to the store.
const BATCH_MAX: usize = 1_000;
/// The number of pages in one fetch.
const PAGES_MAX: usize = 5_000;

muster_metrics::declare! {
    Gauge muster_block_list_entries(list): "Entries in this node's copy of a shared block list.";
}

/// The state of a node's subscriptions.
pub(crate) struct Subscriptions {
    context: Arc<NodeContext>,
    /// The changes that are not stored yet, for each source that this node follows. [`ENTRIES_MAX`]
    /// of them cause a fetch instead.
    pending: Mutex<BTreeMap<String, Vec<ListChange>>>,
}

/// Brings a notification to the subscribing node.
#[derive(Serialize, Deserialize)]
struct ChangeList {
    event: ListEvent,
    /// The sender is another site, which does not know that node.
    is_of_site: bool,
}

impl Request for ChangeList {
    const NAME: &'static str = "change-block-list";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    type State = Subscriptions;
    type Response = ();

    fn on_arrival(&self, state: &Arc<Subscriptions>) {
        // `pending` has an entry for a source only on the node that subscribes to it. Any other
        // node ignores a notification from its own site.
        if self.is_of_site {
            tell_subscriber(&state.context, self.event.clone());
        } else if let Some(pending) = state.pending.lock().get_mut(&self.event.source) {
            let valid = self.event.changes.iter().filter(|change| change.is_valid());
            pending.extend(valid.take(ENTRIES_MAX - pending.len()).cloned());
        }
    }

    async fn answer(self, _: Arc<Subscriptions>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Passes a notification to the node of this site that subscribes to its list. A notification that
/// cannot be sent is counted and dropped.
fn tell_subscriber(context: &NodeContext, event: ListEvent) {
    let owner = context.membership.owner_of_name(&event.source);
    let request = ChangeList {
        event,
        is_of_site: false,
    };
    if owner.is_none_or(|node| context.requests.tell(node, &request).is_err()) {
        crate::runtime::metrics::count_dropped("delivery");
    }
}

/// Passes a notification to the subscribing node of each site.
pub(crate) fn share(context: Arc<NodeContext>, event: ListEvent) -> impl Future<Output = ()> {
    tell_subscriber(&context, event.clone());
    async move {
        let Some(table) = context.options.sites.table() else {
            return;
        };

        let request = || ChangeList {
            event: event.clone(),
            is_of_site: true,
        };
        join_all(
            table
                .peers()
                .map(|(site, _)| context.sites.ask(site, request())),
        )
        .await;
    }
}

/// Starts the tasks. Without a configured list they do not read the store.
pub(crate) fn start(context: &Arc<NodeContext>, on_owner: OnOwner) {
    let state = Arc::new(Subscriptions {
        context: context.clone(),
        pending: Mutex::default(),
    });
    context.requests.register::<ChangeList>(&state);

    let node = context.clone();
    let task = Singleton {
        name: "block-list",
        interval: INTERVAL,
        takes_turns: false,
    };
    let sources = move || {
        node.options
            .load()
            .block_lists
            .iter()
            .map(BlockList::source)
            .collect::<Vec<_>>()
    };

    // Each source gets its own `Subscriber`, on the node that owns the slot of that source. No list
    // waits for another.
    on_owner.for_each(task, Arc::default(), sources, move |assignment| {
        let state = state.clone();
        let source = assignment.work.clone();
        let mut subscriber = Subscriber {
            state,
            source,
            due: Instant::now(),
            failures: 0,
            failure: None,
            epoch: Epoch::ZERO,
        };
        async move || subscriber.step().await
    });

    let node = context.clone();
    let mut copies = Copies::new();
    context
        .tasks
        .every("block-list-copies", INTERVAL, async move || {
            refresh(&node, &mut copies).await
        });
}

/// This node's copy of each list, by source.
type Copies = BTreeMap<String, ListCopy>;

/// The hashes of one list, and the stored revision at which they were read.
struct ListCopy {
    revision: Option<u64>,
    hashes: Arc<Hashes>,
}

/// Updates this node's copies from the store, and gives them to the rules. Only a list with a
/// new revision is read.
///
/// A stored list that the settings no longer have is erased, by the node that was its subscriber.
async fn refresh(context: &NodeContext, copies: &mut Copies) -> Outcome {
    let lists = &context.options.load_full().block_lists;
    let store = &*context.providers;
    if lists.is_empty() && copies.is_empty() {
        return Ok(Next::Interval);
    }

    let revisions = BTreeMap::from_iter(BLOCK_LIST_REVISIONS.all(CLUSTER).read(store).await?);
    let mut by_name = BTreeMap::new();
    let mut current = Copies::new();
    for list in lists {
        let source = list.source();
        let revision = revisions.get(&source).copied();
        let hashes = match copies
            .get(&source)
            .filter(|known| known.revision == revision)
        {
            Some(known) => known.hashes.clone(),
            None => Arc::new(read(store, &source).await?),
        };
        by_name.insert(list.name.clone(), hashes.clone());
        current.insert(source, ListCopy { revision, hashes });
    }

    context.options.listed_senders.replace(by_name.clone());
    for (name, hashes) in by_name {
        muster_block_list_entries(name).set(u32::try_from(hashes.len()).unwrap_or(u32::MAX));
    }

    for source in revisions.keys().filter(|it| !current.contains_key(*it)) {
        if context.membership.owner_of_name(source) == Some(context.membership.me()) {
            Store::write(store, vec![BLOCK_LIST.clear(source)]).await?;
            Store::write(store, vec![BLOCK_LIST_REVISIONS.remove(CLUSTER, source)]).await?;
        }
    }

    *copies = current;
    Ok(Next::Interval)
}

async fn read(store: &impl Store, source: &str) -> Result<Hashes, StoreError> {
    let mut pages = BLOCK_LIST.pages(source, BATCH_MAX);
    let mut hashes = Hashes::new();
    while let Some(page) = pages.next_names(store).await? {
        hashes.extend(page);
    }
    Ok(hashes)
}

/// The only writer of one list.
struct Subscriber {
    state: Arc<Subscriptions>,
    source: String,
    /// The time of the next fetch.
    due: Instant,
    /// The number of failures since the last fetch.
    failures: u32,
    /// The reason why the stored list can differ from that of the service.
    failure: Option<String>,
    /// The epoch of the last step.
    epoch: Epoch,
}

impl Subscriber {
    /// Updates the stored list once. After a failure, each step reports that failure
    /// until a fetch succeeds.
    async fn step(&mut self) -> Outcome {
        let context = self.state.context.clone();
        let options = context.options.load_full();
        let Some(list) = options
            .block_lists
            .iter()
            .find(|it| it.source() == self.source)
        else {
            return Ok(Next::End);
        };

        // A node that has left can have lost a notification.
        if std::mem::replace(&mut self.epoch, context.membership.epoch()) != self.epoch {
            self.due = self.due.min(Instant::now() + VIEW_DELAY);
        }

        if let Err(error) = self.update(list).await {
            self.failure = Some(format!(
                "the block list {} is not up to date: {error}",
                list.name
            ));
            self.due = Instant::now() + RETRY.pause(self.failures, simulation::random());
            self.failures += 1;
        }

        self.failure
            .clone()
            .map_or(Ok(Next::Interval), |failure| Err(failure.into()))
    }

    /// Stores the pending changes, and then fetches the list if that is due. Changes during the
    /// fetch apply after it.
    async fn update(&mut self, list: &BlockList) -> Result<(), Box<dyn Error>> {
        let changes = std::mem::take(
            self.state
                .pending
                .lock()
                .entry(self.source.clone())
                .or_default(),
        );

        let store = &*self.state.context.providers;
        match changes.len() {
            0 => {}
            // `on_arrival` stops collecting at this number, so changes can be missing. The error
            // makes `step` schedule a fetch.
            ENTRIES_MAX => return Err("too many notifications have arrived".into()),
            _ => {
                write(store, &self.source, |hashes| {
                    for it in changes {
                        it.apply(hashes);
                    }
                })
                .await?
            }
        }

        if self.due <= Instant::now() {
            let domain = self
                .state
                .context
                .options
                .domains
                .first()
                .map(|it| it.name.clone());

            // A list is useful even if the service refuses subscriptions.
            let subscribed = self
                .request(list, list.subscription(&domain.unwrap_or_default()))
                .await;
            let fetched = self.fetch(list).await?;
            write(store, &self.source, |hashes| *hashes = fetched).await?;
            subscribed?;

            self.due = Instant::now() + FETCH_INTERVAL;
            self.failures = 0;
            self.failure = None;
        }

        Ok(())
    }

    /// Reads the list from its service, page by page. It stops early if the list exceeds its limit,
    /// and `write` then refuses the result.
    async fn fetch(&self, list: &BlockList) -> Result<Hashes, Box<dyn Error>> {
        let mut hashes = Hashes::new();
        let mut after = None;
        for _ in 0..PAGES_MAX {
            let result = self.request(list, list.page_request(after.clone())).await?;
            let (page, last) = BlockList::page(&result).ok_or("the answer has no items")?;
            hashes.extend(page);
            if last.is_none() || last == after || hashes.len() > ENTRIES_MAX {
                return Ok(hashes);
            }
            after = last;
        }

        Err(format!("it has more than {PAGES_MAX} pages").into())
    }

    /// Sends a request to the service of the list. Any answer other than a result from that
    /// service is an error.
    async fn request(&self, list: &BlockList, request: Stanza) -> Result<Stanza, Box<dyn Error>> {
        let answer = self
            .state
            .context
            .request_entity(request.with_to(Jid::new(&list.service)?))
            .await?;
        if answer.kind == Kind::Iq(IqType::Result) && list.is_sender_of(&answer) {
            return Ok(answer);
        }

        let error = answer.child("error", muster_proto::ns::CLIENT);
        let condition = error
            .as_ref()
            .and_then(|it| it.children().next())
            .map_or("none", |it| it.name());
        Err(format!(
            "the request to {} has failed with the condition {condition:.40}",
            list.service
        )
        .into())
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.state.pending.lock().remove(&self.source);
    }
}

/// Changes a stored list, unless it would exceed its limit.
async fn write(
    store: &impl Store,
    source: &str,
    change: impl FnOnce(&mut Hashes),
) -> Result<(), Box<dyn Error>> {
    let old = read(store, source).await?;
    let mut new = old.clone();
    change(&mut new);

    if new.len() > ENTRIES_MAX {
        return Err(format!("it has more than {ENTRIES_MAX} entries").into());
    }

    let to_write =
        |hash: &String| BLOCK_LIST.set_or_remove(source, hash, new.contains(hash).then_some(&()));
    for batch in Vec::from_iter(old.symmetric_difference(&new).map(to_write)).chunks(BATCH_MAX) {
        store.write(batch.to_vec()).await?;
    }

    // The revision changes last, because it makes the other nodes read the list.
    let revision = BLOCK_LIST_REVISIONS.set(CLUSTER, source, &simulation::random());
    Ok(store.write(vec![revision]).await?)
}
