//! Sends the events of one queue.
//!
//! A scan divides the queue into *sequences*, which are sent concurrently. An address is in at most one open sequence, so its
//! events keep their order. The scan skips such addresses, so a slow request delays only its own sequence.
//! The domains take turns, and the events of a suspended domain wait. The records of a journal neither wait for that nor expire.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, future, stream};
use muster_actors::System;
use muster_actors::storage::Batch;
use muster_actors::tasks::{Assignment, Next};
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_metrics::Outage;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::domains::DomainState;
use muster_proto::events::{self, EVENTS, parse_field};
use muster_proto::store::{FieldRange, StoreError};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Event, PAGE, Queue, Receiver, TASK, muster_events_dropped_total, muster_events_refused_total,
    muster_events_sent_total,
};

// queue: Events for webhooks and Redis streams | one day in the store; {SEQUENCES_MAX} requests for each queue | FIFO for each address, domains in turn | {RETRY} | The event is dropped and counted. A full journal refuses messages instead.

/// The pauses between the attempts of an address.
const RETRY: Backoff = Backoff::millis(1_000, 300_000);
/// A scan pauses this long for each event that waits for its next attempt. So the load on the store does not grow with the queue.
const SKIP_TIME: Duration = Duration::from_millis(1);
/// The time after which an unaccepted event is dropped, in milliseconds: one day.
const AGE_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The size of a batch with several events, in bytes. Many HTTP servers refuse more than 1 MiB.
const BATCH_BYTES_MAX: usize = 1_000_000;
/// The sequences of a queue that are sent at the same time.
const SEQUENCES_MAX: usize = 32;
/// The same for a receiver of batches, whose sequences need more memory.
const BATCH_SEQUENCES_MAX: usize = 4;

/// Sorted names of fields from one page. They have one address, unless the receiver takes batches.
type Sequence = Vec<String>;
/// For each domain with further events, the field after which its next turn begins.
type Positions = HashMap<String, String>;

/// The sender of one queue.
pub(super) struct Sender {
    system: System,
    assignment: Arc<Assignment<Queue>>,
    /// The record owner in [`EVENTS`].
    queue: String,
    /// The addresses of the open sequences.
    busy: RefCell<HashSet<String>>,
    /// Signals that `busy` has become empty.
    idle: Notify,
    /// For each address with a refused event: the number of attempts, and the time of the next attempt.
    backoffs: RefCell<HashMap<String, (u32, Instant)>>,
    /// The error of a sequence in this run.
    error: RefCell<Option<StoreError>>,
    /// The last run has failed. The next one is short, so that the status of the task recovers.
    has_failed: Cell<bool>,
    /// All queues of a receiver share it.
    outage: Outage,
}

fn address_of(field: &str) -> &str {
    parse_field(field).map_or("", |(address, _)| address)
}

impl Sender {
    pub(super) fn new(system: System, assignment: Arc<Assignment<Queue>>) -> Self {
        let name = assignment.work.receiver.name();
        let (queue, outage) = (events::queue(name, assignment.work.number), Outage::of("receiver", name));
        let (busy, idle, backoffs, error, has_failed) = Default::default();
        Self { system, assignment, queue, busy, idle, backoffs, error, has_failed, outage }
    }

    /// Sends events until no sequence is open. It cancels no request, which could then arrive after a later event.
    pub(super) async fn run(&self) -> Result<Next, StoreError> {
        // A panic leaves addresses behind.
        self.busy.borrow_mut().clear();
        let (output, mut sequences) = mpsc::channel::<Sequence>(1);
        let max = if self.receiver().batch_size() > 1 { BATCH_SEQUENCES_MAX } else { SEQUENCES_MAX };
        let sends =
            stream::poll_fn(|cx| sequences.poll_recv(cx)).for_each_concurrent(max, |fields| async move {
                if let Err(error) = self.send_in_order(&fields).await {
                    self.error.replace(Some(error));
                }
                let mut busy = self.busy.borrow_mut();
                for field in &fields {
                    busy.remove(address_of(field));
                }
                if busy.is_empty() {
                    self.idle.notify_waiters();
                }
            });
        let (next, ()) = future::join(self.scan(output), sends).await;
        self.error.take().map_or(next, Err).inspect_err(|_| self.has_failed.set(true))
    }

    fn receiver(&self) -> &Receiver {
        &self.assignment.work.receiver
    }

    fn must_stop(&self) -> bool {
        self.error.borrow().is_some() || self.assignment.is_revoked.load(Ordering::Relaxed)
    }

    /// Reads the whole queue, and repeats that after each interval in which sequences stay open.
    async fn scan(&self, output: mpsc::Sender<Sequence>) -> Result<Next, StoreError> {
        let (mut positions, mut next) = (Positions::new(), Next::Interval);
        while !self.must_stop() {
            positions = self.scan_round(positions, &output).await?;
            if self.has_failed.take() {
                break;
            } else if !positions.is_empty() {
                next = Next::After(Duration::ZERO);
            } else if self.busy.borrow().is_empty()
                || timeout(TASK.interval, self.idle.notified()).await.is_ok()
            {
                break;
            }
        }
        Ok(next)
    }

    /// Gives each domain one turn.
    async fn scan_round(
        &self,
        mut previous: Positions,
        output: &mpsc::Sender<Sequence>,
    ) -> Result<Positions, StoreError> {
        let (mut following, mut next) = (FieldRange { limit: 1, ..FieldRange::default() }, Positions::new());
        while let Some(first) = self.fields(&following).await?.pop() {
            let domain = first.split(' ').next().unwrap_or_default();
            // A space ends the name of the domain, and this character follows the space.
            following.after = format!("{domain}!");
            let state = self.system.options().domains.find(domain).map(|(it, _)| it.state);
            if self.receiver().is_journal() || state != Some(DomainState::Suspended) {
                let after = previous.remove(domain).unwrap_or_default();
                let range = FieldRange { prefix: format!("{domain} "), after, limit: PAGE };
                let position = self.scan_turn(range, output).await?;
                next.extend(position.map(|position| (domain.to_owned(), position)));
            }
        }
        Ok(next)
    }

    /// Opens the sequences of a domain's next page with due or refused events. Returns the position of its next turn, if it needs one.
    async fn scan_turn(
        &self,
        mut range: FieldRange,
        output: &mpsc::Sender<Sequence>,
    ) -> Result<Option<String>, StoreError> {
        let takes_batches = self.receiver().batch_size() > 1;
        loop {
            let mut fields = self.fields(&range).await?;
            // The next page begins with the next address, because a sequence must begin with the oldest event.
            let last = fields.get(PAGE - 1).and_then(|last| last.rsplit_once(' '));
            let position = last.map(|(address, _)| format!("{address}!"));
            let skipped = fields.iter().filter(|field| self.is_in_backoff(address_of(field))).count() as u32;
            fields.retain(|field| parse_field(field).is_some_and(|(address, _)| self.is_due(address)));
            self.busy.borrow_mut().extend(fields.iter().map(|field| address_of(field).to_owned()));
            for sequence in fields.chunk_by(|one, next| takes_batches || address_of(one) == address_of(next))
            {
                output.send(sequence.to_vec()).await.expect("the sends end after the scan");
            }
            if skipped > 0 {
                sleep(SKIP_TIME * skipped).await;
            }
            match position {
                Some(position) if fields.is_empty() && skipped == 0 => range.after = position,
                _ => return Ok(position),
            }
        }
    }

    async fn fields(&self, range: &FieldRange) -> Result<Vec<String>, StoreError> {
        EVENTS.names(&self.queue, range.clone()).read(&*self.system.storage()).await
    }

    fn is_due(&self, address: &str) -> bool {
        !self.busy.borrow().contains(address) && !self.is_in_backoff(address)
    }

    fn is_in_backoff(&self, address: &str) -> bool {
        self.backoffs.borrow().get(address).is_some_and(|(_, until)| *until > Instant::now())
    }

    /// Whether the event in the field `later` must wait, because the one in `earlier` was refused.
    fn blocks(&self, earlier: &str, later: &str) -> bool {
        address_of(earlier) == address_of(later) && self.backoffs.borrow().contains_key(address_of(earlier))
    }

    fn record_failure(&self, address: &str) {
        let attempts = self.backoffs.borrow().get(address).map_or(0, |(attempts, _)| *attempts);
        let wait = RETRY.pause(attempts, simulation::random());
        self.backoffs.borrow_mut().insert(address.to_owned(), (attempts + 1, Instant::now() + wait));
    }

    /// Sends events one batch after the other.
    async fn send_in_order(&self, mut fields: &[String]) -> Result<(), StoreError> {
        let _permit = self.receiver().permit().await;
        while !fields.is_empty() && !self.must_stop() {
            let (chunk, later) = fields.split_at(self.receiver().batch_size().min(fields.len()));
            let mut events = self.read(chunk).await?;
            while !events.is_empty() {
                let mut bytes = 0;
                let fitting = events.iter().take_while(|event| {
                    bytes += event.json.len();
                    bytes <= BATCH_BYTES_MAX
                });
                let count = fitting.count().max(1);
                let last = events[count - 1].field.clone();
                self.send(events.drain(..count).collect()).await?;
                events.retain(|event| !self.blocks(&last, &event.field));
            }
            fields = &later[later.partition_point(|field| self.blocks(&chunk[chunk.len() - 1], field))..];
        }
        Ok(())
    }

    /// Reads the events that still wait.
    async fn read(&self, fields: &[String]) -> Result<Vec<Event>, StoreError> {
        let date = self.system.options().retention_clock.date(self.system.accounts().clocks());
        let event = |(field, json): (String, Vec<u8>)| {
            let (address, at) = parse_field(&field)?;
            let is_expired = date.0.saturating_sub(at.0) > AGE_MAX;
            Some(Event { address: address.to_owned(), is_expired, field, json })
        };
        let values = EVENTS.get_many(&self.queue, fields).read(&*self.system.storage()).await?;
        Ok(values.into_iter().filter_map(event).collect())
    }

    /// Sends events, and removes them from the queue when they are accepted or too old.
    async fn send(&self, events: Vec<Event>) -> Result<(), StoreError> {
        let (receiver, name) = (self.receiver(), self.receiver().name());
        let is_done: &dyn Fn(&Event) -> bool = match receiver.send(&events).await {
            Ok(()) => {
                muster_events_sent_total(name.to_owned()).increment(events.len() as u64);
                for event in &events {
                    self.backoffs.borrow_mut().remove(&event.address);
                }
                if let Some(seconds) = self.outage.ends() {
                    tracing::info!(receiver = name, seconds, "a receiver accepts events again");
                }
                &|_| true
            }
            Err(error) => {
                muster_events_refused_total(name.to_owned()).increment(events.len() as u64);
                let mut addresses: Vec<_> = events.iter().map(|event| &event.address).collect();
                addresses.dedup();
                for address in addresses {
                    self.record_failure(address);
                }
                if self.outage.begins() {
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
        let writes: Vec<_> = done.map(|event| EVENTS.remove(&self.queue, &event.field)).collect();
        match writes.is_empty() {
            true => Ok(()),
            false => self.system.storage().write(Batch::unfenced(writes)).await.map(drop),
        }
    }
}
