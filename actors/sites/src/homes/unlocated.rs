//! Keeps the order of the stanzas for an account or a room whose home was unknown.
//!
//! A stanza for an address without a record waits in an entity of this site, which looks for the
//! home. When the record arrives, later stanzas would go directly to the home. So the node of their
//! sender keeps them until its earlier ones are safe.

use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_actors::EntityKind;
use muster_actors::extension::{Completion, DeliveryContext, must_be_delivered, reserve};
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::Location;
use muster_proto::stanza::Stanza;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Homes;
use crate::error::HomeError;

/// The number of later stanzas that a node keeps for one address. Further ones get an error.
const LATER_MAX: usize = 4_096;
/// Later requests and direct messages wait at most this long, and then get an error. The time
/// exceeds the time limit of a registrar.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The stanzas of one node for one address.
pub(super) struct UnlocatedAddress {
    /// Each stanza that was routed without a record has a receiver, until it is safe. The channel
    /// carries no values.
    earlier: watch::Sender<()>,
    /// `Some`: a task sends these stanzas after the earlier ones.
    later: Option<Vec<(Stanza, DeliveryContext)>>,
}

impl UnlocatedAddress {
    fn has_stanzas(&self) -> bool {
        !self.earlier.is_closed() || self.later.is_some()
    }
}

impl Homes {
    /// Routes a stanza at a site. The stanza passes no earlier one that waits for the
    /// record of its receiver.
    pub(crate) fn route_in_order(self: &Arc<Self>, stanza: Stanza, mut delivery: DeliveryContext) {
        let Some(address) = stanza.to.as_ref().and_then(|to| self.account_or_room(to)) else {
            return self.router.route_again(stanza, delivery);
        };

        // The record is read first. If it arrives between both reads, the location follows it.
        let has_record = self.record_in_use(&address).is_some();
        let location = self.options.load().location(&address);
        if location == Location::Here {
            if !has_record {
                let reference = self.note_unlocated(address);
                let completion = delivery.completion;
                delivery.completion = Completion::new(move || {
                    drop(reference);
                    completion.settle();
                });
            }
            return self.router.route_here(stanza, delivery);
        }

        let mut addresses = self.unlocated.lock();
        let Some(unlocated) = addresses.get_mut(&address).filter(|it| it.has_stanzas()) else {
            drop(addresses);
            return self.router.route_to(location, stanza, delivery);
        };

        if unlocated.later.is_none() {
            let homes = self.clone();
            let earlier = unlocated.earlier.clone();
            self.spawn_home_task(move || homes.send_later(address, earlier));
        }
        let later = unlocated.later.get_or_insert_default();
        if later.len() < LATER_MAX + reserve(Some(&stanza), &delivery) {
            return later.push((stanza, delivery));
        }

        drop(addresses);
        self.refuse_later(
            &stanza,
            "Too many stanzas wait for this recipient.",
            delivery,
        );
    }

    /// Whether a stanza for this receiver must pass [`Homes::route_in_order`].
    pub(crate) fn has_unlocated_stanzas(&self, to: &Jid) -> bool {
        self.account_or_room(to).is_some_and(|address| {
            self.unlocated
                .lock()
                .get(&address)
                .is_some_and(UnlocatedAddress::has_stanzas)
        })
    }

    fn account_or_room(&self, to: &Jid) -> Option<BareJid> {
        let options = self.options.load();
        Session::entity_for(to, None, &options).or_else(|| Room::entity_for(to, None, &options))
    }

    /// Returns the reference for one more stanza that is routed without a record.
    fn note_unlocated(&self, address: BareJid) -> watch::Receiver<()> {
        let mut addresses = self.unlocated.lock();
        if addresses.len() == addresses.capacity() {
            addresses.retain(|_, it| it.has_stanzas());
        }

        let new = || UnlocatedAddress {
            earlier: watch::Sender::new(()),
            later: None,
        };
        addresses
            .entry(address)
            .or_insert_with(new)
            .earlier
            .subscribe()
    }

    /// Sends the later stanzas when the earlier ones are safe.
    async fn send_later(self: Arc<Self>, address: BareJid, earlier: watch::Sender<()>) {
        while timeout(WAIT_MAX, earlier.closed()).await.is_err() {
            for (stanza, delivery) in self.take_refusable(&address) {
                self.refuse_later(
                    &stanza,
                    "An earlier stanza still waits for this recipient.",
                    delivery,
                );
            }
        }

        loop {
            let mut addresses = self.unlocated.lock();
            let later = addresses
                .get_mut(&address)
                .and_then(|it| it.later.as_mut())
                .map(std::mem::take);
            let Some(later) = later.filter(|later| !later.is_empty()) else {
                addresses.remove(&address);
                return;
            };

            drop(addresses);
            for (stanza, delivery) in later {
                self.router.route_again(stanza, delivery);
            }
        }
    }

    /// Takes the later stanzas whose senders can repeat them. Presence, room messages, answers
    /// and repetitions continue to wait.
    fn take_refusable(&self, address: &BareJid) -> Vec<(Stanza, DeliveryContext)> {
        let mut addresses = self.unlocated.lock();
        let Some(later) = addresses.get_mut(address).and_then(|it| it.later.as_mut()) else {
            return vec![];
        };
        later
            .extract_if(.., |(stanza, delivery)| {
                !must_be_delivered(stanza) && reserve(Some(stanza), delivery) == 0
            })
            .collect()
    }

    fn refuse_later(self: &Arc<Self>, stanza: &Stanza, text: &str, delivery: DeliveryContext) {
        self.router
            .route_error(stanza, HomeError::busy(text), &delivery);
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
        assert_order_while_the_record_arrives("hall@conference.capulet.lit");
    }

    #[test]
    fn no_stanza_passes_one_that_waits_for_the_record_of_its_account() {
        assert_order_while_the_record_arrives("nurse@capulet.lit");
    }

    fn assert_order_while_the_record_arrives(address: &str) {
        actix_rt::System::new().block_on(async {
            let local = testing::site().await;
            let home = SiteId(1);
            let romeo = Jid::new("romeo@capulet.lit/a").unwrap();
            let presence = |id| {
                let xml = format!(
                    "<presence xmlns='jabber:client' from='{romeo}' to='{address}/r' id='{id}'/>"
                );
                Stanza::parse(xml.as_bytes()).unwrap()
            };
            let sent = until_safe(|completion| {
                let delivery = DeliveryContext::new(completion, None);
                local.router.route(presence("first"), delivery.clone());
                local.options.sites.homes().merge(
                    address,
                    HomeRecord {
                        version: 2,
                        home,
                        state: HomeState::Active,
                    },
                );
                local.router.route(presence("second"), delivery.clone());
                local.router.fanout(
                    presence("third"),
                    vec![Jid::new(&format!("{address}/r")).unwrap()],
                    delivery,
                );
                local.homes.is_loaded.store(true, Ordering::Release);
            });
            sent.await.unwrap();
            let all = SITE_LOG.page(
                outbox::address(home, partition_of(&romeo)),
                Page {
                    limit: 10,
                    ..Page::default()
                },
            );
            let entries = all.read(&*local.homes.storage).await.unwrap();
            let position = |id| {
                entries
                    .iter()
                    .position(|(_, entry)| String::from_utf8_lossy(entry).contains(id))
            };
            assert_eq!(
                ["first", "second", "third"].map(position),
                [Some(0), Some(1), Some(2)]
            );
        });
    }
}
