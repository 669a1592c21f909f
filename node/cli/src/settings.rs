//! `muster config`: the settings of the cluster. Without a running node, the commands use
//! the store directly.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use muster_actors::storage::Storage;
use muster_base::author;
use muster_base::secrets::load_server_secret;
use muster_config::cluster_keys::{self, Values};
use muster_config::{Config, FILE_SUFFIX, Source};
use muster_proto::machine::Timestamp;
use muster_proto::revisions::{Revision, Subject};
use muster_tenant_state::settings::{
    Edit, Editor, SettingChange, SettingsError, SettingsOutcome, SettingsPatch,
};
use muster_tenants::cluster_settings::{self, History, ListedRevision};
use muster_tenants::routes::revisions::Undo;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::remote::{Remote, Response};
use super::results::{ShownSetting, ShownSettings};
use super::serve::is_store_missing;
use super::user::{record_change, with_store};
use super::{ConfigFile, Failure, output, to_failure};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show the settings of the cluster and of this node, and where each value comes from
    Show {
        /// Show only the keys that begin so, with their defaults
        prefix: Option<String>,
        /// Include the keys that have their defaults
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Change settings on all nodes, as one revision
    Set {
        /// A key that ends in _file takes the content of that file
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Add entries to lists, such as a legal hold. The other entries stay
    Add(ListOptions),
    /// Remove entries from lists. The other entries stay
    Remove(ListOptions),
    /// Restore the defaults of keys, or remove whole entries
    Unset {
        /// A key, an entry or a section
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set the keys of a file, and unset those that an earlier file of this name had
    Apply {
        /// A TOML file with keys of the cluster. The files that it names are uploaded
        #[arg(value_name = "FILE")]
        path: PathBuf,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// List the last revisions of keys, rules and domains, with their authors and changes
    History(HistoryOptions),
    /// Revert a revision, as a new revision
    Undo {
        /// The number of the revision. Default: the last one that is not undone
        revision: Option<u64>,
        #[command(flatten)]
        options: HistoryOptions,
    },
}

#[derive(Args)]
pub(super) struct ChangeOptions {
    /// Only check and list the changes
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    file: ConfigFile,
}

#[derive(Args)]
pub(super) struct ListOptions {
    /// The key of a list, and entries with commas between them
    #[arg(required = true, value_name = "KEY=ENTRIES")]
    pairs: Vec<String>,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Args)]
pub(super) struct HistoryOptions {
    /// Use only the revisions of this domain
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
}

impl HistoryOptions {
    fn path(&self, route: &str) -> String {
        let query = self
            .domain
            .as_ref()
            .map(|name| format!("?domain={}", muster_proto::uri::encode(name)));
        format!("/settings/{route}{}", query.unwrap_or_default())
    }
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Show { prefix, all, file } => show(&file.load()?, prefix.as_deref(), all),
        Command::Set { pairs, options } => {
            options.patch(with_contents(parse_pairs(&pairs)?, Path::new(""))?, None)
        }
        Command::Add(ListOptions { pairs, options }) => options.send(SettingsPatch {
            add: parse_pairs(&pairs)?,
            ..SettingsPatch::default()
        }),
        Command::Remove(ListOptions { pairs, options }) => options.send(SettingsPatch {
            remove: parse_pairs(&pairs)?,
            ..SettingsPatch::default()
        }),
        Command::Unset { keys, options } => options.patch(
            keys.iter()
                .map(|key| (key.trim_end_matches(FILE_SUFFIX).to_owned(), Value::Null))
                .collect(),
            None,
        ),
        Command::Apply { path, options } => {
            let named = |error: String| to_failure(format!("{}: {error}", path.display()));
            let text =
                muster_text::decode(&read(&path)?[..]).map_err(|it| named(it.to_string()))?;
            let tables = toml::from_str::<Values>(&text).map_err(|it| named(it.to_string()))?;
            let changes =
                with_contents(cluster_keys::flatten(tables), super::backup::parent(&path))?;
            options.patch(
                changes,
                path.file_name()
                    .map(|name| name.to_string_lossy().into_owned()),
            )
        }
        Command::History(options) => history(&options),
        Command::Undo { revision, options } => {
            let remote = |node: &Remote| node.post(&options.path("undo"), &Undo { revision });
            let direct =
                async |editor: Editor<'_>| match History::read(&editor, options.domain.as_deref())
                    .await?
                    .find(revision)?
                {
                    Revision {
                        subject: Subject::Keys,
                        number,
                        ..
                    } => {
                        editor
                            .change(&author::of_command(), &Edit::Undo(number))
                            .await
                    }
                    other => Err(SettingsError::Conflict(format!(
                        "the undo of revision {} needs a running node",
                        other.number
                    ))),
                };
            let subject = revision.map_or("the last revision".to_owned(), |it| {
                format!("revision {it}")
            });
            let change = Some(("config undo", subject.as_str()));
            report(&call(&options.file.load()?, change, remote, direct)?, false)
        }
    }
}

/// The editor for a command that has opened the store.
pub(super) fn editor<'a>(config: &'a Config, storage: &'a dyn Storage) -> Editor<'a> {
    // A server that has never run has no secret. Only sealed values need it, and they
    // report its absence.
    let _ = load_server_secret(config);
    Editor::new(config, storage)
}

/// The configuration with the settings of the cluster. If they cannot be read, it has those of the
/// file, as a node would.
pub(super) async fn combined(config: &Config, storage: &dyn Storage) -> Config {
    editor(config, storage)
        .predict()
        .await
        .map_or_else(|error| only_file(config, &error), |(it, _)| it.publish())
}

/// As [`combined`], for a command that has not opened the store.
pub(super) fn with_stored(config: &Config) -> Config {
    if is_store_missing(config) {
        return config.clone();
    }
    with_store(
        config,
        async |storage| Ok(combined(config, &*storage).await),
    )
    .unwrap_or_else(|error| only_file(config, &error))
}

fn only_file(config: &Config, error: &dyn std::fmt::Display) -> Config {
    eprintln!(
        "warning: only the file is used, because the settings of the cluster cannot be read: {error}"
    );
    config.clone()
}

/// Asks the node of this machine. If none runs, or it has not finished its start, uses the store.
/// `change` is the command and its subject for the audit log, or `None` if it changes nothing.
fn call<T: DeserializeOwned>(
    config: &Config,
    change: Option<(&str, &str)>,
    remote: impl FnOnce(&Remote) -> Result<Response, Failure>,
    direct: impl AsyncFnOnce(Editor<'_>) -> Result<T, SettingsError>,
) -> Result<T, Failure> {
    match Remote::find(config)?
        .filter(|node| !matches!(node.get("/tokens"), Ok(Response::Error(503, _))))
    {
        Some(node) => remote(&node)?.read(),
        None => with_store(config, async |storage| {
            if let Some((command, subject)) = change {
                record_change(config, &*storage, command, subject).await?;
            }
            direct(editor(config, &*storage)).await.map_err(to_failure)
        }),
    }
}

fn parse_pairs(pairs: &[String]) -> Result<Values, Failure> {
    if let [key, value] = pairs
        && !key.contains('=')
    {
        return Ok([(key.clone(), json!(value))].into());
    }

    let mut values = Values::new();
    for pair in pairs {
        let (key, value) = pair.split_once('=').ok_or_else(|| {
            to_failure(format!(
                "{pair}: write KEY=VALUE, and put a value with spaces in quotes"
            ))
        })?;
        if values.insert(key.to_owned(), value.into()).is_some() {
            return Err(to_failure(format!(
                "{key}: is given twice (write the entries of a list with commas between them)"
            )));
        }
    }
    Ok(values)
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path)
        .map_err(|error| to_failure(format!("{} cannot be read: {error}", path.display())))
}

/// Replaces the names of files with their contents. This happens before a command of
/// root drops its rights.
fn with_contents(values: Values, directory: &Path) -> Result<Values, Failure> {
    let include =
        |(key, value): (String, Value)| match key.strip_suffix(FILE_SUFFIX).zip(value.as_str()) {
            Some((key, path)) => Ok((
                key.to_owned(),
                cluster_keys::content(read(&directory.join(path))?),
            )),
            None => Ok((key, value)),
        };
    values.into_iter().map(include).collect()
}

impl ChangeOptions {
    fn patch(&self, changes: Values, file: Option<String>) -> Result<(), Failure> {
        if !self.dry_run
            && changes
                .iter()
                .any(|(key, value)| value.is_null() && is_source(key))
        {
            confirm_removal_of_source()?;
        }
        self.send(SettingsPatch {
            changes,
            file,
            ..SettingsPatch::default()
        })
    }

    fn send(&self, mut patch: SettingsPatch) -> Result<(), Failure> {
        patch.dry_run = self.dry_run;
        // The values can be secrets.
        let keys = [&patch.changes, &patch.add, &patch.remove].into_iter();
        let keys = Vec::from_iter(keys.flat_map(|it| it.keys()).map(String::as_str)).join(", ");
        let change = (!self.dry_run).then_some(("config", keys.as_str()));
        let remote = |node: &Remote| node.patch("/settings", &patch);
        report(
            &call(&self.file.load()?, change, remote, async |editor| {
                editor
                    .change(&author::of_command(), &Edit::Patch(&patch))
                    .await
            })?,
            self.dry_run,
        )
    }
}

/// Whether the key names one source of accounts, or all of a domain.
pub(super) fn is_source(key: &str) -> bool {
    key.rsplit('.').take(2).any(|part| part == "accounts")
}

pub(super) fn confirm_removal_of_source() -> Result<(), Failure> {
    output::confirm("Remove this source of accounts? Its users then cannot log in.")
}

fn print_changes(changes: &[SettingChange]) {
    let text = |value: &Value| {
        if value.is_null() {
            "(unset)".to_owned()
        } else {
            value.to_string()
        }
    };
    for it in changes.iter() {
        say!(
            "  {}: {} -> {}",
            it.key.escape_debug(),
            text(&it.old),
            text(&it.new)
        )
    }
}

fn report(outcome: &SettingsOutcome, is_dry_run: bool) -> Result<(), Failure> {
    output::print(outcome, || {
        match outcome.revision {
            _ if outcome.changes.is_empty() => {
                say!("Nothing has changed: the cluster has these settings already.")
            }
            _ if is_dry_run => say!("These changes are valid. Nothing was stored."),
            number => say!("Stored revision {number}. `muster config undo {number}` reverts it."),
        }
        print_changes(&outcome.changes);
    });
    for warning in outcome.warnings.iter() {
        eprintln!("warning: {warning}");
    }
    if outcome.failed.is_empty() {
        Ok(())
    } else {
        Err(to_failure(format!(
            "some nodes do not use all settings:\n{}",
            outcome.failed.join("\n")
        )))
    }
}

fn show(config: &Config, prefix: Option<&str>, all: bool) -> Result<(), Failure> {
    let list = call(
        config,
        None,
        |node| node.get("/settings"),
        async |editor| {
            let (usable, note) = editor.predict().await?;
            Ok(cluster_settings::list(
                config,
                &editor.read().await?,
                usable.problems.into_iter().chain(note).collect(),
            ))
        },
    )?;
    let of_cluster = list.settings.iter().map(|it| {
        (
            &it.key,
            &it.value,
            "cluster",
            it.revision
                .map_or(it.source.clone(), |number| format!("revision {number}")),
        )
    });
    let of_node = config.settings.iter().map(|it| {
        let place = it.place.as_deref().unwrap_or("default");
        (
            &it.key,
            &it.value,
            "node",
            if it.source == Source::File {
                format!("file, {place}")
            } else {
                place.to_owned()
            },
        )
    });
    let start = cluster_keys::with_domain(prefix.unwrap_or_default(), &config.domain_names());
    let mut rows = Vec::from_iter(of_cluster.chain(of_node));
    rows.retain(|(key, _, _, source)| {
        key.starts_with(&start) && (all || prefix.is_some() || source != "default")
    });
    if rows.is_empty() {
        return Err(to_failure(format!("no key begins with {start}")));
    }
    let settings = rows.iter().map(|(key, value, owner, source)| ShownSetting {
        key,
        value,
        owner,
        source,
    });
    output::print(
        &ShownSettings {
            revision: list.revision,
            settings: settings.collect(),
            notes: &list.notes,
        },
        || {
            let cells = rows.iter().map(|(key, value, owner, source)| {
                [key, *owner, source, &value.to_string()].map(str::to_owned)
            });
            say!(
                "{}",
                output::table(
                    [["KEY", "OWNER", "SOURCE", "VALUE"].map(str::to_owned)]
                        .into_iter()
                        .chain(cells)
                )
            );
            for note in list.notes.iter() {
                say!("note: {note}");
            }
        },
    );
    Ok(())
}

fn history(options: &HistoryOptions) -> Result<(), Failure> {
    let remote = |node: &Remote| node.get(&options.path("revisions"));
    let history = call(&options.file.load()?, None, remote, async |editor| {
        Ok(History::read(&editor, options.domain.as_deref())
            .await?
            .list())
    })?;
    output::print(&history, || {
        for revision in &history.revisions {
            let ListedRevision {
                number,
                author,
                domain,
                ..
            } = revision;
            let at = muster_proto::datetime::stamp(Timestamp(revision.at));
            let domain = domain
                .as_ref()
                .map(|name| format!(", in {name}"))
                .unwrap_or_default();
            let undoes = revision
                .undoes
                .map(|number| format!(", undoes {number}"))
                .unwrap_or_default();
            say!("Revision {number}, {at}, by {author}{domain}{undoes}");
            print_changes(&revision.changes);
        }
    });
    Ok(())
}
