//! The domains that were added at run time. The store has them, and each node keeps a copy.
//!
//! A change holds a lock in the store, so two domains cannot take one name. Each node reads the
//! changes when it is told, and every two seconds. It then updates the table of domains, the
//! providers of accounts and the certificates.

mod error;
mod record;
mod revisions;
mod secrets;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_actors::storage::{Batch, Storage};
use muster_actors::tasks::Next;
use muster_actors::{AccountProviders, AccountService, FairSemaphore, System};
use muster_base::sealing::SealingKey;
use muster_certificates::{Certificate, Certificates};
use muster_config::{AccountSources, Config};
use muster_proto::accounts::{AccountError, SuspensionReason, with_lock};
use muster_proto::domains::DomainState;
use muster_proto::options::Domain;
use muster_proto::revisions::Revision;
use muster_proto::site::SiteId;
use muster_proto::store::{StoreError, Write};
use muster_sites::read_site_table;
use parking_lot::{Mutex, MutexGuard};

use super::settings::StoredSettings;
pub use error::LoadError;
pub use record::DomainRecord;
use record::Position;
pub use revisions::WITH_SECRETS;
pub use secrets::{CERTIFICATE, read_sources};

/// The interval at which a node reads the log of changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The number of polls after a suspension that end sessions again. A login or a handover can
/// have been in progress.
const CLOSING_POLLS: u8 = 5;
/// The number of polls between two attempts to load the domains that have a problem.
const RETRY_POLLS: u64 = 30;
/// The name of the lock in the store.
const LOCK: &str = "cluster/domains";

/// The copy of this node.
pub struct StoredDomains {
    /// The file of the node. `settings` has the keys of the cluster.
    pub config: Config,
    /// The settings of the cluster.
    pub settings: Arc<StoredSettings>,
    certificates: Arc<Certificates>,
    key: SealingKey,
    /// Set when the store is open.
    store: OnceLock<(Arc<dyn Storage>, Arc<AccountProviders>)>,
    /// `None`: nothing was read yet. The lock keeps an older read from overwriting a newer one.
    position: tokio::sync::Mutex<Option<Position>>,
    /// Held during a change, so that this node competes only once for the lock in the store.
    changing: FairSemaphore,
    /// Set when the actors run.
    system: OnceLock<System>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    records: HashMap<String, Arc<DomainRecord>>,
    /// The checked sources of the domains that have any.
    sources: BTreeMap<String, AccountSources>,
    /// Why this node cannot use the record of a domain.
    problems: BTreeMap<String, String>,
    /// See [`CLOSING_POLLS`].
    closing_polls: u8,
}

muster_metrics::declare! {
    Gauge muster_domains(state = ["active", "suspended", "removing"]) = 0: "Hosted domains, by state.";
    Gauge muster_domains_failing() = 0:
        "Domains that were added at run time, and whose settings or secrets this node cannot use.";
}

#[allow(clippy::cast_precision_loss)] // metrics are floating point
fn record_metrics(states: &[DomainState], failing: usize) {
    use DomainState::{Active, Removing, Suspended};
    for (state, label) in [
        (Active, "active"),
        (Suspended, "suspended"),
        (Removing, "removing"),
    ] {
        muster_domains(label).set(states.iter().filter(|it| **it == state).count() as f64);
    }
    muster_domains_failing().set(failing as f64);
}

/// Adds the stored domains to `config.options.domains`, for a command that opens the
/// store without a node.
///
/// # Errors
/// The store failed.
pub async fn load_into(config: &Config, storage: &dyn Storage) -> Result<(), StoreError> {
    let records = record::read(storage, None).await?.records.into_iter();
    let stored = records.filter(|(name, _)| !is_configured(config, name));
    config.options.domains.apply(stored.map(|(name, record)| {
        let domain = record.map(|record| {
            options(config, &name, &record).unwrap_or_else(|_| closed(config, &name, &record))
        });
        (name, domain)
    }));
    Ok(())
}

/// Suspends or resumes a domain directly in the store. Nodes that run on other machines read the
/// change by themselves.
///
/// # Errors
/// The domain cannot be changed here, or the store failed.
pub async fn set_state_in_store(
    host: &AccountService,
    name: &str,
    state: DomainState,
    reason: Option<SuspensionReason>,
) -> Result<(), AccountError> {
    let storage = host.providers.storage();
    if read_site_table(storage)
        .await?
        .is_some_and(|table| table.me != SiteId::PRIMARY)
    {
        return Err(AccountError::Site(
            "only the primary site changes domains".into(),
        ));
    }
    let write = async |condition| {
        let mut all = record::read(storage, None).await?;
        let old = all
            .records
            .remove(name)
            .flatten()
            .filter(|old| old.state != DomainState::Removing);
        let unknown =
            || format!("{name} was not added with `muster domain add`, or is being removed");
        let new = DomainRecord {
            state,
            reason,
            is_for_billing: false,
            ..old.clone().ok_or_else(|| AccountError::Domain(unknown()))?
        };
        let mut draft = Revision::by(&muster_base::author::of_command());
        let mut writes =
            revisions::writes(host, name, &mut draft, [old.as_ref(), Some(&new)]).await?;
        writes.extend(all.position.writes(name, Some(&new))?);
        writes.insert(0, condition);
        Ok(storage.write(Batch::unfenced(writes)).await?)
    };
    with_lock(host, LOCK, write).await?
}

/// Adds a domain from a backup directly to the store, in one batch with the `related` writes.
/// Running nodes read it by themselves.
///
/// # Errors
/// A name of the domain is taken, or the store failed.
pub async fn add_in_store(
    host: &AccountService,
    config: &Config,
    name: &str,
    record: &DomainRecord,
    related: Vec<Write>,
) -> Result<(), AccountError> {
    let storage = host.providers.storage();
    let write = async |condition| {
        let all = record::read(storage, None).await?;
        if all.records.get(name).is_some_and(Option::is_some) {
            return Err(AccountError::Domain("it was added meanwhile".into()));
        }
        load_into(config, storage).await?;
        let domain = options(config, name, record).map_err(AccountError::Domain)?;
        config.check_names(&domain).map_err(AccountError::Domain)?;

        let mut draft = Revision::by(&muster_base::author::of_command());
        let mut writes = vec![condition];
        writes.extend(revisions::writes(host, name, &mut draft, [None, Some(record)]).await?);
        writes.extend(related);
        writes.extend(all.position.writes(name, Some(record))?);
        Ok(storage.write(Batch::unfenced(writes)).await?)
    };
    with_lock(host, LOCK, write).await?
}

/// Whether the configuration file has this name. The file wins over the store.
fn is_configured(config: &Config, name: &str) -> bool {
    config
        .options
        .domains
        .find(name)
        .is_some_and(|(domain, _)| !domain.is_stored)
}

fn options(config: &Config, name: &str, record: &DomainRecord) -> Result<Domain, String> {
    Ok(Domain {
        state: record.state,
        reason: record.reason.clone(),
        ..config.stored_domain(name, &record.settings)?
    })
}

/// The state of a domain that this node cannot serve.
fn inactive(state: DomainState) -> DomainState {
    if state == DomainState::Active {
        DomainState::Suspended
    } else {
        state
    }
}

/// The options of a domain whose settings cannot be read. It keeps the names of its services,
/// which an erasure needs.
fn closed(config: &Config, name: &str, record: &DomainRecord) -> Domain {
    let mut services = record.settings.clone();
    services.retain(|key, _| ["conference", "pubsub", "upload"].contains(&key.as_str()));
    let domain = config.stored_domain(name, &services);
    let domain = domain
        .or_else(|_| config.stored_domain(name, &serde_json::Map::new()))
        .unwrap_or_default();
    Domain {
        name: name.to_owned(),
        is_stored: true,
        state: inactive(record.state),
        ..domain
    }
}

impl StoredDomains {
    /// An empty copy, which has not read the store.
    pub fn new(config: &Config, certificates: Arc<Certificates>) -> Self {
        Self {
            config: config.clone(),
            settings: Arc::new(StoredSettings::new(config, certificates.clone())),
            certificates,
            key: SealingKey::new(&config.options, "domains"),
            store: OnceLock::new(),
            position: Default::default(),
            changing: FairSemaphore::new(1, 1),
            system: OnceLock::new(),
            known: Mutex::default(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// The record of a domain, if it is stored.
    pub fn record(&self, name: &str) -> Option<Arc<DomainRecord>> {
        self.known().records.get(name).cloned()
    }

    /// Why this node cannot use the record of a domain.
    pub fn problem(&self, name: &str) -> Option<String> {
        self.known().problems.get(name).cloned()
    }

    /// The first of these problems, for the health page.
    pub fn problems(&self) -> Vec<String> {
        let fix = "check that all nodes have the same auth.secret_file, or repair it with `muster domain set`";
        let problem = |(name, why)| format!("the domain {name} cannot be loaded ({why}): {fix}");
        self.known().problems.iter().take(10).map(problem).collect()
    }

    /// The sources of accounts of all domains that have any, also of those in the
    /// configuration file.
    pub fn account_sources(&self) -> BTreeMap<String, AccountSources> {
        self.known()
            .sources
            .clone()
            .into_iter()
            .chain(self.settings.config().account_sources.clone())
            .collect()
    }

    /// Reads all domains, and waits for a store that fails. A node does this before it
    /// enters its cluster.
    pub async fn open(&self, storage: Arc<dyn Storage>, providers: Arc<AccountProviders>) {
        self.store.get_or_init(|| (storage, providers));
        muster_actors::storage::wait_for_store(|| self.refresh()).await;
        self.report();
    }

    /// Follows the changes as long as the node runs.
    pub fn follow(self: Arc<Self>, system: System) {
        self.system.get_or_init(|| system.clone());
        let mut epoch = system.epoch();
        let mut poll = 0;
        system
            .tasks()
            .clone()
            .every("domains", POLL_INTERVAL, async move || {
                let read = self.refresh().await;
                poll += 1;
                if poll % RETRY_POLLS == 0 {
                    let _position = self.position.lock().await;
                    let names = Vec::from_iter(self.known().problems.keys().cloned());
                    self.apply(
                        names
                            .iter()
                            .map(|name| (name.clone(), self.record(name)))
                            .collect(),
                    );
                }
                if std::mem::replace(&mut epoch, system.epoch()) != epoch {
                    self.known().closing_polls = CLOSING_POLLS;
                }
                self.close_sessions(&system);
                let left = self.known().closing_polls.saturating_sub(1);
                self.known().closing_polls = left;
                read?;
                Ok(Next::Interval)
            });
    }

    /// Ends the sessions of inactive domains, if one has become inactive lately.
    pub fn close_sessions(&self, system: &System) {
        if self.known().closing_polls > 0 {
            system.close_inactive_domains();
        }
    }

    /// Reads and applies the changes that this node does not know.
    ///
    /// # Errors
    /// The store failed.
    pub async fn refresh(&self) -> Result<(), StoreError> {
        self.read_changes().await.map(drop)
    }

    fn storage(&self) -> Result<&dyn Storage, StoreError> {
        let store = self
            .store
            .get()
            .ok_or_else(|| StoreError::Unavailable("it is not open yet".into()))?;
        Ok(&*store.0)
    }

    async fn read_changes(&self) -> Result<Position, StoreError> {
        let mut position = self.position.lock().await;
        let mut changes = record::read(self.storage()?, position.as_ref()).await?;
        // A repair in the store adds no entry to the log.
        let damaged = self
            .known()
            .records
            .iter()
            .filter(|(_, it)| it.is_damaged)
            .map(|(name, _)| name.clone())
            .collect();
        changes
            .records
            .extend(record::read_records(self.storage()?, damaged).await?);
        let mut records: BTreeMap<_, _> = changes
            .records
            .into_iter()
            .map(|(name, record)| (name, record.map(Arc::new)))
            .collect();
        if changes.is_complete {
            for domain in self
                .config
                .options
                .domains
                .iter()
                .filter(|domain| domain.is_stored)
            {
                records.entry(domain.name.clone()).or_default();
            }
        }
        records.retain(|name, record| record.is_none() || *record != self.record(name));
        for (name, record) in &records {
            if record
                .as_ref()
                .is_some_and(|record| record.state == DomainState::Active)
            {
                self.restore_groups(name).await;
            }
        }
        self.apply(records);
        Ok(position.insert(changes.position).clone())
    }

    /// Reads the groups of a suspended domain. So no session or room finds them missing when
    /// the suspension ends.
    async fn restore_groups(&self, name: &str) {
        let options = &self.config.options;
        if let Some(system) = self
            .system
            .get()
            .filter(|_| options.unavailability(name).is_some())
        {
            options
                .domains
                .update(name, |domain| domain.is_resuming = true);
            system.reload_groups().await;
        }
    }

    /// Stores the result of `edit`, and applies it on this node. `edit` gets the newest record;
    /// `None` means no domain. The change of an administrator has the `draft` of a revision.
    ///
    /// # Errors
    /// The error of `edit`, a lock that stays taken, or an error of the store. After the last, the
    /// change may be stored.
    pub async fn change<E: From<AccountError>>(
        &self,
        system: &System,
        name: &str,
        draft: Option<&mut Revision>,
        edit: impl FnOnce(Option<DomainRecord>) -> Result<Option<DomainRecord>, E>,
    ) -> Result<(), E> {
        if let Some(table) = system
            .options()
            .sites
            .table()
            .filter(|table| table.me != SiteId::PRIMARY)
        {
            let why = format!(
                "only the primary site changes domains; ask {}",
                table.name(SiteId::PRIMARY)
            );
            return Err(AccountError::Site(why).into());
        }
        let _guard = self.changing.acquire(name.into()).await;
        let write = async |condition| {
            let position = self.read_changes().await.map_err(AccountError::from)?;
            let old = self.record(name);
            let new = edit(old.as_deref().cloned())?;
            if new.as_ref() != old.as_deref() {
                let mut writes = position
                    .writes(name, new.as_ref())
                    .map_err(AccountError::from)?;
                if let Some(draft) = draft {
                    writes.extend(
                        revisions::writes(
                            &system.accounts(),
                            name,
                            draft,
                            [old.as_deref(), new.as_ref()],
                        )
                        .await?,
                    );
                }
                writes.insert(0, condition);
                system
                    .storage()
                    .write(Batch::unfenced(writes))
                    .await
                    .map_err(AccountError::from)?;
            }
            Ok::<_, E>(())
        };
        with_lock(&system.accounts(), LOCK, write).await??;
        Ok(self.refresh().await.map_err(AccountError::from)?)
    }

    fn apply(&self, records: BTreeMap<String, Option<Arc<DomainRecord>>>) {
        if records.is_empty() {
            return;
        }
        let domains = &self.config.options.domains;
        let mut changed = Vec::new();
        for (name, record) in records {
            if is_configured(&self.config, &name) {
                tracing::warn!(
                    domain = name,
                    "the configuration has this name, so the stored domain is ignored"
                );
                continue;
            }
            self.known().problems.remove(&name);
            let new = match record {
                Some(record) => Some(self.load(&name, record)),
                None => self.unload(&name),
            };
            if new.as_ref() != self.config.options.domain(&name).as_deref() {
                if new
                    .as_ref()
                    .is_some_and(|new| new.state != DomainState::Active)
                {
                    self.known().closing_polls = CLOSING_POLLS;
                }
                changed.push((name, new));
            }
        }
        let added = changed
            .iter()
            .filter(|(name, new)| new.is_some() && domains.find(name).is_none());
        let added = Vec::from_iter(added.map(|(name, _)| name.clone()));
        domains.apply(changed);
        if let Some(system) = self.system.get() {
            for name in added.iter() {
                system.reload_settings(name);
            }
        }
        self.report();
    }

    fn report(&self) {
        let states: Vec<_> = self
            .config
            .options
            .domains
            .iter()
            .map(|domain| domain.state)
            .collect();
        record_metrics(&states, self.known().problems.len());
    }

    /// Prepares the provider and the certificate of a domain. A domain without its
    /// provider serves no user.
    fn load(&self, name: &str, record: Arc<DomainRecord>) -> Domain {
        let old = self.known().records.insert(name.to_owned(), record.clone());
        if old.as_ref().is_some_and(|old| {
            old.created != record.created && !old.is_damaged && !record.is_damaged
        }) {
            self.config.options.runtime_settings.remove(name);
        }
        let note = |error: LoadError| {
            let problem = error.to_string();
            tracing::error!(domain = name, problem, "a domain cannot be loaded");
            self.known().problems.insert(name.to_owned(), problem);
        };
        let mut domain = options(&self.config, name, &record)
            .map_err(LoadError::Invalid)
            .map_err(note)
            .unwrap_or_else(|()| closed(&self.config, name, &record));
        let is_same = old.as_ref().is_some_and(|old| {
            old.secrets == record.secrets
                && old.settings.get("accounts") == record.settings.get("accounts")
        });
        if !(is_same
            && record.state == DomainState::Active
            && self.known().sources.contains_key(name))
            && self.load_provider(name, &record).map_err(note).is_err()
        {
            domain.state = inactive(record.state);
        }
        domain.push = self
            .push_providers(name, &record)
            .map_err(note)
            .unwrap_or_default();
        domain.provider = self
            .store
            .get()
            .map(|(_, providers)| providers.capabilities(name))
            .unwrap_or_default();
        // A key from ACME was made by a node. It stays in use, so that clients can show the
        // reason of a suspension.
        if record.state != DomainState::Active
            && (record.uploaded.is_some() || record.issued.is_none())
        {
            self.certificates.remove_stored(name);
            return domain;
        }
        let entry = self.certificates.set_stored(
            &self.settings.config(),
            &domain,
            record.uploaded.is_some(),
        );
        entry.status.store(Arc::new(record.renewal.clone()));
        let is_same = old
            .is_some_and(|old| (&old.uploaded, &old.issued) == (&record.uploaded, &record.issued));
        if !is_same || entry.issued().is_none() {
            entry.replace(self.certificate(name, &record).map_err(note).ok().flatten());
        }
        domain
    }

    fn load_provider(&self, name: &str, record: &DomainRecord) -> Result<(), LoadError> {
        let Some((storage, providers)) = self.store.get() else {
            return Ok(());
        };
        self.known().sources.remove(name);
        if record.state != DomainState::Active {
            providers.replace(name, None);
            return Ok(());
        }
        let sources = self.sources(name, record)?;
        let provider = muster_identity::provider(
            name,
            &sources,
            &self.config.options.federation,
            storage.clone(),
        );
        providers.replace(name, provider?);
        if sources != AccountSources::default() {
            self.known().sources.insert(name.to_owned(), sources);
        }
        Ok(())
    }

    /// The certificate of a record.
    ///
    /// # Errors
    /// The certificate cannot be unsealed, or an uploaded one is unusable.
    pub fn certificate(
        &self,
        name: &str,
        record: &DomainRecord,
    ) -> Result<Option<Certificate>, LoadError> {
        let unseal = |sealed| self.unseal(name, CERTIFICATE, sealed);
        match (&record.uploaded, &record.issued) {
            (Some(sealed), _) => Certificate::from_upload(&unseal(sealed)?)
                .map(Some)
                .map_err(LoadError::Invalid),
            (None, Some((sealed, _))) => Ok(Certificate::from_record(&unseal(sealed)?)),
            (None, None) => Ok(None),
        }
    }

    fn unload(&self, name: &str) -> Option<Domain> {
        self.known().records.remove(name);
        self.known().sources.remove(name);
        if let Some((_, providers)) = self.store.get() {
            providers.replace(name, None);
        }
        self.certificates.remove_stored(name);
        self.config.options.runtime_settings.remove(name);
        None
    }
}
