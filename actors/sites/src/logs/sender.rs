//! The connection of an outbox: a task on the node of its owner sends the written entries and reads
//! their confirmations.
//!
//! A connection that keeps up gets new entries from memory. Any other reads the log in pages.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_actors::extension::DeliveryContext;
use muster_actors::{EntityKind, now, sabotage};
use muster_cluster::simulation;
use muster_proto::machine::millis;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Content, Header, Refusal};
use muster_proto::site::link::{BATCH_BYTES, Batch, Confirmation, WINDOW_BYTES};
use muster_proto::site::outbox::{self, Event, Input, Outbox, SITE_LOG, Status};
use muster_proto::store::Page;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::routing::outbox_call;
use super::{LogId, Logs, log_metrics, outbox_slot};
use crate::links::REDIAL;
use crate::links::connections::Purpose;
use crate::links::frames::{read_json, write_frame};

/// The bytes of written entries that wait in memory for the connection.
const RECENT_BYTES_MAX: usize = 1 << 20;
/// The maximum number of entries in one read from the store.
const PAGE_ENTRIES_MAX: usize = 256;
/// The number of entries in the first read, when their size is not known yet.
const FIRST_PAGE_ENTRIES: usize = 16;
/// The maximum size of a frame of an inbox.
const CONFIRMATION_BYTES_MAX: usize = 64 * 1024;
/// An idle connection carries an empty batch at this interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The connection ends if the inbox has sent nothing for this time. The inbox has a heartbeat, too.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// The interval at which the task checks its outbox and the state of the link.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two repairs of lost traffic.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

type Entries = Vec<(u64, Vec<u8>)>;

/// The state that an outbox shares with its connection.
#[derive(Default)]
pub(crate) struct OutboxFeed {
    state: Mutex<FeedState>,
    /// An entry was written or confirmed.
    changed: Notify,
}

#[derive(Default)]
struct FeedState {
    status: Status,
    /// Written entries that were not sent yet.
    recent: VecDeque<RecentEntry>,
    recent_bytes: usize,
}

/// A written entry in memory.
struct RecentEntry {
    /// The number of the entry before it.
    previous: u64,
    number: u64,
    bytes: Vec<u8>,
}

impl OutboxFeed {
    /// The last status of the outbox.
    pub(crate) fn status(&self) -> Status {
        self.state.lock().status.clone()
    }
}

impl FeedState {
    /// Keeps a written entry in memory. Beyond the limit the oldest ones are dropped, and the
    /// connection reads them from the store.
    fn push(&mut self, previous: u64, number: u64, entry: Vec<u8>) {
        self.recent_bytes += entry.len();
        self.recent.push_back(RecentEntry {
            previous,
            number,
            bytes: entry,
        });

        let is_bounded = !sabotage::is_on(sabotage::SITE_BACKLOG_IN_MEMORY);
        while is_bounded && self.recent_bytes > RECENT_BYTES_MAX && self.pop().is_some() {}
    }

    fn pop(&mut self) -> Option<(u64, Vec<u8>)> {
        let RecentEntry { number, bytes, .. } = self.recent.pop_front()?;
        self.recent_bytes -= bytes.len();
        Some((number, bytes))
    }

    /// Takes the entries that follow this position without a gap.
    fn take_after(&mut self, mut position: u64) -> Entries {
        let mut entries = Vec::new();
        while self
            .recent
            .front()
            .is_some_and(|entry| entry.previous <= position)
        {
            entries.extend(self.pop().filter(|(number, _)| *number > position));
            position = entries.last().map_or(position, |(number, _)| *number);
        }
        entries
    }
}

impl Logs {
    /// Passes the status and the written entries of an outbox to its connection. The first
    /// call starts the task.
    pub(crate) fn publish_outbox(self: &Arc<Self>, machine: &mut Outbox) {
        let id = machine.destination();
        let (site, partition) = id;
        let events = machine.take_events();
        let Some(status) = machine.status() else {
            return;
        };
        let feed = self.outboxes.lock().get(&id).cloned();
        let Some(feed) = feed.or_else(|| self.start_outbox_task(id, &status)) else {
            return;
        };

        let mut state = feed.state.lock();
        let has_written = state.status.written != status.written;
        state.status = status;
        for event in events {
            match event {
                Event::Written {
                    previous,
                    number,
                    entry,
                } => state.push(previous, number, entry),
                Event::Refused(refusal) => {
                    if refusal == Refusal::Expired {
                        // The sender has got an error, so the copy in memory must not be sent.
                        state.recent.clear();
                        state.recent_bytes = 0;
                    }
                    self.count_refused_entry(site, refusal);
                }
                Event::Unreadable(number) => {
                    tracing::error!(
                        site = self.site_label(site),
                        partition = partition.0,
                        number,
                        "an entry for another site is unreadable and was set aside"
                    );
                    self.count_entries(log_metrics::muster_site_entries_unreadable_total, site, 1);
                }
            }
        }

        if has_written {
            feed.changed.notify_one();
        }
    }

    /// Starts the task that sends the entries of an outbox. `None`: this node does
    /// not own the outbox.
    fn start_outbox_task(self: &Arc<Self>, id: LogId, status: &Status) -> Option<Arc<OutboxFeed>> {
        if !self.membership.owns(Outbox::ROLE, outbox_slot(id)) {
            return None;
        }

        let feed = Arc::new(OutboxFeed::default());
        feed.state.lock().status = status.clone();
        self.outboxes.lock().insert(id, feed.clone());

        let address = outbox::address(id.0, id.1);
        let task = OutboxTask {
            logs: self.clone(),
            id,
            address,
            feed: feed.clone(),
        };
        self.tasks
            .serve("site-outbox", async move || task.run().await);
        Some(feed)
    }
}

/// Sends the entries of one outbox while this node owns it.
struct OutboxTask {
    logs: Arc<Logs>,
    id: LogId,
    address: BareJid,
    feed: Arc<OutboxFeed>,
}

/// A batch that the inbox has not confirmed.
struct SentBatch {
    /// The number of its last entry.
    last: u64,
    bytes: usize,
}

type Unconfirmed = RefCell<VecDeque<SentBatch>>;

impl OutboxTask {
    async fn run(&self) {
        tokio::select! {
            biased;
            () = self.keep_connected() => {}
            () = self.until(|| !self.is_owned()) => {}
        }
        self.logs.outboxes.lock().remove(&self.id);
    }

    fn is_owned(&self) -> bool {
        let slot = outbox_slot(self.id);
        self.logs.membership.owns(Outbox::ROLE, slot)
            && self
                .logs
                .kinds
                .of::<Outbox>()
                .is_running(slot, &self.address)
    }

    fn can_connect(&self) -> bool {
        let sites = &self.logs.options.sites;
        let site = self.id.0;
        let is_peer = sites
            .table()
            .is_some_and(|table| table.peers().any(|(id, _)| id == site));
        is_peer && !sites.is_down(site) && !self.logs.cluster.is_fenced() && self.is_owned()
    }

    async fn until(&self, is_true: impl Fn() -> bool) {
        while !is_true() {
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn tell_outbox(&self, input: Input) {
        self.logs.router.call_if_running(
            Outbox::ID,
            &self.address,
            outbox_call(input, DeliveryContext::default()),
        );
    }

    /// Runs one connection after the other, whenever the link is up.
    async fn keep_connected(&self) {
        let mut failures = 0_u32;
        loop {
            self.until(|| self.can_connect()).await;

            let began = Instant::now();
            let ended = tokio::select! {
                biased;
                ended = self.connect() => ended,
                () = self.until(|| !self.can_connect()) => Ok(()),
            };
            if let Err(error) = ended {
                let (site, partition) = self.id;
                let site = self.logs.site_label(site);
                tracing::debug!(site, partition = partition.0, %error, "the connection of an outbox has ended");
            }

            failures = if began.elapsed() > REDIAL.max {
                0
            } else {
                failures.saturating_add(1)
            };
            sleep(REDIAL.pause(failures, simulation::random())).await;
        }
    }

    /// Runs one connection until it fails.
    async fn connect(&self) -> io::Result<()> {
        let (site, partition) = self.id;
        let connection = self
            .logs
            .links
            .dial_site(site, Purpose::Log(partition))
            .await
            .map_err(io::Error::other)?;
        let (reader, writer) = tokio::io::split(connection.stream);
        let mut reader = BufReader::new(reader);

        let first: Confirmation =
            timeout(SILENCE_MAX, read_json(&mut reader, CONFIRMATION_BYTES_MAX)).await??;
        let status = self.feed.status();
        let position = status.position_of(&first.cursors).unwrap_or(0);
        if position < status.confirmed {
            let site = self.logs.site_label(site);
            let is_complete = position >= status.trimmed;
            tracing::warn!(
                site,
                partition = partition.0,
                is_complete,
                "a site has lost messages that it had confirmed; they are sent again"
            );
        }

        let position = position.max(status.trimmed);
        self.tell_outbox(Input::Confirmed(position));
        let unconfirmed = Unconfirmed::default();
        tokio::select! {
            biased;
            ended = self.read_confirmations(reader, position, &unconfirmed) => ended,
            ended = self.send_entries(writer, position, &status, &unconfirmed) => ended,
        }
    }

    /// Passes the confirmations of the inbox to the outbox. It also reports lost presence and room
    /// traffic to the other site, when the outbox has room.
    async fn read_confirmations(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut confirmed: u64,
        unconfirmed: &Unconfirmed,
    ) -> io::Result<()> {
        let mut repaired_at: Option<Instant> = None;
        loop {
            let confirmation: Confirmation =
                timeout(SILENCE_MAX, read_json(&mut reader, CONFIRMATION_BYTES_MAX)).await??;
            let status = self.feed.status();
            if let Some(position) = status.position_of(&confirmation.cursors) {
                unconfirmed
                    .borrow_mut()
                    .retain(|batch| batch.last > position);
                confirmed = position;
                self.feed.changed.notify_one();
            }

            // A heartbeat repeats the position, because a busy outbox can refuse it, and a previous
            // owner can pass on an older one.
            if confirmed != status.confirmed {
                self.tell_outbox(Input::Confirmed(confirmed));
            }

            // A repair causes more traffic, so it waits for room in the outbox.
            let limits = &self.logs.options.load().links;
            let has_room =
                status.bytes <= limits.partition_bytes_max().min(limits.sender_bytes_max) / 2;
            if !status.lost_slots.is_empty()
                && has_room
                && !self.logs.sites.are_retries_full()
                && repaired_at.is_none_or(|at| at.elapsed() >= REPAIR_INTERVAL)
            {
                repaired_at = Some(Instant::now());
                let slots = status.lost_slots.iter().copied().collect();
                let (site, partition) = self.id;
                self.logs.report_lost_room_traffic(site, partition, slots);
                self.tell_outbox(Input::LossReported(status.lost_slots));
            }
        }
    }

    fn is_any_link_down(&self) -> bool {
        let sites = &self.logs.options.sites;
        sites
            .table()
            .is_some_and(|table| table.peers().any(|(site, _)| sites.is_down(site)))
    }

    /// Sends the entries after `position` in batches, with at most [`WINDOW_BYTES`] unconfirmed. An
    /// idle connection gets heartbeats.
    async fn send_entries(
        &self,
        mut writer: impl AsyncWrite + Unpin,
        mut position: u64,
        at_start: &Status,
        unconfirmed: &Unconfirmed,
    ) -> io::Result<()> {
        let began = Instant::now();
        let mut page_entries = FIRST_PAGE_ENTRIES;
        let header = |producer| {
            let elapsed = millis(began.elapsed());
            let repeated_until = at_start.last;
            let delivered_until = at_start.delivered;
            Batch {
                producer,
                now: now(),
                elapsed,
                repeated_until,
                delivered_until,
                entries: vec![],
            }
        };
        let has_window = || {
            let bytes: usize = unconfirmed.borrow().iter().map(|batch| batch.bytes).sum();
            bytes < WINDOW_BYTES
        };

        // The first heartbeat gives the inbox the usual transit time.
        write_frame(&mut writer, &header(0).encode(&[])).await?;

        let mut entries = Entries::new();
        let mut heartbeat_at = began + HEARTBEAT_INTERVAL;
        loop {
            if entries.is_empty() && has_window() {
                entries = self.entries_after(position, &mut page_entries).await?;
            }
            if entries.is_empty() || !has_window() {
                if tokio::time::timeout_at(heartbeat_at, self.feed.changed.notified())
                    .await
                    .is_err()
                {
                    heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                    write_frame(&mut writer, &header(0).encode(&[])).await?;
                }
                continue;
            }

            while sabotage::is_on(sabotage::SITE_LINKS_WAIT_TOGETHER) && self.is_any_link_down() {
                sleep(CHECK_INTERVAL).await;
            }

            let (producer, count) = batch_of(&entries, &self.feed.status());
            let batch: Entries = entries.drain(..count).collect();
            position = batch.last().map_or(position, |(number, _)| *number);
            let frame = header(producer).encode(&batch);
            unconfirmed.borrow_mut().push_back(SentBatch {
                last: position,
                bytes: frame.len(),
            });

            write_frame(&mut writer, &frame).await?;
            self.logs.count_entries(
                log_metrics::muster_site_entries_sent_total,
                self.id.0,
                count,
            );
        }
    }

    /// The next written entries. The size of a page follows the size of the
    /// entries on the last one.
    async fn entries_after(&self, position: u64, page_entries: &mut usize) -> io::Result<Entries> {
        let (recent, written) = {
            let mut state = self.feed.state.lock();
            (state.take_after(position), state.status.written)
        };
        if !recent.is_empty() || position >= written {
            return Ok(recent);
        }

        let page = Page {
            after: Some(position),
            before: Some(written + 1),
            limit: *page_entries,
            newest: false,
        };
        let stored = SITE_LOG
            .page(&self.address, page)
            .read(&*self.logs.storage)
            .await;
        let mut entries = stored.map_err(io::Error::other)?;
        if entries.is_empty() {
            // The last entries have expired. The inbox must confirm their numbers all the same.
            let header = Header {
                at: now(),
                ..Header::default()
            };
            entries.push((written, header.encode(&Content::Empty.encode())));
        }

        // Only a damaged entry is longer. The inbox sets its beginning aside.
        for (_, entry) in entries.iter_mut() {
            entry.truncate(CONTENT_BYTES_MAX + BATCH_BYTES);
        }

        let mean = entries.iter().map(|(_, entry)| entry.len()).sum::<usize>() / entries.len();
        *page_entries =
            (BATCH_BYTES / mean.max(1)).clamp(1, PAGE_ENTRIES_MAX.min(*page_entries * 2));
        Ok(entries)
    }
}

/// The producer of the first entry, and the number of entries that fit into one batch with it.
fn batch_of(entries: &Entries, status: &Status) -> (u64, usize) {
    let producer = entries
        .first()
        .map_or(0, |(number, _)| status.producer_of(*number));
    let mut bytes = 0;
    let fits = |(number, entry): &&(u64, Vec<u8>)| {
        let has_room = bytes < BATCH_BYTES;
        bytes += entry.len();
        has_room && status.producer_of(*number) == producer
    };
    (producer, entries.iter().take_while(fits).count())
}
