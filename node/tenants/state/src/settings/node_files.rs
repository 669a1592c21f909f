//! The keys of the cluster in the file of a node. They apply to that node, and its start
//! never stores them.
//!
//! A stored key overrides its whole [`group`] in the file. So a stored address never gets a
//! secret of the file.

use std::collections::BTreeSet;

use muster_config::cluster_keys::{Values, group};
use muster_config::{Config, FileValues};

use super::document::SettingsDocument;
use super::editor::{Editor, SettingsError};
use super::usable::Usable;

impl SettingsDocument {
    /// The keys in the file of a node that the stored settings do not override.
    pub fn left_to_file(&self, config: &Config) -> Values {
        let stored = BTreeSet::from_iter(self.stored().map(|(key, _)| group(key)));
        let file = config.cluster_values().unwrap_or_default().into_iter();
        file.filter(|(key, _)| !stored.contains(group(key)))
            .collect()
    }
}

impl Editor<'_> {
    /// The keys that apply to this node.
    pub(super) fn effective(&self, document: &SettingsDocument) -> Values {
        document
            .left_to_file(self.config)
            .into_iter()
            .chain(document.values(&self.sealing))
            .collect()
    }

    /// The configuration with a changed file. A running node refuses new problems, such as a
    /// half-written secret.
    pub(super) fn with_file(
        &self,
        document: &SettingsDocument,
        file: Values,
    ) -> Result<Config, String> {
        let new = Config {
            file_values: Some(FileValues(file)),
            ..self.config.clone()
        };
        if self.config.file_values.is_some() && self.config.file_values != new.file_values {
            self.check(
                self.effective(document),
                Editor::new(&new, self.storage).effective(document),
            )?;
        }
        Ok(new)
    }

    /// Names the keys in the file that have no effect.
    pub(super) fn difference(&self, document: &SettingsDocument) -> Option<String> {
        let values = self.effective(document);
        let file = self.config.cluster_values().ok()?;
        let keys = Vec::from_iter(
            file.keys()
                .filter(|key| values.get(*key) != file.get(*key))
                .map(String::as_str),
        );
        (!keys.is_empty()).then(|| {
            format!(
                "the cluster's settings override these keys in the node's file: {}",
                keys.join(", ")
            )
        })
    }

    /// The settings that this node would use after a start, and the note on its file.
    ///
    /// # Errors
    /// The store has failed, or the stored settings give no usable configuration.
    pub async fn predict(&self) -> Result<(Usable, Option<String>), SettingsError> {
        let document = self.read().await?;
        let usable =
            Usable::of(self.config, self.effective(&document)).map_err(SettingsError::Invalid)?;
        Ok((usable, self.difference(&document)))
    }
}
