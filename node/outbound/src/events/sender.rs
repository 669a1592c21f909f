//! Sends the events of one queue.
//!
//! A scan divides the queue into *sequences*, which are sent concurrently. An address is in at
//! most one open sequence, so its events keep their order. The scan skips such addresses, so a
//! slow request delays only its own sequence. The domains take turns, and the events of a
//! suspended domain wait. The records of a journal neither wait for that nor expire. An event that
//! a working receiver rejects is *set aside*: it stays in the queue, as the only event of an
//! address of its own. All queues of a webhook obey its [`Demand`].
//!
//! A sequence reads its events at once, and does not wait for their removal. One write removes the
//! events of all sequences. An address begins its next sequence only after that write.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, future, stream};
use muster_actors::System;
use muster_actors::storage::Batch;
use muster_actors::tasks::{Assignment, Next, report_progress};
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_metrics::Outage;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::domains::DomainState;
use muster_proto::events::{self, EVENTS, parse_field};
use muster_proto::share::Share;
use muster_proto::store::{FieldRange, StoreError, Write};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::status::{EVENT_ERRORS, QueueError};
use super::{
    AGE_DAYS_MAX, ASIDE_MARK, BATCH_BYTES_MAX, DAY, Demand, Event, PAGE, Queue, Receiver,
    SendError, TASK, is_set_aside, muster_events_dropped_total, muster_events_refused_total,
    muster_events_sent_total, replay,
};

// queue: Events for webhooks and Redis streams | a week in the store; {SEQUENCES_MAX} requests for each queue | FIFO for each address, domains in turn | {RETRY} | The event is dropped and counted. A journal drops none. A sender's full share refuses its stanzas and logins.

/// The pauses between the attempts of an address.
const RETRY: Backoff = Backoff::millis(1_000, 300_000);
/// A scan pauses this long for each event that waits for its next attempt. So the load on the store
/// does not grow with the queue.
const SKIP_TIME: Duration = Duration::from_millis(1);
/// The number of failed attempts of an address after which the sender probes whether
/// the receiver works.
const ATTEMPTS_BEFORE_PROBE: u32 = 3;
/// The number of failed attempts of an address before an event is dropped. An event can grow old
/// without attempts, as in a suspension, and Health must warn before its loss.
const ATTEMPTS_BEFORE_DROP: u32 = 11;
/// For this time after a rejection the sender probes at once, so that a series of such
/// events causes no pauses.
const PROBE_TIME: Duration = Duration::from_secs(300);
/// The shortest time between two writes of a queue's error, and between two reads.
const ERROR_INTERVAL: Duration = Duration::from_secs(1);
/// The sequences of a queue that are sent at the same time.
const SEQUENCES_MAX: usize = 32;
/// The same for a receiver of batches, whose sequences need more memory.
const BATCH_SEQUENCES_MAX: usize = 4;
/// The events of a queue's sequences that were read at once.
const READ_AHEAD_MAX: usize = BATCH_SEQUENCES_MAX * PAGE;
/// Further sequences read this number of events at a time, or one batch.
const READ_AHEAD_MIN: usize = 8;
/// While sequences are open, removals wait this long for further ones.
const REMOVAL_DELAY: Duration = Duration::from_millis(100);

/// Sorted names of fields from one page. They have one address, unless the receiver takes batches.
type Sequence = Vec<String>;
/// For each domain with further events, the field after which its next scan begins.
type Positions = HashMap<String, String>;

/// A report of a sequence to [`Sender::store_reports`].
enum Report {
    /// The writes that follow from one request.
    Writes(Vec<Write>),
    /// The sequence has ended.
    End(Sequence),
}

/// The sender of one queue.
pub(super) struct Sender {
    system: System,
    assignment: Arc<Assignment<Queue>>,
    /// The record owner in [`EVENTS`].
    queue: String,
    /// The number of sequences whose end [`Sender::store_reports`] has not got yet.
    open: Cell<usize>,
    /// A permit for each event up to [`READ_AHEAD_MAX`].
    read_ahead: Semaphore,
    /// The addresses of the open sequences, and of those whose writes are not stored yet.
    busy: RefCell<HashSet<String>>,
    /// Signals that `busy` has become empty.
    idle: Notify,
    /// For each address with a refused event: the number of attempts, and the time
    /// of the next attempt.
    backoffs: RefCell<HashMap<String, (u32, Instant)>>,
    /// The error of a sequence in this run.
    error: RefCell<Option<StoreError>>,
    /// The last run has failed. The next one is short, so that the status of the task recovers.
    has_failed: Cell<bool>,
    last_rejection: Cell<Option<Instant>>,
    last_stored_error: Cell<Option<Instant>>,
    last_read_error: Cell<Option<Instant>>,
    /// All queues of a receiver share it.
    outage: Outage,
}

fn address_of(field: &str) -> &str {
    parse_field(field).map_or("", |(address, _)| address)
}

async fn report(reports: &mpsc::Sender<Report>, report: Report) {
    let sent = reports.send(report).await;
    sent.expect("the reports are read until the sends end");
}

impl Sender {
    pub(super) fn new(system: System, assignment: Arc<Assignment<Queue>>) -> Self {
        let name = assignment.work.receiver.name();
        let queue = events::queue(name, assignment.work.number);
        let outage = Outage::of("receiver", name);
        let (busy, idle, backoffs, error, has_failed, last_rejection, last_stored_error) =
            Default::default();
        Self {
            system,
            assignment,
            queue,
            open: Cell::default(),
            read_ahead: Semaphore::new(READ_AHEAD_MAX),
            busy,
            idle,
            backoffs,
            error,
            has_failed,
            last_rejection,
            last_stored_error,
            last_read_error: Cell::default(),
            outage,
        }
    }

    /// Sends events until no sequence is open. It cancels no request, which could then arrive
    /// after a later event.
    pub(super) async fn run(&self) -> Result<Next, StoreError> {
        // A panic leaves addresses behind.
        self.busy.borrow_mut().clear();
        self.open.set(0);
        let (output, mut sequences) = mpsc::channel::<Sequence>(1);
        let max = if self.receiver().batch_size() > 1 {
            BATCH_SEQUENCES_MAX
        } else {
            SEQUENCES_MAX
        };
        let (reports, reported) = mpsc::channel(max);

        let sends =
            stream::poll_fn(|cx| sequences.poll_recv(cx)).for_each_concurrent(max, move |fields| {
                let reports = reports.clone();
                async move {
                    if let Err(error) = self.send_in_order(&fields, &reports).await {
                        self.error.replace(Some(error));
                    }
                    report(&reports, Report::End(fields)).await;
                }
            });
        let (next, (), ()) =
            future::join3(self.scan(output), sends, self.store_reports(reported)).await;

        self.error
            .take()
            .map_or(next, Err)
            .inspect_err(|_| self.has_failed.set(true))
    }

    /// Stores the writes of all sequences in their order, and then releases the addresses of the
    /// ended ones. A batch is due when it has a page of writes, or no sequence is open.
    async fn store_reports(&self, mut reports: mpsc::Receiver<Report>) {
        let mut has_failed = false;
        while let Some(first) = reports.recv().await {
            let due_at = Instant::now() + REMOVAL_DELAY;
            let mut writes = Vec::new();
            let mut ended = Vec::new();
            let mut next = Some(first);
            while let Some(report) = next.take() {
                match report {
                    Report::Writes(further) => writes.extend(further),
                    Report::End(fields) => {
                        self.open.update(|open| open - 1);
                        ended.extend(fields);
                    }
                }
                if self.open.get() > 0 && writes.len() < PAGE {
                    next = timeout_at(due_at, reports.recv()).await.ok().flatten();
                }
            }

            // After a failure no later event is removed. An earlier one would be repeated alone.
            if !has_failed
                && !writes.is_empty()
                && let Err(error) = self.system.storage().write(Batch::unfenced(writes)).await
            {
                has_failed = true;
                self.error.replace(Some(error));
            }

            let mut busy = self.busy.borrow_mut();
            for field in &ended {
                busy.remove(address_of(field));
            }
            if busy.is_empty() {
                self.idle.notify_waiters();
            }
        }
    }

    fn receiver(&self) -> &Receiver {
        &self.assignment.work.receiver
    }

    fn must_stop(&self) -> bool {
        self.error.borrow().is_some() || self.assignment.is_revoked.load(Ordering::Relaxed)
    }

    async fn demand(&self) -> Result<Option<Demand>, StoreError> {
        match self.receiver().demands() {
            Some(demands) => demands.current(&self.system.accounts()).await,
            None => Ok(None),
        }
    }

    /// Reads the whole queue, and repeats that after each interval in which sequences stay open.
    async fn scan(&self, output: mpsc::Sender<Sequence>) -> Result<Next, StoreError> {
        let mut positions = Positions::new();
        let mut next = Next::Interval;
        while !self.must_stop() {
            self.end_backoffs_on_request().await?;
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

    /// Makes all refused events due after a test or a replay. The next error ends that request.
    async fn end_backoffs_on_request(&self) -> Result<(), StoreError> {
        let now = Instant::now();
        let is_recent = |at| now - at < ERROR_INTERVAL;
        if self.last_read_error.get().is_some_and(is_recent)
            || self.backoffs.borrow().values().all(|it| it.1 <= now)
        {
            return Ok(());
        }

        self.last_read_error.set(Some(now));
        let error = EVENT_ERRORS.get(&self.queue);
        let error = error.read(&*self.system.storage()).await?;
        if error.is_some_and(|it| it.is_retry_due) {
            self.last_stored_error.set(None);
            for (_, until) in self.backoffs.borrow_mut().values_mut() {
                *until = now;
            }
        }
        Ok(())
    }

    /// Scans one page of each domain.
    async fn scan_round(
        &self,
        mut previous: Positions,
        output: &mpsc::Sender<Sequence>,
    ) -> Result<Positions, StoreError> {
        let mut following = FieldRange {
            limit: 1,
            ..FieldRange::default()
        };
        let mut next = Positions::new();
        while let Some(first) = self.fields(&following).await?.pop() {
            if let Some(Demand::Pause(_)) = self.demand().await? {
                return Ok(Positions::new());
            }

            let domain = first.split(' ').next().unwrap_or_default();
            // A space ends the name of the domain, and this character follows the space.
            following.after = format!("{domain}!");
            let state = self
                .system
                .options()
                .domains
                .find(domain.trim_end_matches(ASIDE_MARK))
                .map(|(it, _)| it.state);
            if self.receiver().is_journal() || state != Some(DomainState::Suspended) {
                let after = previous.remove(domain).unwrap_or_default();
                let range = FieldRange {
                    prefix: format!("{domain} "),
                    after,
                    limit: PAGE,
                };
                let position = self.scan_domain(range, output).await?;
                next.extend(position.map(|position| (domain.to_owned(), position)));
            }
        }
        Ok(next)
    }

    /// Opens the sequences of a domain's next page with due or refused events. Returns the position
    /// of its next scan, if it needs one.
    async fn scan_domain(
        &self,
        mut range: FieldRange,
        output: &mpsc::Sender<Sequence>,
    ) -> Result<Option<String>, StoreError> {
        let takes_batches = self.receiver().batch_size() > 1;
        loop {
            let mut fields = self.fields(&range).await?;
            report_progress();
            // The next page begins with the next address, because a sequence must begin
            // with the oldest event.
            let last = fields.get(PAGE - 1).and_then(|last| last.rsplit_once(' '));
            let position = last.map(|(address, _)| format!("{address}!"));
            let skipped = fields
                .iter()
                .filter(|field| self.is_in_backoff(address_of(field)))
                .count() as u32;
            fields.retain(|field| {
                parse_field(field).is_some_and(|(address, _)| self.is_due(address))
            });
            self.busy
                .borrow_mut()
                .extend(fields.iter().map(|field| address_of(field).to_owned()));
            for sequence in
                fields.chunk_by(|one, next| takes_batches || address_of(one) == address_of(next))
            {
                self.open.update(|open| open + 1);
                output
                    .send(sequence.to_vec())
                    .await
                    .expect("the sends end after the scan");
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
        EVENTS
            .names(&self.queue, range.clone())
            .read(&*self.system.storage())
            .await
    }

    fn is_due(&self, address: &str) -> bool {
        !self.busy.borrow().contains(address) && !self.is_in_backoff(address)
    }

    fn is_in_backoff(&self, address: &str) -> bool {
        self.backoffs
            .borrow()
            .get(address)
            .is_some_and(|(_, until)| *until > Instant::now())
    }

    /// Whether the event in the field `later` must wait, because the one in `earlier` was refused.
    fn blocks(&self, earlier: &str, later: &str) -> bool {
        address_of(earlier) == address_of(later)
            && self.backoffs.borrow().contains_key(address_of(earlier))
    }

    fn attempts(&self, address: &str) -> u32 {
        self.backoffs
            .borrow()
            .get(address)
            .map_or(0, |(attempts, _)| *attempts)
    }

    fn record_failure(&self, address: &str) {
        let attempts = self.attempts(address);
        let wait = RETRY.pause(attempts, simulation::random());
        self.backoffs
            .borrow_mut()
            .insert(address.to_owned(), (attempts + 1, Instant::now() + wait));
    }

    /// Sends events one batch after the other.
    async fn send_in_order(
        &self,
        mut fields: &[String],
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), StoreError> {
        let batch_size = self.receiver().batch_size();
        while let Some(first) = fields.first().filter(|_| !self.must_stop()) {
            let read_ahead = self.read_ahead.try_acquire_many(fields.len() as u32);
            let count = match read_ahead {
                // An address with a refused event will probably need no further one.
                _ if self.attempts(address_of(first)) > 0 => batch_size,
                Ok(_) => fields.len(),
                Err(_) => batch_size.max(READ_AHEAD_MIN),
            };
            let (chunk, later) = fields.split_at(count.min(fields.len()));
            let mut events = self.read(chunk).await?;
            if let Receiver::Webhook(webhook) = self.receiver() {
                // An event that follows a change of the secret is never signed with the old one.
                webhook.read_key();
            }

            let mut count_max = batch_size.min(chunk.len());
            while let Some(first) = events.first() {
                let address = first.address.split(ASIDE_MARK).next().unwrap_or_default();
                let share = Share::of(address, &self.system.options()).into();
                let _permit = self.receiver().permit(share).await;
                match self.demand().await? {
                    _ if self.must_stop() => return Ok(()),
                    Some(Demand::Pause(_)) => return Ok(()),
                    Some(Demand::Gone) => {
                        events.extend(self.read(later).await?);
                        report(reports, Report::Writes(self.discard(&events))).await;
                        return Ok(());
                    }
                    None => {}
                }

                let mut bytes = 0;
                let fitting = events.iter().take(count_max).take_while(|event| {
                    bytes += event.json.len();
                    bytes <= BATCH_BYTES_MAX && !is_set_aside(&event.field)
                });
                let count = fitting.count().max(1);
                let last = events[count - 1].field.clone();
                match self
                    .receiver()
                    .send(&events[..count], self.may_probe(&events[..count]))
                    .await
                {
                    Err(error) if error.is_rejection && count > 1 => {
                        self.last_rejection.set(Some(Instant::now()));
                        count_max = count / 2;
                        continue;
                    }
                    result => {
                        let recorded = self.record_demand(&result).await;
                        let sent = Vec::from_iter(events.drain(..count));
                        let writes = result.map_or_else(
                            |error| self.on_failure(&sent, error),
                            |()| self.on_success(&sent),
                        );
                        report(reports, Report::Writes(writes)).await;
                        recorded?;
                    }
                }
                events.drain(..events.partition_point(|event| self.blocks(&last, &event.field)));
                report_progress();
            }
            fields = &later
                [later.partition_point(|field| self.blocks(&chunk[chunk.len() - 1], field))..];
        }
        Ok(())
    }

    /// Reads the events that still wait.
    async fn read(&self, fields: &[String]) -> Result<Vec<Event>, StoreError> {
        let date = self
            .system
            .options()
            .retention_clock
            .date(self.system.accounts().clocks());
        let event = |(field, json): (String, Vec<u8>)| {
            let (address, at) = parse_field(&field)?;
            let is_expired = date.0.saturating_sub(at.0) > AGE_DAYS_MAX * DAY;
            Some(Event {
                address: address.to_owned(),
                is_expired,
                field,
                json,
            })
        };
        let values = EVENTS
            .get_many(&self.queue, fields)
            .read(&*self.system.storage())
            .await?;
        Ok(values.into_iter().filter_map(event).collect())
    }

    fn may_probe(&self, events: &[Event]) -> bool {
        !is_set_aside(&events[0].field)
            && (self
                .last_rejection
                .get()
                .is_some_and(|at| at.elapsed() < PROBE_TIME)
                || events
                    .iter()
                    .any(|event| self.attempts(&event.address) >= ATTEMPTS_BEFORE_PROBE))
    }

    async fn record_demand(&self, result: &Result<(), SendError>) -> Result<(), StoreError> {
        let store = self.system.accounts();
        match (
            self.receiver().demands(),
            result.as_ref().map_err(|it| it.demand),
        ) {
            (Some(demands), Ok(())) => demands.record_success(&store).await,
            (Some(demands), Err(Some(demand))) => demands.record(&store, demand).await,
            _ => Ok(()),
        }
    }

    /// Drops events of a webhook that is gone. A replay can still send them.
    fn discard(&self, events: &[Event]) -> Vec<Write> {
        let name = self.receiver().name().to_owned();
        muster_events_dropped_total(name).increment(events.len() as u64);
        self.finish(events)
    }

    fn remove(&self, event: &Event) -> Write {
        self.backoffs.borrow_mut().remove(&event.address);
        EVENTS.remove(&self.queue, &event.field)
    }

    fn on_success(&self, events: &[Event]) -> Vec<Write> {
        let name = self.receiver().name();
        muster_events_sent_total(name.to_owned()).increment(events.len() as u64);
        if let Some(seconds) = self.outage.ends() {
            tracing::info!(receiver = name, seconds, "a receiver accepts events again");
        }
        self.finish(events)
    }

    /// Removes events from the queue, and keeps them for a replay.
    fn finish(&self, events: &[Event]) -> Vec<Write> {
        let name = self.receiver().name();
        let kept = events
            .iter()
            .filter(|_| matches!(self.receiver(), Receiver::Webhook(it) if it.settings.replay));
        let kept = kept.map(|event| replay::keep(name, self.assignment.work.number, event));
        kept.chain(events.iter().map(|event| self.remove(event)))
            .collect()
    }

    /// Sets a rejected event aside. Other events wait for their next attempt,
    /// unless they are too old.
    fn on_failure(
        &self,
        events: &[Event],
        SendError {
            text, is_rejection, ..
        }: SendError,
    ) -> Vec<Write> {
        let name = self.receiver().name();
        let first = &events[0];
        let mut writes = vec![];
        muster_events_refused_total(name.to_owned()).increment(events.len() as u64);
        let is_aside = is_set_aside(&first.field);
        if !is_aside && self.outage.begins() {
            tracing::warn!(
                receiver = name,
                error = text,
                "a receiver does not accept events; they wait in the store"
            );
        }
        if self
            .last_stored_error
            .get()
            .is_none_or(|at| at.elapsed() >= ERROR_INTERVAL)
        {
            self.last_stored_error.set(Some(Instant::now()));
            writes.push(EVENT_ERRORS.put(&self.queue, &QueueError::new(text)));
        }
        if is_rejection && !is_aside {
            self.last_rejection.set(Some(Instant::now()));
            writes.extend([
                EVENTS.set(&self.queue, &first.field_aside(), &first.json),
                self.remove(first),
            ]);
            return writes;
        }
        for it in events.chunk_by(|one, next| one.address == next.address) {
            self.record_failure(&it[0].address);
        }
        let expired = Vec::from_iter(
            events
                .iter()
                .filter(|it| it.is_expired && !self.receiver().is_journal())
                .filter(|it| self.attempts(&it.address) >= ATTEMPTS_BEFORE_DROP),
        );
        if let dropped @ 1.. = expired.len() {
            muster_events_dropped_total(name.to_owned()).increment(dropped as u64);
            tracing::error!(
                receiver = name,
                dropped,
                "events are dropped after a week of attempts"
            );
        }
        // An address with further events keeps its pause.
        writes.extend(expired.iter().map(|it| {
            if is_aside {
                self.remove(it)
            } else {
                EVENTS.remove(&self.queue, &it.field)
            }
        }));
        writes
    }
}
