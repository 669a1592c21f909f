//! Refuses a change of the configuration that would hide stored data.
//!
//! A starting node [`check`]s its configuration against [`CHOICES`], and then `record`s it. Each
//! refusal names a way to migrate, and the entry of `storage.abandon` that gives the data up. The
//! synchronisation with a directory records `id_attribute` itself.

use std::ops::ControlFlow;
use std::path::PathBuf;

use muster_actors::storage::{self, Kind, Record, ScanError, StartError, Storage, restore_marker};
use muster_base::data_dir::write_private;
use muster_config::Config;
use muster_ldap::Settings;
use muster_proto::accounts::LOCK;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::choices::{self, CHOICES};
use muster_proto::pubsub::PUBSUB_NODES;
use muster_proto::room::ROOMS;
use muster_proto::store::catalogue::{Flag, has_flag};
use muster_proto::store::{CLUSTER, Store, StoreError, Write, table};

use crate::domains::DomainRecord;

table! {
    /// A random id of the store that has the archives. The addresses of a store can change, so they
    /// do not identify it.
    ARCHIVE_STORE: Document<String> = "archive-store", Codec::TEXT,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, backup: false, flags: [WithArchives];
}

/// The field with [`MAIN`] or [`SEPARATE`], a space, and the id in [`ARCHIVE_STORE`].
const ARCHIVE: &str = "storage.archive";
const MAIN: &str = "main";
const SEPARATE: &str = "separate";
/// The field with the first domain of the configuration file.
const DOMAIN: &str = "domain.name";

/// Why a configuration was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    /// The configuration would hide data. The text names the remedy.
    #[error("{0}")]
    Changed(String),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The records of the store cannot be listed.
    #[error(transparent)]
    Scan(#[from] ScanError),
}

/// Fails with this problem, unless the operator has given up the data with this name.
fn refuse(config: &Config, name: &str, problem: &str) -> Result<(), ChoiceError> {
    if config.storage.abandon.iter().any(|given| given == name) {
        return Ok(());
    }

    Err(ChoiceError::Changed(format!(
        "{problem}. To give that data up instead, set storage.abandon = [{name:?}]"
    )))
}

/// Checks and records the configuration of a starting node. Waits for a store that fails.
///
/// # Errors
/// [`StartError::HiddenData`].
pub async fn admit(config: &Config, store: &dyn Storage) -> Result<(), StartError> {
    let attempt = || async {
        match check(config, store).await {
            Ok(()) => Ok(Ok(record(config, store).await?)),
            Err(ChoiceError::Changed(problem)) => Ok(Err(StartError::HiddenData(problem))),
            Err(error) => Err(error),
        }
    };
    storage::wait_for_store(attempt).await
}

/// Checks all choices. `config` has the stored settings and domains.
///
/// # Errors
/// The configuration would hide data, or the store has failed.
pub async fn check(config: &Config, store: &dyn Storage) -> Result<(), ChoiceError> {
    check_archives(config, store).await?;
    check_domain(config, store).await?;

    for domain in config.options.domains.configured() {
        for (key, list) in [
            ("conference", ROOMS.name_set()),
            ("pubsub", PUBSUB_NODES.name_set()),
        ] {
            let old = CHOICES.get(&domain.name, key).read(store).await?;
            if let Some(old) = old.filter(|old| config.options.domains.find(old).is_none())
                && list.count(&old).read(store).await? > 0
            {
                let problem = format!(
                    "domain.{key}: the store has data of {old}, which cannot move because its addresses contain \
                     that name. Set {key} = {old:?} again"
                );
                refuse(config, &old, &problem)?;
            }
        }
    }

    for (domain, sources) in &config.account_sources {
        if let Some(settings) = &sources.ldap {
            let recorded = choices::id_attribute(domain).read(store).await?;
            check_id_attribute(domain, recorded.as_deref(), settings)
                .map_err(ChoiceError::Changed)?;
        }
    }
    Ok(())
}

/// Records a configuration that has passed [`check`].
async fn record(config: &Config, store: &dyn Storage) -> Result<(), StoreError> {
    // Nodes that start together must agree on the id, and it must precede its record.
    let create = |old: Option<&String>| {
        let id = old.is_none().then(rand::random::<u64>);
        Ok::<_, StoreError>(id.map(|id| format!("archives-{id:016x}")))
    };
    let id = ARCHIVE_STORE.update(store, CLUSTER, create).await?;
    let place = config.storage.archive.as_ref().map_or(MAIN, |_| SEPARATE);
    let archives = format!("{place} {}", id.unwrap_or_default());

    let domains = Vec::from_iter(config.options.domains.configured());
    let mut values = vec![(CLUSTER, ARCHIVE, &archives)];
    values.extend(domains.first().map(|first| (CLUSTER, DOMAIN, &first.name)));
    for domain in &domains {
        values.push((&domain.name, "conference", &domain.conference));
        values.push((&domain.name, "pubsub", &domain.pubsub));
    }
    for (owner, key, value) in values {
        if CHOICES.get(owner, key).read(store).await?.as_ref() != Some(value) {
            Store::write(store, vec![CHOICES.set(owner, key, value)]).await?;
        }
    }

    // A store without accounts counts too, because it can get them before the next start.
    if config.storage.kind != Kind::Memory
        && let Err(error) = write_private(&location_file(config), location(config).as_bytes())
    {
        tracing::warn!(%error, "the location of the store cannot be saved in node.data");
    }
    Ok(())
}

/// The write with which a restore forgets the choices of the store that it fills.
pub fn reset() -> Write {
    CHOICES.clear(CLUSTER)
}

/// Checks that the configuration names the store that has the archives.
///
/// # Errors
/// It names another one, or a store has failed.
pub async fn check_archives(config: &Config, store: &dyn Storage) -> Result<(), ChoiceError> {
    let recorded = CHOICES.get(CLUSTER, ARCHIVE).read(store).await?;
    let found = ARCHIVE_STORE.get(CLUSTER).read(store).await?;
    let recorded = recorded.as_deref().and_then(|text| text.split_once(' '));
    let main = storage::Config {
        archive: None,
        ..config.storage.clone()
    };

    let is_hidden = match (recorded, config.storage.archive.as_deref()) {
        (None | Some((MAIN, _)), None) => false,
        // A copy of a store has its id.
        (Some((_, id)), Some(_)) if found.as_deref() == Some(id) => false,
        (Some((MAIN, _)), Some(_)) => has_archives(&main).await?,
        // The first release has recorded nothing. A second store with archives is in use already.
        (None, Some(second)) => !has_archives(second).await? && has_archives(&main).await?,
        (Some(_), _) => true,
    };
    if !is_hidden {
        return Ok(());
    }

    let (place, id) = recorded.unwrap_or((MAIN, "archives"));
    let problem = format!(
        "storage.archive: this section has changed, and the existing archives are in {}. Undo the change. To move \
         the archives, then run `muster backup`, name empty stores in the configuration, and run `muster restore`",
        if place == MAIN {
            "the main store"
        } else {
            "a separate store that it no longer names"
        }
    );
    refuse(config, id, &problem)
}

/// Whether a store has data that belongs with the archives.
async fn has_archives(store: &storage::Config) -> Result<bool, ScanError> {
    let mut found = false;
    let mut visit = |record: Record<'_>| {
        found = record.collection != ARCHIVE_STORE.name
            && has_flag(record.collection, Flag::WithArchives);
        if found {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };

    storage::scan(store, &mut visit).await?;
    Ok(found)
}

/// Whether a domain of the configuration file has accounts.
async fn has_accounts(config: &Config, store: &dyn Storage) -> Result<bool, StoreError> {
    for domain in config.domain_names() {
        if has_account(&domain, store).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn has_account(domain: &str, store: &dyn Storage) -> Result<bool, StoreError> {
    let first = ACCOUNTS.pages(domain, 1).next_names(store).await?;
    Ok(first.is_some())
}

/// Finds the cause if the configured domains have no accounts: another name, or another store.
async fn check_domain(config: &Config, store: &dyn Storage) -> Result<(), ChoiceError> {
    if has_accounts(config, store).await? {
        return Ok(());
    }
    if is_unused(store).await? {
        return check_empty_store(config);
    }
    let Some(old) = CHOICES.get(CLUSTER, DOMAIN).read(store).await? else {
        return Ok(());
    };
    if config.options.domain(&old).is_some() || !has_account(&old, store).await? {
        return Ok(());
    }

    let problem = format!(
        "domain.name: the store has accounts of {old}, which cannot move because their addresses contain that name. \
         Keep a [[domain]] with the name {old:?}, and add a second one for the new name"
    );
    refuse(config, &old, &problem)
}

/// Whether no node has recorded its choices in this store, and no restore has filled it.
async fn is_unused(store: &dyn Storage) -> Result<bool, StoreError> {
    let recorded = CHOICES.get(CLUSTER, ARCHIVE).read(store).await?;
    let restored = LOCK.raw().get(restore_marker::OWNER).read(store).await?;
    Ok(recorded.is_none() && restored.is_none())
}

/// Checks that this node may begin with an empty store. That store has no record, so the data
/// directory has the location of the last one.
///
/// # Errors
/// The node has used another store, or this one before it was emptied.
pub fn check_empty_store(config: &Config) -> Result<(), ChoiceError> {
    let location = location(config);
    let Ok(old) = std::fs::read_to_string(location_file(config)) else {
        return Ok(());
    };

    let problem = if old == location {
        format!(
            "storage: {location} is empty, although this node has used it before. Bring its data back, or run \
             `muster restore`"
        )
    } else {
        format!(
            "storage: {location} is empty, and this node has used {old}. Undo the change of [storage]. To move the \
             data, then run `muster backup`, change [storage], and run `muster restore`"
        )
    };
    refuse(config, &old, &problem)
}

fn location_file(config: &Config) -> PathBuf {
    config.node.data.join("store-location")
}

/// The settings that select the main store, without a password.
fn location(config: &Config) -> String {
    let store = &config.storage;
    match store.kind {
        Kind::Sqlite => {
            let path = std::path::absolute(&store.path);
            path.as_ref().unwrap_or(&store.path).display().to_string()
        }
        // A password can also be a parameter, or one of several pairs of key and value.
        Kind::Postgres => {
            let servers = store.url.rsplit('@').next().unwrap_or_default();
            let has_scheme = store.url.starts_with("postgres");
            let servers = servers
                .split('?')
                .next()
                .filter(|it| has_scheme && !it.contains(['=', '&']));
            let servers = servers.unwrap_or_default();
            format!(
                "postgres://{}",
                servers.rsplit("://").next().unwrap_or_default()
            )
        }
        Kind::Redis => format!(
            "redis://{}/{}?prefix={}",
            store.addresses.join(","),
            store.database,
            store.prefix
        ),
        Kind::Memory => "memory".to_owned(),
    }
}

/// Checks that the settings of a directory have the `recorded` attribute, or announce its change.
///
/// # Errors
/// The text has the steps of the migration.
pub fn check_id_attribute(
    domain: &str,
    recorded: Option<&str>,
    settings: &Settings,
) -> Result<(), String> {
    let new = settings.completed().id_attribute;
    let is_accepted = |old: &&str| {
        ["", &new, &settings.previous_id_attribute]
            .iter()
            .any(|name| name.eq_ignore_ascii_case(old))
    };

    recorded.filter(|old| !is_accepted(old)).map_or(Ok(()), |old| {
        Err(format!(
            "accounts.ldap.id_attribute: the accounts of {domain} have their ids from {old}, so with {new} each user \
             would get an empty account. Keep {old}. To migrate, also set previous_id_attribute to {old}, and then \
             run `muster user link --from ldap --to ldap --all`"
        ))
    })
}

/// As [`check_id_attribute`], for a hosted domain.
///
/// # Errors
/// The text has the steps of the migration.
pub fn check_hosted(
    domain: &str,
    recorded: Option<&str>,
    record: &DomainRecord,
) -> Result<(), String> {
    let ldap = record.settings.get("accounts");
    let Some(mut keys) = ldap.and_then(|all| all["ldap"].as_object().cloned()) else {
        return Ok(());
    };

    keys.retain(|key, _| key == "preset" || key.ends_with("id_attribute"));
    let settings = serde_json::from_value(keys.into()).map_err(|error| error.to_string())?;
    check_id_attribute(domain, recorded, &settings)
}
