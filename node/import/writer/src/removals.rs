//! Accounts, rooms and nodes that an earlier import brought, and that the old server
//! has deleted since.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_proto::accounts::{AccountError, Operation};
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::hooks::FEATURES;
use muster_proto::maintenance;
use muster_proto::options::HostKind;
use muster_proto::profile::PRIVATE;
use muster_proto::room::AFFILIATIONS;
use muster_proto::room::import::ANNOUNCED_FIELD;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::catalogue::{self, RecordOwner, Removal};
use muster_proto::store::{FieldRange, Page, Write};

use super::ledger::{self, IMPORTS, Location, Position};
use super::parts::Part;
use super::report::{Kind, Outcome};
use super::{CONCURRENT_MAX, Import, ImportError, Result, accounts, messages, rooms};

/// The values that an import has written for one owner, with their digests.
type Places = BTreeMap<Location, u64>;

/// Whether a source with so many missing addresses is the same data as before. With few of the
/// earlier addresses it is another part, such as the export of one user.
fn is_same_data(missing: usize, listed: usize) -> bool {
    missing * 2 < listed
}

impl Import<'_> {
    /// Accepts the missing accounts whose users another system manages. The old server knows such
    /// a user only by its data, so the end of the last contact or subscription is no deletion.
    /// All accounts and rooms of the source must be known, and no message.
    pub(super) async fn keep_external_accounts(&self) -> Result {
        if self.settings.removes_missing {
            return Ok(());
        }

        let mut domains = self.hosts.borrow().clone();
        domains
            .retain(|it| self.options().host(it) == Some(HostKind::Users) && self.has_sources(it));
        for domain in domains {
            let (addresses, listed) = self.absent(&domain).await?;
            if !is_same_data(addresses.len(), listed) {
                continue;
            }

            for some in addresses.chunks(CONCURRENT_MAX) {
                let records = try_join_all(some.iter().map(|it| self.empty_record(it))).await?;
                let records = records.into_iter().flatten().map(Box::new);
                self.import_parts(records.map(Part::Account).collect())
                    .await?;
                self.target.flush().await?;
            }
        }
        Ok(())
    }

    /// Removes what the source lacks, in the domains for which it has data.
    pub(super) async fn remove_missing(&self) -> Result {
        self.target.flush().await?;
        let domains: Vec<_> = self
            .hosts
            .borrow()
            .iter()
            .filter_map(|host| self.options().domain(host))
            .collect();
        for domain in domains {
            if self.missing(&domain.name, HostKind::Users).await?.is_none() {
                continue;
            }
            if !self.target.is_branch()
                && BareJid::stored(&domain.name).is_ok_and(|it| self.is_chosen(&it))
            {
                self.remove_missing_groups(&domain.name).await?;
            }
            for (host, kind) in domain.hosts().filter(|(_, kind)| *kind != HostKind::Upload) {
                for address in self.missing(host, kind).await?.unwrap_or_default() {
                    self.remove(&address, kind).await?;
                    self.target.flush().await?;
                }
            }
        }
        if self.is_damaged.get() && !self.settings.removes_missing {
            let text = "Parts of the source cannot be read, so this run removes nothing that an earlier run imported.";
            self.report
                .warn(format!("{text} --remove-missing overrides that."));
        }
        Ok(())
    }

    /// The imported addresses at a host that the source lacks. `None`: nothing may be removed.
    async fn missing(&self, host: &str, kind: HostKind) -> Result<Option<Vec<BareJid>>> {
        let (addresses, listed) = self.absent(host).await?;
        if is_same_data(addresses.len(), listed) || self.settings.removes_missing {
            return Ok(Some(addresses));
        }
        if !addresses.is_empty() {
            let what = match kind {
                HostKind::Users => "accounts",
                HostKind::Rooms => "rooms",
                HostKind::PubSub | HostKind::Upload => "nodes",
            };
            self.report.warn(format!(
                "The source lacks {} of the {listed} {what} that were imported into {host}. They stay. \
                 --remove-missing removes them.",
                addresses.len()
            ));
        }
        Ok(None)
    }

    /// The listed addresses at a host that the source lacks, and the number of all listed ones.
    async fn absent(&self, host: &str) -> Result<(Vec<BareJid>, usize)> {
        let mut addresses = self.listed(host).await?;
        let listed = addresses.len();
        addresses.retain(|address| !self.is_in_source(address));
        Ok((addresses, listed))
    }

    /// The chosen addresses at a host that a source of this format has brought.
    async fn listed(&self, host: &str) -> Result<Vec<BareJid>> {
        let all = self.target.read(IMPORTS.all(host)).await?.into_iter();
        Ok(all
            .filter(|(address, it)| self.formats.contains(&it.format) && self.is_chosen(address))
            .map(|(address, _)| address)
            .collect())
    }

    async fn remove(&self, address: &BareJid, host: HostKind) -> Result {
        let label = if host == HostKind::PubSub {
            address.domain().as_str()
        } else {
            address.as_str()
        };
        if !self.is_complete(label) {
            self.report
                .detail("removal", address, ledger::MAY_BE_DAMAGED);
            return Ok(());
        }
        let fields = self
            .target
            .read(ledger::Ledger::select(address.as_str()))
            .await?;
        let places = fields.places()?;
        let is_room = fields.sections.contains_key(rooms::SECRET);
        let mut is_used = self.is_used(address, &places, is_room).await?;
        // The address can be in maintenance since an interrupted run, and returns to
        // service with the others.
        self.removed.borrow_mut().insert(address.clone());
        if !is_used && host != HostKind::Users {
            self.target
                .begin_maintenance(std::slice::from_ref(address))
                .await?;
            is_used = self.is_used(address, &places, is_room).await?;
        }
        if let Some(reason) = self.target.site_refusal(address).await? {
            self.report.detail("removal", address, reason.text());
            return Ok(());
        }

        let kind = if host == HostKind::Rooms {
            Kind::Room
        } else {
            Kind::Node
        };
        let mut writes = vec![];
        if host == HostKind::Users {
            // Without a ledger the imported account is gone, and the name may have another user.
            if fields.sections.contains_key(accounts::LOGIN) {
                self.remove_account(address, is_used).await?;
            }
        } else if is_used {
            self.report.left_out(
                kind,
                1,
                address,
                "The old server has deleted it, but it was used on Muster. It stays.",
            );
        } else {
            self.report.count(kind, Outcome::Removed, 1);
            writes.extend(
                places
                    .keys()
                    .filter_map(|place| place.removal(address.as_str())),
            );
            let rest = catalogue::all().filter(|it| {
                matches!(it.owner, RecordOwner::Room | RecordOwner::Address)
                    && it.removal != Removal::Keep
            });
            writes.extend(rest.map(|table| Write::Remove(table.key(address))));
        }
        // The entry goes last, so that an interrupted removal is repeated.
        self.target.write(address.as_str(), writes);
        self.target.flush().await?;
        self.target
            .write("", vec![IMPORTS.remove(address.domain().as_str(), address)]);
        Ok(())
    }

    /// Removes an account. One that is or was in use on Muster is only disabled, so that its
    /// user loses no data.
    async fn remove_account(&self, address: &BareJid, is_used: bool) -> Result {
        let account = self.target.account(address).await?;
        // A directory decides about its own accounts.
        if account.is_none_or(|account| account.external.is_some_and(|it| !it.is_unclaimed())) {
            return Ok(());
        }
        let may_write = self.target.begin().await?;
        let operation = if is_used {
            let reason = "The old server has deleted it, but it was used on Muster. It is now disabled, and keeps its data.";
            self.report.left_out(Kind::Account, 1, address, reason);
            Operation::Disable(None)
        } else if may_write && self.target.has_nodes().await? {
            let reason = "The old server has deleted it, but it can be in use on Muster. It is now disabled, and \
                          `muster user remove` erases it.";
            self.report.left_out(Kind::Account, 1, address, reason);
            Operation::Disable(None)
        } else {
            self.report.count(Kind::Account, Outcome::Removed, 1);
            Operation::Remove
        };
        if !may_write {
            return Ok(());
        }

        // An interrupted run can have left its mark, which would refuse the removal.
        if matches!(operation, Operation::Remove) {
            self.target
                .end_maintenance(std::slice::from_ref(address))
                .await?;
        }
        muster_proto::accounts::run(&self.target.host, address, operation)
            .await
            .map_err(|error| match error {
                AccountError::Store(error) => error.into(),
                other => ImportError::Refused(format!("{address}: {other}")),
            })
    }

    /// Whether an owner has data that no import has written.
    async fn is_used(&self, address: &BareJid, places: &Places, is_room: bool) -> Result<bool> {
        for (place, digest) in places.iter().filter(|(place, _)| place.is_own()) {
            if self
                .stored_digest(address.as_str(), place)
                .await?
                .is_some_and(|stored| stored != *digest)
            {
                return Ok(true);
            }
        }
        let known: BTreeSet<_> = places
            .keys()
            .filter(|it| it.is_own())
            .map(|it| (it.0.as_str(), &it.2))
            .collect();
        for table in [
            ROSTER.table,
            PRIVATE.table,
            FEATURES.table,
            AFFILIATIONS.table,
        ] {
            let all = table.map().names(
                address,
                FieldRange {
                    limit: usize::MAX,
                    ..FieldRange::default()
                },
            );
            let fields = self
                .target
                .read(all)
                .await?
                .into_iter()
                .map(Position::Field);
            let of_maintenance =
                maintenance::OWN_FIELDS.map(|field| Position::Field(field.to_owned()));
            let announced = Position::Field(ANNOUNCED_FIELD.to_owned());
            let is_internal = |it: &Position| of_maintenance.contains(it) || *it == announced;
            let fields = fields.filter(|field| table.name != FEATURES.name || !is_internal(field));
            // The key of a room is no unit.
            let permitted = usize::from(is_room && table.name == FEATURES.name);
            if fields
                .filter(|field| !known.contains(&(table.name, field)))
                .count()
                > permitted
            {
                return Ok(true);
            }
        }
        let after = self
            .target
            .read(ARCHIVE_IDS.get(address, messages::LAST))
            .await?
            .map(|(id, _)| id);
        let log = if is_room { HISTORY } else { ARCHIVE };
        let newer = log.raw().page(
            address,
            Page {
                after,
                limit: 1,
                ..Page::default()
            },
        );
        Ok(!self.target.read(newer).await?.is_empty())
    }
}
