//! A room that is being destroyed hands its last messages to the accounts of its
//! [subscribers](super::subscribers), which could not read them afterwards.
//!
//! The room knows no positions, so all accounts get the same range, and each stores only what it
//! lacks. That also makes a repetition harmless. The room sends the messages before it removes the
//! archive, so a request that runs again after a failover loses none.

use std::collections::{BTreeMap, VecDeque};

use jid::{BareJid, Jid};

use super::Room;
use super::archived::Entries;
use super::broadcast::deliver;
use super::subscriber_reads::{BATCH_BYTES_MAX, BATCH_MAX};
use super::subscribers::Subscriber;
use crate::entities::machine::{Env, Step};
use crate::model::author;
use crate::model::mucsub::{Batch, Read, Status};
use crate::store::Page;

/// The size of the messages for one subscriber, in bytes.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// The size of the messages for all subscribers together, in bytes.
const TOTAL_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The newest entries of an archive, oldest first.
pub(super) struct LastMessages {
    entries: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
}

impl LastMessages {
    /// Adds newer entries, and drops the oldest ones beyond the limits. The newest always stays.
    pub(super) fn extend(&mut self, entries: Entries) {
        self.bytes += entries.iter().map(|(_, xml)| xml.len()).sum::<usize>();
        self.entries.extend(entries);

        while self.entries.len() > 1
            && (self.entries.len() > self.entries_max || self.bytes > self.bytes_max)
        {
            self.bytes -= self.entries.pop_front().map_or(0, |(_, xml)| xml.len());
        }
    }

    /// Takes the oldest entries that fill one batch.
    fn next_batch(&mut self) -> Entries {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(entry) = self.entries.pop_front()
        {
            bytes += entry.1.len();
            batch.push(entry);
        }
        batch
    }
}

/// The properties in which the batches of two receivers can differ.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    /// The indices of the entries that the receivers get.
    entries: Vec<usize>,
    knows_authors: bool,
    inviter: Option<&'a BareJid>,
}

impl Room {
    /// The present and former subscribers who can lack archived messages.
    fn owed_subscribers(&self) -> impl Iterator<Item = (&BareJid, &Subscriber)> {
        self.subscriber_records()
            .filter(|(_, it)| (it.subscription.is_some() || it.is_owed) && !it.periods.is_empty())
    }

    /// An empty list with the limits for this room. `None`: no subscriber can lack messages.
    pub(super) fn last_messages(&self, env: &Env<'_>) -> Option<LastMessages> {
        let bytes_max = TOTAL_BYTES_MAX.checked_div(self.owed_subscribers().count())?;
        self.archives_for_subscribers(env).then(|| LastMessages {
            entries: VecDeque::new(),
            bytes: 0,
            entries_max: env.options.limits.offline_messages_max,
            bytes_max: bytes_max.min(BYTES_MAX),
        })
    }

    /// Sends each subscriber those of the messages that the user may get.
    pub(super) fn hand_over(&self, mut last: LastMessages, step: &mut Step<'_, Self>) {
        while !last.entries.is_empty() {
            self.hand_over_batch(&last.next_batch(), step);
        }
    }

    /// Sends the history, which has the messages that have arrived during the destruction.
    pub(super) fn hand_over_history(&self, step: &mut Step<'_, Self>) {
        if let Some(mut last) = self.last_messages(step) {
            last.extend(self.history.page(&Page {
                limit: self.history.iter().count(),
                ..Page::default()
            }));
            self.hand_over(last, step);
        }
    }

    fn hand_over_batch(&self, entries: &[(u64, Vec<u8>)], step: &mut Step<'_, Self>) {
        let parse = |(id, xml): &(u64, Vec<u8>)| self.parse_entry(*id, xml);
        let parsed: Vec<_> = entries.iter().filter_map(parse).collect();
        let request = Read {
            is_delivery: true,
            ..Read::of(&Page::default())
        };

        let mut receivers = BTreeMap::<Group<'_>, Vec<Jid>>::new();
        for (user, record) in self.owed_subscribers() {
            let gets = |at: &usize| self.gives_entry(&parsed[*at], (user, record), &request, step);
            let group = Group {
                entries: (0..parsed.len()).filter(gets).collect(),
                knows_authors: self.knows_authors(user),
                inviter: record.inviter.as_ref(),
            };
            if !group.entries.is_empty() && !self.is_forbidden_to(user, step) {
                receivers
                    .entry(group)
                    .or_default()
                    .push(user.clone().into());
            }
        }

        let mut items = BTreeMap::new();
        for (group, users) in receivers {
            let item = |at: &usize| {
                let entry = &parsed[*at];
                let build = || entry.item(&self.wrap_entry(entry, group.knows_authors));
                let item = items.entry((*at, group.knows_authors));
                item.or_insert_with(build).clone()
            };
            let batch = Batch {
                status: Status::Ended {
                    newest: self.newest_message_id(),
                },
                after: 0,
                end: entries.last().map_or(0, |(id, _)| *id),
                next: None,
                messages: group.entries.iter().filter_map(item).collect(),
            };

            let mut notice = batch.last_notice(&self.address);
            if let Some(inviter) = group.inviter {
                author::add_inviter(&mut notice, inviter);
            }
            deliver(notice, users, step);
        }
    }
}
