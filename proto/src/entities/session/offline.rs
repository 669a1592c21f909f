//! Messages for absent users (XEP-0160), each with the time of its arrival (XEP-0203).

mod counters;

use jid::BareJid;
use minidom::Element;

use super::delivery::recipient_unavailable;
use super::{Change, Session};
use crate::base::datetime;
use crate::base::write_queue::QueueState;
use crate::entities::hooks::Event;
use crate::entities::machine::{Machine, Step, Timestamp};
use crate::model::archive;
use crate::model::classify::classify;
use crate::ns;
use crate::stanza::{Condition, Facts, Stanza};
use crate::store::Write;
use crate::xml::{Build, el};
pub use counters::Offline;

/// The application condition, in [`ns::MUSTER_ERRORS`], of the error for a message that does not
/// fit into the offline store.
pub const QUEUE_FULL: &str = "offline-queue-full";

crate::store::table! {
    /// The messages that wait for an account.
    pub OFFLINE: Log<Stanza> = "offline", crate::base::codecs::STANZA,
    owner: Account, removal: Retire, moved: Yes, readers: None, damaged: Skip;
    /// The accounts with messages in [`OFFLINE`].
    pub WAITING: Map<BareJid, ()> = "waiting", Codec::EMPTY,
    owner: Domain, removal: Erase, moved: Yes, readers: None, damaged: Skip,
    flags: [Paged, Unordered]
}

impl Session {
    /// Stores a message for an absent user. Returns `false` if the message was refused.
    pub(super) fn store_offline(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) -> bool {
        let class = classify(&stanza);
        // A bounce is the error for a message that the user has sent. It is stored without
        // the repeated content.
        if class.is_bounce() {
            // An overfull queue of writes takes only a bounce of a small, fixed size.
            if step.queue == QueueState::Overfull {
                super::bounces::remove_text(&mut stanza);
            } else {
                stanza = super::bounces::without_content(&stanza);
            }
        } else if !class.is_for_offline_store() {
            // A lost chat state needs no error. The sender of any other message is told
            // (RFC 6121 §8.5.2.2.1).
            if !class.may_be_discarded() {
                self.refuse_message(&stanza, recipient_unavailable(), step);
            }
            return class.may_be_discarded();
        }

        let domain = self.address.domain();
        // A message that returns from a disconnected client has a time stamp already.
        // So has a late message from another site.
        let has_stamp = has_own_delay(&stanza, domain.as_str());
        // `arrival` is set for a stanza from another site. Features are told only about a new
        // message, so not again about one that returns from a client.
        let is_new = !has_stamp || step.arrival.is_some();
        // The store of a guest takes no message. Above `limits.offline_messages_max`, a reserve
        // remains, mostly for contacts (`strangers.rs`).
        if !self.fits_offline_store(&stanza, step) {
            return self.overflow(&stanza, is_new, step);
        }

        if !has_stamp {
            stanza.push(&delay(domain.as_str(), step.date, Some("Offline Storage")));
        }

        // Strangers have a limited share of a filling store (`strangers.rs`), so their
        // messages are counted.
        let counts = self.count_sender(&stanza, step);
        let id = self.append_offline(stanza.clone(), counts, step);
        if is_new {
            self.notify_features(None, &Event::StoredOffline(&stanza, id), step);
        }

        true
    }

    /// Adds a message to the offline store, in one batch with a further write. Returns its id.
    pub(super) fn append_offline(
        &mut self,
        stanza: Stanza,
        further: Option<Write>,
        step: &mut Step<'_, Self>,
    ) -> u64 {
        let id = self.offline.next_id(step.date);
        let mut writes = vec![OFFLINE.append(&self.address, id, &stanza)];
        if self.offline.is_empty() {
            writes.push(WAITING.set(self.address.domain().as_str(), &self.address, &()));
        }
        writes.extend(further);

        self.commit(Change::OfflineStored(id), step);
        self.transient.delivery.keep_unwritten(id, stanza);
        step.persist_then(writes, move |session, step| {
            session.offline_written(id, step)
        });
        id
    }

    /// The offline store is full. An archived message is accepted, because the user finds it in the
    /// archive. Returns `false` if the message was refused.
    fn overflow(&mut self, message: &Stanza, is_new: bool, step: &mut Step<'_, Self>) -> bool {
        // The archive has added its id to the message if it has stored it.
        let Some(id) = archive::id_in(message, &self.address) else {
            let text = "This message was not delivered: the recipient is offline, and has too many offline messages.";
            let error = Condition::ServiceUnavailable
                .text(text)
                .detail(QUEUE_FULL, ns::MUSTER_ERRORS);
            self.refuse_message(message, error, step);
            return false;
        };

        if is_new {
            self.notify_features(None, &Event::StoredOffline(message, id), step);
        }

        true
    }
}

/// The time stamp of a delayed message: the name of the server, the time and the
/// reason (XEP-0203 §2).
pub(super) fn delay(domain: &str, at: Timestamp, reason: Option<&str>) -> Element {
    let delay = el("delay", ns::DELAY)
        .with("from", domain)
        .with("stamp", datetime::stamp(at));
    delay.text_of(reason.unwrap_or_default())
}

fn has_own_delay(stanza: &Stanza, domain: &str) -> bool {
    let is_ours =
        |child: &Element| child.is("delay", ns::DELAY) && child.attr("from") == Some(domain);
    stanza.facts.contains(Facts::DELAY) && stanza.children().iter().any(is_ours)
}
