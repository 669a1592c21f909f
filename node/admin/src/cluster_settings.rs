//! Shows and changes the settings of the cluster. A change ends when all nodes use it.

use std::collections::BTreeSet;

use muster_actors::System;
use muster_actors::requests::Request;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::rpc::{self, query_all, query_all_within};
use muster_config::{Config, cluster_keys, reference};
use muster_runtime::settings::{
    Edit, Editor, SettingChange, SettingsDocument, SettingsError, SettingsOutcome, Stored,
};

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct SettingList {
    /// The number of the last revision.
    pub revision: u64,
    /// All keys, also those that have their defaults.
    pub settings: Vec<ListedSetting>,
    /// The nodes whose files have other values, or that cannot use a setting.
    pub notes: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ListedSetting {
    /// For example `limits.resources_max` or `webhook.shop.url`.
    pub key: String,
    /// The value in use. `…` stands for a secret.
    pub value: Value,
    /// The value of the unset key.
    default: Value,
    /// Whether the value is never shown.
    is_secret: bool,
    /// `default` or `cluster`.
    pub source: String,
    /// The revision that has set the key.
    pub revision: Option<u64>,
    /// The text of the reference.
    description: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct RevisionList {
    /// The newest first.
    pub revisions: Vec<ListedRevision>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ListedRevision {
    /// The numbers count from 1.
    pub number: u64,
    /// The time, in milliseconds since 1970.
    pub at: u64,
    /// An account, a token, or the file of a node.
    pub author: String,
    /// The changed keys.
    pub changes: Vec<SettingChange>,
}

/// The settings of the cluster, with their defaults and descriptions.
pub fn list(config: &Config, document: &SettingsDocument, notes: Vec<String>) -> SettingList {
    let (domains, mut settings) = (config.domain_names(), Vec::new());
    let stored = document.stored().filter_map(|(key, _)| cluster_keys::find(key));
    let sections = cluster_keys::definitions().filter(|it| !it.is_in_list()).map(|it| (it, ""));
    let mut tables = BTreeSet::from_iter(stored.chain(sections).map(|(it, name)| (&*it.section, name)));
    tables.extend(domains.iter().map(|name| ("domain", &**name)));
    for (section, name) in tables {
        for definition in cluster_keys::definitions().filter(|it| it.section == section) {
            let (key, default) = (definition.key(name), definition.default.clone());
            let entry = document.entries.get(&key).filter(|entry| entry.value.is_some());
            settings.push(ListedSetting {
                value: entry.and_then(|entry| entry.value.as_ref()).map_or(default.clone(), Stored::shown),
                is_secret: definition.is_secret,
                source: if entry.is_some() { "cluster" } else { "default" }.to_owned(),
                revision: entry.map(|entry| entry.revision),
                description: reference::description(definition).to_owned(),
                key,
                default,
            });
        }
    }
    SettingList { revision: document.revision(), settings, notes }
}

/// The revisions of the settings, newest first.
pub fn history(document: &SettingsDocument) -> RevisionList {
    let revisions = document.revisions.iter().rev();
    let listed = revisions.map(|it| ListedRevision {
        number: it.number,
        at: it.at,
        author: it.author.clone(),
        changes: it.changes(),
    });
    RevisionList { revisions: listed.collect() }
}

/// See [`SettingList::notes`].
pub async fn notes(system: &System) -> Vec<String> {
    let answers = query_all(system, &rpc::SettingNotes).await.into_iter();
    answers
        .flat_map(|(node, notes)| notes.into_iter().flatten().map(move |note| format!("{node}: {note}")))
        .collect()
}

/// Stores a change, and makes all nodes read it.
pub async fn change(
    system: &System,
    config: &Config,
    author: &str,
    edit: &Edit<'_>,
) -> Result<SettingsOutcome, SettingsError> {
    let mut outcome = Editor::new(config, &*system.storage()).change(author, edit).await?;
    if !matches!(edit, Edit::Patch(patch) if patch.dry_run) {
        outcome.warnings.iter().for_each(|warning| tracing::warn!(author, "{warning}"));
    }
    for (node, problems) in query_all_within(system, &rpc::ReadSettings, rpc::ReadSettings::TIME_MAX).await {
        let problems =
            problems.unwrap_or_else(|| vec!["has not confirmed the revision, and will read it later".into()]);
        outcome.failed.extend(problems.iter().map(|problem| format!("{node}: {problem}")));
    }
    Ok(outcome)
}
