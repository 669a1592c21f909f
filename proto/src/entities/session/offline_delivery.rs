//! Delivery of stored messages, page by page and as fast as the client reads them
//! (XEP-0160, XEP-0198).
//!
//! A message stays in the store until a client has it: until a managed client has acknowledged it,
//! or until it was written to the connection of another client. If the client leaves before, the
//! message waits again.
//!
//! For a client that is not managed, the connection sends a *report* when it has written the
//! messages. A *reader* is an available client with a priority of at least zero, so it takes
//! messages to the bare JID. A message is *unwritten* while its write to the store is in progress,
//! and it then also has a copy in memory.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use muster_backoff::Backoff;

use super::negotiation::ReadsArchive;
use super::{Change, Session};
use crate::base::codecs;
use crate::base::write_queue::QueueState;
use crate::entities::machine::{ClusterTime, Env, Machine, SessionId, Step, ToSocket};
use crate::entities::session::offline::{OFFLINE, WAITING};
use crate::model::archive;
use crate::stanza::Stanza;
use crate::store::Page;

// queue: Reads of offline messages | one for each account | FIFO | {RETRY} | New messages overtake them within {UNREADABLE_TIME_MAX}.

/// The maximum number of messages in one read from the store.
const PAGE_MESSAGES_MAX: usize = 100;
/// The number of messages on the first page, when their size is not known yet.
const FIRST_PAGE_MESSAGES: usize = 8;
/// More messages are read from the store when the client has less than this
/// number of bytes to read.
const AHEAD_BYTES: usize = 256 * 1024;
/// The pauses before a failed query for stored messages is repeated.
const RETRY: Backoff = Backoff::millis(2_000, 8_000);
/// How long new messages wait behind stored messages that cannot be read.
const UNREADABLE_TIME_MAX: Duration = Duration::from_secs(20);

/// The state of a delivery. It is not replicated: another owner determines it again.
#[derive(Clone, Debug, Default)]
pub(super) struct OfflineDelivery {
    /// A delivery is in progress: newer messages wait behind it.
    is_active: bool,
    /// The next page is taken from `unwritten` at the end of this step.
    reads_unwritten: bool,
    /// The messages that the store has not written yet, with their ids.
    pub(super) unwritten: VecDeque<(u64, Stanza)>,
    /// The ids of deleted messages, until no pending query can return them.
    pub(super) removed: BTreeSet<u64>,
    /// The last query for stored messages has failed. It is repeated at this time.
    pub(super) retry_at: Option<ClusterTime>,
    /// The time of the first of the failed queries.
    failed_since: ClusterTime,
    /// The delivery waits until a client has read most of its messages.
    paused: Option<PausedDelivery>,
    /// The number of bytes that were sent since all messages were last confirmed.
    bytes: usize,
    /// The mean size of a message on the last page, in bytes.
    message_bytes: usize,
    /// The reports that connections without stream management still owe.
    awaited: Vec<AwaitedReport>,
    /// The id of the message that is being delivered.
    pub(super) id: u64,
}

/// The arguments with which a paused delivery continues.
#[derive(Clone, Debug)]
struct PausedDelivery {
    /// The clients that were available when the delivery started.
    first: Vec<SessionId>,
    /// Messages up to this id go only to the clients in `first`.
    until: u64,
}

/// A report that a connection must send when it has written stored messages.
#[derive(Clone, Debug)]
struct AwaitedReport {
    sid: SessionId,
    /// The id of the last message that the report covers.
    id: u64,
}

impl OfflineDelivery {
    /// The time of the next query after a failed one.
    pub(super) fn timer(&self) -> Option<ClusterTime> {
        self.retry_at.filter(|_| !self.is_active)
    }

    /// Whether the stored messages have been unreadable for so long that new
    /// messages overtake them.
    fn is_overtaken(&self) -> bool {
        self.retry_at
            .is_some_and(|at| at >= self.failed_since.after(UNREADABLE_TIME_MAX))
    }

    /// The unwritten messages with higher ids.
    fn unwritten_after(&self, id: u64) -> impl ExactSizeIterator<Item = &(u64, Stanza)> {
        self.unwritten
            .range(self.unwritten.partition_point(|(other, _)| *other <= id)..)
    }

    /// The number of messages for the next page, so that the page has about [`AHEAD_BYTES`].
    fn page_messages(&self) -> usize {
        match self.message_bytes {
            0 => FIRST_PAGE_MESSAGES,
            bytes => (AHEAD_BYTES / bytes).clamp(1, PAGE_MESSAGES_MAX),
        }
    }
}

impl Session {
    /// Delivers the stored messages once and in order to the clients that accept messages. Only
    /// clients that are available when the delivery starts get them (XEP-0160 §2). Clients that
    /// become available later get newer messages.
    pub(super) fn deliver_offline(&mut self, step: &mut Step<'_, Self>) {
        if self.offline.count > 0 && !self.transient.delivery.is_active {
            self.deliver_offline_to(
                self.resources.message_receivers(),
                self.offline.id_last,
                step,
            );
        }
    }

    /// Reads the next page, or pauses until a client can take more. Messages up to the id `until`
    /// go only to the clients in `first`, and later messages go to all readers.
    fn deliver_offline_to(&mut self, first: Vec<SessionId>, until: u64, step: &mut Step<'_, Self>) {
        self.transient.delivery.is_active = self.offline.count > 0 && !first.is_empty();
        if !self.transient.delivery.is_active {
            return;
        }

        let after = self.offline.last_sent;
        let takes_more = first.iter().any(|sid| self.has_small_backlog(*sid));
        let reads_unwritten = takes_more && self.are_all_unwritten();
        let delivery = &mut self.transient.delivery;
        delivery.reads_unwritten = reads_unwritten;
        // The delivery stays active while it is paused. `continue_delivery` continues it after an
        // acknowledgement or a report, and `deliver_unwritten` at the end of this step.
        if !takes_more || delivery.reads_unwritten {
            delivery.paused = Some(PausedDelivery { first, until });
            return;
        }

        let page = Page {
            after: Some(after),
            limit: self.transient.delivery.page_messages(),
            ..Page::default()
        };
        step.query(
            OFFLINE.raw().page(&self.address, page),
            move |session, reply, step| {
                let Ok(messages) = reply else {
                    return session.page_failed(step);
                };
                session.page_read(after, &messages, first, until, step);
            },
        );
    }

    /// Continues the delivery from memory if no waiting message is in the store yet. So a user who
    /// returns during an outage of the store gets messages without delay.
    ///
    /// `deliver_offline_to` only sets `reads_unwritten`, and `finish_step` calls this function at
    /// the end of each step. So the page follows the step's other output, as a page from the store
    /// does. `page_read` can set the flag again, and the loop then delivers the next page without
    /// recursion.
    pub(super) fn deliver_unwritten(&mut self, step: &mut Step<'_, Self>) {
        while std::mem::take(&mut self.transient.delivery.reads_unwritten)
            && let Some(PausedDelivery { first, until }) = self.transient.delivery.paused.take()
        {
            let after = self.offline.last_sent;
            let delivery = &self.transient.delivery;
            let page = delivery
                .unwritten_after(after)
                .take(delivery.page_messages());
            let page: Vec<_> = page.map(|(id, message)| (*id, message.to_xml())).collect();

            self.page_read(after, &page, first, until, step);
        }
    }

    /// Whether all waiting messages are still in memory.
    fn are_all_unwritten(&self) -> bool {
        self.transient
            .delivery
            .unwritten_after(self.offline.last_sent)
            .len() as u64
            >= self.offline.count
    }

    /// The store has written the messages up to this id.
    pub(super) fn offline_written(&mut self, id: u64, step: &mut Step<'_, Self>) {
        let unwritten = &mut self.transient.delivery.unwritten;
        while unwritten.pop_front_if(|(other, _)| *other <= id).is_some() {}
        if unwritten.is_empty() {
            unwritten.shrink_to_fit();
        }

        self.deliver_offline(step);
    }

    /// Repeats a failed query when it is due.
    pub(super) fn retry_delivery(&mut self, step: &mut Step<'_, Self>) {
        if self
            .transient
            .delivery
            .timer()
            .is_some_and(|at| at <= step.now)
        {
            self.deliver_offline(step);
            if !self.transient.delivery.is_active {
                self.transient.delivery.retry_at = None;
            }
        }
    }

    /// Whether a new message must wait behind stored ones (RFC 6120 §10.1).
    pub(super) fn has_older_messages(&self, env: &Env<'_>) -> bool {
        let delivery = &self.transient.delivery;
        // `is_storing`: a message is unwritten, or writes of a former owner are being repeated. A
        // queue that is not `Normal` means that the store accepts no writes or is far behind.
        let is_delayed = self.transient.is_storing() || env.queue != QueueState::Normal;
        !delivery.is_overtaken() && (delivery.is_active || self.offline.count > 0 && is_delayed)
    }

    /// A page could not be read. In a long outage, the messages that are still in memory
    /// are delivered first.
    fn page_failed(&mut self, step: &mut Step<'_, Self>) {
        let readers = self.resources.message_receivers();
        let delivery = &mut self.transient.delivery;
        delivery.is_active = false;

        if delivery.retry_at.is_none() {
            delivery.failed_since = step.now;
        }

        let waited = step.now.since(delivery.failed_since);
        delivery.retry_at = Some(step.now.after(RETRY.pause_after(waited, step.random)));
        if !delivery.is_overtaken() || readers.is_empty() {
            return;
        }

        // Unwritten messages up to `last_sent` were sent already. The others are delivered now, so
        // they leave the count, and their records are removed after they are written.
        let delivered =
            delivery.unwritten.len() - delivery.unwritten_after(self.offline.last_sent).len();
        for (id, message) in delivery.unwritten.split_off(delivered) {
            self.commit(Change::OfflineBypassed, step);
            step.persist(vec![OFFLINE.remove(&self.address, id)]);
            // The copies for all readers count as one message, which one acknowledgement confirms.
            self.with_shared_delivery(step, |session, step| {
                for sid in readers.iter() {
                    session.deliver(*sid, message.clone(), step);
                }
            });
        }
    }

    /// Delivers the page of messages that follows the id `after`.
    fn page_read(
        &mut self,
        after: u64,
        messages: &[(u64, Vec<u8>)],
        first: Vec<SessionId>,
        until: u64,
        step: &mut Step<'_, Self>,
    ) {
        self.transient.delivery.is_active = false;
        self.transient.delivery.retry_at = None;

        let all = self.resources.message_receivers();
        let first: Vec<SessionId> = first.into_iter().filter(|sid| all.contains(sid)).collect();
        if first.is_empty() || self.offline.last_sent != after {
            return self.deliver_offline(step); // the readers or the position changed during the query
        }

        let Some((last, _)) = messages.last() else {
            if self.transient.is_storing() {
                return; // the delivery continues when the write completes
            }

            // The store has fewer messages than were counted, so the count is set to zero.
            let count = self.offline.count;
            let taken = self.offline.last_sent;
            return self.commit(Change::OfflineSent(count, taken), step);
        };

        let last = *last;
        let removed = &self.transient.delivery.removed;
        let count = messages
            .iter()
            .filter(|it| !removed.contains(&it.0))
            .count();
        self.commit(Change::OfflineSent(count as u64, last), step);
        self.deliver_page(messages, &first, until, step);
        self.await_written(last, step);
        self.deliver_offline_to(first, until, step);
    }

    /// Whether a client has read most of its messages.
    fn has_small_backlog(&self, sid: SessionId) -> bool {
        let managed = self
            .resources
            .get(sid)
            .and_then(|resource| resource.managed.as_ref());
        managed.map_or(self.transient.delivery.bytes, |managed| managed.bytes) < AHEAD_BYTES
    }

    /// Delivers a page of stored messages, which is not empty. Messages up to the id `until` go to
    /// the clients in `first`, and later ones to all readers.
    fn deliver_page(
        &mut self,
        messages: &[(u64, Vec<u8>)],
        first: &[SessionId],
        until: u64,
        step: &mut Step<'_, Self>,
    ) {
        let bytes = messages.iter().map(|(_, text)| text.len()).sum::<usize>();
        self.transient.delivery.bytes += bytes;
        self.transient.delivery.message_bytes = (bytes / messages.len()).max(1);

        let all = self.resources.message_receivers();
        for (id, text) in messages {
            if self.transient.delivery.removed.contains(id) {
                continue;
            }
            // A damaged record is reported and skipped.
            let Some(message) = codecs::stanza(&OFFLINE, &self.address, id, text) else {
                continue;
            };

            // `write` copies this id into the client's queue, so that an acknowledgement confirms
            // the stored message.
            self.transient.delivery.id = *id;
            self.with_shared_delivery(step, |session, step| {
                for sid in if *id <= until { first } else { &all } {
                    if !session.is_in_announced_archive(*sid, &message) {
                        session.deliver(*sid, message.clone(), step);
                    }
                }
            });
        }

        self.transient.delivery.id = 0;
    }

    /// Requests a report from the connections of all readers when the messages up to
    /// that id are written.
    pub(super) fn await_written(&mut self, id: u64, step: &mut Step<'_, Self>) {
        for sid in self.resources.message_receivers() {
            let Some(resource) = self.resources.get(sid) else {
                continue;
            };

            let socket = resource.socket;
            let is_managed = resource.managed.is_some();
            if !is_managed {
                let awaited = &mut self.transient.delivery.awaited;
                awaited.retain(|report| report.sid != sid);
                awaited.push(AwaitedReport { sid, id });
            }

            // A managed client is asked for an acknowledgement.
            step.socket(socket, ToSocket::ReportWritten(id));
        }

        // Filters may have removed all messages.
        if !self.is_awaited() {
            self.confirm_offline(id, step);
        }
    }

    /// The messages up to that id were written to the connection of a client.
    pub(super) fn on_written(&mut self, sid: SessionId, id: u64, step: &mut Step<'_, Self>) {
        self.transient
            .delivery
            .awaited
            .retain(|report| report.sid != sid || report.id > id);
        self.confirm_offline(id, step);
    }

    /// A client has all messages up to that id.
    fn confirm_offline(&mut self, id: u64, step: &mut Step<'_, Self>) {
        let before = self.offline.confirmed;
        if id > before {
            self.commit(Change::OfflineConfirmed(id), step);
        }
        self.continue_delivery(before, step);
    }

    /// Removes confirmed messages from the store, and continues the delivery if a
    /// client can read more.
    ///
    /// It is called after each acknowledgement, report or resumption. `confirmed_before` is the
    /// value of `offline.confirmed` before that event.
    pub(super) fn continue_delivery(&mut self, confirmed_before: u64, step: &mut Step<'_, Self>) {
        // The newest messages of a page may have been withheld from all clients, so that no
        // acknowledgement covers them.
        if self.offline.is_unconfirmed()
            && self.offline.confirmed > confirmed_before
            && !self.is_awaited()
        {
            self.commit(Change::OfflineConfirmed(self.offline.last_sent), step);
        }

        let confirmed = self.offline.confirmed;
        // `trim` removes the records up to this id. `WAITING` lists the accounts that
        // have stored messages.
        if confirmed > confirmed_before {
            let mut writes = vec![OFFLINE.trim(&self.address, confirmed)];
            if self.offline.is_empty() {
                writes.push(WAITING.remove(self.address.domain().as_str(), &self.address));
            }
            step.persist(writes);
        }

        if !self.offline.is_unconfirmed() {
            self.transient.delivery.bytes = 0;
        }

        if let Some(PausedDelivery { mut first, until }) = self.transient.delivery.paused.take() {
            first.retain(|sid| {
                self.resources
                    .get(*sid)
                    .is_some_and(super::Resource::wants_messages)
            });
            if first.is_empty() {
                self.transient.delivery.is_active = false;
                return self.deliver_offline(step);
            }

            self.deliver_offline_to(first, until, step);
        }
    }

    /// Whether a client may still confirm messages.
    fn is_awaited(&self) -> bool {
        let confirmed = self.offline.confirmed;
        let is_there = |report: &AwaitedReport| {
            report.id > confirmed && self.resources.get(report.sid).is_some()
        };
        let holds = |resource: &super::Resource| {
            let managed = resource.managed.as_ref();
            managed.is_some_and(|managed| {
                managed
                    .queue
                    .iter()
                    .any(|queued| queued.offline_id > confirmed)
            })
        };

        self.transient.delivery.awaited.iter().any(is_there) || self.resources.iter().any(holds)
    }

    /// A client has left. Messages that only this client got, and did not confirm, wait again.
    pub(super) fn requeue_unconfirmed(&mut self, step: &mut Step<'_, Self>) {
        if !self.offline.is_unconfirmed() || self.is_awaited() {
            // Another client may be able to read more than this one.
            return self.continue_delivery(self.offline.confirmed, step);
        }

        self.commit(Change::OfflineRequeued(self.offline.confirmed), step);
        let delivery = &mut self.transient.delivery;
        delivery.bytes = 0;
        delivery.awaited = Vec::new();
        if delivery.paused.take().is_some() {
            delivery.is_active = false;
        }

        self.deliver_offline(step);
    }

    /// Whether the message was in the archive when the client was told to read it
    /// there (XEP-0386 §3.2).
    fn is_in_announced_archive(&self, sid: SessionId, message: &Stanza) -> bool {
        let part = self
            .resources
            .get(sid)
            .and_then(|client| client.features.get::<ReadsArchive>());
        let Some(&ReadsArchive(first, last)) = part else {
            return false;
        };

        archive::id_in(message, &self.address).is_some_and(|id| (first..=last).contains(&id))
    }
}
