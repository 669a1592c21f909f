//! The stored form of the cluster's settings: one document with the values and the last revisions.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use muster_base::sealing::SealingKey;
use muster_config::cluster_keys::{self, Values};
use muster_config::{HIDDEN, without_secrets};
use muster_proto::revisions::{REVISIONS_MAX, Revision, Stored};
use muster_proto::store::{StoreError, table};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

table! {
    /// The settings of the cluster. Each site has its own.
    pub CLUSTER_SETTINGS: Document<SettingsDocument> = "cluster-settings", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

/// The beginning of the keys of API tokens.
pub const TOKEN: &str = "token.";
/// The size of the kept revisions without the last one, in bytes.
const HISTORY_BYTES_MAX: usize = 256 * 1024;

/// The stored settings of the cluster, and their revisions.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SettingsDocument {
    /// The entries, by key.
    pub entries: BTreeMap<String, Entry>,
    /// The oldest first.
    pub revisions: Vec<Revision>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// `None`: the key is unset.
    pub value: Option<Stored>,
    pub revision: u64,
    /// The name of the file that has set the key, and that can unset it.
    pub(super) file: Option<String>,
}

/// The change of one key, without secrets.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SettingChange {
    /// For example `limits.resources_max`.
    pub key: String,
    /// The value before. Null: the default.
    pub old: Value,
    /// The value afterwards. Null: the default.
    pub new: Value,
}

/// The value that administrators see.
pub fn shown(key: &str, value: &Value) -> Value {
    match cluster_keys::find(key) {
        Some((it, _)) if it.is_secret => HIDDEN.into(),
        Some((it, _)) if it.field.ends_with("url") => {
            without_secrets(value, ["webhook", "filter"].contains(&&*it.section))
        }
        Some(_) => value.clone(),
        None => value["scopes"].clone(),
    }
}

/// Seals secrets, tokens, and URLs that can contain a secret.
pub(super) fn seal(sealing: &SealingKey, key: &str, value: &Value) -> Result<Stored, StoreError> {
    let shown = shown(key, value);
    if shown == *value {
        return Ok(Stored::Plain(shown));
    }
    Ok(Stored::Sealed(
        BASE64.encode(&sealing.encrypt(key, value.to_string().as_bytes())?),
        shown,
    ))
}

/// `None`: the value cannot be decrypted.
pub(super) fn open(sealing: &SealingKey, key: &str, stored: &Stored) -> Option<Value> {
    match stored {
        // Access to the store alone must not create a token.
        Stored::Plain(value) => (!key.starts_with(TOKEN)).then(|| value.clone()),
        Stored::Sealed(sealed, _) => {
            serde_json::from_slice(&sealing.decrypt(key, &BASE64.decode(sealed.as_bytes()).ok()?)?)
                .ok()
        }
    }
}

impl SettingChange {
    /// The changes of a revision.
    pub fn all(revision: &Revision) -> Vec<Self> {
        let shown = |value: &Option<Stored>| value.as_ref().map(Stored::shown).unwrap_or_default();
        let changes = revision.values.iter();
        changes
            .map(|(key, [old, new])| Self {
                key: key.clone(),
                old: shown(old),
                new: shown(new),
            })
            .collect()
    }
}

impl SettingsDocument {
    /// The number of the last revision. 0: there is none.
    pub fn revision(&self) -> u64 {
        self.revisions.last().map_or(0, |last| last.number)
    }

    /// The keys that are set.
    pub fn stored(&self) -> impl Iterator<Item = (&String, &Stored)> {
        self.entries
            .iter()
            .filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)))
    }

    /// The keys that are set, in the clear. A value that cannot be decrypted is null.
    pub(super) fn values(&self, sealing: &SealingKey) -> Values {
        self.stored()
            .map(|(key, value)| (key.clone(), open(sealing, key, value).unwrap_or_default()))
            .collect()
    }

    /// Applies a revision, and removes the oldest ones.
    pub(super) fn push(&mut self, revision: Revision) {
        for (key, [_, new]) in &revision.values {
            let entry = self.entries.entry(key.clone()).or_default();
            (entry.value, entry.revision) = (new.clone(), revision.number);
        }
        self.entries.retain(|_, entry| entry.value.is_some());
        while self.revisions.len() >= REVISIONS_MAX || bytes(&self.revisions) > HISTORY_BYTES_MAX {
            self.revisions.remove(0);
        }
        self.revisions.push(revision);
    }

    /// Seals all values with the secret in use, also those of revisions.
    pub(super) fn reseal(&mut self, sealing: &SealingKey) -> Result<(), StoreError> {
        let earlier = self
            .revisions
            .iter_mut()
            .flat_map(|revision| &mut revision.values);
        let earlier = earlier.flat_map(|(key, [old, new])| [(key, old), (key, new)]);
        for (key, value) in self
            .entries
            .iter_mut()
            .map(|(key, entry)| (key, &mut entry.value))
            .chain(earlier)
        {
            if let Some(Stored::Sealed(sealed, _)) = value
                && let Some(new) =
                    sealing.reseal(key, &BASE64.decode(sealed.as_bytes()).unwrap_or_default())?
            {
                *sealed = BASE64.encode(&new);
            }
        }
        Ok(())
    }
}

/// The size as JSON.
pub(super) fn bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}
