//! The account of a [subscriber](super::subscribers) reads the messages of its periods: those that
//! it has missed, and those for a query of the user's archive.

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::affiliations::Affiliation;
use super::archived::Entries;
use super::history::HistoryEntry;
use super::subscribers::{PERIODS_MAX, Period, Subscriber};
use super::{MISSED_MESSAGES, Room};
use crate::base::codecs;
use crate::entities::machine::{Env, Step, store_error};
use crate::model::archive::{HISTORY, imported, is_tombstone};
use crate::model::author;
use crate::model::mucsub::{self, Batch, Node, Read, Wrapped};
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::{Page, StoreError};

/// The number of messages in one answer.
const BATCH_MAX: usize = 100;
/// An answer ends when its messages have so many bytes.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// It also ends at `sites.sender_bytes_max` divided by this number. Wrappers enlarge the messages.
const OUTBOX_DIVISOR: u64 = 8;

/// All that decides which messages of a room one user gets, and in which form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    periods: Vec<Period>,
    inviter: Option<BareJid>,
    /// See [`Room::imported_until`].
    imported_until: Option<u64>,
    is_anonymous: bool,
    /// The user may know the authors of an anonymous room.
    knows_authors: bool,
}

impl Access {
    /// The last id of periods that have all ended.
    pub(super) fn end(&self) -> u64 {
        self.periods.last().and_then(|it| it.until).unwrap_or(0)
    }

    /// Limits the periods to the ids after `start` and up to `end`. `None`: no id remains.
    pub(super) fn between(mut self, start: u64, end: u64) -> Option<Self> {
        self.periods.retain_mut(|it| {
            it.after = it.after.max(start);
            it.until = Some(it.until.map_or(end, |until| until.min(end)));
            it.until > Some(it.after)
        });
        Some(self).filter(|it| !it.periods.is_empty())
    }

    /// Adds the access to a later room of the same name. The stricter anonymity applies to both.
    pub(super) fn followed_by(self, later: Self) -> Self {
        let mut periods = [self.periods, later.periods].concat();
        // The periods of a later room must not displace those of the earlier room.
        periods.truncate(PERIODS_MAX * PERIODS_MAX);
        Self {
            periods,
            inviter: later.inviter,
            imported_until: self.imported_until.max(later.imported_until),
            is_anonymous: self.is_anonymous || later.is_anonymous,
            knows_authors: self.knows_authors && later.knows_authors,
        }
    }
}

/// A read that is in progress.
struct Reading {
    iq: Stanza,
    user: BareJid,
    request: Read,
    /// See [`Batch::end`].
    end: u64,
    /// The part of the request that lies in one period.
    page: Page,
    /// Whether the request continues in another period.
    has_more_periods: bool,
    /// Whether that period belongs to a [destroyed room](super::missed_messages).
    is_of_destroyed: bool,
    /// [`Room::destroyed_until`] when the read began.
    destroyed_until: u64,
}

/// The parts of a request that lie in the periods, oldest first. Only the ids
/// after `start` and up to `end` count.
fn pages(request: &Read, periods: &[Period], start: u64, end: u64) -> Vec<Page> {
    let page = |period: &Period| {
        let after = period.after.max(request.after.unwrap_or(0)).max(start);
        let last = period.until.unwrap_or(end).min(end);
        let before = request.before.unwrap_or(u64::MAX).min(last + 1);
        (after.saturating_add(1) < before).then(|| Page {
            after: Some(after),
            before: Some(before),
            limit: request.limit.clamp(1, BATCH_MAX),
            newest: request.newest,
        })
    };

    periods.iter().filter_map(page).collect()
}

impl Room {
    fn check_reader(&self, user: &BareJid, env: &Env<'_>) -> Result<(), StanzaError> {
        if self.subscriber(user).is_none() && self.recipient(user).is_none() {
            Err(Condition::ItemNotFound.into())
        } else if self.is_forbidden_to(user, env) {
            Err(Condition::Forbidden.into())
        } else {
            Ok(())
        }
    }

    /// The access of a present or former subscriber, for a delivery or for the user's archive.
    pub(super) fn access(&self, user: &BareJid, record: &Subscriber, is_delivery: bool) -> Access {
        Access {
            periods: record.periods.clone(),
            inviter: record.inviter.clone(),
            imported_until: self.imported_until(record, is_delivery),
            is_anonymous: self.config.is_anonymous(),
            knows_authors: self.own_affiliation(user) >= Affiliation::Admin,
        }
    }

    /// Whether a subscriber may know the real author of an archived message.
    pub fn reveals_author(&self, user: &BareJid, was_anonymous: bool) -> bool {
        !was_anonymous && !self.config.is_anonymous()
            || self.own_affiliation(user) >= Affiliation::Admin
    }

    /// The [`pages`] of destroyed rooms and of this one, in the direction of the request.
    fn pages_for(&self, user: &BareJid, request: &Read, env: &Env<'_>) -> Vec<Page> {
        let end = self.newest_message_id();
        let mut all = vec![];
        let mut start = 0;
        if let Some(access) = self.recipient(user) {
            let imported = access.imported_until.unwrap_or(0);
            all = pages(request, &access.periods, imported, end);
            start = access.end();
        }

        let record = self.subscriber(user);
        if let Some(record) = record.filter(|_| self.archives_for_subscribers(env)) {
            let imported = self.imported_until(record, request.is_delivery);
            start = start.max(imported.unwrap_or(0));
            all.extend(pages(request, &record.periods, start, end));
        }

        if request.newest {
            all.reverse();
        }
        all
    }

    /// Answers a [`Read`].
    pub(super) fn read_for_subscriber(
        &mut self,
        iq: Stanza,
        user: BareJid,
        step: &mut Step<'_, Self>,
    ) {
        let Some(request) = mucsub::unpack::<Read>(&iq, "read") else {
            return step.refuse(&iq, Condition::BadRequest);
        };
        if let Err(error) = self.check_reader(&user, step) {
            return step.refuse(&iq, error);
        }
        let end = self.newest_message_id();
        let mut pages = self.pages_for(&user, &request, step).into_iter();

        let page = pages.next();
        let is_empty = page.is_none();
        let end = if request.is_delivery {
            end
        } else {
            self.next_message_id(step.creation_date()) - 1
        };
        let destroyed_end = self.recipient(&user).map(Access::end);
        let after = page.as_ref().and_then(|it| it.after);
        let reading = Reading {
            is_of_destroyed: after.is_some() && after < destroyed_end,
            destroyed_until: self.destroyed_until(),
            iq,
            user,
            request,
            end,
            page: page.unwrap_or_default(),
            has_more_periods: pages.next().is_some(),
        };

        let oldest = self.history.iter().next().map(|it| it.id);
        let is_recent = oldest.is_some() && oldest <= reading.page.after.map(|it| it + 1);
        if is_empty {
            self.finish_reading(reading, vec![], step);
        } else if is_recent && !reading.is_of_destroyed {
            let entries = self.history.page(&reading.page);
            self.finish_reading(reading, entries, step);
        } else {
            // The store can still lack messages, for example those of a former owner.
            step.persist_then(vec![], |room, step| {
                room.read_stored_messages(reading, step)
            });
        }
    }

    fn read_stored_messages(&self, reading: Reading, step: &mut Step<'_, Self>) {
        let log = if reading.is_of_destroyed {
            MISSED_MESSAGES
        } else {
            HISTORY
        };
        let query = log.raw().page(&self.address, reading.page.clone());
        step.query(query, move |room, reply, step| match reply {
            Ok(entries) => room.finish_reading(reading, entries, step),
            // One damaged entry must not stop each query of the user's archive.
            Err(StoreError::Failed(_) | StoreError::Damaged(_)) if !reading.request.is_delivery => {
                step.refuse(&reading.iq, Condition::InternalServerError);
            }
            Err(error) => step.refuse(&reading.iq, store_error(&error)),
        });
    }

    /// Answers with the entries that the user may see now.
    fn finish_reading(
        &mut self,
        reading: Reading,
        mut entries: Entries,
        step: &mut Step<'_, Self>,
    ) {
        // A destruction can have removed the entries before the store has read them.
        if self.writing.copy.is_some() {
            return self.defer_request(reading.iq, step);
        }
        if reading.destroyed_until != self.destroyed_until() {
            return self.read_for_subscriber(reading.iq, reading.user, step);
        }

        let Reading {
            iq,
            page,
            user,
            request,
            ..
        } = &reading;
        if let Err(error) = self.check_reader(user, step) {
            return step.refuse(iq, error);
        }
        let record = self.subscriber(user);
        let access = match record {
            Some(record) if !reading.is_of_destroyed => {
                self.access(user, record, request.is_delivery)
            }
            _ => self.recipient(user).cloned().unwrap_or_default(),
        };
        if page.newest {
            entries.reverse();
        }

        // The outbox for another site would refuse a larger answer each time.
        let share = step.options.links.sender_bytes_max / OUTBOX_DIVISOR;
        let bytes_max =
            usize::try_from(share).map_or(BATCH_BYTES_MAX, |it| it.min(BATCH_BYTES_MAX));
        let mut bytes = 0;
        let fits = |(_, xml): &&(u64, Vec<u8>)| {
            let fits = bytes < bytes_max;
            bytes += xml.len();
            fits
        };
        let taken = &entries[..entries.iter().take_while(fits).count()];
        let next = match taken.last() {
            Some((id, _)) if taken.len() < entries.len() || taken.len() == page.limit => Some(*id),
            _ if !reading.has_more_periods => None,
            _ if page.newest => page.after.map(|id| id + 1),
            _ => page.before.map(|id| id - 1),
        };

        let wrap = |(id, xml): &(u64, Vec<u8>)| {
            let is_removed = request.is_delivery && is_tombstone(xml);
            (!is_removed).then(|| self.wrap_entry((*id, xml), user, &access, step))?
        };
        let batch = Batch {
            status: self.status(user, record),
            after: request.after.unwrap_or(0),
            end: reading.end,
            next,
            messages: taken.iter().filter_map(wrap).collect(),
        };

        let mut result = iq.result(Some(&mucsub::pack("batch", &batch)));
        if let Some(inviter) = &access.inviter {
            author::add_inviter(&mut result, inviter);
        }
        step.route(result);
    }

    /// An entry as the user would have got it. `None`: it is damaged, or not for this user.
    fn wrap_entry(
        &self,
        (id, xml): (u64, &[u8]),
        user: &BareJid,
        access: &Access,
        env: &Env<'_>,
    ) -> Option<Wrapped> {
        let entry = HistoryEntry {
            id,
            at: imported::date_of(id, xml, self.address.as_str()),
            stanza: codecs::stanza(&HISTORY, &self.address, id, xml)?,
        };
        let node = Node::of(&entry.stanza);
        let x = entry.stanza.child("x", ns::MUC_USER);

        let is_imported = |until| id <= until || imported::has_date(&entry.stanza, &self.address);
        if !access.periods.iter().any(|it| it.covers(id, node))
            || access.imported_until.is_some_and(is_imported)
            || self.hides_message(|| x.clone(), user, env)
        {
            return None;
        }

        let message = entry.as_sent(&self.address, access.is_anonymous);
        let mut wrapper = mucsub::wrap(&self.address, node, &id.to_string(), &message.to_xml());

        // The user's blocks apply to a real address only if the user may know it.
        let was_anonymous = x
            .as_ref()
            .is_some_and(|x| x.has_child("status", ns::MUC_USER));
        let is_known = access.knows_authors || !was_anonymous && !access.is_anonymous;
        let item = x.as_ref().and_then(|x| x.get_child("item", ns::MUC_USER));
        let real = item.and_then(|it| Jid::stored(it.attr("jid")?).ok());
        for author in message.from.iter().chain(real.iter().filter(|_| is_known)) {
            author::add(&mut wrapper, author);
        }

        Some(Wrapped {
            id,
            at: entry.at,
            xml: String::from_utf8(mucsub::addressed(&wrapper, user).to_xml()).ok()?,
        })
    }
}
