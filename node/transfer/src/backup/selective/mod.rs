//! Restores some accounts, rooms or domains from a backup, while nodes may run. `docs/backup.md`
//! describes the rules.
//!
//! The same code runs twice. The first run writes nothing, and finds the addresses that lack
//! something. A dry run ends there. The second run takes only these addresses into
//! [maintenance](muster_proto::maintenance), checks their holders again, and writes what is
//! missing. Nothing present is replaced, so the same command continues an interrupted restore.
//!
//! Many addresses are written at once, and share their commits. Each keeps the order of its writes.
//!
//! An address, a group or a domain that still exists gets only content: see `rights`. A removed
//! one gets only the rights that it still had at its removal: see `ended`.

mod access;
mod address;
mod creation;
mod domain;
mod ended;
mod ended_domain;
mod holders;
mod plan;
mod rights;
mod saved;
mod scope;
mod tables;
mod uploads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::storage::Storage;
use muster_base::audit_log;
use muster_config::Config;
use muster_import_writer::jobs::JobKind;
use muster_import_writer::{Installation, Target, check_quotas};
use muster_proto::archive::AcceptedDate;
use muster_proto::hooks::Features;
use muster_proto::machine::Timestamp;
use muster_proto::maintenance::Mark;
use muster_proto::options::HostKind;
use muster_proto::store::Write;

use self::address::AddressRestore;
use self::ended::SharedRemoval;
use self::holders::Holder;
pub use self::plan::{AddressCounts, Note, Plan, Right};
pub use self::saved::VerifiedBackup;
use self::saved::{SavedHolders, SavedRecords};
use self::scope::Scope;
use super::{BackupError, refused};

/// The number of existing addresses that are out of service at the same time.
const INTERRUPTED_MAX: usize = 16;
/// The number of addresses that are read or written at once. Each has its rights and one batch of
/// rows in memory.
const AT_ONCE: usize = 128;

/// The choices of the operator.
pub struct Selection {
    /// Accounts, rooms and whole domains.
    pub names: BTreeSet<BareJid>,
    /// Whether uploaded files return.
    pub has_files: bool,
    /// Nothing is written.
    pub is_dry_run: bool,
}

/// Restores the parts of a selection that the cluster lacks. `config` has the stored
/// domains and settings.
///
/// # Errors
/// A chosen name is not in the backup or has a new holder, or a quota is too small: then nothing
/// was written. After a failure of the store or the cluster, the same call continues.
pub async fn restore(
    config: &Config,
    installation: &dyn Installation,
    storage: Arc<dyn Storage>,
    backup: VerifiedBackup,
    selection: &Selection,
) -> Result<Plan, BackupError> {
    // The features register the types of their states.
    drop(Features::new(muster_features::all()));
    let target = Target::open(
        installation,
        storage.clone(),
        JobKind::Restore,
        selection.is_dry_run,
    )
    .await?;

    target.show_progress("reading the backup", 0, 0);
    let holders = SavedHolders::read(&backup, &selection.names)?;
    let scope = Scope::of(&selection.names, &holders, config, &*storage).await?;
    let saved = SavedRecords::read(&backup, &scope, &config.node.data)?;
    let mut restore = Restore {
        config,
        date: AcceptedDate::for_command(&*storage, &config.options, muster_actors::now()).await?,
        target: &target,
        backup: Arc::new(backup),
        has_files: selection.has_files,
        scope,
        holders,
        saved,
        returning: BTreeMap::new(),
        is_dry_run: true,
    };

    let survey = restore.survey().await?;
    if selection.is_dry_run {
        return Ok(survey.plan);
    }

    restore.is_dry_run = false;
    let names = Vec::from_iter(selection.names.iter().map(|name| name.as_str())).join(", ");
    audit_log::record_command(config, &*storage, "restore", &names).await?;
    let restored = target.run(restore.apply(survey)).await;
    restored.map_err(|error| {
        refused(format!(
            "the restore is incomplete: {error}\nThe same command continues it"
        ))
    })
}

/// One restore.
struct Restore<'a> {
    config: &'a Config,
    /// Data that has expired by this date does not return.
    date: Timestamp,
    target: &'a Target<'a>,
    backup: Arc<VerifiedBackup>,
    has_files: bool,
    scope: Scope,
    holders: SavedHolders,
    saved: SavedRecords,
    /// The chosen addresses whose names are free. The contacts of an account share its removal.
    returning: BTreeMap<BareJid, SharedRemoval>,
    /// The present run writes nothing.
    is_dry_run: bool,
}

/// A saved address that the operator has chosen.
struct Candidate {
    address: BareJid,
    kind: HostKind,
    holder: Holder,
    /// This run creates the address, or an interrupted run has.
    is_returning: bool,
    /// An interrupted run has left it in maintenance.
    is_marked: bool,
}

/// The result of the run without writes.
struct Survey {
    plan: Plan,
    candidates: Vec<Candidate>,
    /// The existing addresses that lack something, or that an interrupted run has
    /// left in maintenance.
    incomplete: BTreeSet<BareJid>,
}

/// Divides candidates into groups of one kind. So all accounts exist before a room or a node that
/// gives them a right.
fn groups<'a>(
    candidates: &'a [&'a Candidate],
    size_max: usize,
) -> impl Iterator<Item = &'a [&'a Candidate]> {
    let kinds = candidates.chunk_by(|one, other| one.kind == other.kind);
    kinds.flat_map(move |kind| kind.chunks(size_max))
}

impl Restore<'_> {
    async fn survey(&mut self) -> Result<Survey, BackupError> {
        let mut candidates = vec![];
        for some in self.addresses().chunks(AT_ONCE) {
            let found = some.iter().map(|(it, kind)| self.candidate(it, *kind));
            candidates.extend(try_join_all(found).await?);
        }
        self.check_named(&candidates)?;
        self.check_quotas(&candidates).await?;
        self.note_returning(&candidates);

        let mut plan = Plan::default();
        let mut incomplete = BTreeSet::new();
        self.domains(&mut plan).await?;
        let all = Vec::from_iter(&candidates);
        let mut done = 0;
        for some in groups(&all, AT_ONCE) {
            self.target
                .show_progress("checking", done, all.len() as u64);
            let changed = self.restore_all(some, &mut plan).await?;
            let is_incomplete = |it: &&&Candidate| {
                it.holder == Holder::Same && (it.is_marked || changed.contains(&it.address))
            };
            incomplete.extend(
                some.iter()
                    .filter(is_incomplete)
                    .map(|it| it.address.clone()),
            );
            done += some.len() as u64;
        }
        self.groups_and_files(&candidates, &mut plan).await?;
        Ok(Survey {
            plan,
            candidates,
            incomplete,
        })
    }

    async fn candidate(&self, address: &BareJid, kind: HostKind) -> Result<Candidate, BackupError> {
        let holder = self.holder(address, kind).await?;
        let mark = self.target.read(Mark::select(address)).await?;

        Ok(Candidate {
            address: address.clone(),
            kind,
            holder,
            is_returning: holder == Holder::None || mark.is_some_and(|mark| mark.is_new),
            is_marked: mark.is_some(),
        })
    }

    async fn apply(
        &mut self,
        Survey {
            mut candidates,
            incomplete,
            plan: surveyed,
        }: Survey,
    ) -> Result<Plan, BackupError> {
        let mut plan = Plan::default();
        self.target.begin().await?;
        self.domains(&mut plan).await?;

        // The free names stay out of service until the end, because their rights and contacts
        // refer to each other.
        let free = Vec::from_iter(self.returning.keys().cloned());
        self.target.show_progress("taking out of service", 0, 0);
        self.target.begin_maintenance(&free).await?;
        let mut marked =
            Vec::from_iter(candidates.iter_mut().filter(|it| it.holder == Holder::None));
        for some in marked.chunks_mut(AT_ONCE) {
            self.check_holders(some).await?;
        }
        self.note_returning(&candidates);

        let mut existing = vec![];
        let mut others = vec![];
        for candidate in &mut candidates {
            match candidate.holder {
                Holder::Same if incomplete.contains(&candidate.address) => existing.push(candidate),
                Holder::Same if !self.target.may_write(&candidate.address) => {
                    plan.counts(candidate.kind).unchanged += 1
                }
                _ => others.push(&*candidate),
            }
        }

        let total = (others.len() + existing.len()) as u64;
        let mut done = 0;
        let mut advance = |addresses: usize| {
            done += addresses as u64;
            self.target.set_progress("restoring", done, total);
        };
        advance(0);
        for some in groups(&others, AT_ONCE) {
            self.restore_all(some, &mut plan).await?;
            advance(some.len());
        }
        for some in existing.chunks_mut(INTERRUPTED_MAX) {
            self.complete(some, &mut plan).await?;
            advance(some.len());
        }
        self.groups_and_files(&candidates, &mut plan).await?;
        // Only the survey has visited the addresses that lack no content.
        plan.rights_left_out = surveyed.rights_left_out;

        for domain in self.target.finish(|_| false).await? {
            let advice = JobKind::Restore.advice(&domain);
            plan.note(
                &domain,
                format!(
                    "An interrupted restore has left other addresses out of service. {advice}."
                ),
            );
        }
        Ok(plan)
    }

    /// Gives existing addresses their missing data. Their sessions end, and can return
    /// at once afterwards.
    async fn complete(
        &self,
        candidates: &mut [&mut Candidate],
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let addresses = Vec::from_iter(candidates.iter().map(|it| it.address.clone()));
        self.target.begin_maintenance(&addresses).await?;

        self.check_holders(candidates).await?;
        for candidate in candidates.iter_mut().filter(|it| it.holder == Holder::None) {
            candidate.holder = Holder::Refused("It was removed during the restore.");
        }

        let candidates = Vec::from_iter(candidates.iter().map(|it| &**it));
        for some in groups(&candidates, INTERRUPTED_MAX) {
            self.restore_all(some, plan).await?;
        }
        Ok(self.target.end_maintenance(&addresses).await?)
    }

    /// Reads the holders again, which can have changed until their maintenance began.
    async fn check_holders(&self, candidates: &mut [&mut Candidate]) -> Result<(), BackupError> {
        let holders = candidates
            .iter()
            .map(|it| self.holder(&it.address, it.kind));
        let holders = try_join_all(holders).await?;

        for (candidate, holder) in candidates.iter_mut().zip(holders) {
            candidate.holder = holder;
        }
        Ok(())
    }

    /// Fails unless each account and room that the operator has named can return.
    fn check_named(&self, candidates: &[Candidate]) -> Result<(), BackupError> {
        let holders = candidates.iter().map(|it| (it.address.as_str(), it.holder));
        let holders = BTreeMap::from_iter(holders);

        for name in &self.scope.named {
            let reason = match holders.get(name.as_str()).copied() {
                None => "The backup has no such account or persistent room. Use another backup.",
                Some(Holder::Refused(reason)) => reason,
                Some(Holder::None | Holder::Same) => continue,
            };
            return Err(refused(format!(
                "nothing was restored, because {name} is refused. {reason}"
            )));
        }
        Ok(())
    }

    async fn check_quotas(&self, candidates: &[Candidate]) -> Result<(), BackupError> {
        let mut new = BTreeMap::<&str, u64>::new();
        for candidate in candidates.iter().filter(|it| it.holder == Holder::None) {
            *new.entry(candidate.address.domain().as_str()).or_default() += 1;
        }

        Ok(check_quotas(self.target, &new).await?)
    }

    fn note_returning(&mut self, candidates: &[Candidate]) {
        let free = candidates.iter().filter(|it| it.holder == Holder::None);
        let entry = |it: &Candidate| (it.address.clone(), SharedRemoval::new());
        self.returning = free.map(entry).collect();
    }

    async fn domains(&self, plan: &mut Plan) -> Result<(), BackupError> {
        for (name, record) in &self.scope.domains {
            if self.target.is_branch() {
                if record.is_some() {
                    return Err(refused(format!(
                        "only the primary site adds domains. Restore {name} there first"
                    )));
                }
                plan.note(
                    name,
                    "Its settings and rules return only by a restore at the primary site.",
                );
                continue;
            }
            self.domain(name, record.as_ref(), plan).await?;
        }
        Ok(())
    }

    /// Restores and counts some addresses. Returns those that have lacked a record.
    async fn restore_all(
        &self,
        candidates: &[&Candidate],
        plan: &mut Plan,
    ) -> Result<BTreeSet<BareJid>, BackupError> {
        let mut accepted = vec![];
        for candidate in candidates {
            if let Holder::Refused(reason) = candidate.holder {
                plan.note(&candidate.address, format!("It does not return. {reason}"));
                plan.counts(candidate.kind).refused += 1;
                continue;
            }
            accepted.push(AddressRestore {
                restore: self,
                plan: Plan::default(),
                address: &candidate.address,
                kind: candidate.kind,
                is_new: candidate.holder == Holder::None,
            });
        }

        let records = accepted.iter_mut().map(AddressRestore::write_records);
        let accounts = self.target.in_lockstep(records).await?;
        self.create_accounts(accounts.into_iter().flatten().collect())
            .await?;
        let listings = accepted.iter_mut().map(AddressRestore::write_listings);
        self.target.in_lockstep(listings).await?;

        let mut changed = BTreeSet::new();
        for restored in accepted {
            let has_changes = restored.plan.total() > 0;
            let counts = plan.counts(restored.kind);
            match (restored.is_new, has_changes) {
                (true, _) => counts.restored += 1,
                (false, true) => counts.completed += 1,
                (false, false) => counts.unchanged += 1,
            }
            changed.extend(has_changes.then(|| restored.address.clone()));
            plan.absorb(restored.plan);
        }
        Ok(changed)
    }

    async fn groups_and_files(
        &self,
        candidates: &[Candidate],
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let accepted = candidates
            .iter()
            .filter(|it| !matches!(it.holder, Holder::Refused(_)));
        let returning = accepted.clone().filter(|it| it.is_returning);
        let returning: BTreeSet<_> = returning.map(|it| it.address.clone()).collect();
        let accepted: BTreeSet<_> = accepted.map(|it| it.address.clone()).collect();
        if self.target.is_branch() {
            self.note_groups_of_primary(plan)
        } else {
            self.groups(&accepted, &returning, plan).await?
        }

        let domains = || self.scope.domains.keys().map(String::as_str);
        let paths = self.uploads(
            accepted
                .iter()
                .map(|address| address.as_str())
                .chain(domains()),
        )?;
        self.keep_files(
            &paths,
            accepted
                .iter()
                .map(|it| it.domain().as_str())
                .chain(domains())
                .collect(),
        )
        .await?;
        if self.has_files {
            self.restore_files(paths, plan).await?;
        }
        Ok(())
    }

    /// Stores writes, unless this run writes nothing. Those to the records of `owner` take effect
    /// together, after the others.
    async fn write(&self, owner: &str, writes: Vec<Write>) -> Result<(), BackupError> {
        if !self.is_dry_run && !writes.is_empty() {
            self.target.write(owner, writes);
            self.target.commit().await?;
        }
        Ok(())
    }
}
