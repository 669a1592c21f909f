//! The recent messages of a room, and the part that a new occupant gets
//! (XEP-0045 §7.2.13, §7.2.14).
//!
//! The *history* is the few newest messages, which the room keeps in memory and replicates. A
//! persistent room also appends each message to its *archive*, a log in the store, and loads the
//! history from the end of that log.
//!
//! The id of a message encodes its time. If the id does not tell the real date, as after an import
//! or with a wrong clock, the entry also contains that date.

use std::collections::VecDeque;

use jid::{BareJid, FullJid};
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::anonymity::hide_stamps;
use super::archived::{Entries, remove_author};
use super::config::{Config, HISTORY_FIELD};
use super::message::changes_subject;
use super::settings::Settings;
use super::{Change, Room, Stage};
use crate::base::codecs;
use crate::base::datetime;
use crate::entities::machine::{Machine, Step, Timestamp};
use crate::model::archive::{self, HISTORY, Preference, imported};
use crate::model::classify::classify;
use crate::model::room_defaults::INITIAL_HISTORY_MAX;
use crate::ns;
use crate::stanza::Stanza;
use crate::store::{Page, Query, Reply, Size, Write};
use crate::xml::{Build, el};

/// The number of removed messages that can remain in the store until they are deleted together.
const SURPLUS_MAX: usize = 16;

/// The maximum size of the recent messages, in bytes. The newest message is kept in any case.
const HISTORY_BYTES_MAX: usize = 1024 * 1024;

/// The recent messages, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    messages: VecDeque<HistoryEntry>,
    /// The number of messages that were removed here but not yet in the store.
    surplus: usize,
    /// The highest id that the room has given.
    last_id: u64,
}

/// A message in the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The id in the log of the store.
    pub id: u64,
    /// When the message was sent.
    pub at: Timestamp,
    /// The message as it is archived: as occupants got it, with the real JID of its author.
    pub stanza: Stanza,
}

impl HistoryEntry {
    /// The message as a new occupant gets it.
    fn delayed(&self, room: &BareJid, is_anonymous: bool) -> Stanza {
        self.as_sent(room, is_anonymous).with(&delay(room, self.at))
    }

    /// The message as the occupants have got it.
    ///
    /// It loses the `<x/>` with the real JID of its author. In an anonymous room, `hide_stamps`
    /// also replaces real addresses in its `<delay/>` elements.
    pub(super) fn as_sent(&self, room: &BareJid, is_anonymous: bool) -> Stanza {
        let mut stanza = self.stanza.clone();
        remove_author(&mut stanza);

        if imported::has_date(&stanza, room) {
            // The entry contains its real date, which clients must not get. `identify` removes it.
            let mut message = stanza.to_element();
            imported::identify(self.id, Some(&mut message), room.as_str());
            stanza.set_children(message.children());
        }
        if is_anonymous {
            hide_stamps(&mut stanza);
        }

        stanza
    }
}

/// The part of the history that a new occupant requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HistoryRequest {
    chars_max: Option<usize>,
    stanzas_max: Option<usize>,
    since: Option<Timestamp>,
}

impl HistoryRequest {
    /// Reads `<history/>` from the `<x/>` of an entering client. Malformed values limit nothing.
    pub(super) fn parse(x: Option<&Element>, now: Timestamp) -> Self {
        let Some(history) = x.and_then(|x| x.get_child("history", ns::MUC)) else {
            return Self::default();
        };

        let number = |name: &str| {
            history
                .attr(name)
                .and_then(|text| text.trim().parse::<u64>().ok())
        };
        let size =
            |name: &str| number(name).map(|value| usize::try_from(value).unwrap_or(usize::MAX));
        let seconds = number("seconds")
            .map(|seconds| Timestamp(now.0.saturating_sub(seconds.saturating_mul(1_000))));
        let since = history.attr("since").and_then(datetime::parse);

        Self {
            chars_max: size("maxchars"),
            stanzas_max: size("maxstanzas"),
            since: seconds.max(since),
        }
    }
}

impl History {
    /// Builds the history from the log of the store.
    pub(super) fn load(room: &str, entries: Vec<(u64, Vec<u8>)>) -> Self {
        let mut history = Self {
            last_id: entries.last().map_or(0, |(id, _)| *id),
            ..Self::default()
        };

        let read = |(id, xml): (u64, Vec<u8>)| {
            let stanza = codecs::stanza(&HISTORY, room, id, &xml)?;
            Some(HistoryEntry {
                id,
                at: imported::date_of(id, &xml, room),
                stanza,
            })
        };

        history.messages = entries.into_iter().filter_map(read).collect();
        history
    }

    /// Every message, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.messages.iter()
    }

    /// The newest messages that match all limits, oldest first.
    fn select(
        &self,
        room: &BareJid,
        wanted: HistoryRequest,
        stanzas_max: usize,
        is_anonymous: bool,
    ) -> Vec<&HistoryEntry> {
        let stanzas_max = wanted
            .stanzas_max
            .map_or(stanzas_max, |requested| requested.min(stanzas_max));

        // The newcomer gets the subject by itself (XEP-0045 §7.2.15).
        let messages = self
            .messages
            .iter()
            .rev()
            .filter(|entry| !changes_subject(&entry.stanza));

        let mut chars = 0usize;
        let fits = |entry: &&HistoryEntry| {
            // The limit counts the characters of the complete stanza, not bytes (XEP-0045 §7.2.14).
            chars = chars.saturating_add(match wanted.chars_max {
                Some(_) => String::from_utf8_lossy(&entry.delayed(room, is_anonymous).to_xml())
                    .chars()
                    .count(),
                None => 0,
            });
            wanted.chars_max.is_none_or(|max| chars <= max && max > 0)
        };
        let recent = |entry: &&HistoryEntry| wanted.since.is_none_or(|since| entry.at >= since);

        let mut chosen: Vec<_> = messages
            .take(stanzas_max)
            .filter(recent)
            .take_while(fits)
            .collect();
        chosen.reverse();

        chosen
    }

    /// The message of this id.
    pub(super) fn get(&self, id: u64) -> Option<&HistoryEntry> {
        let at = self
            .messages
            .binary_search_by_key(&id, |entry| entry.id)
            .ok()?;
        self.messages.get(at)
    }

    pub(super) fn replace(&mut self, new: HistoryEntry) {
        if let Ok(at) = self
            .messages
            .binary_search_by_key(&new.id, |entry| entry.id)
        {
            self.messages[at] = new;
        }
    }

    pub(super) fn push(&mut self, entry: HistoryEntry, messages_max: usize) {
        self.last_id = entry.id;
        self.messages.push_back(entry);
        self.shrink(messages_max);
    }

    /// Removes the oldest messages.
    /// `surplus` counts them, so that `Room::trim` can delete them from the store later.
    pub(super) fn shrink(&mut self, messages_max: usize) {
        let mut bytes: usize = self.messages.iter().map(|entry| entry.stanza.bytes()).sum();
        while self.messages.len() > messages_max
            || bytes > HISTORY_BYTES_MAX && self.messages.len() > 1
        {
            let Some(entry) = self.messages.pop_front() else {
                break;
            };

            bytes -= entry.stanza.bytes();
            self.surplus += 1;
        }
    }

    /// A page of the messages, as the store would return it.
    pub(super) fn page(&self, page: &Page) -> Entries {
        let is_wanted = |entry: &&HistoryEntry| {
            page.after.is_none_or(|after| entry.id > after)
                && page.before.is_none_or(|before| entry.id < before)
        };

        let wanted: Vec<_> = self.messages.iter().filter(is_wanted).collect();
        let skipped = if page.newest {
            wanted.len().saturating_sub(page.limit)
        } else {
            0
        };

        let wanted = wanted.into_iter().skip(skipped).take(page.limit);
        wanted
            .map(|entry| (entry.id, entry.stanza.to_xml()))
            .collect()
    }

    pub(super) fn trimmed(&mut self) {
        self.surplus = 0;
    }

    pub(super) fn last_id(&self) -> u64 {
        self.last_id
    }

    /// The answer to a query of the archive in a temporary room, which has nothing in the store.
    pub(super) fn answer(&self, query: &Query) -> Reply {
        match query {
            Query::Page(_, page) | Query::Search(_, page, _) => Reply::Page(self.page(page)),
            Query::Size(_, page) => {
                let entries = self.page(page).into_iter();
                Reply::Size(Size::of(entries.map(|(id, xml)| (id, xml.len()))))
            }
            Query::Fields(..) => Reply::Map(vec![]),
            _ => Reply::Count(self.messages.len() as u64),
        }
    }

    /// The writes that store the messages.
    pub(super) fn writes(&self, room: &BareJid) -> impl Iterator<Item = Write> {
        self.iter()
            .map(move |entry| HISTORY.append(room, entry.id, &entry.stanza))
    }

    /// The id up to which messages have left the history, if so many have left that a trim is due.
    fn due_trim(&self) -> Option<u64> {
        (self.surplus >= SURPLUS_MAX).then(|| {
            let oldest = self.messages.front();
            oldest.map_or(self.last_id, |entry| entry.id.saturating_sub(1))
        })
    }
}

/// The time stamp of a delayed message; `from` is the room (XEP-0045 §7.2.13).
pub(super) fn delay(room: &BareJid, at: Timestamp) -> Element {
    el("delay", ns::DELAY)
        .with("from", room.as_str())
        .with("stamp", datetime::stamp(at))
}

impl Room {
    /// Adds a message to the history, and to the archive of a persistent room.
    pub(super) fn add_to_history(&mut self, message: &Stanza, id: u64, step: &mut Step<'_, Self>) {
        if !is_archivable(message) {
            return;
        }

        // `dated` adds the real date if the time in `id` lies in the future (`is_ahead`), because a
        // clock is or was wrong. `with_author` adds the real JID of the author.
        let message =
            &self.with_author(&archive::dated(message, &self.address, id, step.date), step);
        if self.config.persistent {
            step.persist(vec![HISTORY.append(&self.address, id, message)]);
            // Now and then, this checks the archive's limits and removes the oldest messages.
            crate::entities::archive::enforce_limits(self, self.history.last_id(), id, step);
        }

        let at = if archive::is_ahead(id, step.date) {
            step.date
        } else {
            archive::time_of(id)
        };
        let entry = HistoryEntry {
            id,
            at,
            stanza: message.clone(),
        };

        self.commit(Change::MessageAdded(entry), step);
        self.trim(step);
    }

    /// The length of the history that a room owner has chosen; `None` if the room follows the
    /// default of the service. If the room has no setting for it, a length other than the initial
    /// one counts as a choice.
    pub(super) fn history_choice(&self) -> Option<usize> {
        match self.setting(HISTORY_FIELD) {
            Some(number) => number.parse().ok(),
            None => Some(self.config.history_max).filter(|max| *max != INITIAL_HISTORY_MAX),
        }
    }

    /// Applies a changed default or limit of the service to the length of the history. The room
    /// calls it before each input. It does nothing while another change is being stored, or if the
    /// stored room is damaged.
    pub(super) fn follow_history_limit(&mut self, step: &mut Step<'_, Self>) {
        let choice = self.history_choice();
        let history_max = choice
            .unwrap_or(step.options.rooms.history_max)
            .min(step.options.limits.room_history_max);

        let can_change =
            self.stage() == Stage::Open && !self.findings.is_damaged && !self.writing.is_busy();
        if history_max != self.config.history_max && can_change {
            // The new length no longer shows the choice, so the setting keeps it. An empty one
            // stands for the default.
            let mut settings = self.features.get::<Settings>().cloned().unwrap_or_default();
            settings.0.insert(
                HISTORY_FIELD.to_owned(),
                choice.map(|max| max.to_string()).unwrap_or_default(),
            );
            self.persist_state::<Settings>(&settings, step);

            self.commit(
                Change::Configured(Config {
                    history_max,
                    ..self.config.clone()
                }),
                step,
            );
            self.persist_document(step);
        }
    }

    /// Removes the oldest messages of an archive that exceeds a limit.
    pub(super) fn check_archive(&mut self, step: &mut Step<'_, Self>) {
        self.expire_copy(step);
        if self.exists() && self.config.persistent {
            crate::entities::archive::check_limits(self, step);
        }
    }

    /// Deletes the messages that have left the history from the store, several at a time, if the
    /// room keeps no archive. In any case it resets their count.
    pub(super) fn trim(&mut self, step: &mut Step<'_, Self>) {
        let Some(last_removed) = self.history.due_trim() else {
            return;
        };

        // The archive keeps messages that new occupants no longer get. `Never` means that
        // the operator has turned archiving off. A legal hold (`is_held`) forbids the
        // deletion even then.
        if self.config.persistent
            && step.options.archive == Preference::Never
            && !step.options.is_held(&self.address)
        {
            step.persist(vec![HISTORY.trim(&self.address, last_removed)]);
        }

        self.commit(Change::Trimmed, step);
    }

    /// Sends a new occupant the recent messages, except those that are too old for the archive.
    pub(super) fn send_history(
        &self,
        session: &FullJid,
        mut wanted: HistoryRequest,
        step: &mut Step<'_, Self>,
    ) {
        // `next_id(0, date)` is the present time as an id, and `oldest` subtracts the archive's
        // maximum age from it.
        let oldest =
            archive::Limits::of(step.options, &self.address).oldest(archive::next_id(0, step.date));
        wanted.since = wanted.since.max(Some(archive::time_of(oldest)));

        let is_anonymous = self.config.is_anonymous();
        for entry in
            self.history
                .select(&self.address, wanted, self.config.history_max, is_anonymous)
        {
            // The operator's delivery rules can separate the new occupant from the author.
            if !self.hides_message(|| entry.stanza.child("x", ns::MUC_USER), session, step) {
                step.route(
                    entry
                        .delayed(&self.address, is_anonymous)
                        .with_to(session.clone()),
                );
            }
        }
    }
}

/// Whether the message is remembered and archived. Changes of the subject are
/// (XEP-0313 §5.1.2).
pub(super) fn is_archivable(message: &Stanza) -> bool {
    classify(message).is_for_room_archive()
}
