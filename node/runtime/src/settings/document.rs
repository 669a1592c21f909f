//! The stored form of the cluster's settings: one document with the values and the last revisions.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use muster_proto::store::{StoreError, table};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::sealing::SealingKey;
use muster_config::cluster_keys::{self, Values};
use muster_config::{HIDDEN, without_secrets};

table! {
    /// The settings of the cluster. Each site has its own.
    pub CLUSTER_SETTINGS: Document<SettingsDocument> = "cluster-settings", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
    /// The keys of the cluster that each node last found in its file, sealed. After a restore all nodes count as new.
    pub(crate) FILE_SETTINGS: Map<str, Vec<u8>> = "file-settings", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// The beginning of the keys of API tokens.
pub const TOKEN: &str = "token.";
/// The number of revisions that are kept.
const REVISIONS_MAX: usize = 100;
/// The size of the kept revisions without the last one, in bytes.
const HISTORY_BYTES_MAX: usize = 256 * 1024;
/// The number of revisions for which an unset key is remembered.
const UNSET_REVISIONS_MAX: u64 = 1_000;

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
    /// `None`: the key was unset, and the file of a new node must not set it again.
    pub value: Option<Stored>,
    pub revision: u64,
    /// The name of the file that has set the key, and that can unset it. It is empty for the files of nodes.
    pub(super) file: Option<String>,
}

/// The stored value of a key.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stored {
    /// A value without secrets.
    Plain(Value),
    /// Encrypted JSON in base64, and the value that administrators see.
    Sealed(String, Value),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    pub number: u64,
    /// A random number, by which a writer recognises its own revision.
    pub(super) id: u64,
    /// Milliseconds since 1970.
    pub at: u64,
    pub author: String,
    /// The old and the new value of each key.
    pub(super) values: BTreeMap<String, [Option<Stored>; 2]>,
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

impl Stored {
    /// Seals secrets, tokens, and URLs that can contain a secret.
    pub(super) fn new(sealing: &SealingKey, key: &str, value: &Value) -> Result<Self, StoreError> {
        let shown = match cluster_keys::find(key) {
            Some((it, _)) if it.is_secret => HIDDEN.into(),
            Some((it, _)) if it.field.ends_with("url") => {
                without_secrets(value, ["webhook", "filter"].contains(&&*it.section))
            }
            Some(_) => value.clone(),
            None => value["scopes"].clone(),
        };
        if shown == *value {
            return Ok(Self::Plain(shown));
        }
        Ok(Self::Sealed(BASE64.encode(&sealing.encrypt(key, value.to_string().as_bytes())?), shown))
    }

    /// `None`: the value cannot be decrypted.
    pub(super) fn open(&self, sealing: &SealingKey, key: &str) -> Option<Value> {
        match self {
            // Access to the store alone must not create a token.
            Self::Plain(value) => (!key.starts_with(TOKEN)).then(|| value.clone()),
            Self::Sealed(sealed, _) => {
                serde_json::from_slice(&sealing.decrypt(key, &BASE64.decode(sealed.as_bytes()).ok()?)?).ok()
            }
        }
    }

    /// The value that administrators see.
    pub fn shown(&self) -> Value {
        let (Self::Plain(value) | Self::Sealed(_, value)) = self;
        value.clone()
    }
}

impl Revision {
    pub fn changes(&self) -> Vec<SettingChange> {
        let shown = |value: &Option<Stored>| value.as_ref().map(Stored::shown).unwrap_or_default();
        let changes = self.values.iter();
        changes
            .map(|(key, [old, new])| SettingChange { key: key.clone(), old: shown(old), new: shown(new) })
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
        self.entries.iter().filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)))
    }

    /// The keys that are set, in the clear. A value that cannot be decrypted is null.
    pub(super) fn values(&self, sealing: &SealingKey) -> Values {
        self.stored()
            .map(|(key, value)| (key.clone(), value.open(sealing, key).unwrap_or_default()))
            .collect()
    }

    /// Applies a revision, and removes the oldest ones.
    pub(super) fn push(&mut self, revision: Revision) {
        for (key, [_, new]) in &revision.values {
            let entry = self.entries.entry(key.clone()).or_default();
            (entry.value, entry.revision) = (new.clone(), revision.number);
        }
        let horizon = revision.number.saturating_sub(UNSET_REVISIONS_MAX);
        self.entries.retain(|_, entry| entry.value.is_some() || entry.revision > horizon);
        while self.revisions.len() >= REVISIONS_MAX || bytes(&self.revisions) > HISTORY_BYTES_MAX {
            self.revisions.remove(0);
        }
        self.revisions.push(revision);
    }

    /// Seals all values with the secret in use, also those of revisions.
    pub(super) fn reseal(&mut self, sealing: &SealingKey) -> Result<(), StoreError> {
        let earlier = self.revisions.iter_mut().flat_map(|revision| &mut revision.values);
        let earlier = earlier.flat_map(|(key, [old, new])| [(key, old), (key, new)]);
        for (key, value) in self.entries.iter_mut().map(|(key, entry)| (key, &mut entry.value)).chain(earlier)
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
