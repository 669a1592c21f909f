//! Combines the keys of a node with those of its cluster. The code that checks a file
//! checks the result.

use std::sync::Arc;

use muster_proto::federation::Rules;
use muster_proto::options::{Domain, Options};
use muster_proto::upload::Upload;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster_keys::{self, Values};
use super::error::ConfigErrors;
use super::{Auth, Config, ConfigIssue, FILE_SUFFIX, load};

/// The keys of the cluster in a node's file, with the content of their secrets.
#[derive(Clone, PartialEq)]
pub struct FileValues(pub Values);

impl std::fmt::Debug for FileValues {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.keys().fmt(formatter)
    }
}

/// A configuration with the settings of the cluster.
pub struct Combined {
    /// Its options share the registries, the rules of federation and the secrets with the
    /// earlier configuration.
    pub config: Config,
    /// The new values for those shared parts.
    pub domains: Vec<Domain>,
    /// The new delivery rules.
    pub rules: Rules,
}

impl Config {
    /// The names of the domains in the file.
    pub fn domain_names(&self) -> Vec<String> {
        self.options
            .domains
            .configured()
            .map(|domain| domain.name.clone())
            .collect()
    }

    /// The settings of the cluster that the file and the environment contain, with the
    /// content of their secrets.
    ///
    /// # Errors
    /// The file of a secret cannot be read.
    pub fn cluster_values(&self) -> Result<Values, String> {
        if let Some(accepted) = &self.file_values {
            return Ok(accepted.0.clone());
        }
        let read =
            |(key, value): (String, Value)| match key.strip_suffix(FILE_SUFFIX).zip(value.as_str())
            {
                Some((secret, path)) => std::fs::read(path)
                    .map(|bytes| (secret.to_owned(), cluster_keys::content(bytes)))
                    .map_err(|error| format!("{key}: {path} cannot be read: {error}")),
                None => Ok((key, value)),
            };
        self.written.of_cluster().into_iter().map(read).collect()
    }

    /// This configuration with other settings of the cluster. The keys of domains that the node
    /// does not have are ignored.
    ///
    /// # Errors
    /// One line for each mistake, with its key and its fix.
    pub fn combine(&self, values: &Values) -> Result<Combined, Vec<String>> {
        let own = json!(self.written.of_node());
        let tables = self
            .with_values(own.clone(), values)
            .map_err(|error| vec![error])?;
        let (new, mut issues) = self.read_tables(&tables)?;
        if !issues.is_empty() {
            // For example, a certificate is just being replaced.
            let (_, unrelated) = self.read_tables(&own)?;
            issues.retain(|issue| !unrelated.contains(issue));
        }
        if !issues.is_empty() {
            return Err(issues
                .iter()
                .map(|issue| describe(issue, &tables))
                .collect());
        }
        let old = self.clone();
        let options = new.options;
        let domains = options
            .domains
            .iter()
            .map(|domain| Domain::clone(&domain))
            .collect();
        let name_server = old.options.federation.rules().name_server;
        let rules = Rules {
            name_server,
            ..Rules::clone(&options.federation.rules())
        };
        let upload = old.options.upload.zip(options.upload).map(|(old, new)| {
            Arc::new(Upload {
                secret: old.secret.clone(),
                bucket: old.bucket.clone(),
                ..Upload::clone(&new)
            })
        });
        let Options {
            registries,
            server_secret,
            sasl_secret,
            started,
            federation,
            ..
        } = old.options;
        let config = Self {
            options: Options {
                registries,
                server_secret,
                sasl_secret,
                started,
                federation,
                upload,
                ..options
            },
            auth: Auth {
                secret_file: old.auth.secret_file,
                ..new.auth
            },
            admin: new.admin,
            upload: new.upload,
            components: new.components,
            federation: new.federation,
            peers: new.peers,
            account_sources: new.account_sources,
            calls: new.calls,
            webhooks: new.webhooks,
            redis_streams: new.redis_streams,
            filters: new.filters,
            ..old
        };
        Ok(Combined {
            config,
            domains,
            rules,
        })
    }

    fn read_tables(&self, tables: &Value) -> Result<(Self, Vec<ConfigIssue>), Vec<String>> {
        let table = toml::Table::try_from(tables).map_err(|error| vec![error.to_string()])?;
        let mut errors = ConfigErrors::new(&self.file);
        Ok(Self::checked(
            &self.file,
            load::from_table(table, &mut errors),
            errors,
        ))
    }

    /// Adds flat keys to the tables of a file. Only known keys pass, so no value becomes
    /// the path of a file.
    fn with_values(&self, mut tables: Value, values: &Values) -> Result<Value, String> {
        let domains = self.domain_names();
        let written = self.written.of_cluster();
        for (key, value) in values {
            let (definition, name) =
                cluster_keys::find(key).ok_or_else(|| cluster_keys::refusal(key))?;
            toml::Value::try_from(value).map_err(|error| format!("{key}: {error}"))?;
            let mut table = &mut tables[&definition.section];
            if definition.section == "domain" {
                let Some(index) = domains.iter().position(|own| own == name) else {
                    continue;
                };
                table = &mut table[index];
            } else if definition.is_in_list() {
                table = entry(table, name);
            }
            let mut field = definition.field.clone();
            let mut value = value.clone();
            if definition.is_secret {
                field.push_str(FILE_SUFFIX);
                let bytes = value
                    .as_str()
                    .map(Vec::from)
                    .or_else(|| Vec::<u8>::deserialize(&value).ok());
                let bytes = bytes.ok_or_else(|| format!("{key}: must be text"))?;
                // A source of accounts reads the operator's own file at each login.
                let own = written
                    .get(&format!("{key}{FILE_SUFFIX}"))
                    .and_then(Value::as_str);
                let own = own.filter(|_| field.starts_with("accounts."));
                let own = own.filter(|path| std::fs::read(path).is_ok_and(|found| found == bytes));
                value = own.map_or_else(|| bytes.into(), Value::from);
            }
            *field.split('.').fold(table, |table, step| &mut table[step]) = value;
        }
        Ok(tables)
    }
}

/// Finds or adds the entry of a list.
fn entry<'a>(list: &'a mut Value, name: &str) -> &'a mut Value {
    let mut entries = if let Value::Array(entries) = list.take() {
        entries
    } else {
        Vec::new()
    };
    let index = entries
        .iter()
        .rposition(|entry| entry["name"] == name)
        .unwrap_or(entries.len());
    if index == entries.len() {
        entries.push(json!({ "name": name }));
    }
    *list = Value::Array(entries);
    &mut list[index]
}

/// An error in terms of flat keys.
fn describe(issue: &ConfigIssue, tables: &Value) -> String {
    let path = issue.key.as_str();
    let message = issue
        .message
        .strip_prefix(&format!("{path}: "))
        .unwrap_or(&issue.message);
    let mut steps: Vec<_> = path.trim_end_matches(FILE_SUFFIX).split('.').collect();
    if let [list, index, ..] = &mut steps[..]
        && let Some(name) = index
            .parse::<usize>()
            .ok()
            .and_then(|index| tables[*list][index]["name"].as_str())
    {
        *index = name;
    }
    format!(
        "{}: {message} ({})",
        steps.join("."),
        issue.fix.replace(" > the value", "")
    )
}
