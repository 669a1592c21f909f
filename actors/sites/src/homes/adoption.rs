//! A cluster that has become the primary site writes records for its accounts and rooms,
//! while it serves them.
//!
//! No registrar grants a name to another site before this work has ended. After a crash it begins
//! again, and skips what is written.

use std::sync::Arc;

use jid::BareJid;
use muster_actors::now;
use muster_actors::tasks::report_progress;
use muster_cluster::Epoch;
use muster_proto::accounts::REMOVALS;
use muster_proto::invitations::RESERVATIONS;
use muster_proto::room::{DESTROYED_ROOMS, ROOMS, Room};
use muster_proto::site::SiteId;
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState, decisions, stored};
use muster_proto::store::{Codec, FieldRange, Map};

use super::Homes;
use super::records::ListRooms;
use crate::error::HomeError;

const NAMES_PER_PAGE: usize = 1_000;
/// The record of an address that existed before its cluster became a site.
const ADOPTED: HomeRecord = HomeRecord {
    version: 1,
    home: SiteId::PRIMARY,
    state: HomeState::Active,
};

impl Homes {
    /// Writes a record for each running room, and for each stored account,
    /// reservation, removal and room.
    pub(super) async fn adopt_addresses(self: &Arc<Self>) -> Result<(), HomeError> {
        // A node that answers claims the names of its later accounts and rooms itself.
        let epoch = self.membership.epoch();
        for answer in self.requests.ask_all(&ListRooms).await {
            let (_, rooms) = answer
                .ok()
                .flatten()
                .filter(|(their_epoch, _)| *their_epoch == epoch)
                .ok_or_else(|| {
                    HomeError::busy("A node does not know yet that its cluster is a site.")
                })?;
            for rooms in rooms.chunks(NAMES_PER_PAGE) {
                self.adopt(rooms.to_vec(), true, true).await?;
            }
        }

        let domains = self
            .options
            .domains
            .iter()
            .map(|it| (it.name.clone(), it.conference.clone()));
        for (name, conference) in domains.collect::<Vec<_>>() {
            let mut range = FieldRange {
                limit: NAMES_PER_PAGE,
                ..FieldRange::default()
            };
            while let Some(accounts) = self.providers.next_page(&name, &mut range).await? {
                self.adopt(accounts, false, false).await?;
                report_progress();
            }

            for (table, owner) in [
                (RESERVATIONS.table, &name),
                (REMOVALS.table, &name),
                (ROOMS.table, &conference),
                (DESTROYED_ROOMS.table, &conference),
            ] {
                let mut pages =
                    Map::<BareJid, ()>::new(table, Codec::EMPTY).pages(owner, NAMES_PER_PAGE);
                while let Some(addresses) = pages.next_names(&*self.storage).await? {
                    self.adopt(addresses, *owner == conference, true).await?;
                    report_progress();
                }
            }
        }

        tracing::info!("all accounts and rooms of this site are registered for the other sites");
        Ok(())
    }

    /// The epoch of this node's view, and the rooms in its memory. `None`: the node is no site yet,
    /// or rooms move to it.
    pub(super) fn running_rooms(&self) -> Option<(Epoch, Vec<BareJid>)> {
        let epoch = self.membership.epoch();
        let mut rooms = vec![];
        if !self.options.sites.is_enabled() || self.handovers.arriving_count() > 0 {
            return None;
        }

        self.kinds.of::<Room>().call_each(|address| {
            rooms.push(address.clone());
            None
        });
        (self.membership.epoch() == epoch).then_some((epoch, rooms))
    }

    /// Writes the missing records. A name that can be temporary gets a check, which
    /// releases it later.
    async fn adopt(
        self: &Arc<Self>,
        mut addresses: Vec<BareJid>,
        is_room: bool,
        is_temporary: bool,
    ) -> Result<(), HomeError> {
        addresses.retain(|address| self.options.sites.homes().get(address.as_str()).is_none());
        if addresses.is_empty() {
            return Ok(());
        }

        if is_temporary {
            let due = now().after(decisions::GRACE);
            let checks = addresses.iter().map(|address| stored::check(address, due));
            self.write_unfenced(checks.collect()).await?;
        }

        let entries = addresses.into_iter().map(|address| HomeEntry {
            address,
            is_room,
            record: ADOPTED,
        });
        self.store_records(entries.collect()).await
    }
}
