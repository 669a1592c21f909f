//! Lets a later run read only the new messages of a database.
//!
//! A checkpoint says which rows a run has read, but the run has imported only the rows of the
//! accounts and rooms that it accepted. The [`Listing`] of each such owner names the *series* of
//! the checkpoint. An owner without that mark is new, or was left out, so a second read fetches
//! its whole archive. Marks and checkpoints are written after all messages, so an interrupted
//! run leaves the earlier ones in force.

use std::collections::{BTreeSet, HashSet};

use jid::BareJid;
use muster_cluster::hash64;
use muster_import::{Address, Checkpoints, Coverage, Scope};
use muster_proto::options::HostKind;
use muster_proto::store::CLUSTER;

use super::jobs::{CHECKPOINTS, StoredCheckpoints};
use super::ledger::{IMPORTS, Listing};
use super::messages::is_excerpt;
use super::parts::Part;
use super::{Import, Result};

/// The number of commands that can have checkpoints. A further one removes them all.
const COMMANDS_MAX: u64 = 256;

/// The checkpoints of one command during its run.
pub(super) struct Resumption<'a> {
    import: &'a Import<'a>,
    /// The field in [`CHECKPOINTS`].
    command: String,
    stored: Option<StoredCheckpoints>,
    /// The accounts and rooms as the source spells them, each with whether it is a room.
    owners: Vec<(Address, bool)>,
    /// The owners that have all messages of the stored checkpoints. `None`: not read yet.
    covered: Option<HashSet<BareJid>>,
}

impl<'a> Resumption<'a> {
    /// Reads what the last complete run with this source and these choices has stored.
    pub async fn load(import: &'a Import<'a>, source: &str) -> Result<Self> {
        let choices = import.settings.only.iter().map(|it| it.as_str());
        let words = Vec::from_iter([source].into_iter().chain(choices));
        let command = format!("{:016x}", hash64(words.join("\n").as_bytes()));

        let stored = CHECKPOINTS.get(CLUSTER, command.as_str());
        Ok(Self {
            import,
            stored: import.target.read(stored).await?,
            command,
            owners: Vec::new(),
            covered: None,
        })
    }

    /// The scope of the first read.
    pub fn scope(&self) -> Scope {
        let stored = self.stored.as_ref();
        let stored = stored.filter(|_| !self.import.settings.reads_all);
        Scope::Since(stored.map_or_else(Checkpoints::new, |it| it.databases.clone()))
    }

    /// Notes the accounts and rooms among these parts.
    pub fn note_owners(&mut self, parts: &[Part]) {
        let owner = |part: &Part| match part {
            Part::Account(account) => Some((account.address.clone(), false)),
            Part::Room(room) => Some((room.address.clone(), true)),
            _ => None,
        };
        if self.stored.is_some() {
            self.owners.extend(parts.iter().filter_map(owner));
        }
    }

    /// Removes the excerpts of those archives that the second read returns whole.
    pub async fn withhold(&mut self, parts: &mut Vec<Part>) -> Result {
        self.read_marks().await?;
        parts.retain_mut(|part| match part {
            Part::Archive(messages) if self.lacks_messages(&messages[0].owner) => {
                messages.retain(|it| !is_excerpt(it));
                !messages.is_empty()
            }
            _ => true,
        });
        Ok(())
    }

    /// The scope of the second read, if any owner needs one.
    pub async fn remainder(&mut self, coverage: &Coverage) -> Result<Option<Scope>> {
        if coverage.excerpts.is_empty() {
            return Ok(None);
        }

        self.read_marks().await?;
        let mut owners = std::mem::take(&mut self.owners);
        owners.extend(self.accounts_without_record(&owners));
        owners.retain(|(address, _)| self.lacks_messages(address));
        Ok((!owners.is_empty()).then(|| Scope::Archives {
            excerpts: coverage.excerpts.clone(),
            owners,
            ids_within: None,
        }))
    }

    /// The accounts that the run has added to those of the source, such as subscribers of rooms.
    fn accounts_without_record(&self, noted: &[(Address, bool)]) -> Vec<(Address, bool)> {
        let prepared = |(it, _): &(Address, bool)| BareJid::of(&it.name, &it.domain).ok();
        let noted: HashSet<_> = noted.iter().filter_map(prepared).collect();
        let options = self.import.options();

        let all = self.import.owners.borrow();
        all.keys()
            .filter(|it| !noted.contains(*it))
            .filter(|it| options.host(it.domain().as_str()) == Some(HostKind::Users))
            .map(|it| (Address::of(it.as_str()), false))
            .collect()
    }

    /// Whether this run accepts an owner whose older messages no earlier run has imported.
    pub fn lacks_messages(&self, owner: &Address) -> bool {
        let is_covered = |it: &BareJid| self.covered.as_ref().is_some_and(|all| all.contains(it));
        BareJid::of(&owner.name, &owner.domain)
            .is_ok_and(|address| self.is_accepted(&address) && !is_covered(&address))
    }

    fn is_accepted(&self, address: &BareJid) -> bool {
        let owner = self.import.owner(address);
        owner.is_some_and(|it| it.refusal.is_none())
    }

    /// Finds the covered owners. All accounts and rooms of the source must be known.
    async fn read_marks(&mut self) -> Result {
        let Some(stored) = self.stored.as_ref().filter(|_| self.covered.is_none()) else {
            return Ok(());
        };

        let mut covered = HashSet::new();
        // A run that has not visited a host has left the marks there as they were.
        for host in self.hosts().iter().filter(|host| stored.has_host(host)) {
            for (address, listing) in self.import.target.read(IMPORTS.all(host)).await? {
                // A dry run has not replaced the listing of a new owner.
                let is_old = self.import.owner(&address).is_some_and(|it| !it.is_new);
                covered
                    .extend((is_old && listing.series == Some(stored.series)).then_some(address));
            }
        }
        self.covered = Some(covered);
        Ok(())
    }

    /// The hosts of the accounts and rooms, in each domain that the source has data for.
    fn hosts(&self) -> BTreeSet<String> {
        let options = self.import.options();
        let mut hosts = BTreeSet::new();
        for host in self.import.hosts.borrow().iter() {
            if let Some((domain, _)) = options.domains.find(host) {
                let all = domain.hosts();
                let all = all.filter(|(_, kind)| matches!(kind, HostKind::Users | HostKind::Rooms));
                hosts.extend(all.map(|(name, _)| name.to_owned()));
            }
        }
        hosts
    }

    /// Stores the checkpoints for the next run. All messages of this run must be stored.
    pub async fn save(self, coverage: Coverage) -> Result {
        let Import { target, report, .. } = self.import;
        for warning in coverage.warnings {
            report.warn(warning);
        }
        if !coverage.excerpts.is_empty() {
            report.note_excerpts();
        }

        let mut databases = coverage.checkpoints;
        for checkpoint in databases.values_mut() {
            checkpoint.repeat(&self.import.lost_rows.borrow());
        }
        if databases.extract_if(.., |_, it| !it.fits()).count() > 0 {
            let text = "The next run reads all messages again, because too many rows of their table are lost or are no messages.";
            report.warn(text.into());
        }
        let command = self.command.as_str();
        if databases.is_empty() {
            let removal = self
                .stored
                .iter()
                .map(|_| CHECKPOINTS.remove(CLUSTER, command));
            target.write("", removal.collect());
            return target.flush().await;
        }

        let continued = self
            .stored
            .as_ref()
            .filter(|_| !coverage.excerpts.is_empty());
        let series = continued.map_or_else(rand::random, |it| it.series);
        let hosts = self.hosts();
        for host in &hosts {
            self.mark_owners(host, series).await?;
        }

        if self.stored.is_none() && target.read(CHECKPOINTS.count(CLUSTER)).await? >= COMMANDS_MAX {
            target.write("", vec![CHECKPOINTS.clear(CLUSTER)]);
            target.flush().await?;
        }
        let next = StoredCheckpoints::new(series, &hosts, databases);
        if self.stored.as_ref() != Some(&next) {
            target.write("", vec![CHECKPOINTS.set(CLUSTER, command, &next)]);
        }
        target.flush().await
    }

    /// Gives the mark to the accepted owners at a host, and takes it from all others.
    async fn mark_owners(&self, host: &str, series: u64) -> Result {
        let target = &self.import.target;
        for (address, listing) in target.read(IMPORTS.all(host)).await? {
            let is_accepted = self.is_accepted(&address);
            if is_accepted != (listing.series == Some(series)) {
                let series = is_accepted.then_some(series);
                let listing = Listing { series, ..listing };
                target.write("", vec![IMPORTS.set(host, &address, &listing)]);
            }
        }
        target.flush().await
    }
}
