//! The archived messages of a room: their real authors (XEP-0313 §6.1.2), and the access
//! of features to them.
//!
//! Each message of an occupant ends with an `<x/>` that has the real JID. The room decides at each
//! query who gets it.

use memchr::memmem;
use minidom::Element;

use super::affiliations::{Affiliation, Role};
use super::anonymity::hide_stamps_in;
use super::broadcast::deliver;
use super::history::HistoryEntry;
use super::rules::groups_element;
use super::{Change, Room, Subject};
pub use crate::entities::archive::Entries;
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{Env, Machine, Step, store_error};
use crate::model::archive::HISTORY;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Facts, Stanza, StanzaError};
use crate::store::Page;
use crate::xml::{Serialized, writer};

/// The start tag of the element with the real author.
const AUTHOR_TAG: &[u8] = b"<x xmlns='http://jabber.org/protocol/muc#user'>";
/// Marks the author of a message that was written while the room was anonymous. Requesters
/// never get the mark.
const ANONYMOUS_MARK: &[u8] = b"<status code='173'/>";

/// Removes the real author from a recent message. Each new occupant causes this, so the usual
/// case needs no parsing.
pub(super) fn remove_author(message: &mut Stanza) {
    // `inner` is the serialised children. `Facts::MUC_USER` is a flag that says that one of them
    // is such an `<x/>`.
    let is_last = message.facts.contains(Facts::MUC_USER) && message.inner.ends_with(b"</x>");
    match is_last
        .then(|| memmem::rfind(&message.inner, AUTHOR_TAG))
        .flatten()
    {
        Some(start) => {
            message.inner.truncate(start);
            message.facts.remove(Facts::MUC_USER);
        }
        None => message.remove(Facts::MUC_USER, |child| child.is("x", ns::MUC_USER)),
    }
}

/// Ends a message with its real author.
pub(super) fn add_author(
    message: &mut Stanza,
    jid: &jid::Jid,
    affiliation: Affiliation,
    role: Role,
    is_anonymous: bool,
    groups: Option<&Element>,
) {
    let mut x = Vec::with_capacity(256);
    x.extend_from_slice(AUTHOR_TAG);
    x.extend_from_slice(b"<item");
    writer::attribute("affiliation", affiliation.name(), &mut x);
    writer::attribute("jid", jid.as_str(), &mut x);
    writer::attribute("role", role.name(), &mut x);
    x.extend_from_slice(b"/>");

    if is_anonymous {
        x.extend_from_slice(ANONYMOUS_MARK);
    }
    if let Some(groups) = groups {
        writer::element(groups, ns::MUC_USER, &mut x);
    }
    x.extend_from_slice(b"</x>");

    message.splice(&x, Facts::MUC_USER);
}

impl Room {
    /// The message as it is archived, with its real author.
    pub(super) fn with_author(&self, message: &Stanza, env: &Env<'_>) -> Stanza {
        let mut archived = message.clone();
        // The author is the occupant whose nickname is in `from`, or the member who writes from
        // outside the room in this step. A message of the room itself has none.
        let Some(author) = self.author_of(message) else {
            return archived;
        };

        add_author(
            &mut archived,
            &author.shown().jid,
            author.affiliation,
            author.role,
            self.config.is_anonymous(),
            groups_element(&author.user, env).as_ref(),
        );

        archived
    }

    /// Prepares one result of an archive query. The message is emptied if the operator's delivery
    /// rules separate the reader from its author.
    ///
    /// Removes the real author from an archived message unless the sender of `iq` may see it.
    /// Moderators always may. Other users may if the room was not anonymous when the message was
    /// written, and is not anonymous now.
    pub(crate) fn hide_author(&self, iq: &Stanza, message: &mut Element, env: &Env<'_>) {
        let author = || message.get_child("x", ns::MUC_USER).cloned();
        if iq
            .from
            .as_ref()
            .is_some_and(|reader| self.hides_message(author, reader, env))
        {
            // An empty message keeps the place of the hidden one, so that paging
            // works (XEP-0313 §3.2).
            *message = Stanza::message(crate::stanza::MessageType::Groupchat)
                .with_from(self.address.clone())
                .to_element();
            return;
        }

        let mark = message
            .get_child_mut("x", ns::MUC_USER)
            .and_then(|x| x.remove_child("status", ns::MUC_USER));
        let is_moderator = iq
            .from
            .as_ref()
            .is_some_and(|from| self.is_moderator(iq, &Requester::of(from), env));
        if is_moderator || mark.is_none() && !self.config.is_anonymous() {
            return;
        }

        message.remove_child("x", ns::MUC_USER);
        if let Some(Ok(alias)) = message.attr("from").map(jid::Jid::stored) {
            // A `<delay/>` can name the real author too, so its address is replaced
            // by the occupant JID.
            hide_stamps_in(message.children_mut(), &alias);
        }
    }

    /// Whether [`Room::hide_author`] could change the message for any reader.
    pub(crate) fn may_hide_author(&self, message: Serialized<'_>, env: &Env<'_>) -> bool {
        let may_have_mark = message.tags("status").next().is_some();
        may_have_mark || self.config.is_anonymous() || !env.options.rules.is_empty()
    }

    /// The recent messages as they are archived, oldest first.
    pub fn recent_messages(&self) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.history.iter()
    }

    /// Whether the room can tell that it never had a message. A temporary room with a full history
    /// cannot.
    pub fn remembers_all_messages(&self) -> bool {
        self.config.persistent || self.history.iter().count() < self.config.history_max
    }

    /// Reads a page of the archive and passes it to `then`. If the page begins among the recent
    /// messages in memory, it has only those, and `then` runs at once. So a short page does not
    /// mean the end of the archive; only an empty page does.
    pub fn read_archive<F>(&mut self, page: Page, step: &mut Step<'_, Self>, then: F)
    where
        F: FnOnce(&mut Self, Result<Entries, StanzaError>, &mut Step<'_, Self>) + Send + 'static,
    {
        // With `newest`, the page takes the newest messages of its range, and otherwise the oldest.
        let is_recent = self.history.iter().next().is_some_and(|oldest| {
            if page.newest {
                page.before.is_none_or(|before| oldest.id < before)
            } else {
                page.after
                    .is_some_and(|after| oldest.id <= after.saturating_add(1))
            }
        });

        if is_recent || !self.config.persistent {
            let entries = self.history.page(&page);
            return then(self, Ok(entries), step);
        }

        // The room can be destroyed and created again while the store answers. `digest` depends on
        // the room's secret key, so it differs for such a later room.
        let identity = self.digest(b"");
        step.query(
            HISTORY.raw().page(&self.address, page),
            move |room, reply, step| {
                let entries = match reply {
                    Ok(entries) if room.digest(b"") == identity => Ok(entries),
                    Ok(_) => Err(no_such_message()),
                    Err(error) => Err(store_error(&error)),
                };
                then(room, entries, step);
            },
        );
    }

    /// Replaces messages in the history and in the archive, as retraction does with tombstones. If
    /// one of them has set the subject, the room has no subject afterwards. Under a legal hold
    /// (`is_held`) the operator forbids deletion, so the stored messages stay unchanged.
    pub fn replace(&mut self, messages: Vec<(u64, Stanza)>, step: &mut Step<'_, Self>) {
        let is_held = step.options.is_held(&self.address);
        if self.config.persistent && !messages.is_empty() && !is_held {
            // Appending under an existing id replaces the stored message.
            let write = |(id, new): &(u64, Stanza)| HISTORY.append(&self.address, *id, new);
            let mut writes: Vec<_> = messages.iter().map(write).collect();
            writes.extend(self.replace_in_copy(&messages));
            step.persist(writes);
            self.publish_removal(&messages, step);
        }

        let subject_id = self
            .subject
            .message
            .iter()
            .flat_map(Stanza::children)
            .rfind(|it| it.is("stanza-id", ns::SID))
            .and_then(|id| id.attr("id")?.parse().ok());

        for (id, stanza) in messages {
            if let Some(at) = self
                .history
                .get(id)
                .filter(|_| !is_held)
                .map(|entry| entry.at)
            {
                self.commit(Change::Replaced(HistoryEntry { id, at, stanza }), step);
            }

            if subject_id == Some(id) {
                self.remove_subject(step);
            }
        }

        self.notify_features(&RoomEvent::Replaced, step);
    }

    /// Removes the subject, and tells the occupants.
    pub(super) fn remove_subject(&mut self, step: &mut Step<'_, Self>) {
        self.commit(Change::Subject(Subject::default()), step);
        self.persist_subject(step);
        deliver(
            // `false`: the subject is not withheld from the receivers. It is empty now.
            self.subject_message(false),
            self.occupants.receivers(),
            step,
        );
    }

    /// Removes the messages that were archived while the store removed the archive. A later room
    /// must not inherit them.
    ///
    /// The room calls this after the store has destroyed it, or has made it temporary.
    pub(super) fn remove_late_messages(&self, step: &mut Step<'_, Self>) {
        step.persist(vec![HISTORY.trim(&self.address, self.history.last_id())]);
    }
}

/// The error for a message id that the room does not have.
pub fn no_such_message() -> StanzaError {
    Condition::ItemNotFound.text("The room has no such message, or does not remember it any more.")
}
