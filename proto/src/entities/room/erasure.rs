//! Erases all messages of a room: its archive, its history and its subject.

use std::collections::BTreeSet;

use jid::BareJid;

use super::config::Config;
use super::persist::StoredRoom;
use super::{Change, MISSED_MESSAGES, ROOM, Room};
use crate::entities::archive::ARCHIVE_SIZE;
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{Effect, Machine, Order, Step};
use crate::model::archive::HISTORY;
use crate::model::mucsub;
use crate::model::site::Location;
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, MessageType, Stanza};
use crate::store::{Select, Write};
use crate::xml::el;

fn archive_removals(room: &BareJid) -> Vec<Write> {
    vec![
        HISTORY.clear(room),
        ARCHIVE_SIZE.clear(room),
        MISSED_MESSAGES.clear(room),
    ]
}

/// The writes that erase the messages of a room while no node runs.
pub fn erasure_writes(room: &BareJid) -> Select<Vec<Write>> {
    let room = room.clone();
    ROOM.get(&room).map(move |stored| {
        let mut writes = archive_removals(&room);
        let without_subject = stored.map(StoredRoom::without_subject);
        writes.extend(without_subject.map(|it| ROOM.put(&room, &it)));
        writes
    })
}

/// Whether a message is an entry of this room's archive, its wrapper for a subscriber, or the
/// result of a query for one.
pub fn is_archived_by(room: &BareJid, message: &Stanza) -> bool {
    let unwrapped = mucsub::unwrap(message);
    let message = unwrapped.as_ref().unwrap_or(message);
    let is_entry = message.kind == Kind::Message(MessageType::Groupchat)
        && message.facts.contains(Facts::STANZA_ID);
    (is_entry || message.facts.contains(Facts::RESULT))
        && message
            .from
            .as_ref()
            .is_some_and(|it| it.to_bare() == *room)
}

impl Room {
    /// Erases all messages, and answers the request when the store has none.
    pub fn erase_messages(&mut self, request: Stanza, step: &mut Step<'_, Self>) {
        // A history of length zero loses its messages, also at the replica.
        if self.history.iter().next().is_some() {
            let config = self.config.clone();
            let without_history = Config {
                history_max: 0,
                ..config.clone()
            };
            self.commit(Change::Configured(without_history), step);
            self.commit(Change::Configured(config), step);
            self.commit(Change::Trimmed, step);
        }

        self.erase_at_occupants(step);
        self.erase_at(self.recipients(), step);
        self.trim_copy(u64::MAX, step);
        if self.subject.message.is_some() {
            self.remove_subject(step);
        }
        self.notify_features(&RoomEvent::Replaced, step);

        step.persist_then(archive_removals(&self.address), move |_, step| {
            step.route(request.result(None))
        });
    }

    /// Erases the messages that still wait for occupants, and for present and former subscribers.
    pub(super) fn erase_at_occupants(&self, step: &mut Step<'_, Self>) {
        let occupants = self.occupants.iter().map(|it| &it.user);
        let subscribers = self.subscriber_records().map(|it| it.0);
        self.erase_at(occupants.chain(subscribers), step);
    }

    /// Asks the local accounts and the external domains of these users to erase the messages that
    /// still wait there.
    pub(super) fn erase_at<'a>(
        &self,
        users: impl Iterator<Item = &'a BareJid>,
        step: &mut Step<'_, Self>,
    ) {
        let request = Stanza::iq(IqType::Set, "erase", Some(&el("erase", ns::INSPECTION)))
            .with_from(self.address.clone());

        let mut partitions = BTreeSet::new();
        for user in BTreeSet::from_iter(users) {
            let domain = user.domain().as_str();
            if step.options.domain(domain).is_some() {
                step.route(request.clone().with_to(user.clone()));
            } else if step.options.remote(domain).is_some() {
                partitions.insert(crate::model::partition::entity_for(
                    user,
                    Some(&request),
                    step.options,
                ));
            }
        }

        // Another site would take the order for the removal of an account.
        partitions.retain(|it| matches!(step.options.location(it), Location::Here));
        let order = |partition| Effect::Order(partition, Order::Forget(self.address.clone()));
        step.out.effects.extend(partitions.into_iter().map(order));
    }
}
