//! Writes the data of another server into the store. Nodes may run meanwhile. `muster_import` reads
//! that data, and the restore of single addresses in `muster_transfer` uses the same [`Target`].
//!
//! Begin with the function `run`. One thread reads the source and groups its records ([`Reader`]).
//! The calling thread converts each chunk to writes, and stores them through the [`Target`].
//!
//! The store remembers digests of what was imported (`ledger`). So a run writes only what the
//! source has changed, and changes that users made here stay. For the same reason, an interrupted
//! run can continue without a saved position. A complete run of a database saves one, so that the
//! next run reads only the new messages (`resumption`).
//!
//! An address is out of service from its first change until the end of the run. An address without
//! changes stays in service.

mod accounts;
mod cancellation;
mod choice;
mod contacts;
mod convert;
mod deleted_messages;
mod differences;
mod entries;
mod files;
mod groups;
mod hats;
pub mod jobs;
mod ledger;
pub mod mechanisms;
mod messages;
mod nodes;
mod parts;
mod push;
mod quota;
mod reader;
mod refusal;
mod removals;
pub mod report;
mod resumption;
mod retractions;
mod rooms;
mod spool;
mod store;
mod subscriptions;
mod tombstones;
mod waiting_messages;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::sync::Arc;

use futures_util::future::{try_join, try_join_all};
use jid::BareJid;
use muster_actors::storage::Storage;
use muster_cluster::ProcessLock;
use muster_import::{Address, Damage, Progress, Skipped};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::domains::DomainState;
use muster_proto::hooks::{FEATURES, Features};
use muster_proto::imported::IMPORTED;
use muster_proto::options::{HostKind, Options};
use muster_proto::room::import::ImportedRoom;
use muster_proto::store::{FieldRange, Select, StoreError};
use muster_proto::upload::FileLocation;

use self::jobs::JobKind;
use self::parts::{Chunk, Part};
use self::report::{Kind, Report};
use self::resumption::Resumption;
pub use cancellation::{Cancelled, cancel};
pub use ledger::{IMPORTS, Listing};
pub use quota::check_quotas;
pub use reader::Reader;
pub use refusal::Refusal;
pub use store::{Target, patiently};

/// The number of addresses that the last steps handle at once.
const CONCURRENT_MAX: usize = 256;
/// The number of accounts or rooms that an import writes at once while nodes run. Each takes many
/// small requests, and the requests of users wait behind a burst of them.
const CONCURRENT_BESIDE_NODES_MAX: usize = 16;

/// The reason why an import ends early. The written data stays, and the next run continues.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The source cannot be read.
    #[error(transparent)]
    Source(#[from] muster_import::Error),
    /// A part of the source cannot be read, and could belong to any account.
    #[error(
        "the source is damaged, so nothing was written. {0} Get a complete copy, or add --allow-damaged to import what can be read"
    )]
    Damaged(String),
    /// The run would import no account, so the source or the choice is probably wrong.
    #[error(
        "no account was found, so nothing was written. Check the source and --only. If the old server had no passwords, \
         configure the domain's directory first. To import only rooms, name their service with --only"
    )]
    NoAccount,
    /// The accounts of the source are on domains that Muster does not serve. The text has the fix.
    #[error(
        "nothing was written, because Muster serves no domain of the source's accounts. {0} \
         If you have named that domain with --domain, check its spelling"
    )]
    UnservedAccounts(String),
    /// The command cannot continue now, for example because another one uses the store. The
    /// text says what to do.
    #[error("{0}")]
    Refused(String),
    /// The store has failed.
    #[error("{0}. Run the command again: it continues")]
    Store(#[from] StoreError),
    /// A file or the file store has failed.
    #[error("{0}. Run the command again: it continues")]
    File(String),
}

type Result<T = ()> = std::result::Result<T, ImportError>;

/// The choices of the operator.
pub struct Settings {
    /// Nothing is written.
    pub is_dry_run: bool,
    /// Everything that an earlier import brought and this source lacks is removed,
    /// however much it is.
    pub removes_missing: bool,
    /// The readable part of a damaged source is imported.
    pub allows_damage: bool,
    /// The domains, services, accounts and rooms to import. An empty set chooses all.
    pub only: BTreeSet<BareJid>,
    /// The messages that earlier runs have read are read again.
    pub reads_all: bool,
}

/// Stores an uploaded file, and can block. The error is a text for the operator.
pub type FileWriter =
    Arc<dyn Fn(&FileLocation, File) -> std::result::Result<(), String> + Send + Sync>;

/// The configuration and the files of the server that receives the data. Errors are
/// texts for the operator.
pub trait Installation {
    /// The domains and the limits.
    fn options(&self) -> &Options;
    /// The number of PBKDF2 iterations for plain passwords.
    fn iterations(&self) -> u32;
    /// Whether the configuration file has `[domain.accounts]` for this domain.
    fn has_account_sources(&self, domain: &str) -> bool;
    /// Whether a listener serves uploaded files under this host name.
    fn serves_uploads_at(&self, host: Option<&str>) -> bool;
    /// The state of the lock on the data directory.
    fn process_lock(&self) -> Option<ProcessLock>;
    /// If a node runs the command for a stored request: the query whether this run may still work.
    fn is_run_current(&self) -> Option<Select<bool>>;
    /// The key for digests of passwords. It is not in the store, so a copy of the store
    /// permits no fast guessing.
    fn digest_secret(&self, is_dry_run: bool) -> std::result::Result<[u8; 32], String>;
    /// Opens the store of uploaded files.
    fn file_writer(&self) -> std::result::Result<FileWriter, String>;
    /// Shows the operator how far a step is. Both numbers have the same unit.
    fn show_progress(&self, step: &'static str, done: u64, total: u64);
}

/// The known facts about an account, a room or a node of the source.
#[derive(Clone, Debug, Default)]
struct Owner {
    /// Why its data is left out.
    refusal: Option<Refusal>,
    /// This run has created it, so the store has nothing else of it.
    is_new: bool,
    /// The sections of its ledger that must be merged even if no record for them follows.
    has_open_nodes: bool,
    has_open_offline: bool,
    /// The vCard and the older bookmarks of an account, which are converted
    /// together with its nodes.
    profile: Option<spool::Position>,
    /// The contacts, subscription requests and push registrations of an account, which are
    /// converted when all accounts are known.
    contacts: Option<spool::Position>,
    /// The offline messages of an account, if its archive can have further waiting messages.
    offline: Option<spool::Position>,
    /// The secret of a room, and whether the room is anonymous.
    room: Option<(Box<str>, bool)>,
}

/// One run of an import.
struct Import<'a> {
    installation: &'a dyn Installation,
    settings: Settings,
    /// The format of the source, and those with the same data. The run removes only what a source
    /// of these formats has brought.
    formats: Vec<String>,
    target: Target<'a>,
    report: &'a Report,
    owners: RefCell<HashMap<BareJid, Owner>>,
    /// The accounts of the source whose address is a second spelling of another account's.
    namesakes: RefCell<BTreeSet<Address>>,
    /// The vCards that the source has as those of accounts, although they belong to rooms.
    room_vcards: RefCell<HashMap<BareJid, spool::Position>>,
    /// The domains and services that the source has data for.
    hosts: RefCell<BTreeSet<String>>,
    /// The members of [`Settings::only`] that the source has data for.
    found_choices: RefCell<BTreeSet<BareJid>>,
    /// The addresses of earlier runs that the old server has deleted.
    removed: RefCell<BTreeSet<BareJid>>,
    /// The shared groups of the source.
    groups: RefCell<BTreeSet<muster_proto::groups::GroupId>>,
    /// For each of these groups, the ids of the groups that its members see in the source.
    displayed: RefCell<BTreeMap<muster_proto::groups::GroupId, BTreeSet<String>>>,
    /// The rules of each domain: as stored, and as the imported accounts need them.
    rules: RefCell<BTreeMap<String, [muster_proto::imported::Imported; 2]>>,
    /// Held while the rules of a domain are read, so that they are read once.
    reading_rules: tokio::sync::Mutex<()>,
    /// The owners of records that the readers could not read. Nothing of them is removed.
    damaged: RefCell<BTreeSet<String>>,
    /// Records of unknown owners could not be read, so nothing is removed.
    is_damaged: Cell<bool>,
    /// The rows of the archived messages that could not be converted.
    lost_rows: RefCell<BTreeSet<i64>>,
    spool: RefCell<spool::Spool>,
    /// The store of uploaded files. The first file opens it.
    files: OnceCell<FileWriter>,
    /// The bytes of the imported files, for each domain that has a quota of uploads.
    upload_bytes: RefCell<BTreeMap<String, u64>>,
    /// The key for digests of plain passwords.
    secret: [u8; 32],
    subscriptions: RefCell<subscriptions::Subscriptions>,
    inventory: RefCell<deleted_messages::Inventory>,
    /// The features, which decide about their settings of rooms.
    features: Features,
    /// Some hosts of push registrations that Muster may not reach.
    unknown_app_servers: RefCell<BTreeSet<String>>,
}

/// Imports a source.
///
/// # Errors
/// See [`ImportError`].
pub async fn run(
    installation: &dyn Installation,
    settings: Settings,
    storage: Arc<dyn Storage>,
    reader: Reader,
    report: &Report,
) -> Result {
    let target = Target::open(installation, storage, JobKind::Import, settings.is_dry_run).await?;
    let secret = installation
        .digest_secret(settings.is_dry_run)
        .map_err(ImportError::File)?;
    let (owners, hosts, groups, rules, reading_rules, damaged, is_damaged, spool, files) =
        Default::default();
    let import = Import {
        installation,
        settings,
        formats: reader.formats.clone(),
        lost_rows: RefCell::default(),
        target,
        report,
        owners,
        hosts,
        namesakes: RefCell::default(),
        room_vcards: RefCell::default(),
        displayed: RefCell::default(),
        found_choices: RefCell::default(),
        removed: RefCell::default(),
        groups,
        rules,
        reading_rules,
        damaged,
        is_damaged,
        spool,
        files,
        upload_bytes: RefCell::default(),
        secret,
        subscriptions: RefCell::default(),
        inventory: RefCell::default(),
        features: Features::new(muster_features::all()),
        unknown_app_servers: RefCell::default(),
    };
    import.target.run(import.work(reader)).await
}

impl Import<'_> {
    async fn work(&self, mut reader: Reader) -> Result {
        let mut resumption = Resumption::load(self, &reader.description).await?;
        reader.begin(resumption.scope())?;

        let mut archives = messages::Archives::default();
        let mut has_begun = false;
        let mut search = self.expects_accounts().then(choice::AccountSearch::default);
        let mut held = Some(quota::HeldChunks::default());
        let progress =
            |Progress { done, total }| self.target.set_progress("importing", done, total);
        let coverage = loop {
            let Chunk {
                skipped,
                mut parts,
                position,
                coverage,
                ..
            } = reader.next().await?;
            let is_last = coverage.is_some();
            for skipped in skipped.iter() {
                self.note_skipped(skipped);
            }
            // The readers report unreadable parts before the first record.
            if !has_begun {
                self.check_damage(&skipped)?;
            }
            has_begun |= !parts.is_empty();

            self.subscriptions.borrow_mut().note_copies(&parts);
            parts.retain(|part| self.includes(part));
            resumption.note_owners(&parts);
            // A damaged source has its own error and option.
            let is_damaged = skipped.iter().any(|it| it.damage == Damage::Unknown);
            search.take_if(|search| is_damaged || search.finds_user(self, &parts));
            // Accounts precede all other records.
            let has_ended = is_last || parts.iter().any(|it| !matches!(it, Part::Account(_)));
            if let Some(search) = search.take_if(|_| has_ended) {
                return Err(search.into_error());
            }
            if let Some(first_chunks) = &mut held {
                parts = first_chunks.hold(self, parts, position)?;
                if parts.is_empty() && !is_last {
                    continue;
                }
            }
            if let Some(first_chunks) = held.take() {
                first_chunks.release(self, &progress).await?;
                self.keep_external_accounts().await?;
            }

            if let Some(Part::Archive(_)) = parts.first() {
                resumption.withhold(&mut parts).await?;
                self.note_message_ids(&parts)?;
                // The store writes the messages of the chunk before, which this
                // chunk does not read.
                try_join(self.target.flush(), archives.import(self, parts)).await?;
            } else {
                self.target.flush().await?;
                self.import_parts(parts).await?;
                self.target.flush().await?;
            }
            progress(position);
            if let Some(coverage) = coverage {
                break coverage;
            }
        };
        self.target.flush().await?;
        if let Some(scope) = resumption.remainder(&coverage).await? {
            reader.begin(scope)?;
            self.import_remainder(&mut reader, &resumption, &mut archives)
                .await?;
        }

        archives.finish(self);
        self.remove_deleted_messages(&mut reader, &coverage).await?;
        self.merge_open_sections().await?;
        self.remove_missing().await?;
        self.merge_contacts().await?;
        self.finish_subscriptions().await?;
        self.warn_about_mechanisms();
        self.warn_about_app_servers();
        self.warn_about_choices();
        self.warn_about_differences();
        self.target.flush().await?;
        resumption.save(coverage).await?;

        let is_handled = |address: &BareJid| {
            self.owner(address).is_some() || self.removed.borrow().contains(address)
        };
        for domain in self.target.finish(is_handled).await? {
            self.report.warn(format!(
                "An interrupted import has left addresses of {domain} in maintenance, and this run does not include them. {}.",
                JobKind::Import.advice(&domain)
            ));
        }
        Ok(())
    }

    /// Imports the whole archives of the owners that the checkpoints do not cover.
    async fn import_remainder(
        &self,
        reader: &mut Reader,
        resumption: &Resumption<'_>,
        archives: &mut messages::Archives,
    ) -> Result {
        loop {
            let mut chunk = reader.next().await?;
            for skipped in &chunk.skipped {
                self.note_skipped(skipped);
            }

            // The database can consider other names equal to the wanted ones.
            chunk.parts.retain(
                |part| matches!(part, Part::Archive(all) if resumption.lacks_messages(&all[0].owner)),
            );
            try_join(self.target.flush(), archives.import(self, chunk.parts)).await?;
            let Progress { done, total } = chunk.position;
            self.target
                .show_progress("importing further archives", done, total);
            if chunk.coverage.is_some() {
                return self.target.flush().await;
            }
        }
    }

    /// Refuses a source that lacks an unknown part, because any account could be incomplete.
    fn check_damage(&self, skipped: &[Skipped]) -> Result {
        let unreadable = skipped
            .iter()
            .find(|skipped| skipped.damage == Damage::Unknown);
        match unreadable.filter(|_| !self.settings.allows_damage) {
            None => Ok(()),
            Some(_) if self.settings.is_dry_run => {
                self.report.warn(
                    "The source is damaged. An import refuses it without --allow-damaged.".into(),
                );
                Ok(())
            }
            Some(Skipped {
                what,
                place,
                reason,
                ..
            }) => Err(ImportError::Damaged(format!(
                "{what}: {place}: {}.",
                reason.trim_end_matches('.')
            ))),
        }
    }

    /// Takes an address of an earlier run out of service, so that this run can change it.
    ///
    /// Returns `false` if it was removed on Muster since this run has read it. Its name can belong
    /// to another user by now.
    async fn take_out_of_service(&self, address: &BareJid) -> Result<bool> {
        let owner = self.owner(address).unwrap_or_default();
        if owner.refusal.is_some() || self.target.may_write(address) {
            return Ok(owner.refusal.is_none());
        }

        let addresses = std::slice::from_ref(address);
        self.target.begin_maintenance(addresses).await?;
        if let Some(reason) = self.target.site_refusal(address).await? {
            self.update_owner(address, |owner| owner.refusal = Some(reason));
            self.report.detail("changes", address, reason.text());
            return Ok(false);
        }

        let is_same = match (self.options().host(address.domain().as_str()), owner.room) {
            (Some(HostKind::Users), _) => {
                self.target.account(address).await?.is_some()
                    && self
                        .target
                        .read(IMPORTED.contains(address, accounts::LOGIN))
                        .await?
            }
            (_, Some((secret, _))) => {
                self.is_stored(ImportedRoom::new(address.clone(), &secret).key_write())
                    .await?
            }
            _ => self.has_states(address).await?,
        };

        if !is_same {
            self.target.end_maintenance(addresses).await?;
            self.update_owner(address, |owner| owner.refusal = Some(Refusal::RemovedHere));
            self.report
                .detail("changes", address, Refusal::RemovedHere.text());
        }
        Ok(is_same)
    }

    /// Whether an address has stored states, apart from the fields of a maintenance.
    async fn has_states(&self, address: &BareJid) -> Result<bool> {
        let names = self
            .target
            .read(FEATURES.names(
                address,
                FieldRange {
                    limit: 3,
                    ..FieldRange::default()
                },
            ))
            .await?;
        Ok(names
            .iter()
            .any(|name| !muster_proto::maintenance::OWN_FIELDS.contains(&name.as_str())))
    }

    /// Imports parts of one kind.
    async fn import_parts(&self, parts: Vec<Part>) -> Result {
        let mut concurrent = vec![];
        for part in parts {
            match part {
                Part::Group(group) => self.group(&group).await?,
                Part::Upload(upload, file) => self.file(&upload, file).await?,
                part => concurrent.push(async move {
                    match part {
                        Part::Account(account) => self.account(*account).await,
                        Part::Room(room) => self.room(*room).await,
                        Part::Nodes(nodes) => self.nodes(nodes).await,
                        Part::Offline(messages) => self.offline(messages).await,
                        Part::Tombstone(tombstone) => self.tombstone(tombstone).await,
                        Part::Group(_) | Part::Upload(..) | Part::Archive(_) => Ok(()),
                    }
                }),
            }
        }

        let at_once = if self.target.has_nodes().await? {
            CONCURRENT_BESIDE_NODES_MAX
        } else {
            usize::MAX
        };
        let mut waiting = concurrent.into_iter();
        while waiting.len() > 0 {
            try_join_all(waiting.by_ref().take(at_once)).await?;
        }

        self.store_rules();
        Ok(())
    }

    /// Merges the nodes and offline messages of the accounts for which the source has none, and the
    /// offline messages that have waited for the archives.
    async fn merge_open_sections(&self) -> Result {
        let is_open = |owner: &Owner| owner.has_open_nodes || owner.has_open_offline;
        let (with_messages, others): (Vec<_>, Vec<_>) = self
            .owners
            .borrow()
            .iter()
            .filter(|it| is_open(it.1))
            .map(|it| it.0.clone())
            .partition(|it| self.owner(it).is_some_and(|owner| owner.offline.is_some()));

        // The messages of each account in a chunk are in memory.
        let few = with_messages.chunks(CONCURRENT_BESIDE_NODES_MAX);
        for accounts in others.chunks(CONCURRENT_MAX).chain(few) {
            let merge = async |account| {
                let owner = self.owner(account).unwrap_or_default();
                if owner.has_open_nodes {
                    self.account_nodes(account, &owner, vec![]).await?;
                }
                if owner.has_open_offline {
                    let stored = self.spool.borrow().read(owner.offline)?;
                    let messages = self.with_archived_messages(account, stored).await?;
                    self.account_offline(account, &owner, messages).await
                } else {
                    Ok(())
                }
            };
            try_join_all(accounts.iter().map(merge)).await?;
            self.target.flush().await?;
        }
        Ok(())
    }

    fn note_skipped(&self, skipped: &Skipped) {
        let is_loss = match &skipped.damage {
            Damage::None => false,
            Damage::Lost(owner) => self.may_include(owner),
            Damage::Archive(owner) => {
                self.inventory.borrow_mut().damaged.insert(owner.clone());
                self.may_include(owner)
            }
            Damage::LostAt(host) => self.may_include_host(host),
            Damage::Of(owner) => {
                self.damaged.borrow_mut().insert(owner.clone());
                self.may_include(owner)
            }
            Damage::UnknownOwner | Damage::Unknown => {
                self.is_damaged.set(true);
                true
            }
        };

        let Skipped {
            what,
            place,
            reason,
            ..
        } = skipped;
        if is_loss {
            self.report.lost_detail(what, place, reason);
        } else {
            self.report.detail(what, place, reason);
        }
    }

    /// Whether data of this owner that the source lacks was deleted on the old server.
    fn is_complete(&self, owner: &str) -> bool {
        let damaged = self.damaged.borrow();
        let name = owner.split('@').next().unwrap_or_default();
        self.settings.removes_missing
            || !self.is_damaged.get() && !damaged.contains(owner) && !damaged.contains(name)
    }

    fn options(&self) -> &Options {
        self.target.host.options()
    }

    /// Whether another system manages the users of a domain: `[domain.accounts]`.
    fn has_sources(&self, domain: &str) -> bool {
        self.installation.has_account_sources(domain)
            || self
                .options()
                .domain(domain)
                .is_some_and(|domain| domain.provider.has_sources)
    }

    fn owner(&self, address: &BareJid) -> Option<Owner> {
        self.owners.borrow().get(address).cloned()
    }

    fn update_owner(&self, address: &BareJid, update: impl FnOnce(&mut Owner)) {
        update(self.owners.borrow_mut().entry(address.clone()).or_default());
    }

    /// Leaves an account, a room or a node out, together with the data that follows.
    fn refuse(&self, kind: Kind, address: &BareJid, reason: Refusal) {
        self.update_owner(address, |owner| owner.refusal = Some(reason));
        self.report.left_out(kind, 1, address, reason.text());
    }

    /// The prepared address, if a host of this kind has it. Otherwise the reason, with the fix.
    fn hosted(&self, address: &Address, kind: HostKind) -> std::result::Result<BareJid, String> {
        let jid = match kind {
            HostKind::Users | HostKind::Rooms => BareJid::of(&address.name, &address.domain),
            HostKind::PubSub | HostKind::Upload => BareJid::new(&address.domain),
        };
        let jid = jid.map_err(convert::invalid_address)?;
        let host = jid.domain().as_str();
        let found = self
            .options()
            .domains
            .find(host)
            .filter(|(_, found)| *found == kind);
        if let Some((domain, _)) = found {
            if domain.state == DomainState::Removing {
                return Err(format!("{host} is being removed."));
            }
            if !self.hosts.borrow().contains(host) {
                self.hosts.borrow_mut().insert(host.to_owned());
            }
            return Ok(jid);
        }
        let name_service = |key: &str| {
            format!(
                "Set {key} = \"{host}\" in its [[domain]], or add the domain with \
                 `muster domain add DOMAIN --set {setting}`",
                setting = muster_shell::quote(&format!("{key}={host}"))
            )
        };
        let fix = match kind {
            HostKind::Users => {
                format!(
                    "Add it with `muster domain add {host}`, or as a [[domain]]",
                    host = muster_shell::operands(&[host])
                )
            }
            HostKind::Rooms => name_service("conference"),
            HostKind::PubSub | HostKind::Upload => name_service("pubsub"),
        };
        self.report.note_unknown_host();
        Err(format!(
            "{host} is not configured. {fix}, and import again."
        ))
    }

    /// The account or the room that these records belong to. Reports them if their
    /// owner is not imported.
    fn owner_of(
        &self,
        address: &Address,
        host: HostKind,
        kind: Kind,
        count: usize,
    ) -> Option<(BareJid, Owner)> {
        let reason = match self
            .hosted(address, host)
            .map(|jid| (self.owner(&jid), jid))
        {
            Ok((Some(owner @ Owner { refusal: None, .. }), jid))
                if !self.namesakes.borrow().contains(address) =>
            {
                return Some((jid, owner));
            }
            Ok((Some(_), _)) | Err(_) => "Their account or room is left out.",
            Ok((None, _)) => {
                "The source does not have their account or room. It was deleted, or cannot be read."
            }
        };
        self.report.left_out(kind, count, address, reason);
        None
    }
}
