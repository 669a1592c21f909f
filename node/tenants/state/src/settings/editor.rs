//! Changes the stored settings by compare-and-set. Nodes and commands without a node
//! use the same code.

use std::collections::BTreeSet;

use muster_actors::storage::Storage;
use muster_base::sealing::SealingKey;
use muster_cluster::simulation::random;
use muster_config::cluster_keys::{self, Values};
use muster_config::{Combined, Config, HIDDEN};
use muster_proto::choices;
use muster_proto::revisions::{self, Revision, Stored};
use muster_proto::store::{CLUSTER, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use self::SettingsError::{Conflict, Invalid, Unknown};
use super::document::{self, CLUSTER_SETTINGS, SettingChange, SettingsDocument, TOKEN};
use super::usable::Usable;
use super::{lists, token_owners};
use crate::choices::check_id_attribute;

/// The size of all keys and values, in bytes.
const SETTINGS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The number of attempts to store a change while others store theirs.
const ATTEMPTS_MAX: usize = 16;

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
    /// Values or tables by key. Each value can be text, such as `50MB`. Null unsets a key, or
    /// all keys of an entry. Without `revision`, a list of addresses cannot lose entries here,
    /// unless its new value is null or `[]`. An empty list releases no legal hold.
    #[schema(value_type = Object)]
    pub changes: Values,
    /// The entries to add to lists, by key. The other entries stay.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "Values::is_empty")]
    pub add: Values,
    /// The entries to remove from lists, by key. The other entries stay.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "Values::is_empty")]
    pub remove: Values,
    /// Whether `changes` may drop entries of lists, as the merge patch of a domain does.
    #[serde(skip)]
    pub replaces_lists: bool,
    /// The revision that the caller has seen. The change is refused if there is a later one.
    pub revision: Option<u64>,
    /// Whether to only check and list the changes.
    pub dry_run: bool,
    /// The name of the file that has these keys. The other keys that this file has set
    /// earlier are unset.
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
    /// Reverts this revision.
    Undo(u64),
    /// Adds a token or the entry of a list, unless its key exists.
    Create(String, Value),
    /// Removes a token or the entry of a list.
    Delete(String),
    /// Stores the keys that only this node's file has, for a joining node.
    Join,
    /// Removes the name of a removed holder from the stored lists that give it a right, and its
    /// tokens.
    Revoke(&'a muster_proto::names::Name),
}

/// The stored settings, and the node whose configuration checks them.
pub struct Editor<'a> {
    pub(crate) config: &'a Config,
    /// The store of the cluster.
    pub storage: &'a dyn Storage,
    pub(super) sealing: SealingKey,
}

impl<'a> Editor<'a> {
    /// An editor for the settings in this store.
    pub fn new(config: &'a Config, storage: &'a dyn Storage) -> Self {
        Self {
            config,
            storage,
            sealing: SealingKey::new(&config.options, "settings"),
        }
    }

    /// Reads the stored document.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn read(&self) -> Result<SettingsDocument, StoreError> {
        Ok(CLUSTER_SETTINGS
            .get(CLUSTER)
            .read(self.storage)
            .await?
            .unwrap_or_default())
    }

    /// The names of the API tokens that are limited to this domain.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn tokens_of_domain(&self, domain: &str) -> Result<Vec<String>, StoreError> {
        let values = self.effective(&self.read().await?);
        let tokens = values
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(TOKEN)?, value)));

        Ok(tokens
            .filter(|(_, token)| token["domain"] == domain)
            .map(|(name, _)| name.to_owned())
            .collect())
    }

    /// Seals the settings with the secret in use. Returns the number of outdated records.
    ///
    /// # Errors
    /// The store has failed, or a record cannot be sealed again.
    pub async fn reseal(&self) -> Result<usize, StoreError> {
        let mut outdated = 0;
        let reseal = |old: Option<&SettingsDocument>| {
            let mut new = old.cloned();
            new.iter_mut()
                .try_for_each(|new| new.reseal(&self.sealing))?;
            Ok::<_, StoreError>(new.filter(|new| Some(new) != old).inspect(|_| outdated = 1))
        };
        CLUSTER_SETTINGS
            .update(self.storage, CLUSTER, reseal)
            .await?;
        Ok(outdated)
    }

    /// Checks a change together with all other settings, and stores it as one revision.
    ///
    /// # Errors
    /// The change is invalid, conflicts with the stored settings or names something unknown, or
    /// the store has failed.
    pub async fn change(
        &self,
        author: &str,
        edit: &Edit<'_>,
    ) -> Result<SettingsOutcome, SettingsError> {
        if let Edit::Undo(number) = edit {
            let mut revisions = self.read().await?.revisions.into_iter();
            if let Some(mut undo) = revisions.rfind(|it| it.number == *number) {
                undo.values.values_mut().for_each(|pair| pair.reverse());
                super::check_holders(self.storage, &undo, undo.at).await?;
            }
        }

        let mut draft = Revision {
            id: random(),
            at: muster_actors::now().0,
            ..Revision::by(author)
        };
        // The first attempt has no number, so a refused change uses none.
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(&draft, edit).await? {
                Ok(outcome) => return Ok(outcome),
                Err(last) => {
                    draft.number = revisions::next_number(self.storage, last, draft.id).await?
                }
            }
        }
        Err(
            StoreError::Unavailable("other administrators keep changing the settings".into())
                .into(),
        )
    }

    /// The settings after a change, which is not stored. `None`: it changes no key of interest, or
    /// [`Editor::change`] refuses it.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn preview(
        &self,
        edit: &Edit<'_>,
        is_of_interest: impl Fn(&str) -> bool,
    ) -> Result<Option<Combined>, StoreError> {
        let old = match self.read().await {
            Err(StoreError::Damaged(_)) => return Ok(None),
            read => read?,
        };
        let changes = self.changes(&old, &self.effective(&old), edit);
        if !changes.is_ok_and(|changes| changes.keys().any(|key| is_of_interest(key))) {
            return Ok(None);
        }

        let new = self.edited(&old, &Revision::by(""), edit).ok();
        let usable = new.and_then(|new| Usable::of(self.config, self.effective(&new)).ok());
        Ok(usable.map(|it| it.combined))
    }

    /// The inner error is the number of the last revision, which that of the draft does not exceed.
    async fn attempt(
        &self,
        draft: &Revision,
        edit: &Edit<'_>,
    ) -> Result<Result<SettingsOutcome, u64>, SettingsError> {
        let id = draft.id;
        let id_attributes = self.id_attributes().await?;
        let mut result = Err(0);
        let update = |bytes: Option<&Vec<u8>>| {
            let old = match bytes.map(|bytes| serde_json::from_slice::<SettingsDocument>(bytes)) {
                Some(Ok(old)) => old,
                // Only `muster config apply` replaces a damaged document.
                Some(Err(_))
                    if !matches!(edit, Edit::Patch(SettingsPatch { file: Some(_), .. })) =>
                {
                    return Err(StoreError::Damaged(CLUSTER_SETTINGS.name).into());
                }
                _ => SettingsDocument::default(),
            };
            // Another writer can follow before this one has read its own write.
            let is_stored = old.revisions.iter().any(|revision| revision.id == id);
            let new = if is_stored {
                old.clone()
            } else {
                self.edited(&old, draft, edit)?
            };
            self.check_id_attributes(&id_attributes, &old, &new)?;
            let is_dry = matches!(edit, Edit::Patch(SettingsPatch { dry_run: true, .. }));
            let needs_number = !is_dry && new.revision() > old.revision().max(draft.number);
            let bytes = serde_json::to_vec(&new)
                .ok()
                .filter(|_| new != old && !is_dry && !needs_number);
            result = if needs_number {
                Err(old.revision())
            } else {
                Ok(new)
            };
            Ok::<_, SettingsError>(bytes)
        };
        CLUSTER_SETTINGS
            .raw()
            .update(self.storage, CLUSTER, update)
            .await?;
        Ok(result.map(|result| {
            let mut outcome = self.outcome(&result, id);
            let warning = lists::warning(edit, &outcome.changes);
            let of_tokens = token_owners::warnings(edit, &outcome.changes, &self.config.options);
            outcome
                .warnings
                .extend(warning.into_iter().chain(of_tokens));
            outcome
        }))
    }

    /// The recorded `id_attribute` of each domain that has one.
    async fn id_attributes(&self) -> Result<Vec<(String, String)>, StoreError> {
        let mut all = Vec::new();
        for domain in self.config.domain_names() {
            let recorded = choices::id_attribute(&domain).read(self.storage).await?;
            all.extend(recorded.map(|attribute| (domain, attribute)));
        }
        Ok(all)
    }

    /// Refuses a change that gives the users of a directory other ids, unless it announces that.
    fn check_id_attributes(
        &self,
        recorded: &[(String, String)],
        old: &SettingsDocument,
        new: &SettingsDocument,
    ) -> Result<(), SettingsError> {
        if recorded.is_empty() || new == old {
            return Ok(());
        }

        let problems = |document: &SettingsDocument| {
            let usable = Usable::of(self.config, self.effective(document)).map_err(Invalid)?;
            let problem = |(domain, attribute): &(String, String)| {
                let settings = usable.config().account_sources.get(domain)?.ldap.as_ref()?;
                check_id_attribute(domain, Some(attribute), settings).err()
            };
            Ok::<_, SettingsError>(Vec::from_iter(recorded.iter().filter_map(problem)))
        };
        let known = problems(old)?;
        let added = problems(new)?.into_iter().find(|it| !known.contains(it));
        added.map_or(Ok(()), |problem| Err(Invalid(problem)))
    }

    fn outcome(&self, result: &SettingsDocument, id: u64) -> SettingsOutcome {
        let own = result.revisions.iter().find(|revision| revision.id == id);
        let warning = |source| {
            format!(
                "without {source}, its users cannot log in. Their data stays. \
                 Restore the source, or give them another one with `muster user link`"
            )
        };
        let values = self.effective(result);
        let of_file = result.left_to_file(self.config);
        let returned = own
            .iter()
            .flat_map(|own| own.values.keys())
            .filter(|key| of_file.contains_key(*key));
        let returned = returned.map(|key| format!("{key} now has the value in the node's file"));
        SettingsOutcome {
            warnings: own
                .iter()
                .flat_map(|own| removed_sources(own, &values))
                .map(warning)
                .chain(returned)
                .collect(),
            revision: own.map_or(result.revision(), |own| own.number),
            changes: own.map(SettingChange::all).unwrap_or_default(),
            failed: Vec::new(),
        }
    }

    /// The document after a valid change.
    fn edited(
        &self,
        old: &SettingsDocument,
        draft: &Revision,
        edit: &Edit<'_>,
    ) -> Result<SettingsDocument, SettingsError> {
        let before = self.effective(old);
        let mut new = old.clone();
        let mut revision = draft.clone();
        let changes = self.changes(old, &before, edit)?;
        let stored = old.values(&self.sealing);
        // The first stored key of a group overrides the others in the file, so they
        // are stored with it.
        let groups = BTreeSet::from_iter(changes.keys().map(|key| cluster_keys::group(key)));
        let mut all = Values::new();
        match edit {
            Edit::Undo(number) => revision.undoes = Some(*number),
            Edit::Join => revision.is_join = true,
            _ => all = old.left_to_file(self.config),
        }
        all.retain(|key, _| groups.contains(cluster_keys::group(key)));
        all.extend(changes.clone());
        for (key, value) in &all {
            let value = Some(value).filter(|value| !value.is_null());
            if value != stored.get(key) {
                let sealed = value
                    .map(|value| document::seal(&self.sealing, key, value))
                    .transpose()?;
                revision.values.insert(
                    key.clone(),
                    [old.entries.get(key).and_then(|it| it.value.clone()), sealed],
                );
            }
        }
        if !revision.values.is_empty() {
            revision.number = draft.number.max(old.revision().saturating_add(1));
            new.push(revision.clone());
            // An outdated or incomplete file must not lock users out.
            let is_file = matches!(edit, Edit::Patch(SettingsPatch { file: Some(_), .. }));
            if is_file
                && let Some(source) = removed_sources(&revision, &self.effective(&new)).first()
            {
                return Err(Invalid(format!(
                    "{source}: the file lacks this source of accounts, so its users could not log in \
                     (restore the table, or first run `muster config unset {source}`)",
                    source = muster_shell::quote(&source)
                )));
            }
            self.check(before, self.effective(&new)).map_err(Invalid)?;
        }
        let is_unremovable =
            |key: &&String| changes.contains_key(*key) && !stored.contains_key(*key);
        if let Some(key) = new.left_to_file(self.config).keys().find(is_unremovable) {
            return Err(Invalid(format!(
                "{key}: the node's file or environment sets this key (delete it there)"
            )));
        }
        for (_, entry) in new
            .entries
            .iter_mut()
            .filter(|(key, _)| changes.contains_key(*key))
        {
            match edit {
                Edit::Patch(patch) => entry.file.clone_from(&patch.file),
                Edit::Create(..) | Edit::Join => entry.file = None,
                Edit::Undo(_) | Edit::Delete(_) | Edit::Revoke(_) => {}
            }
        }
        if document::bytes(&new.entries) > SETTINGS_BYTES_MAX.max(document::bytes(&old.entries)) {
            return Err(Invalid(format!(
                "the settings of a cluster can have {SETTINGS_BYTES_MAX} bytes"
            )));
        }
        Ok(new)
    }

    /// Refuses new problems. An existing problem must not prevent the repair of another one.
    pub(super) fn check(&self, before: Values, after: Values) -> Result<(), String> {
        let mut problems = Usable::of(self.config, after)?.problems;
        if !problems.is_empty() {
            let known = Usable::of(self.config, before)?.problems;
            problems.retain(|problem| !known.contains(problem));
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems.join("\n"))
        }
    }

    /// The new value of each key that a change names. Null unsets a key.
    fn changes(
        &self,
        document: &SettingsDocument,
        values: &Values,
        edit: &Edit<'_>,
    ) -> Result<Values, SettingsError> {
        let set_by = |file: &str| {
            let entries = document
                .entries
                .iter()
                .filter(|(_, entry)| entry.file.as_deref() == Some(file));
            Values::from_iter(entries.map(|(key, _)| (key.clone(), Value::Null)))
        };
        match edit {
            Edit::Patch(patch)
                if patch
                    .revision
                    .is_some_and(|seen| seen != document.revision()) =>
            {
                Err(Conflict(format!(
                    "the settings have changed meanwhile, in revision {}",
                    document.revision()
                )))
            }
            Edit::Patch(patch) => {
                let mut changes = patch
                    .file
                    .as_deref()
                    .filter(|name| !name.is_empty())
                    .map(set_by)
                    .unwrap_or_default();
                changes.extend(self.resolve(patch.changes.clone(), values)?);
                let domains = self.config.domain_names();
                lists::keep_entries(patch, document, values, &mut changes, &domains)?;
                self.edit_lists(patch, values, &mut changes)?;

                let is_changed =
                    |key: &&String| values.get(*key).unwrap_or(&Value::Null) != &changes[*key];
                let kept = values.keys().filter(|key| !changes.contains_key(*key));
                check_destinations(changes.keys().filter(is_changed), &kept)?;
                Ok(changes)
            }
            Edit::Undo(number) => self.reverse(document, &document.values(&self.sealing), *number),
            Edit::Create(key, _) if !unset(key, values).is_empty() => {
                Err(Conflict(format!("{key} exists already")))
            }
            Edit::Create(key, value) if key.starts_with(TOKEN) => {
                Ok([(key.clone(), value.clone())].into())
            }
            Edit::Create(key, value) => self.resolve([(key.clone(), value.clone())].into(), values),
            Edit::Delete(key) if unset(key, values).is_empty() => {
                Err(Unknown(format!("there is no {key}")))
            }
            Edit::Delete(key) => Ok(unset(key, values)),
            Edit::Revoke(name) => {
                let stored = document.values(&self.sealing);
                let mut changes = lists::revoked(&stored, name, &self.config.options);
                changes.extend(token_owners::revoked(&stored, name));
                Ok(changes)
            }
            Edit::Join => self.resolve(document.left_to_file(self.config), values),
        }
    }

    /// Turns the input of an administrator into complete keys with typed values.
    pub(super) fn resolve(&self, given: Values, values: &Values) -> Result<Values, SettingsError> {
        let domains = self.config.domain_names();
        let mut changes = Values::new();
        let mut errors = Vec::new();
        let is_added = |name| {
            self.config
                .options
                .domains
                .find(name)
                .is_some_and(|(domain, _)| domain.is_stored)
        };
        let given = cluster_keys::flatten(given).into_iter();
        let given = Values::from_iter(
            given.map(|(key, value)| (cluster_keys::with_domain(&key, &domains), value)),
        );
        for (key, value) in &given {
            let is_table = |it: &cluster_keys::Definition| {
                domains
                    .iter()
                    .any(|name| cluster_keys::is_within(&it.key(name), key))
            };
            match cluster_keys::find(key) {
                _ if value.is_null() && !unset(key, values).is_empty() => {
                    changes.extend(unset(key, values))
                }
                None if value.is_null() && cluster_keys::definitions().any(is_table) => {}
                None => errors.push(cluster_keys::refusal(key)),
                Some((it, name))
                    if it.section == "domain" && !domains.iter().any(|own| own == name) =>
                {
                    errors.push(format!("{key}: {name} is no [[domain]] of the nodes (`muster domain` manages further domains)"));
                }
                Some((it, name)) if it.section == "component" && is_added(name) => {
                    errors.push(format!(
                        "{key}: the name {name} is taken by a hosted domain"
                    ));
                }
                Some((it, _))
                    if (it.is_secret || it.field.ends_with("url"))
                        && value.to_string().contains(HIDDEN) =>
                {
                    errors.push(format!(
                        "{key}: {HIDDEN} stands for a hidden text (give the whole value)"
                    ));
                }
                Some(_) => match self.typed(key, value, values) {
                    Ok(value) => drop(changes.insert(key.clone(), value)),
                    Err(error) => errors.push(error),
                },
            }
        }
        if errors.is_empty() {
            Ok(changes)
        } else {
            Err(Invalid(errors.join("\n")))
        }
    }

    /// The values before a revision.
    fn reverse(
        &self,
        document: &SettingsDocument,
        values: &Values,
        number: u64,
    ) -> Result<Values, SettingsError> {
        let revision = document.revisions.iter().rfind(|it| it.number == number);
        let revision =
            revision.ok_or_else(|| Unknown("the history has no such revision".into()))?;
        // The first later change of a key has its value at the time of this revision.
        let later = document
            .revisions
            .iter()
            .rev()
            .take_while(|it| it.number > revision.number);
        let mut changed = std::collections::BTreeMap::new();
        changed.extend(later.flat_map(|it| &it.values));
        changed.retain(|key, [old, _]| {
            old.as_ref()
                .and_then(|it| document::open(&self.sealing, key, it))
                .as_ref()
                != values.get(*key)
        });
        check_destinations(changed.keys().copied(), &revision.values.keys())?;
        check_destinations(revision.values.keys(), &changed.keys().copied())?;
        let reverse = |(key, stored): (&String, &[Option<Stored>; 2])| {
            let open = |it: &Stored| document::open(&self.sealing, key, it).unwrap_or_default();
            match stored.each_ref().map(|it| it.as_ref().map(open)) {
                [_, new] if new.as_ref() != values.get(key) => {
                    Err(format!("a later revision has changed {key}"))
                }
                [Some(_), _] if key.starts_with(TOKEN) => Err(format!(
                    "{key} stays revoked; create a new token, or name an earlier revision"
                )),
                [Some(Value::Null), _] => {
                    Err(format!("the earlier value of {key} cannot be decrypted"))
                }
                [old, _] => Ok((key.clone(), old.unwrap_or_default())),
            }
        };
        revision
            .values
            .iter()
            .map(reverse)
            .collect::<Result<_, _>>()
            .map_err(Conflict)
    }
}

/// The sources of accounts that a revision has removed, such as `domain.example.org.accounts.ldap`.
fn removed_sources<'a>(revision: &'a Revision, after: &Values) -> BTreeSet<&'a str> {
    let is_of_source = |key: &&String| {
        cluster_keys::find(key).is_some_and(|(it, _)| it.field.starts_with("accounts."))
    };
    let changed = revision
        .values
        .keys()
        .filter(is_of_source)
        .map(|key| cluster_keys::group(key));
    changed
        .filter(|source| !after.keys().any(|key| cluster_keys::is_within(key, source)))
        .collect()
}

/// The changes that unset a key, or all keys below it.
fn unset(prefix: &str, values: &Values) -> Values {
    let keys = values
        .keys()
        .filter(|key| cluster_keys::is_within(key, prefix));
    keys.map(|key| (key.clone(), Value::Null)).collect()
}

/// Refuses to send a secret among the `kept` keys to a server that a `changed` key chooses. The
/// caller could read it there.
///
/// # Errors
/// A changed key would send a kept secret to another server.
pub fn check_destinations<'a>(
    changed: impl Iterator<Item = &'a String>,
    kept: &(impl Iterator<Item = &'a String> + Clone),
) -> Result<(), SettingsError> {
    let is = |key: &str, ends: &[&str]| ends.iter().any(|end| key.ends_with(end));
    for key in changed.filter(|key| is(key, &[".url", ".urls", ".issuer", ".ca", ".plaintext"])) {
        let mut secrets = kept.clone().filter(|it| {
            is(
                it,
                &[
                    ".password",
                    ".client_secret",
                    ".accounts.http.secret",
                    ".apns.key",
                    ".fcm.key",
                ],
            )
        });
        if let Some(secret) = secrets.find(|it| cluster_keys::group(it) == cluster_keys::group(key))
        {
            return Err(Invalid(format!(
                "{key}: another server would get {secret} (set both keys in one change)"
            )));
        }
    }
    Ok(())
}
