//! Erases messages that another server or a component has not confirmed.
//!
//! The peer may have counted such a message. So a *placeholder* keeps its number in the queue, until
//! a new socket counts from the start.

use std::collections::BTreeSet;
use std::time::Duration;

use jid::BareJid;

use super::stored::{self, UNCONFIRMED, UNCONFIRMED_INDEX, is_durable};
use super::{Change, ExternalDomain, Protocol};
use crate::base::token_bucket::Rate;
use crate::entities::machine::{Machine, SessionId, Step};
use crate::entities::room::is_archived_by;
use crate::model::options::Options;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::{CLUSTER, Store, StoreError, Write};

/// The bytes of its queues that a partition searches and replicates again for retractions.
const SEARCHED_BYTES: Rate = Rate {
    tokens: 256 << 20,
    period: Duration::from_secs(60),
};

/// The writes that erase the waiting messages of an account or a room while no node runs, for each
/// partition that has any.
///
/// # Errors
/// The store has failed.
pub async fn erasure_writes(
    store: &(impl Store + ?Sized),
    sender: &BareJid,
    options: &Options,
) -> Result<Vec<(BareJid, Vec<Write>)>, StoreError> {
    let mut all = Vec::new();
    for partition in UNCONFIRMED_INDEX.all_names(CLUSTER).read(store).await? {
        let entries = stored::entries(&partition, None).read(store).await?;
        let erased = entries
            .iter()
            .filter(|(_, it)| is_erased_with(sender, it, options));
        let writes = Vec::from_iter(erased.map(|(id, _)| UNCONFIRMED.remove(&partition, *id)));
        if !writes.is_empty() {
            all.push((partition, writes));
        }
    }
    Ok(all)
}

/// Whether the erasure of an account or a room includes this stanza.
fn is_erased_with(sender: &BareJid, stanza: &Stanza, options: &Options) -> bool {
    if options.conference(sender.domain().as_str()).is_some() {
        return is_archived_by(sender, stanza);
    }

    matches!(stanza.kind, Kind::Message(kind) if kind != MessageType::Error)
        && is_durable(stanza)
        && stanza
            .from
            .as_ref()
            .is_some_and(|it| it.as_bare_str() == sender.as_str())
}

/// It has addresses, because a new owner writes it to a socket that has missed the message.
fn placeholder(erased: &Stanza) -> Stanza {
    let mut placeholder = Stanza::message(MessageType::Headline);
    (placeholder.from, placeholder.to) = (erased.from.clone(), erased.to.clone());
    placeholder
}

/// Whether a queued stanza stands for an erased message.
pub(super) fn is_placeholder(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Message(MessageType::Headline)
        && stanza.id.is_none()
        && stanza.inner.is_empty()
}

impl<P: Protocol> ExternalDomain<P> {
    /// Erases the messages of an account or a room.
    pub(super) fn erase_all(&mut self, sender: &BareJid, step: &mut Step<'_, Self>) {
        for position in 0..self.connections.len() {
            let queue = self.connections[position].queue.queue.iter().enumerate();
            let erased = queue.filter(|(_, it)| is_erased_with(sender, &it.stanza, step.options));
            let indexes = erased.map(|(index, _)| index).collect();
            self.erase(position, &indexes, step);
        }
    }

    /// Erases the messages that a new stanza retracts. Without enough budget the peer gets a message
    /// and then its retraction.
    pub(super) fn erase_retracted(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        if !stanza.facts.intersects(Facts::RETRACT | Facts::AMENDMENT) {
            return;
        }

        let now = step.now.since_origin();
        for position in 0..self.connections.len() {
            let queue = &self.connections[position].queue;
            if !queue.queue.is_empty()
                && self.searches.wait_time(1, &SEARCHED_BYTES, now).is_zero()
                && let Some(indexes) = step.features.retracted_in(queue, stanza)
            {
                self.searches
                    .charge(queue.bytes as u64, &SEARCHED_BYTES, now);
                self.erase(position, &indexes, step);
            }
        }
    }

    /// Puts placeholders at these indexes of the queue of the connection at this position.
    fn erase(&mut self, position: usize, indexes: &BTreeSet<usize>, step: &mut Step<'_, Self>) {
        if indexes.is_empty() {
            return;
        }

        let connection = &mut self.connections[position];
        let (sid, acked) = (connection.sid, connection.queue.acked());
        let index_of = |number: u32| number.wrapping_sub(acked).wrapping_sub(1) as usize;
        self.stored.erase(&mut connection.entries, |number| {
            indexes.contains(&index_of(number))
        });
        let queue = connection.queue.queue.clone();
        let mut relayed = connection.relayed.clone();

        // No change replaces a stanza. Numbers wrap at 2^32, so four acknowledgements leave an empty
        // queue that gives the same numbers again.
        for distance in [1 << 30, 2 << 30, 3 << 30, 0] {
            self.commit(Change::Acked(sid, acked.wrapping_add(distance)), step);
        }
        for (index, mut queued) in queue.into_iter().enumerate() {
            if indexes.contains(&index) {
                queued.stanza = placeholder(&queued.stanza);
            }
            self.commit(Change::Sent(sid, queued.stanza, queued.at), step);
            if let Some((_, origin)) = relayed.pop_front_if(|it| index_of(it.0) == index) {
                self.commit(Change::Relayed(sid, origin), step);
            }
        }
    }

    /// Removes the placeholders from a queue that gets a new socket.
    pub(super) fn remove_placeholders(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let queue = self.connection(sid).map(|it| &it.queue);
        let Some(queue) = queue.filter(|it| it.queue.iter().any(|it| is_placeholder(&it.stanza)))
        else {
            return;
        };

        let queue = queue.clone();
        self.commit(Change::Acked(sid, queue.sent), step);
        for queued in queue
            .queue
            .into_iter()
            .filter(|it| !is_placeholder(&it.stanza))
        {
            self.commit(Change::Sent(sid, queued.stanza, queued.at), step);
        }
    }
}
