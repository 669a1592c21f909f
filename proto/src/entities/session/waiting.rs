//! Deletes single messages that wait for the clients of an account: in the offline store, and in
//! the queues of managed clients (XEP-0198).

use std::collections::{BTreeMap, BTreeSet};

use super::offline::{OFFLINE, WAITING};
use super::resume::with_delay;
use super::{Change, Session, attention};
use crate::entities::machine::{Machine, Step};
use crate::entities::sm_queue::{SmQueue, UnackedStanza};
use crate::model::classify::classify;
use crate::stanza::{Kind, MessageType, Stanza};

/// Takes the place of a deleted message in a queue. The client may have counted that message, so
/// the later stanzas must keep their numbers until it resumes.
pub(super) fn placeholder() -> Stanza {
    Stanza::message(MessageType::Headline)
}

/// Whether a queued stanza stands for a deleted message.
pub(super) fn is_placeholder(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Message(MessageType::Headline)
        && stanza.to.is_none()
        && stanza.from.is_none()
        && stanza.inner.is_empty()
}

impl Session {
    /// Deletes these entries of the offline store. The caller has just read them there.
    pub fn remove_offline(&mut self, ids: impl Iterator<Item = u64>, step: &mut Step<'_, Self>) {
        let mut writes = Vec::new();
        for id in ids {
            // Another search can have read the same entry, which must leave the count only once.
            if !self.transient.delivery.mark_removed(id) {
                continue;
            }
            if id > self.offline.last_sent() {
                self.commit(Change::OfflineBypassed, step);
            }
            writes.push(OFFLINE.remove(&self.address, id));
        }
        if writes.is_empty() {
            return;
        }

        self.transient.delivery.drop_removed();
        if self.offline.is_empty() {
            writes.push(WAITING.remove(self.address.domain().as_str(), &self.address));
        }
        // The continuation counts as a pending query, so the marks outlast the write.
        step.persist_then(writes, |_, _| {});
    }

    /// Deletes messages from the queues of managed clients, and their stored copies.
    ///
    /// `select` gets the messages of one queue with their indexes, oldest first, and returns the
    /// indexes to delete. Each message has its date, and a carbon copy appears as its original.
    pub fn remove_queued(
        &mut self,
        step: &mut Step<'_, Self>,
        select: impl Fn(&[(usize, Stanza)]) -> BTreeSet<usize>,
    ) {
        let message = |(index, queued): (usize, &UnackedStanza)| {
            let stanza = Some(&queued.stanza).filter(|it| matches!(it.kind, Kind::Message(_)))?;
            let original = attention::carbon_original(classify(stanza), self);
            let date = step.clocks().date_of(queued.at);
            let domain = self.address.domain().as_str();
            let original = original.unwrap_or_else(|| stanza.clone());
            Some((index, with_delay(original, domain, date)))
        };
        let change = |client: &super::Resource| {
            let managed = client.managed.as_deref()?;
            let messages = Vec::from_iter(managed.queue.iter().enumerate().filter_map(message));
            let indexes = Some(select(&messages)).filter(|it| !it.is_empty())?;
            let placeholders = indexes.into_iter().map(|it| (it, placeholder()));
            let queue = with_replacements(managed, placeholders.collect());
            Some(Change::Managed(client.sid, queue))
        };

        let changes: Vec<_> = self.resources.iter().filter_map(change).collect();
        for change in changes {
            self.commit(change, step);
        }
        self.remove_copies(step);
    }
}

/// The queue with other stanzas at these indexes.
pub(super) fn with_replacements(
    managed: &SmQueue,
    mut stanzas: BTreeMap<usize, Stanza>,
) -> SmQueue {
    let mut new = managed.emptied();
    for (index, queued) in managed.queue.iter().enumerate() {
        let mut queued = queued.clone();
        if let Some(stanza) = stanzas.remove(&index) {
            (queued.stanza, queued.copy_group) = (stanza, 0);
        }
        new.push(queued);
    }
    new
}
