//! The messages that [subscribers](super::subscribers) can still lack when an owner destroys their
//! room. These users are the *recipients*.
//!
//! The destruction copies the messages to a log that only the recipients' accounts read. Each account
//! reports when its clients have them, and the last report removes the log. The recipients outlive
//! the room, so a later room of the same name serves them, and gives its messages higher ids.
//!
//! The archive must not change during the copy, so messages and requests wait. The archive goes only
//! when the store has the copy, so a request that runs again after a failover loses nothing.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::subscriber_reads::Access;
use super::subscribers::Subscriber;
use crate::entities::hooks::State;
use crate::entities::hooks::state::by_address;
use crate::entities::machine::{Env, Step};
use crate::model::accounts::references;
use crate::model::archive::{Limits, next_id};
use crate::model::mucsub::Status;
use crate::stanza::Stanza;
use crate::store::Write;
use crate::store::catalogue::Damaged;

crate::store::table! {
    /// The messages for the recipients, with their ids from the archive. The room removes the log.
    pub MISSED_MESSAGES: Log<Stanza> = "missed-messages", crate::base::codecs::STANZA,
    owner: Room, removal: Keep, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives];
    /// The addresses of a conference service that have a copy. The room removes its field.
    pub DESTROYED_ROOMS: Map<BareJid, ()> = "rooms-destroyed", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: Yes, readers: None, damaged: Skip, flags: [Paged]
}

/// The reason of a reference to a recipient's account.
const REFERENCE: &str = "missed-messages";
/// The stored field of [`Recipients::until`]. It is no address.
const UNTIL_FIELD: &str = "@";

/// The recipients of all destroyed rooms of this address. The store has one field for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recipients {
    by_user: BTreeMap<BareJid, Access>,
    /// The newest id of those rooms. Under a legal hold, it outlives the recipients, as the log does.
    until: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum RecipientChange {
    Replaced(Recipients),
    Removed(BareJid),
}

impl State for Recipients {
    type Change = RecipientChange;
    const NAME: &'static str = "recipients";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, change: RecipientChange) {
        match change {
            RecipientChange::Replaced(new) => *self = new,
            RecipientChange::Removed(user) => {
                self.by_user.remove(&user);
            }
        }
    }

    fn references(&self) -> Vec<(BareJid, String)> {
        let users = self.by_user.keys();
        users.map(|it| (it.clone(), REFERENCE.into())).collect()
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let (until, users): (Vec<_>, Vec<_>) = fields.iter().partition(|it| it.0 == UNTIL_FIELD);
        let until = until.first().map_or("0", |it: &(&str, &str)| it.1);
        Some(Self {
            by_user: by_address(&users)?,
            until: until.parse().ok()?,
        })
    }
}

/// The progress of the copy. It is not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct ArchiveCopy {
    has_begun: bool,
    /// The ids that an earlier retraction has replaced meanwhile. A page can have their old text.
    replaced: BTreeSet<u64>,
}

impl Room {
    pub(super) fn recipients(&self) -> impl Iterator<Item = &BareJid> {
        let all = self.features.get::<Recipients>();
        all.into_iter().flat_map(|it| it.by_user.keys())
    }

    pub(super) fn recipient(&self, user: &BareJid) -> Option<&Access> {
        self.features.get::<Recipients>()?.by_user.get(user)
    }

    /// The newest id of the destroyed rooms that have a copy, or 0.
    pub(super) fn destroyed_until(&self) -> u64 {
        self.features.get::<Recipients>().map_or(0, |it| it.until)
    }

    /// The present and former subscribers who can lack archived messages.
    pub(super) fn owed_subscribers(&self) -> impl Iterator<Item = (&BareJid, &Subscriber)> {
        self.subscriber_records()
            .filter(|(_, it)| (it.subscription.is_some() || it.is_owed) && !it.periods.is_empty())
    }

    /// Begins the copy, if a subscriber can lack messages. Returns whether it has begun.
    pub(super) fn begin_copy(&mut self, env: &Env<'_>) -> bool {
        let is_needed =
            self.archives_for_subscribers(env) && self.owed_subscribers().next().is_some();
        self.writing.copy = is_needed.then(Box::default);
        is_needed
    }

    /// The writes that copy the next page of the archive. Without a copy, there are none.
    pub(super) fn copy_page(&mut self, entries: &[(u64, Vec<u8>)]) -> Vec<Write> {
        let periods = self
            .owed_subscribers()
            .filter_map(|it| it.1.periods.first());
        let start = periods.map(|it| it.after).min().unwrap_or(u64::MAX);
        let earlier = self.destroyed_until();
        let (Some(copy), Some((first, _))) = (&mut self.writing.copy, entries.first()) else {
            return vec![];
        };

        // The log can have the rest of a failed copy, which the new recipients must not read.
        let is_first = !std::mem::replace(&mut copy.has_begun, true);
        let trim = (is_first && earlier == 0)
            .then(|| MISSED_MESSAGES.trim(&self.address, first.saturating_sub(1)));

        let wanted = entries
            .iter()
            .filter(|(id, _)| *id > start.max(earlier) && !copy.replaced.contains(id));
        let appends = wanted.map(|(id, xml)| MISSED_MESSAGES.raw().append(&self.address, *id, xml));
        trim.into_iter().chain(appends).collect()
    }

    /// The writes that apply a replacement of messages to the copy, if one is in progress.
    pub(super) fn replace_in_copy(&mut self, messages: &[(u64, Stanza)]) -> Vec<Write> {
        let Some(copy) = &mut self.writing.copy else {
            return vec![];
        };

        copy.replaced.extend(messages.iter().map(|(id, _)| id));
        let write = |(id, new): &(u64, Stanza)| MISSED_MESSAGES.append(&self.address, *id, new);
        messages.iter().map(write).collect()
    }

    /// All recipients after the destruction. `None`: it adds none.
    pub(super) fn next_recipients(&self) -> Option<Recipients> {
        self.writing.copy.as_ref()?;
        let earlier = self.features.get::<Recipients>();
        let mut all = earlier.cloned().unwrap_or_default();
        let newest = self.newest_message_id();

        for (user, record) in self.owed_subscribers() {
            let Some(access) = self.access(user, record, true).between(all.until, newest) else {
                continue;
            };
            let access = match all.by_user.remove(user) {
                Some(earlier) => earlier.followed_by(access),
                None => access,
            };
            all.by_user.insert(user.clone(), access);
        }

        all.until = newest;
        Some(all).filter(|it| !it.by_user.is_empty())
    }

    fn recipient_write(&self, name: &str, json: Option<String>) -> Write {
        self.feature_write(&format!("{}\n{name}", Recipients::NAME), json)
    }

    /// The writes that store the recipients. They must follow each removal of the room's states.
    pub(super) fn recipient_writes(&self, all: &Recipients) -> Vec<Write> {
        let mut writes = vec![
            DESTROYED_ROOMS.set(self.address.domain().as_str(), &self.address, &()),
            self.recipient_write(UNTIL_FIELD, Some(all.until.to_string())),
        ];
        for (user, access) in &all.by_user {
            let json = serde_json::json!(access).to_string();
            writes.push(self.recipient_write(user.as_str(), Some(json)));
            writes.push(references::write(user, &self.address, REFERENCE, true));
        }
        writes
    }

    /// Removes a recipient, and the messages together with the last one.
    pub(super) fn remove_recipient(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        if self.recipient(user).is_none() {
            return;
        }

        self.change_state::<Recipients>(&RecipientChange::Removed(user.clone()), step);
        let mut writes = vec![
            self.recipient_write(user.as_str(), None),
            references::write(user, &self.address, REFERENCE, false),
        ];
        writes.extend(self.end_unused_copy(step));
        step.persist(writes);
    }

    /// Removes a recipient, and tells the account if the room has nothing else for it.
    pub(super) fn release_recipient(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        self.remove_recipient(user, step);
        if self.subscriber(user).is_none() {
            step.route(Status::Gone.notice(&self.address, user));
        }
    }

    /// Removes the messages up to this id, and the recipients who have no later ones.
    pub(super) fn trim_copy(&mut self, last: u64, step: &mut Step<'_, Self>) {
        let until = self.destroyed_until();
        if until == 0 {
            return;
        }

        let mut writes = vec![MISSED_MESSAGES.trim(&self.address, last.min(until))];
        writes.extend(self.end_unused_copy(step));
        step.persist(writes);

        let has_none = |user: &&BareJid| self.recipient(user).is_some_and(|it| it.end() <= last);
        let finished: Vec<_> = self.recipients().filter(has_none).cloned().collect();
        for user in &finished {
            self.release_recipient(user, step);
        }
    }

    /// Applies the maximum age of the archive to the copy.
    pub(super) fn expire_copy(&mut self, step: &mut Step<'_, Self>) {
        let now = next_id(0, step.options.retention_clock.date(step.clocks()));
        let oldest = Limits::of(step.options, &self.address).oldest(now);
        // A destruction that is in progress would store the recipients again.
        if oldest > 0 && !self.writing.is_busy() {
            self.trim_copy(oldest - 1, step);
        }
    }

    /// Ends a copy that has neither recipients nor a legal hold. Returns the writes that remove it.
    fn end_unused_copy(&mut self, step: &mut Step<'_, Self>) -> Vec<Write> {
        if self.recipients().next().is_some() || step.options.is_held(&self.address) {
            return vec![];
        }

        self.change_state::<Recipients>(&RecipientChange::Replaced(Recipients::default()), step);
        let mut writes = vec![
            MISSED_MESSAGES.clear(&self.address),
            self.recipient_write(UNTIL_FIELD, None),
            DESTROYED_ROOMS.remove(self.address.domain().as_str(), &self.address),
        ];
        // With several sites, this lets the site release the room's name.
        writes.extend(step.options.name_check(&self.address, step.date));
        writes
    }
}
