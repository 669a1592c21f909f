//! Compares the holder of a name in the backup with its present holder.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::accounts::{REMOVALS, references};
use muster_proto::hooks::{FEATURES, States};
use muster_proto::maintenance::{self, Mark};
use muster_proto::options::HostKind;
use muster_proto::pubsub::Nodes;
use muster_proto::room::{KEY_STATE, ROOM, ROOMS};
use muster_proto::sasl::Credentials;
use muster_proto::store::catalogue::{self, Damaged};

use super::saved::Row;
use super::{Restore, tables};
use crate::backup::BackupError;

/// The number of contacts or members of one address that are read at once.
const NAMES_AT_ONCE: usize = 16;

const NEW_HOLDER: &str =
    "The name has a new holder. To restore the earlier one, remove the new one first.";
const DAMAGED: &str = "The backup has a damaged record of it. Use an earlier backup.";

/// The present holder of a saved address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// The name is free, so the address returns as a whole.
    None,
    /// The saved account, room or node still exists. Only its missing data returns.
    Same,
    /// Nothing returns, for this reason.
    Refused(&'static str),
}

/// Decodes fields of [`FEATURES`]. `None`: a state that can restrict access is damaged.
pub(super) fn decode_states(owner: &BareJid, fields: Vec<(String, Vec<u8>)>) -> Option<States> {
    let mut states = States::default();

    states.restore(owner.as_str(), fields).ok().map(|()| states)
}

/// The creator of the one node that an entity of a service has. `None`: it has no node.
fn creator(states: &States) -> Option<Option<&BareJid>> {
    let (_, node) = states.get::<Nodes>()?.iter().next()?;

    Some(node.config.creator.as_ref())
}

impl Restore<'_> {
    /// The saved accounts, rooms and nodes of services, in this order.
    pub(super) fn addresses(&self) -> Vec<(BareJid, HostKind)> {
        let defining = [
            (CREDENTIALS.table, HostKind::Users),
            (ROOM.table, HostKind::Rooms),
            (FEATURES.table, HostKind::PubSub),
        ];
        let mut all = vec![];

        for (table, kind) in defining {
            let owners = self
                .saved
                .owners(table)
                .filter_map(|owner| BareJid::stored(owner).ok());
            let hosted =
                owners.filter(|it| self.config.options.host(it.domain().as_str()) == Some(kind));
            all.extend(hosted.map(|address| (address, kind)));
        }
        all
    }

    pub(super) async fn holder(
        &self,
        address: &BareJid,
        kind: HostKind,
    ) -> Result<Holder, BackupError> {
        if let Some(reason) = self.target.site_refusal(address).await? {
            return Ok(Holder::Refused(reason.text()));
        }
        let (Some(saved), false) = (
            self.saved_states(address)?,
            self.has_damaged_record(address)?,
        ) else {
            return Ok(Holder::Refused(DAMAGED));
        };
        let fields = self.saved.all(address.as_str(), FEATURES.table)?;
        if fields
            .iter()
            .any(|row| row.field == maintenance::FIELD && Mark::decode(&row.value).is_new)
        {
            return Ok(Holder::Refused(
                "The backup was made during its import or restore. Use another backup.",
            ));
        }

        match kind {
            HostKind::Users => self.holder_of_account(address).await,
            HostKind::Rooms => self.holder_of_room(address, &saved).await,
            HostKind::PubSub | HostKind::Upload => self.holder_of_node(address, &saved).await,
        }
    }

    /// The saved states that return: see [`decode_states`].
    pub(super) fn saved_states(&self, address: &BareJid) -> Result<Option<States>, BackupError> {
        let fields = self
            .saved_state_rows(address)?
            .into_iter()
            .map(|row| (row.field, row.value));

        Ok(decode_states(address, fields.collect()))
    }

    pub(super) fn saved_state_rows(&self, address: &BareJid) -> Result<Vec<Row>, BackupError> {
        let mut rows = self.saved.all(address.as_str(), FEATURES.table)?;
        rows.retain(|row| States::is_restored(&row.field));
        Ok(rows)
    }

    /// Whether a saved value cannot be decoded, and its loss could grant access.
    fn has_damaged_record(&self, address: &BareJid) -> Result<bool, BackupError> {
        for table in catalogue::all()
            .filter(|it| it.damaged == Damaged::Fail && tables::is_read_for_address(it))
        {
            if self
                .saved
                .all(address.as_str(), table)?
                .iter()
                .any(|row| !(table.decodes)(&row.field, &row.value))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn holder_of_account(&self, address: &BareJid) -> Result<Holder, BackupError> {
        if let Some(present) = self.target.account(address).await? {
            return Ok(if self.is_saved_holder(address, &present) {
                Holder::Same
            } else {
                Holder::Refused(NEW_HOLDER)
            });
        }

        Ok(
            if self
                .target
                .read(REMOVALS.contains(address.domain().as_str(), address.as_str()))
                .await?
            {
                Holder::Refused(
                    "Its removal is not complete. Run the command again in a minute, while a node runs.",
                )
            } else {
                Holder::None
            },
        )
    }

    fn is_saved_holder(&self, address: &BareJid, present: &Credentials) -> bool {
        present.generation == self.holders.generation(address)
    }

    async fn holder_of_room(
        &self,
        address: &BareJid,
        saved: &States,
    ) -> Result<Holder, BackupError> {
        if self.target.read(ROOM.raw().get(address)).await?.is_none() {
            // The list also has temporary rooms.
            let is_listed = self
                .target
                .read(ROOMS.contains(address.domain().as_str(), address))
                .await?;
            return Ok(if is_listed {
                Holder::Refused(NEW_HOLDER)
            } else {
                Holder::None
            });
        }

        let key = self.target.read(FEATURES.get(address, KEY_STATE)).await?;
        // An older backup can have an unused room without a key. Only the mark of an interrupted
        // restore identifies it.
        let is_same = match saved.json(KEY_STATE) {
            Some(saved) => key == Some(saved),
            None => self
                .target
                .read(Mark::select(address))
                .await?
                .is_some_and(|mark| mark.is_new),
        };
        Ok(if is_same {
            Holder::Same
        } else {
            Holder::Refused(NEW_HOLDER)
        })
    }

    async fn holder_of_node(
        &self,
        address: &BareJid,
        saved: &States,
    ) -> Result<Holder, BackupError> {
        let Some(present) = decode_states(
            address,
            self.target.read(FEATURES.raw().all(address)).await?,
        ) else {
            return Ok(Holder::Refused(
                "The store has a damaged record of it. Delete the node first.",
            ));
        };

        // A restore gives a node to its service if the creator is gone.
        Ok(match creator(&present) {
            None => Holder::None,
            same if same == creator(saved) || same == Some(Some(&address.to_domain())) => {
                Holder::Same
            }
            Some(_) => Holder::Refused(NEW_HOLDER),
        })
    }

    /// Whether this is the name of an account of this cluster, now or at the time of the backup.
    pub(super) fn is_local(&self, name: &BareJid) -> bool {
        references::is_local(name, &self.config.options)
            || name.node().is_some() && self.holders.domains.contains_key(name.domain().as_str())
    }

    /// Those of these names whose saved account neither exists nor returns. A right for such a name
    /// would reach another person.
    pub(super) async fn gone(
        &self,
        names: &BTreeSet<BareJid>,
    ) -> Result<BTreeSet<BareJid>, BackupError> {
        let doubtful: Vec<_> = names
            .iter()
            .filter(|it| self.is_local(it) && !self.returning.contains_key(*it))
            .collect();
        let mut gone = BTreeSet::new();

        for some in doubtful.chunks(NAMES_AT_ONCE) {
            let found = try_join_all(some.iter().map(|name| self.target.account(name))).await?;
            for (&name, present) in some.iter().zip(found) {
                if !present.is_some_and(|present| self.is_saved_holder(name, &present)) {
                    gone.insert(name.clone());
                }
            }
        }
        Ok(gone)
    }
}
