//! Erases all messages that wait for the clients of an account. `waiting.rs` deletes single ones.

use jid::BareJid;

use super::offline::{OFFLINE, WAITING};
use super::{Change, Session, stored_copies};
use crate::entities::hooks::Event;
use crate::entities::machine::{Machine, Step};
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::{Select, Write};

/// The writes that erase the waiting messages of an account while no node runs.
pub fn erasure_writes(account: &BareJid) -> Select<Vec<Write>> {
    let offline = [
        OFFLINE.clear(account),
        WAITING.remove(account.domain().as_str(), account),
    ];
    stored_copies::removals(account).map(|copies| copies.into_iter().chain(offline).collect())
}

/// Whether a message is part of the account's own conversations. Rooms and publish-subscribe nodes
/// keep their messages themselves.
fn is_personal(message: &Stanza) -> bool {
    let has_body = message.facts.contains(Facts::BODY);
    match message.kind {
        Kind::Message(MessageType::Groupchat) => false,
        _ if message.facts.contains(Facts::PUBSUB_EVENT) => has_body,
        _ => true,
    }
}

impl Session {
    /// Erases the offline messages, and the personal messages that no client has acknowledged.
    pub fn erase_waiting(&mut self, step: &mut Step<'_, Self>) {
        self.erase_queued(is_personal, step);

        // The messages count as delivered, so a read that is in progress discards its page.
        let confirmed = self.offline.confirmed();
        let last = self.offline.id_last();
        self.commit(Change::OfflineSent(self.offline.count(), last), step);
        self.commit(Change::OfflineConfirmed(last), step);
        self.continue_delivery(confirmed, step);
    }

    /// Erases the selected messages from the queues of all clients, with their stored copies.
    pub fn erase_queued(&mut self, selects: impl Fn(&Stanza) -> bool, step: &mut Step<'_, Self>) {
        self.remove_queued(step, |queue| {
            let erased = queue.iter().filter(|(_, message)| selects(message));
            erased.map(|(index, _)| *index).collect()
        });
        self.notify_features(None, &Event::Erased, step);
    }
}
