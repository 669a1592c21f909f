//! Keeps the order of the stanzas for a room whose home was unknown.
//!
//! A stanza for a room without a record waits in an entity of this site, which asks the registrar. When the record arrives, later
//! stanzas would go directly to the home. So the node of their sender keeps them until its earlier ones are safe.

use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_actors::EntityKind;
use muster_actors::extension::{Completion, DeliveryContext, must_be_delivered};
use muster_proto::room::Room;
use muster_proto::site::Location;
use muster_proto::stanza::Stanza;
use tokio::sync::watch;
use tokio::time::timeout;

use super::HomeError;
use crate::Homes;

/// The number of later stanzas that a node keeps for one room. Further ones get an error.
const LATER_MAX: usize = 4_096;
/// Later requests and private messages wait at most this long, and then get an error. The time exceeds the time limit of a registrar.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The stanzas of one node for one room.
pub(super) struct UnlocatedRoom {
    /// Each stanza that was routed without a record has a receiver, until it is safe. The channel carries no values.
    earlier: watch::Sender<()>,
    /// `Some`: a task sends these stanzas after the earlier ones.
    later: Option<Vec<(Stanza, DeliveryContext)>>,
}

impl UnlocatedRoom {
    fn has_stanzas(&self) -> bool {
        !self.earlier.is_closed() || self.later.is_some()
    }
}

impl Homes {
    /// Routes a stanza at a site. The stanza passes no earlier one that waits for the record of its room.
    pub(crate) fn route_in_order(self: &Arc<Self>, stanza: Stanza, mut delivery: DeliveryContext) {
        let Some(room) = stanza.to.as_ref().and_then(|to| Room::entity_for(to, None, &self.options.load()))
        else {
            return self.router.route_again(stanza, delivery);
        };
        // The record is read first. If it arrives between both reads, the location follows it.
        let has_record = self.record_in_use(&room).is_some();
        let location = self.options.load().location(&room);
        if location == Location::Here {
            if !has_record {
                let (reference, completion) = (self.note_unlocated(room), delivery.completion);
                delivery.completion = Completion::new(move || {
                    drop(reference);
                    completion.settle();
                });
            }
            return self.router.route_here(stanza, delivery);
        }
        let mut rooms = self.unlocated.lock();
        let Some(unlocated) = rooms.get_mut(&room).filter(|it| it.has_stanzas()) else {
            drop(rooms);
            return self.router.route_to(location, stanza, delivery);
        };
        if unlocated.later.is_none() {
            let (homes, earlier) = (self.clone(), unlocated.earlier.clone());
            self.spawn_home_task(move || homes.send_later(room, earlier));
        }
        let later = unlocated.later.get_or_insert_default();
        if later.len() < LATER_MAX {
            return later.push((stanza, delivery));
        }
        drop(rooms);
        self.refuse_later(&stanza, "Too many stanzas wait for this room.", delivery);
    }

    /// Whether a stanza for this receiver must pass [`Homes::route_in_order`].
    pub(crate) fn has_unlocated_stanzas(&self, to: &Jid) -> bool {
        Room::entity_for(to, None, &self.options.load())
            .is_some_and(|room| self.unlocated.lock().get(&room).is_some_and(UnlocatedRoom::has_stanzas))
    }

    /// Returns the reference for one more stanza that is routed without a record.
    fn note_unlocated(&self, room: BareJid) -> watch::Receiver<()> {
        let mut rooms = self.unlocated.lock();
        if rooms.len() == rooms.capacity() {
            rooms.retain(|_, it| it.has_stanzas());
        }
        let new = || UnlocatedRoom { earlier: watch::Sender::new(()), later: None };
        rooms.entry(room).or_insert_with(new).earlier.subscribe()
    }

    /// Sends the later stanzas when the earlier ones are safe.
    async fn send_later(self: Arc<Self>, room: BareJid, earlier: watch::Sender<()>) {
        while timeout(WAIT_MAX, earlier.closed()).await.is_err() {
            for (stanza, delivery) in self.take_refusable(&room) {
                self.refuse_later(&stanza, "An earlier stanza still waits for this room.", delivery);
            }
        }
        loop {
            let mut rooms = self.unlocated.lock();
            let later = rooms.get_mut(&room).and_then(|it| it.later.as_mut()).map(std::mem::take);
            let Some(later) = later.filter(|later| !later.is_empty()) else {
                rooms.remove(&room);
                return;
            };
            drop(rooms);
            for (stanza, delivery) in later {
                self.router.route_again(stanza, delivery);
            }
        }
    }

    /// Takes the later stanzas whose senders can repeat them. Presence, room messages and answers continue to wait.
    fn take_refusable(&self, room: &BareJid) -> Vec<(Stanza, DeliveryContext)> {
        let mut rooms = self.unlocated.lock();
        let Some(later) = rooms.get_mut(room).and_then(|it| it.later.as_mut()) else { return vec![] };
        later.extract_if(.., |(stanza, _)| !must_be_delivered(stanza)).collect()
    }

    fn refuse_later(self: &Arc<Self>, stanza: &Stanza, text: &str, delivery: DeliveryContext) {
        self.router.route_error(stanza, HomeError::busy(text), &delivery);
        delivery.completion.settle();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use muster_proto::site::homes::{HomeRecord, HomeState};
    use muster_proto::site::outbox::SITE_LOG;
    use muster_proto::site::{SiteId, outbox};
    use muster_proto::store::Page;

    use super::*;
    use crate::logs::partition_of;
    use crate::testing;
    use muster_actors::extension::until_safe;

    #[test]
    fn no_stanza_passes_one_that_waits_for_the_record_of_its_room() {
        actix_rt::System::new().block_on(async {
            let (local, home) = (testing::site().await, SiteId(1));
            let (romeo, room) = (Jid::new("romeo@capulet.lit/a").unwrap(), "hall@conference.capulet.lit");
            let presence = |id| {
                let xml = format!("<presence xmlns='jabber:client' from='{romeo}' to='{room}/r' id='{id}'/>");
                Stanza::parse(xml.as_bytes()).unwrap()
            };
            let sent = until_safe(|completion| {
                let delivery = DeliveryContext::new(completion, None);
                local.router.route(presence("first"), delivery.clone());
                local
                    .options
                    .sites
                    .homes()
                    .merge(room, HomeRecord { version: 2, home, state: HomeState::Active });
                local.router.route(presence("second"), delivery.clone());
                local.router.fanout(
                    presence("third"),
                    vec![Jid::new(&format!("{room}/r")).unwrap()],
                    delivery,
                );
                local.homes.is_loaded.store(true, Ordering::Release);
            });
            sent.await.unwrap();
            let all = SITE_LOG
                .page(outbox::address(home, partition_of(&romeo)), Page { limit: 10, ..Page::default() });
            let entries = all.read(&*local.storage).await.unwrap();
            let position =
                |id| entries.iter().position(|(_, entry)| String::from_utf8_lossy(entry).contains(id));
            assert_eq!(["first", "second", "third"].map(position), [Some(0), Some(1), Some(2)]);
        });
    }
}
