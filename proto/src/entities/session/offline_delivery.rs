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

mod progress;

use jid::BareJid;

use super::negotiation::ReadsArchive;
use super::{Change, Resource, Session};
use crate::base::codecs;
use crate::entities::machine::{Machine, SessionId, Step, ToSocket};
use crate::entities::session::offline::{OFFLINE, WAITING};
use crate::model::archive;
use crate::stanza::Stanza;
pub(super) use progress::OfflineDelivery;
use progress::Receivers;

impl Resource {
    /// Whether the message was in the archive when the client was told to read it
    /// there (XEP-0386 §3.2).
    fn reads_in_archive(&self, message: &Stanza, account: &BareJid) -> bool {
        let Some(&ReadsArchive(first, last)) = self.features.get::<ReadsArchive>() else {
            return false;
        };

        archive::id_in(message, account).is_some_and(|id| (first..=last).contains(&id))
    }
}

impl Session {
    /// Delivers the stored messages once and in order to the clients that accept messages. Only
    /// clients that are available when the delivery starts get them (XEP-0160 §2). Clients that
    /// become available later get newer messages.
    pub(super) fn deliver_offline(&mut self, step: &mut Step<'_, Self>) {
        if self.offline.count() > 0 && !self.transient.delivery.is_active() {
            let receivers = Receivers {
                first: self.resources.message_receivers(),
                until: self.offline.id_last(),
            };
            self.deliver_offline_to(receivers, step);
        }
    }

    /// Reads the next page, or pauses until a client can take more.
    fn deliver_offline_to(&mut self, receivers: Receivers, step: &mut Step<'_, Self>) {
        let delivery = &mut self.transient.delivery;
        let Some((page, receivers)) =
            delivery.next_query(receivers, &self.offline, &self.resources)
        else {
            return;
        };

        let after = self.offline.last_sent();
        step.query(
            OFFLINE.raw().page(&self.address, page),
            move |session, reply, step| match reply {
                Ok(messages) => session.page_read(after, &messages, receivers, step),
                Err(_) => session.page_failed(step),
            },
        );
    }

    /// Continues the delivery from memory if no waiting message is in the store yet. So a user who
    /// returns during an outage of the store gets messages without delay.
    ///
    /// `finish_step` calls this at the end of each step. So the page follows the step's other
    /// output, as a page from the store does. `page_read` can request the next page, which the loop
    /// then delivers without recursion.
    pub(super) fn deliver_unwritten(&mut self, step: &mut Step<'_, Self>) {
        while let after = self.offline.last_sent()
            && let Some((page, receivers)) = self.transient.delivery.take_unwritten_page(after)
        {
            self.page_read(after, &page, receivers, step);
        }
    }

    /// The store has written the messages up to this id.
    pub(super) fn offline_written(&mut self, id: u64, step: &mut Step<'_, Self>) {
        self.transient.delivery.on_stored(id);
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
            self.transient.delivery.after_retry();
        }
    }

    /// A page could not be read. In a long outage, the messages that are still in memory
    /// are delivered first.
    fn page_failed(&mut self, step: &mut Step<'_, Self>) {
        let readers = self.resources.message_receivers();
        let delivery = &mut self.transient.delivery;
        delivery.on_failure(step);
        if !delivery.is_overtaken() || readers.is_empty() {
            return;
        }

        // Unwritten messages up to `last_sent` were sent already. The others are delivered now, so
        // they leave the count, and their records are removed after they are written.
        let unwritten = delivery.take_unwritten_after(self.offline.last_sent());
        let is_unwritten = |id| unwritten.binary_search_by_key(&id, |it| it.0).is_ok();
        self.forget_wrappers(|id, _| is_unwritten(id), step);
        for (id, message) in unwritten {
            self.commit(Change::OfflineBypassed, step);
            step.persist(vec![OFFLINE.remove(&self.address, id)]);
            if self.is_behind_wall(&message, step) {
                continue;
            }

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
        mut receivers: Receivers,
        step: &mut Step<'_, Self>,
    ) {
        self.transient.delivery.on_page();

        let all = self.resources.message_receivers();
        receivers.first.retain(|sid| all.contains(sid));
        if receivers.first.is_empty() || self.offline.last_sent() != after {
            return self.deliver_offline(step); // the readers or the position changed during the query
        }

        let Some((last, _)) = messages.last() else {
            if self.transient.delivery.is_storing() {
                return; // the delivery continues when the write completes
            }

            // The store has fewer messages than were counted, so the count is set to zero.
            let count = self.offline.count();
            let taken = self.offline.last_sent();
            return self.commit(Change::OfflineSent(count, taken), step);
        };

        let last = *last;
        let delivery = &self.transient.delivery;
        let count = messages
            .iter()
            .filter(|it| !delivery.is_removed(it.0))
            .count();
        self.commit(Change::OfflineSent(count as u64, last), step);
        self.deliver_page(messages, &receivers, step);
        self.await_written(last, step);
        self.deliver_offline_to(receivers, step);
    }

    /// Delivers a page of stored messages, which is not empty.
    fn deliver_page(
        &mut self,
        messages: &[(u64, Vec<u8>)],
        Receivers { first, until }: &Receivers,
        step: &mut Step<'_, Self>,
    ) {
        self.transient.delivery.count_sent(messages);

        let all = self.resources.message_receivers();
        let mut forgotten = Vec::new();
        for (id, text) in messages {
            if self.transient.delivery.is_removed(*id) {
                continue;
            }
            // A damaged record is reported and skipped.
            let Some(message) = codecs::stanza(&OFFLINE, &self.address, id, text) else {
                continue;
            };
            if self.is_behind_wall(&message, step) {
                continue;
            }

            if let Some(place) = self.forgotten_wrapper(*id, &message) {
                forgotten.push(place);
                continue;
            }

            self.transient.delivery.replace_current_id(*id);
            self.with_shared_delivery(step, |session, step| {
                for sid in if id <= until { first } else { &all } {
                    let client = session.resources.get(*sid);
                    if !client.is_some_and(|it| it.reads_in_archive(&message, &session.address)) {
                        session.deliver(*sid, message.clone(), step);
                    }
                }
            });
        }

        self.transient.delivery.replace_current_id(0);
        self.give_back(forgotten.into_iter(), step);
    }

    /// Requests a report from the connections of all readers when the messages up to
    /// that id are written.
    pub(super) fn await_written(&mut self, id: u64, step: &mut Step<'_, Self>) {
        for sid in self.resources.message_receivers() {
            let Some(resource) = self.resources.get(sid) else {
                continue;
            };

            if resource.managed.is_none() {
                self.transient.delivery.await_report(sid, id);
            }

            // A managed client is asked for an acknowledgement.
            step.socket(resource.socket, ToSocket::ReportWritten(id));
        }

        // Filters may have removed all messages.
        if !self
            .transient
            .delivery
            .is_awaited(&self.offline, &self.resources)
        {
            self.confirm_offline(id, step);
        }
    }

    /// The messages up to that id were written to the connection of a client.
    pub(super) fn on_written(&mut self, sid: SessionId, id: u64, step: &mut Step<'_, Self>) {
        self.transient.delivery.on_report(sid, id);
        self.confirm_offline(id, step);
    }

    /// A client has all messages up to that id.
    fn confirm_offline(&mut self, id: u64, step: &mut Step<'_, Self>) {
        let before = self.offline.confirmed();
        if id > before {
            self.commit(Change::OfflineConfirmed(id), step);
        }
        self.continue_delivery(before, step);
    }

    /// Removes confirmed messages from the store, and continues the delivery if a
    /// client can read more.
    ///
    /// It is called after each acknowledgement, report or resumption. `confirmed_before` is the
    /// value of `Offline::confirmed` before that event.
    pub(super) fn continue_delivery(&mut self, confirmed_before: u64, step: &mut Step<'_, Self>) {
        // The newest messages of a page may have been withheld from all clients, so that no
        // acknowledgement covers them.
        if self.offline.is_unconfirmed()
            && self.offline.confirmed() > confirmed_before
            && !self
                .transient
                .delivery
                .is_awaited(&self.offline, &self.resources)
        {
            self.commit(Change::OfflineConfirmed(self.offline.last_sent()), step);
        }

        let confirmed = self.offline.confirmed();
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
            self.transient.delivery.on_all_confirmed();
        }

        match self.transient.delivery.end_pause(&self.resources) {
            Some(receivers) if receivers.first.is_empty() => self.deliver_offline(step),
            Some(receivers) => self.deliver_offline_to(receivers, step),
            None => {}
        }
    }

    /// A client has left. Messages that only this client got, and did not confirm, wait again.
    pub(super) fn requeue_unconfirmed(&mut self, step: &mut Step<'_, Self>) {
        if !self.offline.is_unconfirmed()
            || self
                .transient
                .delivery
                .is_awaited(&self.offline, &self.resources)
        {
            // Another client may be able to read more than this one.
            return self.continue_delivery(self.offline.confirmed(), step);
        }

        self.commit(Change::OfflineRequeued(self.offline.confirmed()), step);
        self.transient.delivery.on_requeued();

        self.deliver_offline(step);
    }
}
