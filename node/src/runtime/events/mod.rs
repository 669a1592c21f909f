//! Sends events to programs: to webhooks, and to streams of Redis.
//!
//! Each queue has one sender in the cluster: the owner of the queue's name on the ring. After its death the next owner
//! continues. An event is removed after the receiver has accepted it, so it can be sent twice, with the same id.
//! The domains in a queue take turns, and the events of a suspended domain wait.
//! The records of a journal neither wait for that nor expire.

mod backlog;
mod redis_stream;
mod webhook;

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use muster_actors::System;
use muster_actors::storage::Batch;
use muster_actors::tasks::{Assignments, Next, Singleton};
use muster_metrics::Outage;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::domains::DomainState;
use muster_proto::events::{self, EVENTS, QUEUES, parse_field};
use muster_proto::store::{FieldRange, StoreError};
use tokio::sync::SemaphorePermit;

use super::settings::StoredSettings;
use crate::config::Config;
use redis_stream::RedisStream;
use webhook::Webhook;

/// An empty queue is read again after the interval.
const TASK: Singleton =
    Singleton { name: "events", interval: Duration::from_millis(500), takes_turns: false };
/// The time limit for the answer of a receiver.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);
/// The longest time between two attempts.
const RETRY_TIME_MAX: Duration = Duration::from_secs(300);
/// The time after which an unaccepted event is dropped, in milliseconds: one day.
const AGE_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The number of events in one read.
const PAGE: usize = 100;
/// The size of a batch with several events, in bytes. Many HTTP servers refuse more than 1 MiB.
const BATCH_BYTES_MAX: usize = 1_000_000;

muster_metrics::declare! {
    Counter muster_events_sent_total(receiver): "Events that programs have accepted, by receiver.";
    Counter muster_events_refused_total(receiver): "Attempts to send an event that a program did not accept, by receiver.";
    Counter muster_events_dropped_total(receiver): "Events dropped because a program accepted none for a day, by receiver.";
}

/// A destination of events.
enum Receiver {
    Webhook(Box<Webhook>),
    RedisStream(Box<RedisStream>),
}

/// An event that waits in a queue.
struct Event {
    /// The name of its field in the queue.
    field: String,
    /// The account or room.
    address: String,
    /// Whether it is older than [`AGE_MAX`].
    is_expired: bool,
    /// The event in JSON.
    json: Vec<u8>,
}

impl Receiver {
    fn name(&self) -> &str {
        match self {
            Self::Webhook(webhook) => &webhook.name,
            Self::RedisStream(stream) => &stream.name,
        }
    }

    fn is_journal(&self) -> bool {
        matches!(self, Self::Webhook(webhook) if webhook.settings.journal)
    }

    /// The number of events in one batch. The receiver accepts all of them or none.
    fn batch_size(&self) -> usize {
        match self {
            Self::Webhook(webhook) => webhook.settings.batch_max,
            Self::RedisStream(_) => PAGE,
        }
    }

    /// Whether the events of two adjacent fields must be sent in order. A batch can have several addresses.
    fn is_ordered(&self, one: &str, next: &str) -> bool {
        self.batch_size() > 1 || is_same_address(one, next)
    }

    /// Waits until the receiver can take a further request of this node.
    async fn permit(&self) -> Option<SemaphorePermit<'_>> {
        match self {
            Self::Webhook(webhook) => webhook.permits.acquire().await.ok(),
            Self::RedisStream(_) => None,
        }
    }

    /// Sends events and waits until they are accepted.
    async fn send(&self, events: &[Event]) -> Result<(), String> {
        match self {
            Self::RedisStream(stream) => stream.send(events).await,
            Self::Webhook(webhook) => webhook.send(events).await,
        }
    }
}

fn is_same_address(one: &str, other: &str) -> bool {
    parse_field(one).map(|it| it.0) == parse_field(other).map(|it| it.0)
}

/// One queue of a receiver. A receiver with new settings gets new senders.
#[derive(Clone)]
struct Queue {
    /// The name on the ring.
    name: String,
    number: u8,
    receiver: Arc<Receiver>,
}

impl AsRef<str> for Queue {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

impl PartialEq for Queue {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.receiver, &other.receiver)
    }
}

/// The queues of all receivers.
fn queues(config: &Config) -> Vec<Queue> {
    let webhooks = config.webhooks.iter().filter_map(Webhook::new).map(Box::new).map(Receiver::Webhook);
    let streams =
        config.redis_streams.iter().filter_map(RedisStream::new).map(Box::new).map(Receiver::RedisStream);
    let receivers: Vec<_> = webhooks.chain(streams).map(Arc::new).collect();
    // Without a receiver, the counters exist with an empty label.
    for name in receivers.iter().map(|receiver| receiver.name()).chain(receivers.is_empty().then_some("")) {
        muster_events_sent_total(name.to_owned()).increment(0);
        muster_events_refused_total(name.to_owned()).increment(0);
        muster_events_dropped_total(name.to_owned()).increment(0);
    }
    let all = receivers.iter().flat_map(|receiver| (0..QUEUES).map(|number| (receiver.clone(), number)));
    all.map(|(receiver, number)| Queue { name: format!("{}.{number}", receiver.name()), number, receiver })
        .collect()
}

/// Sends events as long as the node runs.
pub(crate) fn start(system: System, settings: Arc<StoredSettings>) {
    backlog::start(&system);
    let mut known = settings.config();
    let mut all = queues(&known);
    let list = move || {
        let old = std::mem::replace(&mut known, settings.config());
        if (&old.webhooks, &old.redis_streams) != (&known.webhooks, &known.redis_streams) {
            all = queues(&known);
        }
        all.clone()
    };
    system.on_owner().for_each(TASK, Assignments::<Queue>::default(), list, move |assignment| {
        let (system, receiver) = (system.clone(), assignment.work.receiver.clone());
        let queue = events::queue(receiver.name(), assignment.work.number);
        let (retries, mut positions) = (RetrySchedule::new(receiver.name()), Positions::new());
        async move || {
            let previous = std::mem::take(&mut positions);
            positions = send_round(&system, &receiver, &queue, previous, &retries).await?;
            Ok(if positions.is_empty() { Next::Interval } else { Next::After(Duration::ZERO) })
        }
    });
}

/// For each domain with further events, the field after which its next turn begins.
type Positions = HashMap<String, String>;

/// The backoff of each address with a refused event: the number of attempts, and the time of the next attempt.
struct RetrySchedule(RefCell<HashMap<String, (u32, Instant)>>, Outage);

impl RetrySchedule {
    /// All queues of a receiver share one outage.
    fn new(receiver: &str) -> Self {
        Self(RefCell::default(), Outage::of("receiver", receiver))
    }

    /// Whether an event of the address of this field waits for its next attempt. Later events must not pass it.
    fn has_refused(&self, field: &str) -> bool {
        parse_field(field).is_some_and(|(address, _)| self.0.borrow().contains_key(address))
    }

    /// Whether the event in the field `later` must wait for the one in `earlier`.
    fn blocks(&self, earlier: &str, later: &str) -> bool {
        self.has_refused(earlier) && is_same_address(earlier, later)
    }

    fn is_in_backoff(&self, address: &str, now: Instant) -> bool {
        self.0.borrow().get(address).is_some_and(|(_, until)| *until > now)
    }

    fn record_failure(&self, address: &str) {
        let attempts = self.0.borrow().get(address).map_or(0, |(attempts, _)| *attempts);
        let wait = Duration::from_secs(1 << attempts.min(9)).min(RETRY_TIME_MAX);
        self.0.borrow_mut().insert(address.to_owned(), (attempts + 1, Instant::now() + wait));
    }
}

/// Gives each domain in a queue one turn.
async fn send_round(
    system: &System,
    receiver: &Receiver,
    queue: &str,
    mut previous: Positions,
    retries: &RetrySchedule,
) -> Result<Positions, StoreError> {
    let (mut following, mut next) = (FieldRange { limit: 1, ..FieldRange::default() }, Positions::new());
    while let Some(first) = EVENTS.names(queue, following.clone()).read(&*system.storage()).await?.pop() {
        let domain = first.split(' ').next().unwrap_or_default();
        // A space ends the name of the domain, and this character follows the space.
        following.after = format!("{domain}!");
        if receiver.is_journal()
            || system.options().domains.find(domain).is_none_or(|(it, _)| it.state != DomainState::Suspended)
        {
            let after = previous.remove(domain).unwrap_or_default();
            let range = FieldRange { prefix: format!("{domain} "), after, limit: PAGE };
            let position = send_turn(system, receiver, queue, range, retries).await?;
            next.extend(position.map(|position| (domain.to_owned(), position)));
        }
    }
    Ok(next)
}

/// Sends one page of a domain's events, in order for each address. Returns the position of its next turn, if it needs one.
async fn send_turn(
    system: &System,
    receiver: &Receiver,
    queue: &str,
    mut range: FieldRange,
    retries: &RetrySchedule,
) -> Result<Option<String>, StoreError> {
    let mut has_sent = false;
    while !has_sent {
        let fields = EVENTS.names(queue, range.clone()).read(&*system.storage()).await?;
        let sequences = fields.chunk_by(|one, next| receiver.is_ordered(one, next));
        let sends = sequences.map(|it| send_in_order(system, receiver, queue, it, retries));
        // An error cancels no open request, which could then arrive after a later event.
        for result in join_all(sends).await {
            has_sent |= result?;
        }
        let Some(last) = fields.get(PAGE - 1) else { return Ok(None) };
        let skipped = last.rsplit_once(' ').filter(|_| retries.has_refused(last));
        range.after = skipped.map_or_else(|| last.clone(), |(address, _)| format!("{address}!"));
    }
    Ok(Some(range.after))
}

/// Sends events one batch after the other. Returns whether there was an attempt.
async fn send_in_order(
    system: &System,
    receiver: &Receiver,
    queue: &str,
    fields: &[String],
    retries: &RetrySchedule,
) -> Result<bool, StoreError> {
    let (_permit, mut has_sent) = (receiver.permit().await, false);
    let mut rest = fields;
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at(receiver.batch_size().min(rest.len()));
        let mut events = read(system, queue, chunk, retries).await?;
        while !events.is_empty() {
            let mut bytes = 0;
            let fitting = events.iter().take_while(|event| {
                bytes += event.json.len();
                bytes <= BATCH_BYTES_MAX
            });
            let count = fitting.count().max(1);
            let last = events[count - 1].field.clone();
            send(system, receiver, queue, events.drain(..count).collect(), retries).await?;
            events.retain(|event| !retries.blocks(&last, &event.field));
            has_sent = true;
        }
        rest = &later[later.partition_point(|field| retries.blocks(&chunk[chunk.len() - 1], field))..];
    }
    Ok(has_sent)
}

/// Reads events, except those of addresses in backoff.
async fn read(
    system: &System,
    queue: &str,
    fields: &[String],
    retries: &RetrySchedule,
) -> Result<Vec<Event>, StoreError> {
    let date = system.options().retention_clock.date(system.accounts().clocks());
    let now = Instant::now();
    let is_due = |field: &&String| parse_field(field).is_some_and(|it| !retries.is_in_backoff(it.0, now));
    let due = Vec::from_iter(fields.iter().filter(is_due));
    if due.is_empty() {
        return Ok(vec![]);
    }
    let event = |(field, json): (String, Vec<u8>)| {
        let (address, at) = parse_field(&field)?;
        Some(Event {
            address: address.to_owned(),
            is_expired: date.0.saturating_sub(at.0) > AGE_MAX,
            field,
            json,
        })
    };
    Ok(EVENTS.get_many(queue, due).read(&*system.storage()).await?.into_iter().filter_map(event).collect())
}

/// Sends events, and removes them from the queue when they are accepted or too old.
async fn send(
    system: &System,
    receiver: &Receiver,
    queue: &str,
    events: Vec<Event>,
    retries: &RetrySchedule,
) -> Result<(), StoreError> {
    let name = receiver.name();
    let is_done: &dyn Fn(&Event) -> bool = match receiver.send(&events).await {
        Ok(()) => {
            muster_events_sent_total(name.to_owned()).increment(events.len() as u64);
            for event in &events {
                retries.0.borrow_mut().remove(&event.address);
            }
            if let Some(seconds) = retries.1.ends() {
                tracing::info!(receiver = name, seconds, "a receiver accepts events again");
            }
            &|_| true
        }
        Err(error) => {
            muster_events_refused_total(name.to_owned()).increment(events.len() as u64);
            let mut addresses: Vec<_> = events.iter().map(|event| &event.address).collect();
            addresses.dedup();
            for address in addresses {
                retries.record_failure(address);
            }
            if retries.1.begins() {
                tracing::warn!(
                    receiver = name,
                    error,
                    "a receiver does not accept events; they wait in the store"
                );
            }
            if receiver.is_journal() {
                return Ok(());
            }
            let dropped = events.iter().filter(|event| event.is_expired).count();
            if dropped > 0 {
                muster_events_dropped_total(name.to_owned()).increment(dropped as u64);
                tracing::error!(receiver = name, dropped, "events are dropped after a day of attempts");
            }
            &|event| event.is_expired
        }
    };
    let done = events.iter().filter(|event| is_done(event));
    let writes: Vec<_> = done.map(|event| EVENTS.remove(queue, &event.field)).collect();
    match writes.is_empty() {
        true => Ok(()),
        false => system.storage().write(Batch::unfenced(writes)).await.map(drop),
    }
}
