//! Converts `ejabberd.yml` to settings of Muster, and lists what has no equivalent.
//!
//! Two rules hold in all parts. A value of the file is printed only if it has the form of a name,
//! an address or a number, so no secret is. And a setting is never more open than the old server:
//! if Muster cannot express a restriction, it gets the stricter value and the list gets a line.

mod domains;
mod host;
mod known;
mod listeners;
mod logins;
mod shared;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use serde::Serialize;
use serde_json::{Value, json};

use self::host::Host;
use crate::Error;

/// Whether a location names a configuration file of ejabberd, or a copy such as `ejabberd.yml.bak`.
pub fn is_configuration(location: &str) -> bool {
    let path = Path::new(location);
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let mut suffixes = name.split('.').skip(1);
    !crate::sql::is_url(location)
        && !path.is_dir()
        && suffixes.any(|it| it == "yml" || it == "yaml")
}

/// The result of a conversion. It displays as TOML, with the lists as comments.
#[derive(Debug, Serialize)]
pub struct Equivalent {
    /// The settings, in the shape of `muster.toml`.
    pub settings: Value,
    /// The files that the settings name and that the operator must create, each with its content.
    pub files: BTreeMap<String, String>,
    /// The modules, listeners and options that have no equivalent, or that behave differently.
    pub differences: Vec<Difference>,
}

/// A part of the old configuration that the settings do not reproduce.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// The module, the listener or the option.
    pub subject: String,
    /// The difference, and what the operator can do.
    pub text: String,
    /// The domains that it concerns. The list is empty if it concerns all.
    pub domains: Vec<String>,
}

/// Reads a configuration file. `may_include`: the files that it includes are read too.
///
/// # Errors
/// A file cannot be read, or is no configuration of ejabberd.
pub fn convert(file: &Path, may_include: bool) -> Result<Equivalent, Error> {
    let (global, hosts) = Host::all(yaml::load(file, may_include)?)?;
    let mut out = Conversion {
        global: &global,
        hosts: &hosts,
        settings: json!({}),
        strictest: BTreeMap::new(),
        names: global.served.clone(),
        files: BTreeMap::new(),
        notes: BTreeMap::new(),
    };

    domains::convert(&mut out);
    listeners::convert(&mut out);
    shared::convert(&mut out);
    known::list_others(&mut out);
    Ok(out.finish())
}

/// A conversion in progress.
struct Conversion<'a> {
    global: &'a Host,
    hosts: &'a [Host],
    settings: Value,
    /// The values that hosts and listeners want for a setting of the whole cluster, by how open they are.
    strictest: BTreeMap<(&'static str, &'static str), BTreeMap<u64, Value>>,
    /// The names of the domains and their services.
    names: BTreeSet<String>,
    files: BTreeMap<String, String>,
    /// The hosts of each subject and text.
    notes: BTreeMap<(String, String), BTreeSet<&'a str>>,
}

impl<'a> Conversion<'a> {
    /// Adds a line to the differences.
    fn note(&mut self, host: &'a Host, subject: impl Into<String>, text: impl Into<String>) {
        let hosts = self.notes.entry((subject.into(), text.into()));
        hosts.or_default().insert(&host.name);
    }

    /// Adds a table to a list such as `[[listener]]`.
    fn push(&mut self, list: &str, table: Value) {
        append(&mut self.settings[list], table);
    }

    /// Proposes a value for a setting of the whole cluster. The lowest `openness` wins.
    fn propose(
        &mut self,
        section: &'static str,
        key: &'static str,
        openness: u64,
        value: impl Into<Value>,
    ) {
        let values = self.strictest.entry((section, key)).or_default();
        values.insert(openness, value.into());
    }

    /// Proposes a limit, if the old server has one.
    fn limit(&mut self, section: &'static str, key: &'static str, limit: Option<u64>) {
        if let Some(limit) = limit {
            self.propose(section, key, limit, limit);
        }
    }

    /// Names a file that the operator must create.
    fn file(&mut self, name: String, content: &str) -> Value {
        self.files.insert(name.clone(), content.to_owned());
        name.into()
    }

    fn finish(mut self) -> Equivalent {
        for ((section, key), mut values) in std::mem::take(&mut self.strictest) {
            if values.len() > 1 {
                let text = "The old hosts or listeners differ in this. Muster has one value, which is the strictest.";
                self.note(self.global, format!("{section}.{key}"), text);
            }
            if let Some((_, value)) = values.pop_first() {
                self.settings[section][key] = value;
            }
        }

        let host_count = self.hosts.len();
        let difference = |((subject, text), hosts): ((String, String), BTreeSet<&str>)| {
            let is_general = hosts.contains("") || hosts.len() == host_count;
            let domains = hosts.into_iter().filter(|_| !is_general);
            Difference {
                subject,
                text,
                domains: domains.map(str::to_owned).collect(),
            }
        };
        Equivalent {
            settings: self.settings,
            files: self.files,
            differences: self.notes.into_iter().map(difference).collect(),
        }
    }
}

/// Adds a value to a list that may not exist yet.
fn append(list: &mut Value, value: Value) {
    match list {
        Value::Array(values) => values.push(value),
        absent => *absent = json!([value]),
    }
}

/// The text, if it has the form of a name or a path. A broken line of the file can turn a secret into a key.
fn plain(text: &str) -> Option<&str> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-/~".contains(it);
    ((1..=200).contains(&text.len()) && text.chars().all(is_allowed)).then_some(text)
}

/// The name of a module or an option, for the differences.
fn shown(name: &str) -> &str {
    plain(name).unwrap_or("(an unusual name)")
}

impl fmt::Display for Equivalent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# The settings that are equivalent to ejabberd's. Check them, and merge them into muster.toml.\n"
        )?;
        f.write_str(&toml::to_string(&self.settings).map_err(|_| fmt::Error)?)?;

        if !self.files.is_empty() {
            writeln!(
                f,
                "\n# Create these files beside muster.toml, readable only by Muster's user:"
            )?;
        }
        for (name, content) in &self.files {
            writeln!(f, "# - {name}: {content}")?;
        }

        write!(
            f,
            "\n# Without an equivalent, or with a different behaviour:"
        )?;
        for Difference {
            subject,
            text,
            domains,
        } in &self.differences
        {
            match domains.as_slice() {
                [] => write!(f, "\n# - {subject}: {text}")?,
                _ => write!(f, "\n# - {subject} ({}): {text}", domains.join(", "))?,
            }
        }
        Ok(())
    }
}
