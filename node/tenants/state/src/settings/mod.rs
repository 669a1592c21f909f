//! The settings of the cluster. The store has one copy, and each node follows it.
//!
//! A node reads the settings before it enters its cluster, when it is told of a change, and every
//! five seconds. It then replaces its configuration, the options of its actors, and the providers
//! of accounts that have changed.

mod document;
mod editor;
mod holders;
pub mod journal_coverage;
mod lists;
mod node_files;
#[cfg(test)]
mod tests;
mod token_owners;
mod usable;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use muster_actors::storage::Storage;
use muster_actors::tasks::{Next, Refresher};
use muster_actors::{AccountProviders, ClientListener, Federation, ListenerTls, System};
use muster_certificates::Certificates;
use muster_certificates::tls::{self, TlsError};
use muster_config::Config;
use muster_config::cluster_keys::Values;
use muster_config::tokens::StoredToken;
use muster_proto::options::Options;
pub use muster_proto::revisions::Stored;
use muster_proto::store::StoreError;
use muster_proto::stream::Profile;
use serde::Deserialize;

pub use document::{CLUSTER_SETTINGS, SettingChange, SettingsDocument, TOKEN, shown};
pub use editor::{Edit, Editor, SettingsError, SettingsOutcome, SettingsPatch, check_destinations};
pub use holders::check_holders;
use usable::Usable;

/// The interval at which a node reads the settings.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The number of polls between two attempts to use the settings that have a problem.
const RETRY_POLLS: u64 = 12;

/// The settings of the cluster on this node.
pub struct StoredSettings {
    config: ArcSwap<Config>,
    options: ArcSwap<Options>,
    /// The node's file at the start, or at the last SIGHUP.
    file: ArcSwap<Config>,
    status: ArcSwap<Status>,
    certificates: Arc<Certificates>,
    /// The TLS settings of connections to other servers: with STARTTLS, and direct.
    outgoing: [Arc<ClientListener>; 2],
    store: OnceLock<(Arc<dyn Storage>, Arc<AccountProviders>)>,
    /// Requests a read of the store and of the secrets that the node's file names.
    pub refresher: Refresher<()>,
}

/// The result of the last read.
#[derive(Clone, Default)]
pub struct Status {
    /// The document that was read.
    pub document: SettingsDocument,
    /// The API tokens, by name.
    pub tokens: BTreeMap<String, StoredToken>,
    /// Why this node does not use some settings.
    pub problems: Vec<String>,
    /// Why the changes in the node's file are not applied.
    pub(crate) refusal: Option<String>,
    /// The keys in the node's file that have no effect.
    pub difference: Option<String>,
    /// The keys in the node's file. `None`: nothing was read yet.
    file: Option<Result<Values, String>>,
    /// The settings in use. `None`: those of the file.
    used: Option<Values>,
}

impl Status {
    /// All that an administrator should repair.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.problems
            .iter()
            .map(|why| format!("a setting is not used: {why}"))
            .chain(self.refusal.clone())
    }
}

impl StoredSettings {
    /// The settings of a node that has read only its file.
    pub fn new(config: &Config, certificates: Arc<Certificates>) -> Self {
        let outgoing =
            |tls| Arc::new(ClientListener::new(tls, false, None).with_profile(Profile::Server));
        let file = Arc::new(config.clone());
        Self {
            config: file.clone().into(),
            options: ArcSwap::from_pointee(config.options.clone()),
            file: file.into(),
            status: ArcSwap::default(),
            certificates,
            outgoing: [ListenerTls::StartTls, ListenerTls::Direct].map(outgoing),
            store: OnceLock::new(),
            refresher: Refresher::default(),
        }
    }

    /// The configuration in use. Until the store has answered, it is that of the file.
    pub fn config(&self) -> Arc<Config> {
        self.config.load_full()
    }

    /// The options of that configuration.
    pub fn options(&self) -> Arc<Options> {
        self.options.load_full()
    }

    /// The result of the last read.
    pub fn status(&self) -> Arc<Status> {
        self.status.load_full()
    }

    /// The TLS settings of connections to other servers. The certificate authorities are loaded
    /// when federation begins.
    ///
    /// # Errors
    /// The TLS context cannot be built from the certificates and the certificate authorities.
    pub fn federation(&self, config: &Config) -> Result<Federation, TlsError> {
        let [starttls, direct] = self.outgoing.clone();
        if config.federates() && direct.context().is_none() {
            let context = tls::server_context(config, &self.certificates)?;
            for listener in self.outgoing.iter() {
                listener.reload(context.clone());
            }
        }
        Ok(Federation { starttls, direct })
    }

    /// Takes the node's file again.
    pub fn reload(&self, file: Config) {
        self.file.store(Arc::new(file));
        self.refresher.request(None);
    }

    /// Reads the settings into the options of a starting node, and waits for a store that fails.
    pub async fn open(
        &self,
        storage: Arc<dyn Storage>,
        providers: Arc<AccountProviders>,
        options: &mut Options,
    ) {
        self.store.get_or_init(|| (storage, providers));
        let mut has_warned = false;
        while let Err(error) = self.refresh(None, false).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "the settings cannot be read; the node waits for the store");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if self.status().used.is_some() {
            options.clone_from(&self.options());
        }
    }

    /// Follows the changes as long as the node runs.
    pub fn follow(self: &Arc<Self>, system: System) {
        let settings = self.clone();
        let mut poll = 0;
        system.tasks().clone().follow(
            "cluster-settings",
            POLL_INTERVAL,
            &self.refresher,
            async move |_| {
                poll += 1;
                settings
                    .refresh(Some(&system), poll % RETRY_POLLS == 0)
                    .await?;
                Ok(Next::Interval)
            },
        );
    }

    async fn refresh(&self, system: Option<&System>, may_retry: bool) -> Result<(), StoreError> {
        let Some((storage, _)) = self.store.get() else {
            return Ok(());
        };
        let config = self.config();
        let old = self.status();
        let file = self.file.load().cluster_values();
        let is_due =
            old.file.as_ref() != Some(&file) || may_retry && old.warnings().next().is_some();
        let editor = Editor::new(&config, &**storage);
        let read = editor.read().await;
        if !is_due && read.as_ref() == Ok(&old.document) {
            return Ok(());
        }
        let mut new = Status {
            file: Some(file.clone()),
            ..Status::clone(&old)
        };
        match read {
            // The node keeps its settings if the store has none that could replace them.
            Err(StoreError::Damaged(_)) => {
                new.problems = vec![
                    "the stored settings are damaged (`muster config apply` replaces them)".into(),
                ];
            }
            Ok(empty) if empty.revision() == 0 && old.document.revision() > 0 => {
                new.problems = vec![
                    "the store has lost the settings (restore it, or run `muster config apply`)"
                        .into(),
                ];
            }
            read => {
                new.document = read?;
                if system.is_none() {
                    muster_proto::revisions::reserve(&**storage, new.document.revision()).await?;
                }
                let changed = file.and_then(|file| editor.with_file(&new.document, file));
                new.refusal = changed
                    .as_ref()
                    .err()
                    .map(|why| format!("the changes in the node's file are not applied: {why}"));
                if let (Err(why), None) = (&changed, &config.file_values) {
                    return Err(StoreError::Unavailable(why.clone()));
                }
                let editor = Editor::new(changed.as_ref().unwrap_or(&config), &**storage);
                new.difference = editor.difference(&new.document);
                if let Err(problem) = self.install(&editor, system, &mut new) {
                    new.problems.push(problem);
                }
            }
        }
        journal_coverage::record(&**storage, &self.config()).await?;
        log_changes(&old, &new);
        self.status.store(Arc::new(new));
        Ok(())
    }

    /// Uses these settings from now on.
    fn install(
        &self,
        editor: &Editor<'_>,
        system: Option<&System>,
        status: &mut Status,
    ) -> Result<(), String> {
        let Some((storage, providers)) = self.store.get() else {
            return Ok(());
        };
        let values = editor.effective(&status.document);
        (status.tokens, status.problems) = Default::default();
        for (name, value) in values
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(TOKEN)?, value)))
        {
            match StoredToken::deserialize(value) {
                Ok(token) => drop(status.tokens.insert(name.to_owned(), token)),
                Err(_) => status.problems.push(format!(
                    "{TOKEN}{name}: cannot be decrypted (remove the token)"
                )),
            }
        }
        let old = self.config();
        let mut usable = Usable::of(editor.config, values)?;
        status.problems.append(&mut usable.problems);
        let new = &usable.combined.config;
        let is_same = new.file_values == old.file_values
            && new.account_sources == old.account_sources
            && new.options.roles.token_owners == old.options.roles.token_owners;
        if is_same && status.used.as_ref() == Some(&usable.values) {
            return Ok(());
        }
        self.federation(new).map_err(|error| error.to_string())?;
        system.inspect(|system| system.replace_options(new.options.clone()));
        for domain in &mut usable.combined.domains {
            let [before, sources] = [&*old, new].map(|it| {
                it.account_sources
                    .get(&domain.name)
                    .cloned()
                    .unwrap_or_default()
            });
            if sources != before {
                match muster_identity::provider(
                    &domain.name,
                    &sources,
                    &new.options.federation,
                    storage.clone(),
                ) {
                    Ok(provider) => providers.replace(&domain.name, provider),
                    Err(error) => status.problems.push(error.to_string()),
                }
            }
            domain.provider = providers.capabilities(&domain.name);
        }
        status.used = Some(usable.values.clone());
        let new = Arc::new(usable.publish());
        self.certificates.update_names(&new);
        self.options.store(Arc::new(new.options.clone()));
        self.config.store(new);
        Ok(())
    }
}

fn log_changes(old: &Status, new: &Status) {
    if let Some(last) = new
        .document
        .revisions
        .last()
        .filter(|last| last.number != old.document.revision())
    {
        tracing::info!(
            revision = last.number,
            "the node uses a new revision of the cluster's settings"
        );
    }
    for warning in new
        .warnings()
        .filter(|warning| old.warnings().all(|known| known != *warning))
    {
        tracing::warn!("{warning}");
    }
    if let Some(difference) = new
        .difference
        .as_ref()
        .filter(|_| old.file != new.file || old.difference != new.difference)
    {
        tracing::warn!("{difference}");
    }
}
