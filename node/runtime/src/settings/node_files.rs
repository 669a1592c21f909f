//! The keys of the cluster in the file of a node.
//!
//! They set the keys that the cluster has never had. Otherwise only a change since the node last read its file counts.
//! So neither an outdated file nor a new node reverts a setting.

use muster_actors::storage::{Batch, Storage};
use muster_proto::store::{CLUSTER, StoreError};

use super::document::{CLUSTER_SETTINGS, FILE_SETTINGS, SettingsDocument};
use super::editor::{Edit, Editor, SettingsError};
use super::usable::Usable;
use muster_config::Kind;
use muster_config::cluster_keys::Values;

/// The number of nodes whose files are remembered. Pods of a Deployment get a new name at each start.
const FILES_MAX: usize = 512;

/// Makes a node new, because its name has passed to a machine with another file.
pub async fn forget_file(storage: &dyn Storage, node: &str) -> Result<(), StoreError> {
    storage.write(Batch::unfenced(vec![FILE_SETTINGS.remove(CLUSTER, node)])).await
}

/// The note for the changes of a file that do not fit the other settings.
pub(super) fn refused(why: impl std::fmt::Display) -> String {
    format!("the changes in the node's file are not applied: {why}")
}

impl Editor<'_> {
    /// The field in [`FILE_SETTINGS`]. The host name of a stand-alone container can change at each start.
    fn field(&self) -> &str {
        if self.config.listeners(Kind::Link).next().is_some() {
            &self.config.node.id
        } else {
            "(stand-alone)"
        }
    }

    /// The time of a record, and its keys.
    fn open_file(&self, field: &str, sealed: &[u8]) -> Option<(u64, Values)> {
        serde_json::from_slice(&self.sealing.decrypt(field, sealed)?).ok()
    }

    async fn last_file(&self) -> Result<Option<Values>, StoreError> {
        let sealed = FILE_SETTINGS.get(CLUSTER, self.field()).read(self.storage).await?;
        Ok(sealed.and_then(|sealed| self.open_file(self.field(), &sealed)).map(|(_, values)| values))
    }

    /// Stores the changes in the file of this node as a revision.
    pub(super) async fn merge_file(&self, now: &Values) -> Result<(), SettingsError> {
        let (last, author) = (self.last_file().await?, format!("file of {}", self.config.node.id));
        let revision = self.change(&author, &Edit::NodeFile(now, last.as_ref())).await?;
        if !revision.changes.is_empty() {
            tracing::info!(
                revision = revision.revision,
                "settings in the file of this node are now those of the cluster"
            );
        }
        if last.as_ref() == Some(now) {
            return Ok(());
        }
        let mut writes = Vec::new();
        if last.is_none() && FILE_SETTINGS.count(CLUSTER).read(self.storage).await? >= FILES_MAX as u64 {
            // Nodes with permanent names are among the oldest, so the newest records go.
            let mut all = FILE_SETTINGS.all(CLUSTER).read(self.storage).await?;
            all.sort_by_cached_key(|(field, sealed)| {
                self.open_file(field, sealed).map_or(u64::MAX, |(at, _)| at)
            });
            writes.extend(
                all.iter().skip(FILES_MAX / 2).map(|(field, _)| FILE_SETTINGS.remove(CLUSTER, field)),
            );
        }
        // A node whose file has changed has a permanent name.
        let record =
            serde_json::json!([if last.is_some() { 0 } else { muster_actors::now().0 }, now]).to_string();
        writes.push(FILE_SETTINGS.set(
            CLUSTER,
            self.field(),
            &self.sealing.encrypt(self.field(), record.as_bytes())?,
        ));
        Ok(self.storage.write(Batch::unfenced(writes)).await?)
    }

    /// Names the keys for which the cluster has another value than this file.
    pub(super) fn difference(&self, document: &SettingsDocument, file: &Values) -> Option<String> {
        let values = document.values(&self.sealing);
        let keys =
            Vec::from_iter(file.keys().filter(|key| values.get(*key) != file.get(*key)).map(String::as_str));
        (!keys.is_empty()).then(|| {
            format!("the cluster's settings override these keys in the node's file: {}", keys.join(", "))
        })
    }

    /// The settings that this node would use after a start, and the note on its file. Nothing is written.
    pub async fn predict(&self) -> Result<(Usable, Option<String>), SettingsError> {
        let (old, last) = (self.read().await?, self.last_file().await?);
        let now = self.config.cluster_values().map_err(SettingsError::Invalid)?;
        let (note, values) = match self.edited(&old, "", 0, &Edit::NodeFile(&now, last.as_ref())) {
            Ok(new) => (self.difference(&new, &now), new.values(&self.sealing)),
            // Nothing can be sealed before the first start has generated the server secret.
            Err(SettingsError::Store(_)) => {
                (None, now.into_iter().chain(old.values(&self.sealing)).collect())
            }
            Err(error) => (Some(refused(error)), old.values(&self.sealing)),
        };
        Ok((Usable::of(self.config, values).map_err(SettingsError::Invalid)?, note))
    }

    /// Seals the settings and the records of files with the secret in use. Returns the number of outdated records.
    pub async fn reseal(&self) -> Result<usize, StoreError> {
        let mut outdated = 0;
        let reseal = |old: Option<&SettingsDocument>| {
            let mut new = old.cloned();
            new.iter_mut().try_for_each(|new| new.reseal(&self.sealing))?;
            Ok::<_, StoreError>(new.filter(|new| Some(new) != old).inspect(|_| outdated = 1))
        };
        CLUSTER_SETTINGS.update(self.storage, CLUSTER, reseal).await?;
        for (field, _) in FILE_SETTINGS.all(CLUSTER).read(self.storage).await? {
            outdated += self
                .sealing
                .reseal_stored(self.storage, FILE_SETTINGS.table, CLUSTER, Some(&field), &field)
                .await?;
        }
        Ok(outdated)
    }
}
