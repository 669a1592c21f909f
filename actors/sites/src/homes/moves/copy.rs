//! Copies the data of a moving address to its new home.
//!
//! The data crosses as notices in the log of the address. So a new home that is recovered within
//! the replay period gets it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::other_sites::SiteError;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::{now, sabotage};
use muster_proto::accounts::{holder_writes, mirror};
use muster_proto::machine::Timestamp;
use muster_proto::room::{MOVED_ROOM, Room};
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::site::entry::CONTENT_BYTES_MAX;
use muster_proto::site::homes::moves::{IncomingCopy, Position};
use muster_proto::site::homes::stored::{Decision, StoredHome};
use muster_proto::site::homes::{HomeEntry, HomeState};
use muster_proto::site::move_data::{Part, Row, STATE_BYTES_MAX};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, SiteId};
use muster_proto::store::{Page, Write};
use serde::{Deserialize, Serialize};

use crate::error::HomeError;
use crate::homes::Homes;
use crate::homes::records::{NodeRequest, partition_of};
use crate::logs::SiteNotice;

/// The usual size of one notice, in bytes. Other entries of the partition wait behind it.
const NOTICE_BYTES: usize = 256 << 10;
/// The old home waits for a confirmation after this number of bytes, and then stores its position.
const ROUND_BYTES: usize = 4 << 20;
/// The number of entries of indexes in one batch.
const INDEX_WRITES_MAX: usize = 256;
/// The bytes of one entry of a stored room.
const ROOM_CHUNK_BYTES: usize = 128 << 10;

/// Data for the new home. The first notice of a copy removes the data of earlier copies.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopiedRows {
    /// The record during the copy.
    entry: HomeEntry,
    rows: Vec<Row>,
    is_last: bool,
}

impl SiteNotice for CopiedRows {
    const NAME: &'static str = "move-rows";
    type State = Homes;

    fn senders(&self) -> Senders<'_> {
        Senders::Checked
    }

    async fn apply(
        self,
        homes: Arc<Homes>,
        from: SiteId,
        _: Partition,
        _: Write,
    ) -> Result<(), HomeError> {
        homes.receive_rows(from, self).await
    }
}

/// Asks the new home for the sizes of all parts. The response is none if the copy has not ended.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadCopySizes(HomeEntry);

impl Request for ReadCopySizes {
    const NAME: &'static str = "move-sizes";
    const SENDERS: SiteSenders<Self> = Some(|request| Senders::HomeOf(&request.0.address));
    type State = Homes;
    type Response = Option<BTreeMap<String, u64>>;

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<Self::Response, String> {
        let found = homes
            .read_home(&self.0.address)
            .await
            .map_err(HomeError::from)?;
        let complete = IncomingCopy {
            version: self.0.record.version,
            is_complete: true,
        };

        if found.decision.incoming == complete {
            Ok(Some(homes.sizes_of(&self.0.address).await?))
        } else {
            Ok(None)
        }
    }
}

impl Homes {
    /// Sends one round of data, and waits for its confirmation. Returns the next position, or none
    /// if all was sent before.
    pub(super) async fn send_rows(
        self: &Arc<Self>,
        entry: &HomeEntry,
        to: SiteId,
        mut position: Position,
    ) -> Result<Option<Position>, HomeError> {
        let parts = Part::all(&entry.address);
        let partition = partition_of(&entry.address);
        if position.is_end {
            return Ok(None);
        }

        // Each attempt during a cut would add the same data to the log.
        if self.options.sites.is_down(to) {
            return Err(SiteError::Unreachable(self.table_of_sites()?.name(to).into()).into());
        }

        let send = async |rows, is_last| {
            let notice = CopiedRows {
                entry: entry.clone(),
                rows,
                is_last,
            };
            self.notify_sites(&[to], partition, &notice).await
        };

        let mut batch = vec![];
        let mut batch_bytes = 0;
        let mut sent_bytes = 0;

        let known = parts
            .iter()
            .position(|part| part.table.name == position.table);
        if known.is_none() {
            position = Position::default();
        }
        let mut at = known.unwrap_or(0);

        while let Some(part) = parts.get(at).filter(|_| sent_bytes < ROUND_BYTES) {
            let (rows, last) = part.rows(&*self.storage, &position.after).await?;
            position.rows += rows.len() as u64;
            if let Some(last) = last {
                position.after = last;
            } else {
                at += 1;
                position.after = String::new();
            }

            for row in rows {
                if row.bytes() > CONTENT_BYTES_MAX - 2 * NOTICE_BYTES {
                    return Err(HomeError::Busy(format!(
                        "A value in \"{}\" is too large for the link.",
                        row.collection
                    )));
                }
                batch_bytes += row.bytes();
                sent_bytes += row.bytes();
                batch.push(row);
                if batch_bytes >= NOTICE_BYTES {
                    batch_bytes = 0;
                    send(std::mem::take(&mut batch), false).await?;
                }
            }
        }

        position.table = parts.get(at).map_or("", |part| part.table.name).to_owned();
        position.is_end = at == parts.len();

        send(batch, position.is_end).await?;
        self.logs.await_confirmed(to, partition).await?;
        Ok(Some(position))
    }

    /// Lets the other site remove what it has received. `entry` has the record of the cancellation.
    pub(super) async fn discard_copy(
        self: &Arc<Self>,
        entry: &HomeEntry,
        to: SiteId,
    ) -> Result<(), HomeError> {
        let notice = CopiedRows {
            entry: entry.clone(),
            rows: vec![],
            is_last: true,
        };
        let sites = Vec::from_iter(self.other_sites().into_iter().filter(|site| *site == to));
        self.notify_sites(&sites, partition_of(&entry.address), &notice)
            .await
    }

    /// Stores one notice of a copy at the new home, unless the copy is outdated or the
    /// sender may not send it.
    ///
    /// The first notice removes the data of earlier copies. The last one writes the indexes, and
    /// marks the copy as complete.
    async fn receive_rows(
        self: &Arc<Self>,
        from: SiteId,
        notice: CopiedRows,
    ) -> Result<(), HomeError> {
        let CopiedRows {
            entry,
            rows,
            is_last,
        } = notice;
        let address = &entry.address;
        let version = entry.record.version;
        let found = self.read_home(address).await?;
        let begun = IncomingCopy {
            version,
            is_complete: false,
        };

        // A replayed log can bring a copy after a later change of the record. The copy is needed
        // only if this site is the home.
        let is_home = found
            .record()
            .is_some_and(|it| it.home == self.options.sites.me() && it.state != HomeState::Removed);
        let is_outdated = found.record().is_some_and(|it| it.version > version) && !is_home;
        let is_discard = entry.record.state != HomeState::Copying;
        let is_needless = if is_discard {
            is_home || found.decision.incoming.version == 0
        } else {
            is_outdated
        };
        if found.decision.incoming > begun || is_needless {
            return Ok(());
        }

        let is_permitted = found.record().is_some_and(|record| {
            if is_home {
                version < record.version && (self.is_replaying() || found.awaits_copy(record.home))
            } else {
                record.home == from || (is_discard && rows.is_empty() && version <= record.version)
            }
        });
        // A branch knows the keys that it sends, so it must not send those of an administrator.
        if !self.options.load().trusts(from)
            && (!is_permitted || self.options.load().has_role(address))
        {
            self.refuse_site(from, CopiedRows::NAME);
            return Ok(());
        }

        if found.decision.incoming < begun {
            let condition = self
                .require_incoming(address, found.decision.incoming)
                .await?;
            self.erase_copy(&entry, condition).await?;
            self.set_incoming(&entry, begun).await?;
        }

        self.store_rows(from, address, begun, rows).await?;
        if is_last {
            let room = self.read_moved_room(address).await?;
            let index = holder_writes(
                &*self.storage,
                address,
                room.as_deref(),
                &self.options.load_full(),
            )
            .await?;

            let condition = self.require_incoming(address, begun).await?;
            for some in index.chunks(INDEX_WRITES_MAX) {
                self.write_unfenced(condition.iter().chain(some).cloned().collect())
                    .await?;
            }

            let external = mirror::read(&self.accounts.service(), address)
                .await?
                .and_then(|found| found.external);
            if let Some(notice) = mirror::change_notice(address, external.as_ref()) {
                self.write_unfenced(condition.into_iter().chain([notice]).collect())
                    .await?;
            }

            self.forget_loaded(&entry).await?;
            let complete = IncomingCopy {
                version,
                is_complete: true,
            };
            self.set_incoming(&entry, complete).await?;
        }
        Ok(())
    }

    /// Stores the rows that a site may send. The old home cancels the move if a row is missing.
    async fn store_rows(
        self: &Arc<Self>,
        from: SiteId,
        address: &BareJid,
        incoming: IncomingCopy,
        mut rows: Vec<Row>,
    ) -> Result<(), HomeError> {
        let parts = Part::all(address);
        let is_trusted = self.options.load().trusts(from);
        let bytes: usize = rows.iter().map(Row::state_bytes).sum();
        let count = |found: &StoredHome| {
            let before = found.decision.incoming_bytes.unwrap_or(0);
            Some(Decision {
                incoming_bytes: Some(before.saturating_add(bytes)),
                ..found.decision.clone()
            })
        };

        if !is_trusted
            && bytes > 0
            && self.decide(address, count).await?.decision.incoming_bytes > Some(STATE_BYTES_MAX)
        {
            self.refuse_site(from, "oversized move");
            return Ok(());
        }

        if sabotage::is_on(sabotage::SITE_MOVE_LOSES_TOKENS) {
            rows.retain(|row| row.collection != TOKENS.name);
        }
        let write = |row: &Row| {
            parts
                .iter()
                .find(|part| part.table.name == row.collection)?
                .write(row, is_trusted)
        };
        let writes: Vec<_> = rows.iter().filter_map(write).collect();
        if writes.len() < rows.len() {
            self.refuse_site(from, "moved row");
        }

        if !writes.is_empty() {
            let condition = self.require_incoming(address, incoming).await?;
            self.write_unfenced(condition.into_iter().chain(writes).collect())
                .await?;
        }
        Ok(())
    }

    /// The condition that the copy is still in this state. While this node pauses, another one
    /// can finish the move.
    async fn require_incoming(
        self: &Arc<Self>,
        address: &BareJid,
        incoming: IncomingCopy,
    ) -> Result<Option<Write>, HomeError> {
        // A condition needs a stored decision.
        let first = |found: &StoredHome| {
            let is_missing = found.condition(address).is_none();
            is_missing.then(|| Decision {
                is_room: found.is_room(),
                ..found.decision.clone()
            })
        };
        let found = self.decide(address, first).await?;

        if found.decision.incoming != incoming {
            return Err(HomeError::busy("Another node has continued the copy."));
        }
        Ok(found.condition(address))
    }

    /// Stores how far the copy has come. The stored state never goes back.
    async fn set_incoming(
        self: &Arc<Self>,
        entry: &HomeEntry,
        incoming: IncomingCopy,
    ) -> Result<(), HomeError> {
        let set = |found: &StoredHome| {
            (found.decision.incoming < incoming).then(|| Decision {
                incoming,
                incoming_bytes: None,
                is_room: entry.is_room,
                awaits_copy_until: if incoming.is_complete {
                    Timestamp::default()
                } else {
                    found.decision.awaits_copy_until
                },
                ..found.decision.clone()
            })
        };
        self.decide(&entry.address, set).await.map(drop)
    }

    /// Fails while a recovered site waits for the data of an address that has moved to it.
    pub(in crate::homes) fn check_copied(&self, found: &StoredHome) -> Result<(), HomeError> {
        if found.awaits_copy(self.options.sites.me()) {
            Err(HomeError::busy(
                "This site was recovered, and waits for the data of this address.",
            ))
        } else {
            Ok(())
        }
    }

    /// Ends the wait of a recovered site for the data of an address, if no other site has
    /// that data in its log.
    pub(super) async fn abandon_copy(
        self: &Arc<Self>,
        entry: &HomeEntry,
        seen: &StoredHome,
    ) -> Result<(), HomeError> {
        if now() < seen.decision.awaits_copy_until {
            return self.check_copied(seen);
        }
        self.drain_logs(entry).await?;

        // This version exceeds that of each earlier copy, so no late row replaces newer data.
        let closed = IncomingCopy {
            version: entry.record.version,
            is_complete: true,
        };
        let close = |found: &StoredHome| {
            (found.decision == seen.decision).then(|| Decision {
                incoming: closed.max(found.decision.incoming),
                incoming_bytes: None,
                awaits_copy_until: Timestamp::default(),
                ..found.decision.clone()
            })
        };

        if self.decide(&entry.address, close).await?.decision.incoming == closed {
            tracing::error!(jid = %self.accounts.redacted(&entry.address), "no site has the data of a moved address; it continues without that data");
        }
        Ok(())
    }

    /// Whether the new home has as much data as this site, in every part.
    pub(super) async fn is_copy_complete(
        self: &Arc<Self>,
        entry: &HomeEntry,
        to: SiteId,
    ) -> Result<bool, HomeError> {
        let theirs = self.sites.ask(to, ReadCopySizes(entry.clone())).await?;
        let is_unchecked = sabotage::is_on(sabotage::SITE_MOVE_LOSES_TOKENS) && theirs.is_some();
        Ok(is_unchecked || theirs == Some(self.sizes_of(&entry.address).await?))
    }

    /// The sizes of the parts that are not empty. So a table that only one site knows stops a move
    /// only if it has data.
    async fn sizes_of(&self, address: &BareJid) -> Result<BTreeMap<String, u64>, HomeError> {
        let sizes = Part::all(address).into_iter().filter_map(|part| {
            let name = part.table.name.to_owned();
            Some(part.size()?.map(|size| (name, size)).read(&*self.storage))
        });

        Ok(try_join_all(sizes)
            .await?
            .into_iter()
            .filter(|(_, size)| *size > 0)
            .collect())
    }

    /// Removes the data of an address that this site does not run, if the condition holds.
    pub(super) async fn erase_copy(
        self: &Arc<Self>,
        entry: &HomeEntry,
        condition: Option<Write>,
    ) -> Result<(), HomeError> {
        let removals = Part::all(&entry.address)
            .into_iter()
            .filter_map(Part::removal);
        self.write_unfenced(condition.into_iter().chain(removals).collect())
            .await?;
        self.forget_loaded(entry).await
    }

    /// Makes all nodes of this site drop the entity and the cached credentials of the address.
    async fn forget_loaded(self: &Arc<Self>, entry: &HomeEntry) -> Result<(), HomeError> {
        self.ask_all_nodes(&NodeRequest::Evict(entry.clone())).await
    }

    /// Stores a room with its occupants, so that its next home can continue with them.
    pub(super) async fn store_moved_room(
        &self,
        address: &BareJid,
        seen: &StoredHome,
        json: &[u8],
    ) -> Result<(), HomeError> {
        let chunks = (1..)
            .zip(json.chunks(ROOM_CHUNK_BYTES))
            .map(|(id, chunk)| MOVED_ROOM.append(address, id, &chunk.to_vec()));

        let writes = seen
            .condition(address)
            .into_iter()
            .chain([MOVED_ROOM.clear(address)])
            .chain(chunks);
        Ok(self.write_unfenced(writes.collect()).await?)
    }

    /// The room that a move has stored. It is valid only until this site has
    /// released the held stanzas.
    pub(crate) async fn moved_room(
        &self,
        address: &BareJid,
    ) -> Result<Option<Box<Room>>, HomeError> {
        if self
            .record_in_use(address)
            .is_none_or(|record| record.state != HomeState::Releasing)
        {
            return Ok(None);
        }
        self.read_moved_room(address).await
    }

    /// Reads the room that [`Homes::store_moved_room`] has stored. A damaged room is reported, and
    /// counts as missing.
    async fn read_moved_room(&self, address: &BareJid) -> Result<Option<Box<Room>>, HomeError> {
        let all = MOVED_ROOM.page(
            address,
            Page {
                limit: 1 << 16,
                ..Page::default()
            },
        );
        let chunks = all.read(&*self.storage).await?;
        let json: Vec<u8> = chunks.into_iter().flat_map(|(_, chunk)| chunk).collect();
        if json.is_empty() {
            return Ok(None);
        }

        let room = Room::read_moved(address, &json);
        if room.is_none() {
            MOVED_ROOM.report_damage(address.as_str(), "");
        }
        Ok(room)
    }

    pub(super) async fn remove_moved_room(&self, address: &BareJid) -> Result<(), HomeError> {
        Ok(self.write_unfenced(vec![MOVED_ROOM.clear(address)]).await?)
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::accounts::files::UPLOADS;
    use muster_proto::archive::HISTORY;
    use muster_proto::site::SiteTable;
    use muster_proto::site::homes::HomeRecord;
    use muster_proto::site::homes::stored::HOME;

    use super::*;

    #[test]
    fn a_late_cleanup_keeps_the_data_of_an_address_that_has_returned() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let juliet = BareJid::new("juliet@capulet.lit").unwrap();
            let record = HomeRecord {
                version: 2,
                home: SiteId(1),
                state: HomeState::Active,
            };
            let entry = HomeEntry {
                address: juliet.clone(),
                is_room: false,
                record,
            };
            let seen = local
                .homes
                .decide(&juliet, |_| Some(Decision::default()))
                .await
                .unwrap();

            local
                .homes
                .set_incoming(
                    &entry,
                    IncomingCopy {
                        version: 4,
                        is_complete: true,
                    },
                )
                .await
                .unwrap();

            assert!(
                local
                    .homes
                    .erase_copy(&entry, seen.condition(&juliet))
                    .await
                    .is_err()
            );
            assert!(
                local
                    .homes
                    .require_incoming(&juliet, seen.decision.incoming)
                    .await
                    .is_err()
            );
            assert!(local.providers.exists(&juliet).await.unwrap().is_some());
        });
    }

    #[test]
    fn a_branch_fills_only_moved_tables_and_only_up_to_the_limit() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let homes = &local.homes;
            let hall = BareJid::new("hall@conference.capulet.lit").unwrap();
            let row = |table: &str, id: u8| Row {
                collection: table.into(),
                name: id.to_string(),
                value: "AAAA".into(),
            };
            let incoming_bytes = Some(STATE_BYTES_MAX - 3 * row("", 1).bytes());
            homes
                .decide(&hall, |_| {
                    Some(Decision {
                        incoming_bytes,
                        ..Decision::default()
                    })
                })
                .await
                .unwrap();
            for (table, sent, stored) in [
                (UPLOADS.table, 1, 0),
                (MOVED_ROOM.table, 3, 2),
                (HISTORY.table, 3, 3),
            ] {
                for id in 1..=sent {
                    homes
                        .store_rows(
                            SiteId(1),
                            &hall,
                            IncomingCopy::default(),
                            vec![row(table.name, id)],
                        )
                        .await
                        .unwrap();
                }
                let count = table
                    .map()
                    .count(&hall)
                    .read(&*homes.storage)
                    .await
                    .unwrap();
                assert_eq!(count, stored, "{}", table.name);
            }
        });
    }

    #[test]
    fn the_wait_for_a_replayed_copy_needs_all_sites_and_excludes_a_later_copy() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let homes = &local.homes;
            let juliet = BareJid::new("juliet@capulet.lit").unwrap();
            let record = HomeRecord {
                version: 5,
                home: SiteId::PRIMARY,
                state: HomeState::Active,
            };
            let entry = HomeEntry {
                address: juliet.clone(),
                is_room: false,
                record,
            };
            let expired = Decision {
                awaits_copy_until: Timestamp(1),
                ..Decision::default()
            };
            homes
                .write_unfenced(vec![entry.write(), HOME.put(&juliet, &expired)])
                .await
                .unwrap();
            let waits = async || {
                homes
                    .check_copied(&homes.read_home(&juliet).await.unwrap())
                    .is_err()
            };
            tokio::time::pause();

            assert!(homes.advance_move(&juliet).await.is_err());
            assert!(waits().await, "the unreachable site can have the data");

            let mut table = SiteTable::clone(&homes.table_of_sites().unwrap());
            table.change(SiteId(1), |site| site.is_removed = true);
            local.options.sites.set_table(table);
            homes.advance_move(&juliet).await.unwrap();
            assert!(!waits().await);

            let copying = HomeRecord {
                version: 4,
                home: SiteId(1),
                state: HomeState::Copying,
            };
            let late = CopiedRows {
                entry: entry.with(copying),
                rows: vec![],
                is_last: true,
            };
            homes.receive_rows(SiteId::PRIMARY, late).await.unwrap();
            assert!(local.providers.exists(&juliet).await.unwrap().is_some());
        });
    }
}
