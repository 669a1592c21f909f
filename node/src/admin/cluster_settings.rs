//! Shows and changes the settings of the cluster. A change ends when all nodes use it.

use std::collections::BTreeSet;

use muster_actors::System;
use muster_actors::requests::Request;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::rpc::{self, query_all, query_all_within};
use crate::config::{Config, cluster_keys, reference};
use crate::runtime::settings::{
    Edit, Editor, SettingChange, SettingsDocument, SettingsError, SettingsOutcome, Stored,
};

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SettingList {
    /// The number of the last revision.
    pub(crate) revision: u64,
    /// All keys, also those that have their defaults.
    pub(crate) settings: Vec<ListedSetting>,
    /// The nodes whose files have other values, or that cannot use a setting.
    pub(crate) notes: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedSetting {
    /// For example `limits.resources_max` or `webhook.shop.url`.
    pub(crate) key: String,
    /// The value in use. `…` stands for a secret.
    pub(crate) value: Value,
    /// The value of the unset key.
    default: Value,
    /// Whether the value is never shown.
    is_secret: bool,
    /// `default` or `cluster`.
    pub(crate) source: String,
    /// The revision that has set the key.
    pub(crate) revision: Option<u64>,
    /// The text of the reference.
    description: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RevisionList {
    /// The newest first.
    pub(crate) revisions: Vec<ListedRevision>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedRevision {
    /// The numbers count from 1.
    pub(crate) number: u64,
    /// The time, in milliseconds since 1970.
    pub(crate) at: u64,
    /// An account, a token, or the file of a node.
    pub(crate) author: String,
    /// The changed keys.
    pub(crate) changes: Vec<SettingChange>,
}

pub(crate) fn list(config: &Config, document: &SettingsDocument, notes: Vec<String>) -> SettingList {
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

pub(crate) fn history(document: &SettingsDocument) -> RevisionList {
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
pub(crate) async fn notes(system: &System) -> Vec<String> {
    let answers = query_all(system, &rpc::SettingNotes).await.into_iter();
    answers
        .flat_map(|(node, notes)| notes.into_iter().flatten().map(move |note| format!("{node}: {note}")))
        .collect()
}

/// Stores a change, and makes all nodes read it.
pub(crate) async fn change(
    system: &System,
    config: &Config,
    author: &str,
    edit: &Edit<'_>,
) -> Result<SettingsOutcome, SettingsError> {
    let mut outcome = Editor::new(config, &*system.storage()).change(author, edit).await?;
    for (node, problems) in query_all_within(system, &rpc::ReadSettings, rpc::ReadSettings::TIME_MAX).await {
        let problems =
            problems.unwrap_or_else(|| vec!["has not confirmed the revision, and will read it later".into()]);
        outcome.failed.extend(problems.iter().map(|problem| format!("{node}: {problem}")));
    }
    Ok(outcome)
}
