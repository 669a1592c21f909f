//! The settings that a file and the environment contain, without defaults. A new node gets them
//! from a running one.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::cluster_keys::{self, Values, is_of_cluster};
use super::error::ConfigErrors;
use super::sections::Sections;
use super::settings::without_secrets;

/// Sections with their keys, as in the file. Relative paths are resolved.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WrittenSettings(Value);

impl WrittenSettings {
    pub(super) fn new(sections: &Sections, errors: &ConfigErrors) -> Self {
        let mut all = serde_json::to_value(sections).unwrap_or_default();
        retain_written(&mut all, "", errors);
        Self(all)
    }

    /// Only the keys that belong to one node.
    pub fn of_node(&self) -> Self {
        let mut sections = self.0.as_object().cloned().unwrap_or_default();
        sections.retain(|section, value| {
            let tables = match value {
                Value::Array(entries) => &mut entries[..],
                table => std::slice::from_mut(table),
            };
            let kept = tables
                .iter_mut()
                .filter_map(Value::as_object_mut)
                .map(|table| {
                    table.retain(|key, _| !is_of_cluster(section, key));
                    table.len()
                });
            kept.sum::<usize>() > 0
        });
        Self(sections.into())
    }

    /// Only the keys that belong to the cluster. They still name files.
    pub(super) fn of_cluster(&self) -> Values {
        let mut values = cluster_keys::flatten(self.0.as_object().cloned().unwrap_or_default());
        values.retain(|key, value| {
            !value.is_null()
                && cluster_keys::find(key.trim_end_matches(super::FILE_SUFFIX)).is_some()
        });
        values
    }

    /// A copy without the passwords in URLs.
    pub fn redacted(&self) -> Self {
        Self(without_secrets(&self.0, false))
    }

    /// The value of a key such as `storage.url` or `listener.0.address`.
    pub fn value(&self, key: &str) -> Option<&Value> {
        self.0.pointer(&pointer(key))
    }

    /// The value of a key, if it is a string.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.value(key)?.as_str()
    }

    /// Sets a key, and creates its section. Returns false if the key names no section
    /// or entry of a list.
    pub fn set(&mut self, key: &str, value: impl Into<Value>) -> bool {
        let Some((parent, name)) = key.rsplit_once('.') else {
            return false;
        };
        if let Some(sections) = self.0.as_object_mut().filter(|_| !parent.contains('.')) {
            sections.entry(parent).or_insert_with(|| Map::new().into());
        }
        self.table(parent)
            .map(|table| table.insert(name.to_owned(), value.into()))
            .is_some()
    }

    /// Removes a key, so that it has its default.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        let (parent, name) = key.rsplit_once('.')?;
        self.table(parent)?.remove(name)
    }

    fn table(&mut self, key: &str) -> Option<&mut Map<String, Value>> {
        self.0.pointer_mut(&pointer(key))?.as_object_mut()
    }

    /// The keys that name secrets and certificates, with their absolute paths. The files of
    /// `[cluster]` are not included.
    pub fn files(&self) -> Vec<(String, String)> {
        let mut files = Vec::new();
        for (name, section) in self
            .0
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != "cluster")
        {
            collect_files(section, name, &mut files);
        }
        files
    }

    /// The text of a configuration file.
    ///
    /// # Errors
    /// TOML cannot represent one of the values.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(&toml::Table::try_from(&self.0)?)
    }
}

fn pointer(key: &str) -> String {
    format!("/{}", key.replace('.', "/"))
}

/// Removes the keys that have no origin. An environment variable sets a key as a whole, so nested
/// tables only lose empty values.
fn retain_written(value: &mut Value, path: &str, errors: &ConfigErrors) {
    let is_whole = errors.is_variable(path.trim_end_matches('.'));
    match value {
        Value::Object(table) if is_whole => table.retain(|_, value| !value.is_null()),
        Value::Array(_) if is_whole => {}
        Value::Object(table) => table.retain(|name, value| {
            let key = format!("{path}{name}");
            retain_written(value, &format!("{key}."), errors);
            let has_keys = value.as_object().is_some_and(|table| !table.is_empty());
            !value.is_null() && (has_keys || errors.is_written(&key))
        }),
        Value::Array(entries) => {
            for (index, entry) in entries.iter_mut().enumerate() {
                retain_written(entry, &format!("{path}{index}."), errors);
            }
        }
        _ => {}
    }
}

fn collect_files(value: &Value, key: &str, files: &mut Vec<(String, String)>) {
    let mut descend =
        |name: &str, value: &Value| collect_files(value, &format!("{key}.{name}"), files);
    match value {
        Value::Object(table) => table.iter().for_each(|(name, value)| descend(name, value)),
        Value::Array(list) => list
            .iter()
            .enumerate()
            .for_each(|(at, value)| descend(&at.to_string(), value)),
        Value::String(path) => {
            let is_file = ["_file", ".certificate", ".key", ".ca", "_ca"]
                .iter()
                .any(|end| key.ends_with(end));
            if is_file && !(key.starts_with("redis_stream.") && key.ends_with(".key")) {
                files.push((key.to_owned(), path.clone()));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::load;
    use super::*;

    fn read(text: &str, environment: &[(String, String)]) -> (Sections, WrittenSettings) {
        let mut errors = ConfigErrors::new(Path::new("muster.toml"));
        let mut sections = load::sections(text, environment, &mut errors);
        sections.resolve_paths(Path::new("/resolved"));
        let written = WrittenSettings::new(&sections, &errors);
        errors.into_result().unwrap();
        (sections, written)
    }

    /// The reference configuration with the keys that are commented out.
    fn reference() -> String {
        let lines = include_str!("../../../muster.toml").lines().map(|line| {
            let key = line
                .strip_prefix("# ")
                .filter(|rest| rest.parse::<toml::Table>().is_ok());
            format!("{}\n", key.unwrap_or(line))
        });
        lines.collect()
    }

    #[test]
    fn every_setting_survives_the_transfer() {
        let variable = (
            "MUSTER_DOMAIN__0__CONTACTS".to_owned(),
            "{ sales = [\"mailto:a@example.org\"] }".to_owned(),
        );
        let (before, written) = read(&reference(), &[variable]);
        let (after, _) = read(&written.to_toml().unwrap(), &[]);
        assert_eq!(
            serde_json::to_value(after).unwrap(),
            serde_json::to_value(before).unwrap()
        );
        assert_eq!(
            read("[log]\njids = false\n", &[]).1.to_toml().unwrap(),
            "[log]\njids = false\n"
        );
    }

    #[test]
    fn every_path_is_a_known_directory_or_a_file_that_is_transferred() {
        let (_, mut written) = read(&reference().replace("\"/etc/muster/", "\"secret/"), &[]);
        for (key, path) in written.files() {
            assert!(path.starts_with("/resolved/secret/"), "{key}");
            written.remove(&key);
        }
        written.0.as_object_mut().unwrap().remove("cluster");
        assert!(
            !written.to_toml().unwrap().contains("secret/"),
            "{}",
            written.to_toml().unwrap()
        );
    }
}
