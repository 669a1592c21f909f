//! Shows and changes the settings of the cluster. A change ends when all nodes use it.

use std::collections::BTreeSet;

use muster_actors::System;
use muster_actors::requests::Request;
use muster_api::rpc::{query_all, query_all_within};
use muster_config::{Config, cluster_keys, reference};
use muster_proto::domains::RoomCreators;
use muster_proto::events::EventKind;
use muster_proto::revisions::{self, Revision, Subject};
use muster_proto::site::SiteId;
use muster_proto::versions::RELEASE_0_2;
use muster_tenant_state::settings::{
    Edit, Editor, SettingChange, SettingsDocument, SettingsError, SettingsOutcome, Stored, shown,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct SettingList {
    /// The number of the last revision that has changed these keys.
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
    /// `default`, `cluster`, or `file` for the file and the environment of the answering node.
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
    /// An account, a token, or a command.
    pub author: String,
    /// `keys` of the cluster, delivery `rules`, a hosted `domain`, or the settings of
    /// ad-hoc `commands`.
    #[schema(value_type = String)]
    pub subject: Subject,
    /// The domain of these settings. Null: the cluster.
    pub domain: Option<String>,
    /// The revision that this one reverts.
    pub undoes: Option<u64>,
    /// Whether a later revision has reverted this one.
    pub is_undone: bool,
    /// The changed keys.
    pub changes: Vec<SettingChange>,
}

/// The settings of the cluster, with their defaults and descriptions.
pub fn list(config: &Config, document: &SettingsDocument, notes: Vec<String>) -> SettingList {
    let domains = config.domain_names();
    let mut settings = Vec::new();
    let file = document.left_to_file(config);
    let stored = document
        .stored()
        .map(|(key, _)| key)
        .chain(file.keys())
        .filter_map(|key| cluster_keys::find(key));
    let sections = cluster_keys::definitions()
        .filter(|it| !it.is_in_list())
        .map(|it| (it, ""));
    let mut tables = BTreeSet::from_iter(
        stored
            .chain(sections)
            .map(|(it, name)| (&*it.section, name)),
    );
    tables.extend(domains.iter().map(|name| ("domain", &**name)));
    for (section, name) in tables {
        for definition in cluster_keys::definitions().filter(|it| it.section == section) {
            let key = definition.key(name);
            let default = definition.default.clone();
            let entry = document
                .entries
                .get(&key)
                .filter(|entry| entry.value.is_some());
            let (source, unstored) = file
                .get(&key)
                .map_or(("default", default.clone()), |it| ("file", shown(&key, it)));
            settings.push(ListedSetting {
                value: entry
                    .and_then(|entry| entry.value.as_ref())
                    .map_or(unstored, Stored::shown),
                is_secret: definition.is_secret,
                source: if entry.is_some() { "cluster" } else { source }.to_owned(),
                revision: entry.map(|entry| entry.revision),
                description: reference::description(definition).to_owned(),
                key,
                default,
            });
        }
    }
    SettingList {
        revision: document.revision(),
        settings,
        notes,
    }
}

/// The revisions of the cluster or of one domain.
pub struct History {
    /// The newest first.
    pub revisions: Vec<Revision>,
    /// For the cluster: the number up to which revisions of operators can be missing.
    horizon: Option<u64>,
}

impl History {
    /// Reads the history of a domain, or else that of the cluster. Another site than the primary
    /// has only its own keys.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn read(editor: &Editor<'_>, domain: Option<&str>) -> Result<Self, SettingsError> {
        let is_primary = muster_sites::read_site_table(editor.storage)
            .await?
            .is_none_or(|it| it.me == SiteId::PRIMARY);
        let (mut revisions, horizon) = match domain {
            _ if !is_primary => (vec![], 0),
            Some(domain) => (revisions::of(editor.storage, domain).await?, 0),
            None => revisions::overview(editor.storage).await?,
        };
        if domain.is_none() {
            revisions.extend(editor.read().await?.revisions);
        }
        revisions.sort_by_key(|revision| std::cmp::Reverse(revision.number));
        Ok(Self {
            revisions,
            horizon: domain.is_none().then_some(horizon),
        })
    }

    /// The revisions without their secrets.
    pub fn list(&self) -> RevisionList {
        let mut undone = BTreeSet::new();
        let listed = self.revisions.iter().map(|it| {
            // The undo of an undo restores the first revision.
            let is_undone = undone.contains(&it.number);
            undone.extend(it.undoes.filter(|_| !is_undone));
            let Revision {
                number,
                at,
                author,
                subject,
                domain,
                undoes,
                ..
            } = it.clone();
            ListedRevision {
                number,
                at,
                author,
                subject,
                domain,
                undoes,
                is_undone,
                changes: SettingChange::all(it),
            }
        });
        RevisionList {
            revisions: listed.collect(),
        }
    }

    /// The revision with this number, or the last one that is not undone. A tenant cannot choose
    /// the latter for the cluster.
    ///
    /// # Errors
    /// The history has no such revision.
    pub fn find(self, number: Option<u64>) -> Result<Revision, SettingsError> {
        let is_own = |it: &Revision| {
            self.horizon
                .is_none_or(|horizon| !it.is_tenant && !it.is_join && it.number > horizon)
        };
        let found = self
            .revisions
            .iter()
            .zip(self.list().revisions)
            .find(|(it, listed)| {
                number.map_or(
                    !listed.is_undone && it.undoes.is_none() && is_own(it),
                    |number| it.number == number,
                )
            });
        let why = "the history has no such revision; an older revision of a domain needs the name of that domain";
        found
            .map(|(it, _)| it.clone())
            .ok_or_else(|| SettingsError::Unknown(why.into()))
    }
}

/// See [`SettingList::notes`].
pub async fn notes(system: &System) -> Vec<String> {
    let answers = query_all(system, &crate::requests::SettingNotes)
        .await
        .into_iter();
    answers
        .flat_map(|(node, notes)| {
            notes
                .into_iter()
                .flatten()
                .map(move |note| format!("{node}: {note}"))
        })
        .collect()
}

/// The uses of settings with which an older node would lose data or widen access. It leaves out a
/// whole receiver of the event `presence`, records no revocation of the JWTs of local accounts, and
/// does not know that only administrators create rooms.
fn uses_beyond_older_nodes(config: &Config) -> BTreeSet<String> {
    let receivers = config.options.receivers.iter();
    let receivers = receivers.filter(|it| it.kinds.contains(&EventKind::Presence));
    let events = receivers.map(|it| format!("the event presence of {}", it.name));

    let sources = config.account_sources.iter();
    let sources = sources.filter(|(_, it)| it.jwt.as_ref().is_some_and(|jwt| jwt.local_accounts));
    let tokens = sources.map(|(domain, _)| format!("jwt.local_accounts of {domain}"));

    let domains = config.options.domains.configured();
    let domains = domains.filter(|it| it.room_creators == RoomCreators::Admins);
    let creators = domains.map(|it| format!("room_creators=admins of {}", it.name));
    events.chain(tokens).chain(creators).collect()
}

/// Refuses a further such use until all nodes are upgraded.
async fn check_readable(
    system: &System,
    config: &Config,
    edit: &Edit<'_>,
) -> Result<(), SettingsError> {
    let storage = system.storage();
    let editor = Editor::new(config, &*storage);
    let tables = ["webhook.", "redis_stream.", "domain."];
    let is_of_interest = |key: &str| tables.iter().any(|table| key.starts_with(table));
    let Some(new) = editor.preview(edit, is_of_interest).await? else {
        return Ok(());
    };

    // The previewed configuration still shares the domains that are in use.
    let mut changed = new.config;
    changed.options.registries.domains = new.domains.into();

    let before = uses_beyond_older_nodes(config);
    let after = uses_beyond_older_nodes(&changed);
    let added = after.difference(&before).next();
    added.map_or(Ok(()), |what| require_readers(system, what))
}

/// Refuses to store `what` until all nodes can read it. A node of version 0.1.0 would count the
/// value as damaged, or leave out the setting that contains it.
pub(crate) fn require_readers(system: &System, what: &str) -> Result<(), SettingsError> {
    let checked = system.options().versions.require(RELEASE_0_2);
    checked.map_err(|why| SettingsError::Conflict(format!("not all nodes can read {what}: {why}")))
}

/// Stores a change, and makes all nodes read it.
///
/// # Errors
/// The change is invalid, conflicts with the stored settings or names something unknown, or
/// the store has failed.
pub async fn change(
    system: &System,
    config: &Config,
    author: &str,
    edit: &Edit<'_>,
) -> Result<SettingsOutcome, SettingsError> {
    check_readable(system, config, edit).await?;
    let mut outcome = Editor::new(config, &*system.storage())
        .change(author, edit)
        .await?;
    if !matches!(edit, Edit::Patch(patch) if patch.dry_run) {
        for warning in outcome.warnings.iter() {
            tracing::warn!(author, "{warning}");
        }
    }
    for (node, problems) in query_all_within(
        system,
        &crate::requests::ReadSettings,
        crate::requests::ReadSettings::TIME_MAX,
    )
    .await
    {
        let problems = problems.unwrap_or_else(|| {
            vec!["has not confirmed the revision, and will read it later".into()]
        });
        outcome
            .failed
            .extend(problems.iter().map(|problem| format!("{node}: {problem}")));
    }
    Ok(outcome)
}
