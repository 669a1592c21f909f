//! The copy of the queues in the store. It survives the crash of a single server, or of all nodes.
//!
//! After each step, the owner appends the new durable stanzas to a log. Their senders
//! get the acknowledgement after that write. A confirmed stanza leaves the log, and a refused one
//! is replaced by its error until that error is safe. A machine that loads sends all entries again.
//!
//! The ids of the entries are not replicated. A new owner writes the log again from its queues.

use std::collections::VecDeque;
use std::time::Duration;

use jid::BareJid;

use super::{Connection, ExternalDomain, Protocol, partition};
use crate::base::datetime;
use crate::base::write_queue::QueueState;
use crate::entities::machine::{ClusterTime, Effect, Step, Timestamp};
use crate::entities::sm_queue::is_ahead;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use crate::store::{CLUSTER, Page, Select, Write};
use crate::xml::{Build, el};

crate::store::table! {
    /// The stanzas that another server or a component has not confirmed, by partition.
    pub UNCONFIRMED: Log<Stanza> = "unconfirmed", crate::base::codecs::STANZA,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Collected];
    /// The partitions that can have entries in [`UNCONFIRMED`].
    pub UNCONFIRMED_INDEX: Map<BareJid, ()> = "unconfirmed-index", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// Confirmed stanzas stay in the log for this time, so that one write removes many.
const REMOVAL_DELAY: Duration = Duration::from_millis(100);
/// The interval at which a machine that has started without its log tries to read it.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// More entries than the queues of a partition can hold.
const ENTRIES_MAX: usize = 1 << 30;

/// The owner's knowledge of its log.
#[derive(Clone, Default)]
pub(super) struct StoredLog {
    /// This owner has loaded the machine, or has written the log again.
    is_current: bool,
    /// The machine has started while the store was unavailable. The log can have unknown entries,
    /// with ids below this one.
    unread_before: Option<u64>,
    /// The time of the next attempt to read these entries.
    read_at: ClusterTime,
    /// Whether the index lists this partition, if that is known.
    is_listed: Option<bool>,
    id_last: u64,
    /// Entries that were read, and are not sent again yet.
    recovered: Vec<(u64, Stanza)>,
    /// The ids of errors that are not safe yet.
    errors: Vec<u64>,
    /// The ids of entries that must be removed.
    obsolete: Vec<u64>,
    /// The number of obsolete entries before the present step.
    obsolete_before: usize,
    removal_at: Option<ClusterTime>,
}

/// The entries of one connection.
#[derive(Clone, Default)]
pub(super) struct Entries {
    /// The number in the queue and the id of each entry, oldest first.
    ids: VecDeque<(u32, u64)>,
    /// The stanzas up to this number are stored, if they need that.
    examined: u32,
}

/// Whether a stanza still matters after a crash has ended the session of its sender.
pub(crate) fn is_durable(stanza: &Stanza) -> bool {
    match stanza.kind {
        Kind::Message(MessageType::Headline) => stanza.facts.contains(Facts::BODY),
        Kind::Message(_) => {
            !stanza.facts.only_chat_state() && !stanza.facts.contains(Facts::RESULT)
        }
        Kind::Presence(kind) => matches!(
            kind,
            PresenceType::Subscribe
                | PresenceType::Subscribed
                | PresenceType::Unsubscribe
                | PresenceType::Unsubscribed
        ),
        Kind::Iq(_) => false,
    }
}

/// The entries of a partition's log, all of them or those below an id.
pub(super) fn entries(partition: &BareJid, before: Option<u64>) -> Select<Vec<(u64, Stanza)>> {
    let page = Page {
        before,
        limit: ENTRIES_MAX,
        ..Page::default()
    };
    UNCONFIRMED.page(partition, page)
}

impl StoredLog {
    /// The state after a load. `None`: the store is unavailable.
    pub(super) fn loaded(entries: Option<Vec<(u64, Stanza)>>) -> Self {
        let unread_before = entries.is_none().then_some(u64::MAX);
        let recovered = entries.unwrap_or_default();
        Self {
            is_current: true,
            unread_before,
            is_listed: recovered.is_empty().then_some(false),
            id_last: recovered.last().map_or(0, |(id, _)| *id),
            recovered,
            ..Self::default()
        }
    }

    /// The node has found this partition in the index. The end of the step writes the true state.
    pub(super) fn check_index(&mut self) {
        self.is_listed.take_if(|is_listed| !*is_listed);
    }

    /// The connection with these entries was removed.
    pub(super) fn forget(&mut self, entries: &Entries) {
        self.obsolete.extend(entries.ids.iter().map(|(_, id)| id));
    }

    /// The stanzas with the selected numbers are erased. Their entries leave the log with this step.
    pub(super) fn erase(&mut self, entries: &mut Entries, selects: impl Fn(u32) -> bool) {
        let erased = entries.ids.iter().filter(|(number, _)| selects(*number));
        self.obsolete.extend(erased.map(|(_, id)| id));
        entries.ids.retain(|(number, _)| !selects(*number));
        self.removal_at = Some(ClusterTime::default());
    }

    pub(super) fn next_timer(&self) -> Option<ClusterTime> {
        let send_at = (!self.recovered.is_empty()).then(ClusterTime::default);
        let read_at = self.unread_before.map(|_| self.read_at);
        [send_at, read_at, self.removal_at]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.recovered.is_empty() && self.errors.is_empty() && self.obsolete.is_empty()
    }

    /// The id of a new entry: the date in microseconds, raised above all earlier ids.
    fn next_id(&mut self, date: Timestamp) -> u64 {
        self.id_last = (date.0 * 1_000).max(self.id_last + 1);
        self.unread_before = self.unread_before.map(|id| id.min(self.id_last));
        self.id_last
    }
}

impl<P> Connection<P> {
    /// Whether the peer may have got a durable stanza that it has not confirmed.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let queue = &self.queue;
        let written = queue
            .queue
            .len()
            .saturating_sub(queue.missed().unwrap_or(0));
        let mut stanzas = queue.queue.iter().take(written);
        stanzas.any(|queued| is_durable(&queued.stanza))
    }
}

impl<P: Protocol> ExternalDomain<P> {
    /// The address of this partition, which owns the log.
    pub(super) fn entity(&self) -> BareJid {
        partition::address(&self.address, self.partition)
    }

    /// Sends the entries that an earlier process has left, before any new stanza.
    pub(super) fn send_recovered(&mut self, step: &mut Step<'_, Self>) {
        for (id, mut stanza) in std::mem::take(&mut self.stored.recovered) {
            self.stored.obsolete.push(id);
            let to = stanza.to.as_ref();
            if to.is_some_and(|to| to.domain() != self.address.domain()) {
                // An error for a sender.
                step.route(stanza);
                continue;
            }

            if matches!(stanza.kind, Kind::Message(_)) && !stanza.facts.contains(Facts::DELAY) {
                let stamp = datetime::stamp(Timestamp(id / 1_000));
                stanza.push(&el("delay", ns::DELAY).with("stamp", stamp));
            }
            P::send_again(self, stanza, step);

            // The stanza counts as written to a lost socket. So it is in doubt, and the limit for
            // new stanzas without a connection does not apply.
            for sid in self.sids(|it| it.queue.missed().is_some_and(|missed| missed > 0)) {
                self.detach(sid, step);
            }
            self.overflowing.clear();
        }
    }

    /// Reads the log if the machine has started without it, and the next attempt is due.
    pub(super) fn read_log(&mut self, step: &mut Step<'_, Self>) {
        if self.stored.unread_before.is_none() || self.stored.read_at > step.now {
            return;
        }
        self.stored.read_at = step.now.after(READ_INTERVAL);

        let select = entries(&self.entity(), self.stored.unread_before);
        step.query(select, |domain: &mut Self, entries, step| {
            // After a failure, the timer reads the log again.
            if let Ok(mut entries) = entries
                && let Some(before) = domain.stored.unread_before.take()
            {
                entries.retain(|(id, _)| *id < before);
                domain.stored.recovered = entries;
                domain.send_recovered(step);
                domain.update_log(Vec::new(), step);
            }
        });
    }

    /// Replaces the log of a former owner, once.
    pub(super) fn rewrite_log(&mut self, step: &mut Step<'_, Self>) {
        if std::mem::replace(&mut self.stored.is_current, true) {
            return;
        }

        for connection in &mut self.connections {
            connection.entries.examined = connection.queue.acked();
        }
        self.update_log(vec![UNCONFIRMED.clear(self.entity())], step);
    }

    /// Ends a step: stores its changes of the queues, in one batch behind `writes`.
    pub(super) fn update_log(&mut self, mut writes: Vec<Write>, step: &mut Step<'_, Self>) {
        self.append_new_stanzas(&mut writes, step);

        let has_new_obsolete = self.stored.obsolete.len() > self.stored.obsolete_before;
        let has_errors = has_new_obsolete && self.append_errors(&mut writes, step);
        let is_due = has_errors
            || self.connections.is_empty()
            || self.stored.removal_at.is_some_and(|at| at <= step.now);
        let oldest = self.oldest_entry();
        if is_due {
            self.remove_obsolete(oldest, &mut writes);
        } else if has_new_obsolete {
            let at = step.now.after(REMOVAL_DELAY);
            self.stored.removal_at.get_or_insert(at);
        }
        self.stored.obsolete_before = self.stored.obsolete.len();

        // A partition with connections stays listed, which saves a write for each message.
        let log = &mut self.stored;
        let has_entries = oldest.is_some() || !log.obsolete.is_empty();
        let stays = log.unread_before.is_some() && log.is_listed != Some(false)
            || !self.connections.is_empty() && log.is_listed == Some(true);
        let is_listed = has_entries || stays;
        if log.is_listed.replace(is_listed) != Some(is_listed) {
            writes.push(if is_listed {
                UNCONFIRMED_INDEX.set(CLUSTER, &self.entity(), &())
            } else {
                UNCONFIRMED_INDEX.remove(CLUSTER, &self.entity())
            });
        }

        if !writes.is_empty() {
            step.persist(writes);
        }
        if has_errors {
            // The store gets the removal first. Otherwise a sender could have a stored error for a
            // stanza that the next process sends again.
            step.out.effects.rotate_right(1);
        }
    }

    /// Appends the new durable stanzas of the queues, and marks the confirmed ones as obsolete.
    fn append_new_stanzas(&mut self, writes: &mut Vec<Write>, step: &Step<'_, Self>) {
        for connection in &mut self.connections {
            let Connection {
                queue,
                entries,
                relayed,
                ..
            } = connection;
            let acked = queue.acked();
            while let Some((_, id)) = entries.ids.pop_front_if(|it| !is_ahead(it.0, acked)) {
                self.stored.obsolete.push(id);
            }

            let examined = std::mem::replace(&mut entries.examined, queue.sent);
            let count = queue.sent.wrapping_sub(examined);
            // The queue of writes must stay bounded. In this state, senders get errors before their
            // messages reach this machine.
            if count == 0 || step.queue == QueueState::Overfull {
                continue;
            }

            let entity = partition::address(&self.address, self.partition);
            // The partition of its sender stores a relayed stanza.
            let first_relayed = relayed.partition_point(|it| !is_ahead(it.0, examined));
            let mut relayed = relayed.range(first_relayed..).peekable();
            let first = queue.queue.len().saturating_sub(count as usize);
            let mut number = acked.wrapping_add(first as u32);
            for queued in queue.queue.range(first..) {
                number = number.wrapping_add(1);
                if relayed.next_if(|it| it.0 == number).is_none() && is_durable(&queued.stanza) {
                    let id = self.stored.next_id(step.date);
                    entries.ids.push_back((number, id));
                    writes.push(UNCONFIRMED.append(&entity, id, &queued.stanza));
                }
            }
        }
    }

    /// Appends the errors that the step routes, until they are safe. Returns whether it has any.
    fn append_errors(&mut self, writes: &mut Vec<Write>, step: &mut Step<'_, Self>) -> bool {
        let first = self.stored.id_last + 1;
        for effect in &step.out.effects {
            if let Effect::Route(error) = effect
                && matches!(
                    error.kind,
                    Kind::Message(MessageType::Error) | Kind::Presence(PresenceType::Error)
                )
            {
                let id = self.stored.next_id(step.date);
                self.stored.errors.push(id);
                writes.push(UNCONFIRMED.append(self.entity(), id, error));
            }
        }

        let ids = first..=self.stored.id_last;
        if ids.is_empty() {
            return false;
        }
        step.out.when_safe = Some(Box::new(move |domain: &mut Self, (), step| {
            let log = &mut domain.stored;
            let safe = log.errors.extract_if(.., |id| ids.contains(id));
            log.obsolete.extend(safe);
            domain.update_log(Vec::new(), step);
        }));
        true
    }

    /// The id of the oldest entry that is still needed.
    fn oldest_entry(&self) -> Option<u64> {
        let first_id = |it: &Connection<P>| it.entries.ids.front().map(|(_, id)| *id);
        let stanzas = self.connections.iter().filter_map(first_id);
        stanzas.chain(self.stored.errors.first().copied()).min()
    }

    /// Removes the obsolete entries. One write removes those before the `oldest` needed one.
    fn remove_obsolete(&mut self, oldest: Option<u64>, writes: &mut Vec<Write>) {
        self.stored.removal_at = None;

        let mut trim = None;
        for id in std::mem::take(&mut self.stored.obsolete) {
            if self.stored.unread_before.is_none() && oldest.is_none_or(|oldest| id < oldest) {
                trim = trim.max(Some(id));
            } else {
                writes.push(UNCONFIRMED.remove(self.entity(), id));
            }
        }
        writes.extend(trim.map(|id| UNCONFIRMED.trim(self.entity(), id)));
    }
}
