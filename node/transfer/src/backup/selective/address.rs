//! Writes the missing records of one account, room or node. A dry run only counts them.
//!
//! An address exists by one record: the credentials, the document of the room, or the state of the
//! node. That record comes last. So the next run begins an interrupted address again.

use std::collections::BTreeSet;

use jid::BareJid;
use muster_proto::accounts::files::UPLOADS;
use muster_proto::accounts::restored_contacts::{RestoredContact, awaiting_contact};
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::accounts::{ORDERS, PendingOrder, references};
use muster_proto::archive::{ARCHIVE, DAY, HISTORY, Remains, id_of_copy};
use muster_proto::hooks::{FEATURES, State, States};
use muster_proto::options::HostKind;
use muster_proto::pubsub::{self, Nodes, PUBSUB};
use muster_proto::room::affiliations::Affiliation;
use muster_proto::room::restore::SavedRoom;
use muster_proto::room::{AFFILIATIONS, PERSISTENT_ROOMS, QUOTA_REFERENCE, ROOM, ROOMS};
use muster_proto::session::Item;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::Stanza;
use muster_proto::store::catalogue::{self, Shape, Table};
use muster_proto::store::{Page, Write};
use serde::de::DeserializeOwned;

use super::creation::NewAccount;
use super::holders::decode_states;
use super::plan::Plan;
use super::rights::{Description, Rights, account_of_field};
use super::saved::Row;
use super::{Restore, tables};
use crate::backup::{BackupError, refused};

/// The reason of the references that last while an address is written.
const PROVISIONAL: &str = "restore";
/// The beginnings of the nodes with the keys of devices (XEP-0384). A saved list can name a revoked
/// device. Each app publishes its own keys again at its next login.
const DEVICE_NODES: [&str; 2] = ["urn:xmpp:omemo:", "eu.siacs.conversations.axolotl"];

/// The restore of one address.
pub(super) struct AddressRestore<'a> {
    pub(super) restore: &'a Restore<'a>,
    /// The records, the rights and the notes of this address.
    pub(super) plan: Plan,
    pub(super) address: &'a BareJid,
    pub(super) kind: HostKind,
    /// The name has no holder. Otherwise the saved holder still exists, and gets no rights.
    pub(super) is_new: bool,
}

fn decode_fields<V: DeserializeOwned>(rows: Vec<Row>) -> Vec<(BareJid, V)> {
    let decode = |row: Row| {
        Some((
            BareJid::stored(&row.field).ok()?,
            serde_json::from_slice(&row.value).ok()?,
        ))
    };

    rows.into_iter().filter_map(decode).collect()
}

impl<'a> AddressRestore<'a> {
    /// Writes all records except the credentials and the listings. Returns the account that the
    /// caller must create.
    pub(super) async fn write_records(&mut self) -> Result<Option<NewAccount<'a>>, BackupError> {
        let restore = self.restore;
        let address = self.address;
        self.erase_outdated().await?;
        let mut saved = self.saved_rights()?;
        let mut former_members = BTreeSet::new();
        let mut remains = Remains::default();
        let (mut rights, left_out) = if self.is_new {
            let all = saved.describe(address);
            (former_members, remains) = self.limit_to_removal(&mut saved).await?;
            let left_out = &all - &saved.describe(address);
            (saved, left_out)
        } else {
            saved.split(address, &self.present_rights().await?)
        };

        // A removal closes its account, and then reads the references. So it finds this address, or
        // the check finds no account.
        let mut names = rights.names();
        names.extend(left_out.iter().filter_map(|it| it.holder.clone()));
        names.retain(|name| {
            name != address && restore.is_local(name) && !restore.returning.contains_key(name)
        });
        let provisional = |exists| {
            names
                .iter()
                .map(|it| references::write(it, address, PROVISIONAL, exists))
                .collect()
        };
        self.write(provisional(true)).await?;
        let gone = restore.gone(&names).await?;
        self.note_gone(&gone);
        if self.is_new {
            self.report(rights.describe(address), &gone, true);
        }
        self.report(left_out, &gone, false);
        if self.kind == HostKind::Users {
            restore.leave_out_logins(address, &mut self.plan).await?;
        }

        for table in catalogue::all()
            .filter(|table| tables::is_data(table))
            .chain([UPLOADS.table])
        {
            let has_own_step = [
                ROSTER.name,
                AFFILIATIONS.name,
                FEATURES.name,
                PUBSUB.name,
                ROOM.name,
            ];
            if !has_own_step.contains(&table.name) && (self.is_new || !tables::is_consumed(table)) {
                self.copy_remaining(table, &remains).await?;
            }
        }
        self.write_contacts(&rights, &gone).await?;
        self.write_affiliations(&rights, &gone).await?;
        self.write_nodes(&rights, &gone).await?;
        let room = rights.room.take();
        self.write_states(rights, &(&gone | &former_members))
            .await?;
        self.write_indexes().await?;
        self.write(provisional(false)).await?;

        if let Some(room) = room {
            self.write_counted(ROOM.table, vec![room.write(address)])
                .await?;
        } else if self.kind == HostKind::Users && self.is_new {
            let access = restore.access(address, &mut self.plan).await?;
            return Ok(Some(NewAccount { address, access }));
        }
        Ok(None)
    }

    /// Erases the data that nodes derive from the rest, or all that an interrupted run has left
    /// under a free name.
    async fn erase_outdated(&self) -> Result<(), BackupError> {
        if self.restore.is_dry_run {
            return Ok(());
        }
        let is_outdated = |table: &&'static Table| {
            if self.is_new {
                tables::is_erased(table) && table.name != FEATURES.name
            } else {
                tables::is_derived(table)
            }
        };
        let outdated = catalogue::all().filter(is_outdated);
        let mut writes: Vec<_> = outdated
            .map(|table| Write::Remove(table.key(self.address)))
            .collect();

        if self.is_new {
            let fields = self
                .restore
                .target
                .read(FEATURES.raw().all_names(self.address))
                .await?;
            let returning = fields.iter().filter(|field| States::is_restored(field));
            writes.extend(returning.map(|field| FEATURES.remove(self.address, field)));
        }
        self.write(writes).await
    }

    fn saved_rights(&self) -> Result<Rights, BackupError> {
        let saved = &self.restore.saved;
        let owner = self.address.as_str();

        // A contact of an existing account has removed its item itself.
        let contacts = if self.is_new {
            saved.all(owner, ORDERS.table)?
        } else {
            vec![]
        };

        let mut state_rows = self.restore.saved_state_rows(self.address)?;
        state_rows.retain(|row| row.field.split('\n').next() != Some(Nodes::NAME));
        let fields = state_rows
            .iter()
            .map(|row| (row.field.clone(), row.value.clone()));

        let all_states = self.restore.saved_states(self.address)?.unwrap_or_default();
        let nodes = all_states.get::<Nodes>().into_iter().flat_map(Nodes::iter);
        let is_of_devices = |name: &str| {
            self.kind == HostKind::Users && DEVICE_NODES.iter().any(|it| name.starts_with(it))
        };
        let nodes = nodes.filter(|(name, _)| !is_of_devices(name));

        // An account that returns gets into this roster by a node, which ends no session.
        let mut roster = decode_fields(saved.all(owner, ROSTER.table)?);
        roster.retain(|(contact, _)| self.is_new || !self.restore.returning.contains_key(contact));

        let room = saved.document(owner, ROOM.table)?;
        let room = room.filter(|_| self.is_new && self.kind == HostKind::Rooms);
        let room = room.map(|json| SavedRoom::decode(&json)).transpose();

        Ok(Rights {
            room: room.map_err(refused)?,
            nodes: nodes
                .map(|(name, node)| (name.to_owned(), node.clone()))
                .collect(),
            states: decode_states(self.address, fields.collect()).unwrap_or_default(),
            roster,
            contacts: decode_fields(contacts),
            affiliations: decode_fields(saved.all(owner, AFFILIATIONS.table)?),
            state_rows,
        })
    }

    async fn present_rights(&self) -> Result<Rights, BackupError> {
        let target = self.restore.target;
        let address = self.address;
        let fields = target.read(FEATURES.raw().all(address)).await?;
        let states = decode_states(address, fields).unwrap_or_default();
        let nodes = states.get::<Nodes>().into_iter().flat_map(Nodes::iter);
        let nodes = nodes
            .map(|(name, node)| (name.to_owned(), node.clone()))
            .collect();

        let mut present = Rights {
            nodes,
            states,
            ..Rights::default()
        };
        match self.kind {
            HostKind::Users => present
                .roster
                .extend(target.read(ROSTER.all(address)).await?),
            HostKind::Rooms => present
                .affiliations
                .extend(target.read(AFFILIATIONS.all(address)).await?),
            HostKind::PubSub | HostKind::Upload => {}
        }
        Ok(present)
    }

    /// Names each right in the plan. A command for a name that is gone would reach a stranger.
    fn report(
        &mut self,
        described: BTreeSet<Description>,
        gone: &BTreeSet<BareJid>,
        is_added: bool,
    ) {
        for Description {
            text,
            holder,
            command,
        } in described
        {
            if holder.is_some_and(|holder| gone.contains(&holder)) {
                self.plan.leave_out(self.address, text, None);
            } else if is_added {
                self.plan.add_right(self.address, text);
            } else {
                self.plan.leave_out(self.address, text, command);
            }
        }
    }

    fn note_gone(&mut self, gone: &BTreeSet<BareJid>) {
        if self.is_new && !gone.is_empty() {
            let names = Vec::from_iter(gone.iter().map(|name| name.as_str())).join(", ");
            let reason = if self.restore.target.is_site() {
                "are free, have new holders, or belong to another site"
            } else {
                "are free or have new holders"
            };
            let text = format!(
                "These contacts or members do not return, because their names {reason}: {names}."
            );
            self.plan.note(self.address, text);
        }
    }

    /// The lowest id that the archive keeps, by its limit of days.
    fn oldest_kept_id(&self) -> u64 {
        let options = &self.restore.config.options;
        let own = options
            .domains
            .find(self.address.domain().as_str())
            .and_then(|(it, _)| it.archive_days_max);
        let days = own.unwrap_or(options.archive_days_max);

        if days == 0 || options.is_held(self.address) {
            0
        } else {
            (self.restore.date.0 * 1_000).saturating_sub(days.saturating_mul(DAY))
        }
    }

    /// Writes the missing rows of a table, except those that have expired since the backup, and the
    /// messages that the archive had lost at the removal.
    async fn copy_remaining(
        &mut self,
        table: &'static Table,
        remains: &Remains,
    ) -> Result<(), BackupError> {
        let restore = self.restore;
        let address = self.address;
        let is_archive = [ARCHIVE.name, HISTORY.name].contains(&table.name);
        let oldest = if is_archive { self.oldest_kept_id() } else { 0 };
        let mut erased = 0_u64;

        let is_kept = |row: &mut Row| {
            if table.name == UPLOADS.name {
                let path = String::from_utf8_lossy(&row.value);
                restore.unexpired(&path).is_some()
            } else if table.name == OFFLINE.name {
                let message = Stanza::parse(&row.value).ok();
                let id = message.and_then(|it| id_of_copy(address, &it));
                !id.is_some_and(|id| remains.lacks(id))
            } else if !is_archive || row.id < oldest {
                !is_archive
            } else if remains.is_erased(row.id) {
                erased += 1;
                false
            } else {
                // A gap would let the next restore add the text.
                if let Some(it) = remains.tombstone(address, (row.id, &row.value), restore.date) {
                    row.value = it.to_xml();
                }
                true
            }
        };
        self.copy(table, is_kept).await?;

        if erased > 0 {
            let text = format!(
                "Messages that were erased before the removal, and do not return: {erased}. \
                 A second restore of this address adds them."
            );
            self.plan.note(address, text);
        }
        Ok(())
    }

    /// Writes the wanted rows of a table that the store lacks. `is_wanted` can change a row.
    async fn copy(
        &mut self,
        table: &'static Table,
        mut is_wanted: impl FnMut(&mut Row) -> bool,
    ) -> Result<(), BackupError> {
        let restore = self.restore;
        let mut rows = restore.saved.rows(self.address.as_str(), table);

        while let Some(mut batch) = rows.next_batch()? {
            batch.retain_mut(&mut is_wanted);
            let missing = self.missing(table, batch).await?;
            let writes = missing
                .into_iter()
                .map(|row| row.into_write(table, self.address.as_str()))
                .collect();
            self.write_counted(table, writes).await?;
        }
        Ok(())
    }

    async fn missing(
        &self,
        table: &'static Table,
        rows: Vec<Row>,
    ) -> Result<Vec<Row>, BackupError> {
        if self.is_new {
            Ok(rows)
        } else {
            self.restore
                .missing(table, self.address.as_str(), rows)
                .await
        }
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), BackupError> {
        self.restore.write(self.address.as_str(), writes).await
    }

    async fn write_counted(
        &mut self,
        table: &'static Table,
        writes: Vec<Write>,
    ) -> Result<(), BackupError> {
        self.plan.count(table.name, writes.len());
        self.write(writes).await
    }

    /// Writes the roster, and records the items that nodes add to the rosters of local contacts.
    async fn write_contacts(
        &mut self,
        rights: &Rights,
        gone: &BTreeSet<BareJid>,
    ) -> Result<(), BackupError> {
        let restore = self.restore;
        let address = self.address;
        // Two accounts that return together get the items of the same moment, so these agree.
        let returns_too = |contact: &BareJid| restore.returning.contains_key(contact);
        let record = |receiver: &BareJid, item: Item| {
            let receiver_generation = restore.holders.generation(receiver);
            let contact = RestoredContact {
                account: address.clone(),
                receiver_generation,
                item,
            };
            PendingOrder::RestoreContact(contact).record(receiver)
        };

        let mut items = vec![];
        let mut has_request = false;
        for (contact, saved) in rights
            .roster
            .iter()
            .filter(|(contact, _)| !gone.contains(contact))
        {
            let item = if returns_too(contact) {
                saved.clone()
            } else {
                awaiting_contact(saved.clone())
            };
            has_request |= item.ask;
            items.push(ROSTER.set(address, contact, &item));
        }
        let is_waiting = |it: &BareJid| it != address && !gone.contains(it) && !returns_too(it);
        let waiting = rights
            .contacts
            .iter()
            .filter(|(contact, _)| is_waiting(contact));
        let records: Vec<_> = waiting
            .map(|(contact, item)| record(contact, item.clone()))
            .collect();

        if has_request || !records.is_empty() {
            self.write(vec![record(address, Item::default())]).await?;
        }
        self.write_counted(ORDERS.table, records).await?;
        self.write_counted(ROSTER.table, items).await
    }

    async fn write_affiliations(
        &mut self,
        rights: &Rights,
        gone: &BTreeSet<BareJid>,
    ) -> Result<(), BackupError> {
        let all = rights.affiliations.iter();
        let kept: Vec<_> = all
            .filter(|(user, it)| it.affiliation == Affiliation::Outcast || !gone.contains(user))
            .collect();

        if self.kind == HostKind::Rooms
            && self.is_new
            && kept
                .iter()
                .all(|(_, it)| it.affiliation != Affiliation::Owner)
        {
            self.plan.note(
                self.address,
                "The room returns without an owner. An administrator can appoint one.",
            );
        }

        let writes = kept
            .into_iter()
            .map(|(user, entry)| AFFILIATIONS.set(self.address, user, entry))
            .collect();
        self.write_counted(AFFILIATIONS.table, writes).await
    }

    async fn write_nodes(
        &mut self,
        rights: &Rights,
        gone: &BTreeSet<BareJid>,
    ) -> Result<(), BackupError> {
        let restore = self.restore;
        let address = self.address;
        if rights.nodes.is_empty() {
            return Ok(());
        }
        let stored = if self.is_new {
            vec![]
        } else {
            restore.target.read(FEATURES.raw().all(address)).await?
        };
        let Some(present) = decode_states(address, stored) else {
            self.plan.note(
                address,
                "Its nodes do not return, because the store has a damaged record of it.",
            );
            return Ok(());
        };

        let saved = rights
            .nodes
            .iter()
            .map(|(name, node)| (name.as_str(), node));
        let present = present.get::<Nodes>().cloned().unwrap_or_default();
        let missing =
            pubsub::restore::missing_parts(address, saved, present, gone, &restore.config.options);

        self.copy(PUBSUB.table, |row| missing.contents.contains(&row.field))
            .await?;
        self.plan.count(FEATURES.name, missing.nodes as usize);
        self.write(missing.writes).await
    }

    async fn write_states(
        &mut self,
        rights: Rights,
        gone: &BTreeSet<BareJid>,
    ) -> Result<(), BackupError> {
        let Rights {
            state_rows,
            mut states,
            ..
        } = rights;
        let has_gone = states
            .references()
            .any(|(account, _)| gone.contains(&account));
        for account in gone.iter() {
            states.revoke(account);
        }

        let mut writes = vec![];
        for mut row in state_rows {
            if has_gone && !row.field.contains('\n') {
                let Some(json) = states.json(&row.field) else {
                    continue;
                };
                row.value = json.into_bytes();
            }
            if account_of_field(&row.field).is_none_or(|account| !gone.contains(&account)) {
                writes.push(row.into_write(FEATURES.table, self.address.as_str()));
            }
        }
        let payers = states
            .references()
            .filter(|(_, reason)| reason == QUOTA_REFERENCE);
        self.write(
            payers
                .map(|(payer, _)| PERSISTENT_ROOMS.set(payer, self.address, &()))
                .collect(),
        )
        .await?;
        self.write_counted(FEATURES.table, writes).await
    }

    /// Builds the indexes by which the removal of another account finds its rights here. A node
    /// has written its own.
    async fn write_indexes(&self) -> Result<(), BackupError> {
        let restore = self.restore;
        if restore.is_dry_run || self.kind == HostKind::PubSub {
            return Ok(());
        }

        let writes = muster_proto::accounts::holder_writes(
            &restore.target.host,
            self.address,
            None,
            &restore.config.options,
        )
        .await?;
        self.write(writes).await
    }

    /// The entry of the stored room in the list of rooms. The saved entry can be more open.
    async fn room_listing(&self) -> Result<Write, BackupError> {
        let target = self.restore.target;
        let address = self.address;
        let json = target.read(ROOM.raw().get(address)).await?;
        let fields = target.read(FEATURES.raw().all(address)).await?;

        let damaged = || refused(format!("the store has a damaged record of {address}"));
        let room = json.and_then(|json| SavedRoom::decode(&json).ok());
        let (room, states) = room
            .zip(decode_states(address, fields))
            .ok_or_else(damaged)?;
        Ok(room.listing_write(address, &states))
    }

    /// Adds the address to the lists of its domain or its service.
    pub(super) async fn write_listings(&mut self) -> Result<(), BackupError> {
        let restore = self.restore;
        let address = self.address;

        if self.kind == HostKind::Users && !self.is_new {
            let entries = restore.missing_entries(address).await?;
            self.write_counted(ACCOUNTS.table, entries).await?;
        }

        for table in catalogue::all().filter(|table| tables::is_list_of_domain(table)) {
            if tables::is_consumed(table) && !self.is_new {
                continue;
            }
            let list = address.domain().as_str();
            let saved = restore.saved.all(address.as_str(), table)?;
            let missing = restore.missing(table, list, saved).await?;
            let writes = if table.name == ROOMS.name && !missing.is_empty() && !restore.is_dry_run {
                vec![self.room_listing().await?]
            } else {
                Vec::from_iter(missing.into_iter().map(|row| row.into_write(table, list)))
            };
            self.write_counted(table, writes).await?;
        }
        Ok(())
    }
}

impl Restore<'_> {
    /// Those of these rows that the record of this owner lacks.
    pub(super) async fn missing(
        &self,
        table: &'static Table,
        owner: &str,
        mut rows: Vec<Row>,
    ) -> Result<Vec<Row>, BackupError> {
        let ids = || rows.iter().map(|row| row.id);
        let (Some(first), Some(last)) = (ids().min(), ids().max()) else {
            return Ok(rows);
        };

        match table.shape {
            Shape::Document
                if self
                    .target
                    .read(table.document().get(owner))
                    .await?
                    .is_some() =>
            {
                rows.clear()
            }
            Shape::Document => {}
            Shape::Map => {
                let select = table
                    .name_set()
                    .get_many(owner, rows.iter().map(|row| &row.field));
                let present = BTreeSet::from_iter(
                    self.target
                        .read(select)
                        .await?
                        .into_iter()
                        .map(|(name, ())| name),
                );
                rows.retain(|row| !present.contains(&row.field));
            }
            Shape::Log => {
                let limit = rows.len();
                let mut page = Page {
                    after: first.checked_sub(1),
                    before: Some(last + 1),
                    limit,
                    newest: false,
                };
                while !rows.is_empty() {
                    let entries = self
                        .target
                        .read(table.log().page(owner, page.clone()))
                        .await?;
                    let present = BTreeSet::from_iter(entries.into_iter().map(|(id, _)| id));
                    rows.retain(|row| !present.contains(&row.id));
                    if present.len() < limit {
                        break;
                    }
                    page.after = present.last().copied();
                }
            }
        }
        Ok(rows)
    }
}
