//! The account of a [subscriber](super::subscribers) reads the messages of its periods: those that
//! it has missed, and those for a query of the user's archive.

use jid::{BareJid, Jid};
use minidom::Element;

use super::Room;
use super::affiliations::Affiliation;
use super::archived::Entries;
use super::history::HistoryEntry;
use super::subscribers::{Period, Subscriber};
use crate::base::codecs;
use crate::entities::machine::{Env, Step, store_error};
use crate::model::archive::{HISTORY, imported, is_tombstone};
use crate::model::author;
use crate::model::mucsub::{self, Batch, Node, Read, Wrapped};
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::{Page, StoreError};

/// The number of messages in one answer.
pub(super) const BATCH_MAX: usize = 100;
/// An answer ends when its messages have so many bytes.
pub(super) const BATCH_BYTES_MAX: usize = 256 * 1024;

/// An entry of the archive, with the parts that decide who gets it.
pub(super) struct Parsed {
    entry: HistoryEntry,
    node: Node,
    x: Option<Element>,
    is_tombstone: bool,
}

impl Parsed {
    /// The item of a [`Batch`] with this wrapper of the entry.
    pub(super) fn item(&self, wrapper: &Stanza) -> Option<Wrapped> {
        Some(Wrapped {
            id: self.entry.id,
            at: self.entry.at,
            xml: String::from_utf8(wrapper.to_xml()).ok()?,
        })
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
}

/// The parts of a request that lie in the periods, in the direction of the request. Only the ids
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

    let mut pages: Vec<_> = periods.iter().filter_map(page).collect();
    if request.newest {
        pages.reverse();
    }
    pages
}

impl Room {
    /// The record of a user who may read now.
    fn reader(&self, user: &BareJid, env: &Env<'_>) -> Result<&Subscriber, StanzaError> {
        let record = self.subscriber(user).ok_or(Condition::ItemNotFound)?;
        if self.is_forbidden_to(user, env) {
            return Err(Condition::Forbidden.into());
        }
        Ok(record)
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
        let end = self.newest_message_id();
        let mut pages = match self.reader(&user, step) {
            Ok(record) if self.archives_for_subscribers(step) => {
                let start = self.imported_until(record, &request).unwrap_or(0);
                pages(&request, &record.periods, start, end)
            }
            Ok(_) => vec![],
            Err(error) => return step.refuse(&iq, error),
        }
        .into_iter();

        let page = pages.next();
        let is_empty = page.is_none();
        let end = if request.is_delivery {
            end
        } else {
            self.next_message_id(step.creation_date()) - 1
        };
        let reading = Reading {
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
        } else if is_recent {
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
        let query = HISTORY.raw().page(&self.address, reading.page.clone());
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
    fn finish_reading(&self, reading: Reading, mut entries: Entries, step: &mut Step<'_, Self>) {
        let Reading { iq, page, .. } = &reading;
        let record = match self.reader(&reading.user, step) {
            Ok(record) => record,
            Err(error) => return step.refuse(iq, error),
        };
        if page.newest {
            entries.reverse();
        }

        let mut bytes = 0;
        let fits = |(_, xml): &&(u64, Vec<u8>)| {
            let fits = bytes < BATCH_BYTES_MAX;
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

        let user = &reading.user;
        let wrap = |(id, xml): &(u64, Vec<u8>)| {
            let parsed = self.parse_entry(*id, xml);
            let parsed =
                parsed.filter(|it| self.gives_entry(it, (user, record), &reading.request, step))?;
            let wrapper = self.wrap_entry(&parsed, self.knows_authors(user));
            parsed.item(&mucsub::addressed(&wrapper, user))
        };
        let batch = Batch {
            status: record.status(reading.end),
            after: reading.request.after.unwrap_or(0),
            end: reading.end,
            next,
            messages: taken.iter().filter_map(wrap).collect(),
        };

        let mut result = iq.result(Some(&mucsub::pack("batch", &batch)));
        if let Some(inviter) = &record.inviter {
            author::add_inviter(&mut result, inviter);
        }
        step.route(result);
    }

    /// Parses an entry of the archive. `None`: it is damaged.
    pub(super) fn parse_entry(&self, id: u64, xml: &[u8]) -> Option<Parsed> {
        let entry = HistoryEntry {
            id,
            at: imported::date_of(id, xml, self.address.as_str()),
            stanza: codecs::stanza(&HISTORY, &self.address, id, xml)?,
        };
        Some(Parsed {
            node: Node::of(&entry.stanza),
            x: entry.stanza.child("x", ns::MUC_USER),
            is_tombstone: is_tombstone(xml),
            entry,
        })
    }

    /// Whether a subscriber gets an entry for this request.
    pub(super) fn gives_entry(
        &self,
        parsed: &Parsed,
        (user, record): (&BareJid, &Subscriber),
        request: &Read,
        env: &Env<'_>,
    ) -> bool {
        let HistoryEntry { id, stanza, .. } = &parsed.entry;
        let is_imported = |until| *id <= until || imported::has_date(stanza, &self.address);
        let is_hidden = !record.covers(*id, parsed.node)
            || self
                .imported_until(record, request)
                .is_some_and(is_imported)
            || self.hides_message(|| parsed.x.clone(), user, env)
            || request.is_delivery && parsed.is_tombstone;
        !is_hidden
    }

    /// Whether a subscriber may know the authors of an anonymous room.
    pub(super) fn knows_authors(&self, user: &BareJid) -> bool {
        self.own_affiliation(user) >= Affiliation::Admin
    }

    /// An entry as a subscriber would have got it, but without a receiver.
    pub(super) fn wrap_entry(&self, parsed: &Parsed, knows_authors: bool) -> Stanza {
        let Parsed { entry, node, x, .. } = parsed;
        let message = entry.as_sent(&self.address, self.config.is_anonymous());
        let id = entry.id.to_string();
        let mut wrapper = mucsub::wrap(&self.address, *node, &id, &message.to_xml());

        // The user's blocks apply to a real address only if the user may know it.
        let was_anonymous = x
            .as_ref()
            .is_some_and(|x| x.has_child("status", ns::MUC_USER));
        let is_known = knows_authors || !was_anonymous && !self.config.is_anonymous();
        let item = x.as_ref().and_then(|x| x.get_child("item", ns::MUC_USER));
        let real = item.and_then(|it| Jid::stored(it.attr("jid")?).ok());
        for author in message.from.iter().chain(real.iter().filter(|_| is_known)) {
            author::add(&mut wrapper, author);
        }
        wrapper
    }
}
