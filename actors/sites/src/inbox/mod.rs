//! The connection of an inbox: it reads the entries of one partition, routes them, and confirms
//! the stored cursor.
//!
//! An inbox runs on the node that has accepted the connection. It first ends older inboxes of its
//! partition on all [active](muster_cluster::Member::is_active) members.

mod attempts;
mod decode;
pub(crate) mod notices;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::Jid;
use muster_actors::extension::{Completion, DeliveryContext, IdempotencyKey, KeySource};
use muster_actors::other_sites::SiteConnection;
use muster_actors::requests::Request;
use muster_actors::storage::Batch;
use muster_actors::{now, sabotage};
use muster_cluster::map::HashMap;
use muster_cluster::{Incarnation, Member, Role, Slot};
use muster_proto::machine::Arrival;
use muster_proto::site::attempts::Attempts;
use muster_proto::site::entry::{self, BACKLOG_AGE_MIN, Content, REQUEST_AGE_MAX, Refusal};
use muster_proto::site::inbox::{self, Inbox, OVERTAKE_AFTER, Received};
use muster_proto::site::link::{Confirmation, Cursor, FRAME_BYTES_MAX, TransitTime};
use muster_proto::site::{PARTITIONS, Partition, SiteId, receipts};
use muster_proto::stanza::{Kind, MessageType, StanzaError};
use muster_proto::store::Write;
use muster_proto::write_queue::QueueState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use self::notices::NoticeHandler;
use crate::homes::Homes;
use crate::homes::moves::held::HeldEntries;
use crate::links::frames::{read_frame, write_json};
use crate::logs::{LogId, Logs, NODE_TIME_MAX, log_metrics};

/// The inbox sends a frame at least at this interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The connection ends if the outbox has sent nothing for this time.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The shortest time between two writes of the cursor, unless entries wait for one.
const CURSOR_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a paused inbox checks its node.
const PAUSE_INTERVAL: Duration = Duration::from_millis(100);
/// The connection ends if an entry is not safe after this time. The next connection
/// repeats the entry.
const OPEN_TIME_MAX: Duration = Duration::from_secs(45);
/// The time for which a draining node waits until the routed entries are safe and
/// the cursor is stored.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of receivers whose stored ids an inbox keeps in memory.
const RECEIPTS_MAX: usize = 16_384;
/// The entries of a backlog for one request to the pacer.
const PACED_ENTRIES: usize = 16;
/// For the pacer, each part of this size counts as a further entry. Large entries would otherwise
/// fill the links between nodes.
const PACED_ENTRY_BYTES: usize = 4_096;
/// The cost of an entry, in copies of a stanza. One unit of the pacer's credit pays for
/// [`COPIES_PER_UNIT`].
const COPIES_PER_ENTRY: usize = 8;
const COPIES_PER_UNIT: usize = 32;

/// The state of an inbox that completions and newer connections change.
#[derive(Default)]
pub(crate) struct InboxHandle {
    inbox: Mutex<Inbox>,
    is_closed: AtomicBool,
    /// Another entry may be ready for routing.
    routable: Notify,
    /// The cursor may have advanced.
    confirmable: Notify,
    /// An entry waits for a write of the cursor.
    cursor_awaited: Notify,
    /// The fence of the last notice, if that notice has succeeded.
    notice_fence: Mutex<Option<Write>>,
}

impl InboxHandle {
    /// Makes the inbox route nothing more.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.routable.notify_one();
    }

    /// All entries of this producer with lower numbers are safe.
    fn watermark(&self, producer: u64) -> u64 {
        let inbox = self.inbox.lock();
        let mut safe = inbox
            .unstored()
            .into_iter()
            .chain(inbox.cursors().iter().copied());
        safe.find(|cursor| cursor.producer == producer)
            .map_or(0, |cursor| cursor.number)
    }

    /// The completion of the entry of that number.
    fn completion(self: &Arc<Self>, number: u64) -> Completion {
        let entry = OpenEntry(Some(self.clone()));
        Completion::new(move || entry.settle(number))
    }
}

/// A routed entry that is not safe yet. An entity that is discarded or evicted drops its
/// completions, and with them this value. Then the connection ends at once, and the next one
/// repeats the entry.
struct OpenEntry(Option<Arc<InboxHandle>>);

impl OpenEntry {
    fn settle(mut self, number: u64) {
        let Some(handle) = self.0.take() else { return };
        handle.inbox.lock().settle(number);
        handle.routable.notify_one();
        handle.confirmable.notify_one();
    }
}

impl Drop for OpenEntry {
    fn drop(&mut self) {
        self.0.take().inspect(|handle| handle.close());
    }
}

crate::parts::part! {
    /// The inboxes that this node runs.
    pub struct Inboxes(logs: Arc<Logs>, homes: Arc<Homes>, notices: Vec<NoticeHandler>)
    uses cluster, lifecycle, membership, options, overload, requests, router, sites, storage, store_outage {
        running: Mutex<BTreeMap<LogId, Arc<InboxHandle>>>,
    }
}

/// A node of this site ends its inbox for that site and partition, because the sender has
/// a newer connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct CloseInbox(SiteId, Partition);

impl Request for CloseInbox {
    const NAME: &'static str = "close-inbox";
    const TIME_MAX: Duration = NODE_TIME_MAX;
    type State = Inboxes;
    type Response = ();

    fn on_arrival(&self, inboxes: &Arc<Inboxes>) {
        inboxes
            .running
            .lock()
            .remove(&(self.0, self.1))
            .inspect(|inbox| inbox.close());
    }

    async fn answer(self, _: Arc<Inboxes>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Runs one connection of an outbox of another site.
struct InboxTask {
    inboxes: Arc<Inboxes>,
    site: SiteId,
    partition: Partition,
    handle: Arc<InboxHandle>,
    began: Instant,
    /// The incarnation of this node. A node that joins again has dropped the open entries.
    incarnation: Incarnation,
}

/// By the bare address of a receiver: the ids of the last messages that it had stored.
type Receipts = HashMap<String, Vec<receipts::Receipt>>;

/// Runs the inbox of a partition with a connection that another site has opened.
pub(crate) fn run_inbox(inboxes: &Arc<Inboxes>, partition: Partition, connection: SiteConnection) {
    // A node that is not ready may lack homes. The other site tries another node.
    if partition.0 >= PARTITIONS || !can_run_inbox(inboxes) || is_draining(inboxes) {
        return;
    }

    let site = connection.peer;
    let handle = Arc::new(InboxHandle::default());
    inboxes
        .running
        .lock()
        .insert((site, partition), handle.clone())
        .inspect(|older| older.close());

    let began = Instant::now();
    let incarnation = inboxes.membership.me();
    let task = InboxTask {
        inboxes: inboxes.clone(),
        site,
        partition,
        handle,
        began,
        incarnation,
    };

    let guard = inboxes.lifecycle.connection_guard();
    actix_rt::spawn(async move {
        if let Err(error) = task.run(connection).await {
            let site = task.inboxes.logs.site_label(site);
            tracing::debug!(site, partition = partition.0, %error, "the connection of an inbox has ended");
        }

        task.store_last_cursors().await;
        task.inboxes
            .running
            .lock()
            .retain(|_, other| !Arc::ptr_eq(other, &task.handle));
        drop(guard);
    });
}

/// Whether this node can route entries: it is an active member with a lease, and knows the homes.
fn can_run_inbox(inboxes: &Inboxes) -> bool {
    let table = inboxes.membership.table();
    let has_owners = table.owner(Role::Sessions, Slot(0)).is_some();
    // A joining member can lack a link for any time, so a new inbox does not wait for it.
    let is_active = table
        .member_of(inboxes.membership.me())
        .is_some_and(Member::is_active);

    has_owners && is_active && inboxes.homes.knows_homes() && !inboxes.cluster.is_fenced()
}

fn is_draining(inboxes: &Inboxes) -> bool {
    inboxes.lifecycle.is_draining()
}

/// Lets the idle inboxes of a draining node notice the drain.
pub(crate) fn wake_if_draining(inboxes: &Inboxes) {
    if is_draining(inboxes) {
        for inbox in inboxes.running.lock().values() {
            inbox.routable.notify_one();
        }
    }
}

impl InboxTask {
    /// Closes older inboxes of the partition, and sends the stored cursors to the outbox. Then
    /// reads, routes and confirms entries until one of the three fails.
    async fn run(&self, connection: SiteConnection) -> io::Result<()> {
        let others = self.inboxes.membership.active_others();
        let close = CloseInbox(self.site, self.partition);
        let closed = self.inboxes.requests.ask_each(others, &close).await;
        // A silent node can still be a member, because pings use another connection. The
        // outbox connects again.
        if closed.iter().any(Result::is_err) {
            return Err(io::Error::other("a slow node may still run this inbox"));
        }

        let stored = Inbox::select(self.site, self.partition)
            .read(&*self.inboxes.storage)
            .await;
        let inbox = stored.map_err(io::Error::other)?;
        let attempts = Attempts::select(inbox::owner(self.site, self.partition));
        let attempts = attempts
            .read(&*self.inboxes.storage)
            .await
            .map_err(io::Error::other)?;

        let first = Confirmation {
            cursors: inbox.cursors().to_vec(),
        };
        *self.handle.inbox.lock() = inbox;
        let (reader, mut writer) = tokio::io::split(connection.stream);
        write_json(&mut writer, &first).await?;

        // The entries that have arrived are repeated on the next connection.
        tokio::select! {
            biased;
            ended = self.confirm_entries(writer) => ended,
            ended = self.read_entries(BufReader::new(reader)) => ended,
            ended = self.route_entries(attempts) => ended,
        }
    }

    async fn write(&self, write: Write) -> io::Result<()> {
        self.write_all(vec![write]).await
    }

    async fn write_all(&self, writes: Vec<Write>) -> io::Result<()> {
        if writes.is_empty() {
            return Ok(());
        }
        self.inboxes
            .storage
            .write(Batch::unfenced(writes))
            .await
            .map_err(io::Error::other)
    }

    /// Fails if this inbox was closed, or if its node can no longer route.
    fn check_open(&self) -> io::Result<()> {
        let is_replaced = self.handle.is_closed.load(Ordering::Acquire)
            || self.incarnation != self.inboxes.membership.me();
        if is_replaced || !can_run_inbox(&self.inboxes) {
            Err(io::Error::other(
                "a newer connection exists, an entry was lost, or this node cannot route",
            ))
        } else {
            Ok(())
        }
    }

    async fn wait_for_room(&self) {
        while self.handle.inbox.lock().is_full() {
            self.handle.routable.notify_one();
            sleep(PAUSE_INTERVAL).await;
        }
    }

    /// Reads batches from the connection, and queues their entries in the inbox. Reading waits
    /// while the inbox is full.
    async fn read_entries(&self, mut reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut transit = TransitTime::default();
        loop {
            self.wait_for_room().await;
            let frame = timeout(SILENCE_MAX, read_frame(&mut reader, FRAME_BYTES_MAX)).await??;
            let (batch, entries) = decode::batch(&frame)?;

            let at = self.began.elapsed();
            let late = transit.excess(batch.elapsed, at);

            for (&(number, bytes), entry) in batch.entries.iter().zip(entries) {
                self.wait_for_room().await;
                let decoded = decode::entry(entry);
                if decoded.is_none() {
                    self.set_aside(number, entry).await?;
                }
                let (written_at, content, bytes) = decoded.unwrap_or((
                    batch.now,
                    Content::Empty,
                    bytes.max(size_of::<Received>()),
                ));

                let age = late.saturating_add(batch.now.since(written_at));
                let cursor = Cursor {
                    producer: batch.producer,
                    number,
                };
                self.handle.inbox.lock().receive(Received {
                    cursor,
                    content,
                    bytes,
                    may_be_repeated: number <= batch.repeated_until,
                    is_replay: number <= batch.delivered_until,
                    age,
                    at,
                });
            }

            if !batch.entries.is_empty() {
                self.inboxes.logs.count_entries(
                    log_metrics::muster_site_entries_received_total,
                    self.site,
                    batch.entries.len(),
                );
                self.handle.routable.notify_one();
            }
        }
    }

    /// Stores an unusable entry separately, so that later entries need not wait for it.
    async fn set_aside(&self, number: u64, entry: &[u8]) -> io::Result<()> {
        let owner = inbox::owner(self.site, self.partition);
        self.write(entry::set_aside(&owner, number, entry)).await?;

        let site = self.inboxes.logs.site_label(self.site);
        let partition = self.partition.0;
        tracing::error!(
            site,
            partition,
            number,
            "an entry of another site is unusable and was set aside"
        );
        self.inboxes.logs.count_entries(
            log_metrics::muster_site_entries_unreadable_total,
            self.site,
            1,
        );
        Ok(())
    }

    async fn store_cursor(&self, cursor: Cursor) -> io::Result<()> {
        let owner = inbox::owner(self.site, self.partition);
        inbox::store_cursor(&*self.inboxes.storage, &owner, cursor)
            .await
            .map_err(io::Error::other)?;
        self.handle.inbox.lock().stored(cursor);
        Ok(())
    }

    /// Follows the routed entries after the end of the connection, until the stored cursor covers
    /// them or another inbox begins.
    ///
    /// The next connection can come days later. Receivers have forgotten the keys of
    /// these entries by then.
    async fn store_last_cursors(&self) {
        loop {
            let unstored = self.handle.inbox.lock().unstored();
            if let Some(cursor) = unstored {
                // The next round repeats a failed write.
                _ = self.store_cursor(cursor).await;
            }

            let is_settled = self.handle.inbox.lock().is_settled();
            if is_settled || is_draining(&self.inboxes) || self.check_open().is_err() {
                return;
            }
            _ = timeout(HEARTBEAT_INTERVAL, self.handle.confirmable.notified()).await;
        }
    }

    /// Stores the cursor when it has advanced, and then confirms it.
    async fn confirm_entries(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        loop {
            let _ = tokio::time::timeout_at(heartbeat_at, self.handle.confirmable.notified()).await;
            self.check_open()?;

            let next = {
                let inbox = self.handle.inbox.lock();
                if inbox.open_time(self.began.elapsed()) > OPEN_TIME_MAX
                    && !self.inboxes.store_outage.is_recent()
                {
                    let site = self.inboxes.logs.site_label(self.site);
                    let partition = self.partition.0;
                    tracing::warn!(
                        site,
                        partition,
                        "a message from another site was not handled in time; that site sends it again"
                    );
                    return Err(io::Error::other("an entry has not become safe in time"));
                }
                inbox.unstored()
            };

            if next.is_none() && Instant::now() < heartbeat_at {
                continue;
            }

            let mut confirmation = Confirmation::default();
            if let Some(cursor) = next {
                let mut written = std::pin::pin!(self.store_cursor(cursor));
                // Empty confirmations serve as heartbeats while the write takes long.
                while timeout(HEARTBEAT_INTERVAL, &mut written)
                    .await
                    .ok()
                    .transpose()?
                    .is_none()
                {
                    write_json(&mut writer, &confirmation).await?;
                }
                self.handle.routable.notify_one();
                confirmation.cursors.push(cursor);
            }

            write_json(&mut writer, &confirmation).await?;
            heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;

            if !self.handle.inbox.lock().is_cursor_awaited() {
                let _ = timeout(CURSOR_INTERVAL, self.handle.cursor_awaited.notified()).await;
            }
        }
    }

    /// Whether this node would have to refuse new stanzas, or let them wait in memory.
    fn must_pause(&self) -> bool {
        let inboxes = &self.inboxes;
        let storage = &self.inboxes.storage;
        let has_store = storage.is_reachable() && storage.queue_state() == QueueState::Normal;
        !has_store
            || inboxes.store_outage.is_ongoing()
            || inboxes.cluster.is_congested()
            || inboxes.sites.are_retries_full()
    }

    /// Routes the queued entries until this node drains. A backlog is routed at the rate that
    /// overload control permits.
    async fn route_entries(&self, mut attempts: Attempts) -> io::Result<()> {
        let mut receipts = Receipts::default();
        // The work of a backlog that has not been reported to the pacer yet.
        let mut unpaced_entries = 0;
        let mut unpaced_copies = 0;

        while !is_draining(&self.inboxes) {
            self.check_open()?;

            let has_waiting = self.handle.inbox.lock().has_waiting();
            if !has_waiting {
                self.handle.routable.notified().await;
                continue;
            }

            if self.must_pause() {
                // Writes that an earlier connection has caused can finish during the pause.
                receipts.clear();
                sleep(PAUSE_INTERVAL).await;
                if !self.inboxes.storage.is_reachable() {
                    // Only a request shows that the store is back.
                    let _ = Inbox::select(self.site, self.partition)
                        .read(&*self.inboxes.storage)
                        .await;
                }
                continue;
            }

            let asks = self.inboxes.options.rules.asks();
            let next = self.handle.inbox.lock().next(self.began.elapsed(), asks);
            let Some(mut entry) = next else {
                if self.handle.inbox.lock().is_cursor_awaited() {
                    self.handle.cursor_awaited.notify_one();
                }
                let _ = timeout(OVERTAKE_AFTER / 2, self.handle.routable.notified()).await;
                continue;
            };

            let age = entry.age_at(self.began.elapsed());
            if age >= BACKLOG_AGE_MIN {
                let weight = 1 + entry.bytes / PACED_ENTRY_BYTES;
                let copies = weight * COPIES_PER_ENTRY + entry.content.receivers().len();
                unpaced_entries += weight;
                unpaced_copies += copies;
                if unpaced_entries >= PACED_ENTRIES {
                    let units = unpaced_copies / COPIES_PER_UNIT;
                    unpaced_entries = 0;
                    unpaced_copies = 0;
                    if let Some(admitted) = self.inboxes.overload.pacer.pace(units) {
                        admitted.await;
                    }
                }
            }

            if !entry.may_be_repeated {
                receipts = Receipts::default();
            } else if !sabotage::is_on(sabotage::SITE_DEDUP_OFF) {
                self.remove_stored(&mut entry, &mut receipts).await?;
            }

            let refusal = self.begin_attempt(&entry, &mut attempts).await?;
            self.check_open()?;
            self.route(entry, age, refusal).await?;
        }

        // The next inbox begins behind the stored cursor, so it routes none of these entries again.
        let settled = async {
            while !self.handle.inbox.lock().is_settled() {
                self.handle.cursor_awaited.notify_one();
                self.handle.routable.notified().await;
            }
            self.write_all(attempts.finish()).await
        };
        timeout(SETTLE_TIME_MAX, settled).await?
    }

    /// Removes the receivers that have stored the message of this entry before.
    async fn remove_stored(&self, entry: &mut Received, receipts: &mut Receipts) -> io::Result<()> {
        let may_be_stored = match &entry.content {
            Content::Stanza(stanza) => matches!(stanza.kind, Kind::Message(_)),
            Content::Fanout { stanza, .. } => match stanza.kind {
                Kind::Message(MessageType::Chat | MessageType::Normal) => true,
                // An account stores these messages only in events.
                Kind::Message(_) => !self.inboxes.options.load().receivers.is_empty(),
                Kind::Presence(_) | Kind::Iq(_) => false,
            },
            Content::Order { .. } | Content::Notice { .. } | Content::Empty => false,
        };
        if !may_be_stored {
            return Ok(());
        }

        if receipts.len() > RECEIPTS_MAX {
            receipts.clear();
        }
        for receiver in entry.content.receivers() {
            let receiver = receiver.to_bare();
            if !receipts.contains_key(receiver.as_str()) {
                let queries = receipts::queries(receiver.as_str(), self.site, self.partition);
                let replies =
                    try_join_all(queries.map(|query| query.read(&*self.inboxes.storage))).await;
                let cursors = replies
                    .map_err(io::Error::other)?
                    .into_iter()
                    .flatten()
                    .collect();
                receipts.insert(receiver.as_str().to_owned(), cursors);
            }
        }

        let sender = entry.content.stanza().map(receipts::sender);
        let stored = |to: &Jid| {
            let all = receipts.get(to.as_bare_str()).into_iter().flatten();
            all.filter_map(move |it| it.position(sender))
        };
        let cursor = entry.cursor;
        let has_stored = |to: &Jid| stored(to).any(|last| last.covers(cursor));

        match &mut entry.content {
            Content::Fanout { stanza, to }
                if stanza.kind == Kind::Message(MessageType::Groupchat) =>
            {
                // Each client gets its copy in a step of its own. The id of this very entry proves
                // only the first of these steps.
                let mut accounts = BTreeSet::new();
                let has_later =
                    |to: &Jid| stored(to).any(|last| last.covers(cursor) && last != cursor);
                to.retain(|to| !(has_later(to) || has_stored(to) && accounts.insert(to.to_bare())));
            }
            Content::Fanout { to, .. } => to.retain(|to| !has_stored(to)),
            content if content.receivers().iter().any(has_stored) => *content = Content::Empty,
            _ => {}
        }

        Ok(())
    }

    /// Delivers one entry, if its site may send it. With a `refusal`, the sender gets that error
    /// instead. The entry stays open in the inbox until its completion is settled.
    async fn route(
        &self,
        entry: Received,
        age: Duration,
        refusal: Option<StanzaError>,
    ) -> io::Result<()> {
        let inboxes = &self.inboxes;
        let Received {
            cursor,
            mut content,
            is_replay,
            ..
        } = entry;
        if is_replay {
            content.restrict_to_replay(&inboxes.options.load());
            HeldEntries::mark_replay(&mut content);
        }

        let written_at = now().before(age);
        let is_backlog = age >= BACKLOG_AGE_MIN;
        if is_backlog {
            content.stamp(written_at, &inboxes.options.load());
        }

        // A delivery tracker compares the lower half of the number, which wraps around.
        let source = KeySource::SiteLog {
            producer: cursor.producer,
            site: self.site.0.into(),
        };
        let key = IdempotencyKey::new(
            source,
            cursor.number as u32,
            self.handle.watermark(cursor.producer) as u32,
        );
        let key = (!sabotage::is_on(sabotage::SITE_DEDUP_OFF)).then_some(key);
        let mut delivery = DeliveryContext::new(self.handle.completion(cursor.number), key);

        let arrival = Arrival {
            site: self.site,
            partition: self.partition,
            cursor,
            written_at,
            is_backlog,
            is_replay,
            overtaker: None,
        };
        delivery.arrival = Some(Box::new(arrival));

        let is_admitted = inboxes
            .homes
            .admit_content(self.site, &content, &delivery)
            .await
            .map_err(io::Error::other)?;
        if !is_admitted {
            content = Content::Empty;
        }
        if let Some((stanza, error)) = content.stanza().zip(refusal) {
            inboxes.router.route_error(stanza, error, &delivery);
            content = Content::Empty;
        }

        match content {
            Content::Stanza(stanza)
                if age >= REQUEST_AGE_MAX
                    && entry::is_urgent_request(&stanza, &inboxes.options.load()) =>
            {
                let error = Refusal::Expired.error(inboxes.options.sites.me(), &inboxes.options);
                inboxes.router.route_error(&stanza, error, &delivery);
                delivery.completion.settle();
            }
            Content::Stanza(stanza) => inboxes.router.route(stanza, delivery),
            Content::Fanout { stanza, to } => inboxes.router.fanout(stanza, to, delivery),
            Content::Order { to, order } => inboxes.router.order(&to, order, delivery),
            Content::Notice { name, notice } => {
                self.handle_notice(cursor.number, name, notice, &delivery)
                    .await?;
                delivery.completion.settle();
            }
            Content::Empty => delivery.completion.settle(),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn only_a_lost_completion_ends_the_connection() {
        let handle = Arc::new(InboxHandle::default());
        handle.completion(1).settle();
        let completion = handle.completion(2);
        drop(completion.clone());
        assert!(
            !handle.is_closed.load(Ordering::Acquire),
            "a part of the entry is still in progress"
        );
        completion.settle();
        assert!(handle.is_closed.load(Ordering::Acquire));
    }

    #[test]
    fn a_late_write_moves_no_cursor_back() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let owner = inbox::owner(SiteId(1), Partition(0));
            let cursor = |producer, number| Cursor { producer, number };

            for written in [cursor(1, 5), cursor(2, 9), cursor(1, 3), cursor(2, 8)] {
                inbox::store_cursor(&*local.inboxes.storage, &owner, written)
                    .await
                    .unwrap();
            }

            let stored = Inbox::select(SiteId(1), Partition(0))
                .read(&*local.inboxes.storage)
                .await
                .unwrap();
            assert_eq!(stored.cursors(), [cursor(1, 5), cursor(2, 9)]);
        });
    }

    #[test]
    fn an_inbox_does_not_begin_while_an_active_member_is_silent() {
        for (state, begins) in [
            (State::Up, false),
            (State::Joining, true),
            (State::Down, true),
        ] {
            actix_rt::System::new().block_on(async {
                let local = crate::testing::site().await;
                let members = [("me", 7, State::Up), ("silent", 8, state)];
                local
                    .inboxes
                    .membership
                    .set_table(Arc::new(muster_actors::testing::table(2, &members)));
                let task = InboxTask {
                    inboxes: local.inboxes.clone(),
                    site: SiteId(1),
                    partition: Partition(0),
                    handle: Arc::default(),
                    began: Instant::now(),
                    incarnation: Incarnation(7),
                };
                let (stream, mut outbox) = tokio::io::duplex(1_024);

                // A closed inbox ends after its first frame.
                task.handle.close();
                _ = task
                    .run(SiteConnection {
                        peer: task.site,
                        stream: Box::new(stream),
                    })
                    .await;

                assert_eq!(outbox.read_u8().await.is_ok(), begins, "{state:?}");
            });
        }
    }
}
