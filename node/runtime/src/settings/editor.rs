//! Changes the stored settings by compare-and-set. Nodes and commands without a node use the same code.

use std::collections::BTreeSet;

use muster_actors::storage::Storage;
use muster_proto::store::{CLUSTER, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use self::SettingsError::{Conflict, Invalid, Unknown};
use super::document::{self, CLUSTER_SETTINGS, Revision, SettingChange, SettingsDocument, Stored, TOKEN};
use super::usable::Usable;
use crate::sealing::SealingKey;
use muster_config::cluster_keys::{self, Values};
use muster_config::{Config, HIDDEN};

/// The size of all keys and values, in bytes.
const SETTINGS_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Why the settings were not changed. After an error of the store, the change may be stored.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// One line for each mistake.
    #[error("{0}")]
    Invalid(String),
    /// The change conflicts with the stored settings.
    #[error("{0}")]
    Conflict(String),
    /// The change names something that does not exist.
    #[error("{0}")]
    Unknown(String),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A change of settings. It is stored completely or not at all.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsPatch {
    /// Values or tables by key. Each value can be text, such as `50MB`. Null unsets a key, or all keys of an entry.
    #[schema(value_type = Object)]
    pub changes: Values,
    /// The revision that the caller has seen. The change is refused if there is a later one.
    pub revision: Option<u64>,
    /// Whether to only check and list the changes.
    pub dry_run: bool,
    /// The name of the file that has these keys. The other keys that this file has set earlier are unset.
    pub file: Option<String>,
}

/// The result of a change.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SettingsOutcome {
    /// The number of the revision that has the values.
    pub revision: u64,
    /// Empty if the keys had these values already.
    pub changes: Vec<SettingChange>,
    /// The running nodes that have not confirmed the revision, or cannot use a setting.
    pub failed: Vec<String>,
    /// The consequences for users, such as the removal of their source of accounts.
    pub warnings: Vec<String>,
}

/// The ways to change the settings.
pub enum Edit<'a> {
    /// Sets and removes keys.
    Patch(&'a SettingsPatch),
    /// Reverts this revision, or the last one.
    Undo(Option<u64>),
    /// Adds a token or the entry of a list, unless its key exists.
    Create(String, Value),
    /// Removes a token or the entry of a list.
    Delete(String),
    /// The keys in the file of a node, now and when that node last read it.
    NodeFile(&'a Values, Option<&'a Values>),
}

/// The stored settings, and the node whose configuration checks them.
pub struct Editor<'a> {
    pub(crate) config: &'a Config,
    pub(super) storage: &'a dyn Storage,
    pub(super) sealing: SealingKey,
}

impl<'a> Editor<'a> {
    /// An editor for the settings in this store.
    pub fn new(config: &'a Config, storage: &'a dyn Storage) -> Self {
        Self { config, storage, sealing: SealingKey::new(&config.options, "settings") }
    }

    /// Reads the stored document.
    pub async fn read(&self) -> Result<SettingsDocument, StoreError> {
        Ok(CLUSTER_SETTINGS.get(CLUSTER).read(self.storage).await?.unwrap_or_default())
    }

    /// Checks a change together with all other settings, and stores it as one revision.
    pub async fn change(&self, author: &str, edit: &Edit<'_>) -> Result<SettingsOutcome, SettingsError> {
        let (id, mut result) = (muster_cluster::simulation::random(), SettingsDocument::default());
        let update = |bytes: Option<&Vec<u8>>| {
            let old = match bytes.map(|bytes| serde_json::from_slice::<SettingsDocument>(bytes)) {
                Some(Ok(old)) => old,
                // Only `muster config apply` replaces a damaged document.
                Some(Err(_)) if !matches!(edit, Edit::Patch(SettingsPatch { file: Some(_), .. })) => {
                    return Err(StoreError::Damaged(CLUSTER_SETTINGS.name).into());
                }
                _ => SettingsDocument::default(),
            };
            // Another writer can follow before this one has read its own write.
            let is_stored = old.revisions.iter().any(|revision| revision.id == id);
            result = if is_stored { old.clone() } else { self.edited(&old, author, id, edit)? };
            let is_dry = matches!(edit, Edit::Patch(SettingsPatch { dry_run: true, .. }));
            Ok::<_, SettingsError>(serde_json::to_vec(&result).ok().filter(|_| result != old && !is_dry))
        };
        CLUSTER_SETTINGS.raw().update(self.storage, CLUSTER, update).await?;
        let own = result.revisions.iter().find(|revision| revision.id == id);
        let warning = |source| {
            format!(
                "without {source}, its users cannot log in. Their data stays. \
                 Restore the source, or give them another one with `muster user link`"
            )
        };
        Ok(SettingsOutcome {
            warnings: own.iter().flat_map(|own| removed_sources(own, &result)).map(warning).collect(),
            revision: own.map_or(result.revision(), |own| own.number),
            changes: own.map(Revision::changes).unwrap_or_default(),
            failed: Vec::new(),
        })
    }

    /// The document after a valid change.
    pub(super) fn edited(
        &self,
        old: &SettingsDocument,
        author: &str,
        id: u64,
        edit: &Edit<'_>,
    ) -> Result<SettingsDocument, SettingsError> {
        let (before, mut new) = (old.values(&self.sealing), old.clone());
        let (changes, mut values) = (self.changes(old, &before, edit)?, std::collections::BTreeMap::new());
        for (key, value) in &changes {
            let value = Some(value).filter(|value| !value.is_null());
            if value != before.get(key) {
                let stored = value.map(|value| Stored::new(&self.sealing, key, value)).transpose()?;
                values.insert(key.clone(), [old.entries.get(key).and_then(|it| it.value.clone()), stored]);
            }
        }
        if !values.is_empty() {
            let (number, at) = (old.revision().saturating_add(1), muster_actors::now().0);
            let revision = Revision { number, id, at, author: author.to_owned(), values };
            new.push(revision.clone());
            // An outdated or incomplete file must not lock users out.
            let is_file =
                matches!(edit, Edit::NodeFile(..) | Edit::Patch(SettingsPatch { file: Some(_), .. }));
            if is_file && let Some(source) = removed_sources(&revision, &new).first() {
                return Err(Invalid(format!(
                    "{source}: the file lacks this source of accounts, so its users could not log in \
                     (restore the table, or first run `muster config unset {source}`)"
                )));
            }
            self.check(before, new.values(&self.sealing)).map_err(Invalid)?;
        }
        for (_, entry) in new.entries.iter_mut().filter(|(key, _)| changes.contains_key(*key)) {
            match edit {
                Edit::Patch(patch) => entry.file.clone_from(&patch.file),
                Edit::Create(..) => entry.file = None,
                Edit::NodeFile(..) if entry.revision > old.revision() => entry.file = Some(String::new()),
                Edit::NodeFile(..) | Edit::Undo(_) | Edit::Delete(_) => {}
            }
        }
        if document::bytes(&new.entries) > SETTINGS_BYTES_MAX.max(document::bytes(&old.entries)) {
            return Err(Invalid(format!("the settings of a cluster can have {SETTINGS_BYTES_MAX} bytes")));
        }
        Ok(new)
    }

    /// Refuses new problems. An existing problem must not prevent the repair of another one.
    fn check(&self, before: Values, after: Values) -> Result<(), String> {
        let mut problems = Usable::of(self.config, after)?.problems;
        if !problems.is_empty() {
            let known = Usable::of(self.config, before)?.problems;
            problems.retain(|problem| !known.contains(problem));
        }
        if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
    }

    /// The new value of each key that a change names. Null unsets a key.
    fn changes(
        &self,
        document: &SettingsDocument,
        values: &Values,
        edit: &Edit<'_>,
    ) -> Result<Values, SettingsError> {
        let set_by = |file: &str| {
            let entries = document.entries.iter().filter(|(_, entry)| entry.file.as_deref() == Some(file));
            Values::from_iter(entries.map(|(key, _)| (key.clone(), Value::Null)))
        };
        match edit {
            Edit::Patch(patch) if patch.revision.is_some_and(|seen| seen != document.revision()) => Err(
                Conflict(format!("the settings have changed meanwhile, in revision {}", document.revision())),
            ),
            Edit::Patch(patch) => {
                let mut changes =
                    patch.file.as_deref().filter(|name| !name.is_empty()).map(set_by).unwrap_or_default();
                changes.extend(self.resolve(patch.changes.clone(), values)?);
                let is_changed = |key: &&String| values.get(*key).unwrap_or(&Value::Null) != &changes[*key];
                let kept = values.keys().filter(|key| !changes.contains_key(*key));
                check_destinations(changes.keys().filter(is_changed), &kept)?;
                Ok(changes)
            }
            Edit::Undo(number) => self.reverse(document, values, *number),
            Edit::Create(key, _) if !unset(key, values).is_empty() => {
                Err(Conflict(format!("{key} exists already")))
            }
            Edit::Create(key, value) if key.starts_with(TOKEN) => Ok([(key.clone(), value.clone())].into()),
            Edit::Create(key, value) => self.resolve([(key.clone(), value.clone())].into(), values),
            Edit::Delete(key) if unset(key, values).is_empty() => Err(Unknown(format!("there is no {key}"))),
            Edit::Delete(key) => Ok(unset(key, values)),
            Edit::NodeFile(now, last) => {
                let (mut removed, mut changed) = (set_by(""), Values::clone(now));
                removed.retain(|key, _| {
                    !now.contains_key(key) && last.is_some_and(|it| it.get(key) == values.get(key))
                });
                changed.retain(|key, value| {
                    !document.entries.contains_key(key) || last.is_some_and(|it| it.get(key) != Some(&*value))
                });
                Ok(removed.into_iter().chain(changed).collect())
            }
        }
    }

    /// Turns the input of an administrator into complete keys with typed values.
    fn resolve(&self, given: Values, values: &Values) -> Result<Values, SettingsError> {
        let (domains, mut changes, mut errors) = (self.config.domain_names(), Values::new(), Vec::new());
        let is_added =
            |name| self.config.options.domains.find(name).is_some_and(|(domain, _)| domain.is_stored);
        let given = cluster_keys::flatten(given).into_iter();
        let given =
            Values::from_iter(given.map(|(key, value)| (cluster_keys::with_domain(&key, &domains), value)));
        for (key, value) in &given {
            let is_table = |it: &cluster_keys::Definition| {
                domains.iter().any(|name| cluster_keys::is_within(&it.key(name), key))
            };
            match cluster_keys::find(key) {
                _ if value.is_null() && !unset(key, values).is_empty() => changes.extend(unset(key, values)),
                None if value.is_null() && cluster_keys::definitions().any(is_table) => {}
                None => errors.push(cluster_keys::refusal(key)),
                Some((it, name)) if it.section == "domain" && !domains.iter().any(|own| own == name) => {
                    errors.push(format!("{key}: {name} is no [[domain]] of the nodes (`muster domain` manages further domains)"));
                }
                Some((it, name)) if it.section == "component" && is_added(name) => {
                    errors.push(format!("{key}: the name {name} is taken by a hosted domain"));
                }
                Some((it, _))
                    if (it.is_secret || it.field.ends_with("url")) && value.to_string().contains(HIDDEN) =>
                {
                    errors.push(format!("{key}: {HIDDEN} stands for a hidden text (give the whole value)"));
                }
                Some((it, _)) => drop(changes.insert(key.clone(), it.typed(value.clone()))),
            }
        }
        if errors.is_empty() { Ok(changes) } else { Err(Invalid(errors.join("\n"))) }
    }

    /// The values before a revision.
    fn reverse(
        &self,
        document: &SettingsDocument,
        values: &Values,
        number: Option<u64>,
    ) -> Result<Values, SettingsError> {
        let revision = document.revisions.iter().rfind(|it| number.is_none_or(|number| it.number == number));
        let revision = revision.ok_or_else(|| Unknown("the history has no such revision".into()))?;
        // The first later change of a key has its value at the time of this revision.
        let later = document.revisions.iter().rev().take_while(|it| it.number > revision.number);
        let mut changed = std::collections::BTreeMap::new();
        changed.extend(later.flat_map(|it| &it.values));
        changed.retain(|key, [old, _]| {
            old.as_ref().and_then(|it| it.open(&self.sealing, key)).as_ref() != values.get(*key)
        });
        check_destinations(changed.keys().copied(), &revision.values.keys())?;
        check_destinations(revision.values.keys(), &changed.keys().copied())?;
        let reverse = |(key, stored): (&String, &[Option<Stored>; 2])| {
            let open = |it: &Stored| it.open(&self.sealing, key).unwrap_or_default();
            match stored.each_ref().map(|it| it.as_ref().map(open)) {
                [_, new] if new.as_ref() != values.get(key) => {
                    Err(format!("a later revision has changed {key}"))
                }
                [Some(_), _] if key.starts_with(TOKEN) => {
                    Err(format!("{key} stays revoked; create a new token"))
                }
                [Some(Value::Null), _] => Err(format!("the earlier value of {key} cannot be decrypted")),
                [old, _] => Ok((key.clone(), old.unwrap_or_default())),
            }
        };
        revision.values.iter().map(reverse).collect::<Result<_, _>>().map_err(Conflict)
    }
}

/// The sources of accounts that the last revision of a document has removed, such as `domain.example.org.accounts.ldap`.
fn removed_sources<'a>(revision: &'a Revision, document: &SettingsDocument) -> BTreeSet<&'a str> {
    let is_of_source =
        |key: &&String| cluster_keys::find(key).is_some_and(|(it, _)| it.field.starts_with("accounts."));
    let changed = revision.values.keys().filter(is_of_source).map(|key| cluster_keys::group(key));
    changed.filter(|source| !document.stored().any(|(key, _)| cluster_keys::is_within(key, source))).collect()
}

/// The changes that unset a key, or all keys below it.
fn unset(prefix: &str, values: &Values) -> Values {
    let keys = values.keys().filter(|key| cluster_keys::is_within(key, prefix));
    keys.map(|key| (key.clone(), Value::Null)).collect()
}

/// Refuses to send a secret among the `kept` keys to a server that a `changed` key chooses. The caller could read it there.
fn check_destinations<'a>(
    changed: impl Iterator<Item = &'a String>,
    kept: &(impl Iterator<Item = &'a String> + Clone),
) -> Result<(), SettingsError> {
    let is = |key: &str, ends: &[&str]| ends.iter().any(|end| key.ends_with(end));
    for key in changed.filter(|key| is(key, &[".url", ".urls", ".issuer", ".ca"])) {
        let mut secrets = kept.clone().filter(|it| {
            is(it, &[".password", ".client_secret", ".accounts.http.secret", ".apns.key", ".fcm.key"])
        });
        if let Some(secret) = secrets.find(|it| cluster_keys::group(it) == cluster_keys::group(key)) {
            return Err(Invalid(format!(
                "{key}: another server would get {secret} (set both keys in one change)"
            )));
        }
    }
    Ok(())
}
