//! Errors in a configuration, each with its location and a solution.

use std::collections::HashMap;
use std::fmt;
use std::path::Path;

use super::origin::Origin;

/// One error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigIssue {
    /// File and line, or the environment variable.
    pub location: String,
    /// The dotted path of the key, such as `tls.certificate`. It is empty if the error
    /// belongs to no key.
    pub key: String,
    /// The description of the error. It begins with the key, if there is one.
    pub message: String,
    /// The solution.
    pub fix: String,
}

impl ConfigIssue {
    /// Whether the error is in `certificate` or `key` of `[tls]`, `[cluster]` or a domain.
    pub(super) fn is_about_certificate(&self) -> bool {
        let steps: Vec<&str> = self.key.split('.').collect();
        matches!(
            steps.as_slice(),
            ["tls" | "cluster", "certificate" | "key"] | ["domain", _, "certificate" | "key"]
        )
    }
}

/// All errors of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// At least one error, ordered by location.
    pub issues: Vec<ConfigIssue>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, issue) in self.issues.iter().enumerate() {
            let end = if index == 0 { "" } else { "\n" };
            write!(
                out,
                "{end}{}: {}\n    fix: {}",
                issue.location, issue.message, issue.fix
            )?;
        }
        Ok(())
    }
}

/// Collects errors while a configuration is read.
pub(super) struct ConfigErrors {
    file: String,
    origins: HashMap<String, Origin>,
    found: Vec<(usize, ConfigIssue)>,
    /// The keys of these errors. An error of syntax has an empty key.
    keys: Vec<String>,
    /// The number of `keys` that could not be read, and have their defaults instead.
    unread: usize,
}

impl ConfigErrors {
    pub(super) fn new(file: &Path) -> Self {
        Self {
            file: file.display().to_string(),
            origins: HashMap::new(),
            found: Vec::new(),
            keys: Vec::new(),
            unread: 0,
        }
    }

    /// Stores where a key was written.
    pub(super) fn record_origin(&mut self, path: &str, origin: Origin) {
        self.origins.insert(path.to_owned(), origin);
    }

    /// Where a key was written. `None`: neither the file nor the environment contains it.
    pub(super) fn origin(&self, path: &str) -> Option<&Origin> {
        self.origins.get(path)
    }

    /// Whether the file or the environment contains this key.
    pub(super) fn is_written(&self, path: &str) -> bool {
        self.origins.contains_key(path)
    }

    /// Whether an environment variable sets this key.
    pub(super) fn is_variable(&self, path: &str) -> bool {
        matches!(self.origin(path), Some(Origin::Variable(_)))
    }

    /// Marks the beginning of the checks.
    pub(super) fn end_reading(&mut self) {
        self.unread = self.keys.len();
    }

    /// Whether an error at this key can be a mere consequence of a key that could not be read.
    fn is_consequence(&self, path: &str) -> bool {
        self.keys[..self.unread].iter().any(|key| {
            let (table, name) = key.rsplit_once('.').unwrap_or_default();
            // These keys decide what their neighbours mean.
            let is_neighbour = ["address", "kind", "store", "tls"].contains(&name)
                && path.starts_with(&format!("{table}."));
            !self.is_written(path)
                || is_neighbour
                || format!("{key}.").starts_with(&format!("{path}."))
        })
    }

    /// Adds an error at the location of this key, or of the nearest enclosing
    /// section that was written.
    pub(super) fn at(&mut self, path: &str, message: impl Into<String>, fix: impl Into<String>) {
        if self.is_consequence(path) {
            return;
        }
        self.keys.push(path.to_owned());
        let mut ancestors =
            std::iter::successors(Some(path), |path| Some(path.rsplit_once('.')?.0));
        let origin = ancestors.find_map(|path| self.origins.get(path).cloned());
        let (order, location) = match origin {
            Some(Origin::Line(line)) => (line, format!("{}:{line}", self.file)),
            Some(Origin::Variable(name)) => (usize::MAX, format!("environment variable {name}")),
            None => (usize::MAX - 1, self.file.clone()),
        };
        let message = format!("{path}: {}", message.into());
        self.found.push((
            order,
            ConfigIssue {
                location,
                key: path.to_owned(),
                message,
                fix: fix.into(),
            },
        ));
    }

    /// Adds a syntax error at a line of the file.
    pub(super) fn at_line(
        &mut self,
        line: usize,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        // The parser can report one mistake in several ways.
        if self.found.iter().any(|(known, _)| *known == line) {
            return;
        }
        self.keys.push(String::new());
        let location = format!("{}:{line}", self.file);
        self.found.push((
            line,
            ConfigIssue {
                location,
                key: String::new(),
                message: message.into(),
                fix: fix.into(),
            },
        ));
    }

    /// Adds an error in an environment variable.
    pub(super) fn at_variable(
        &mut self,
        name: &str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        let location = format!("environment variable {name}");
        self.found.push((
            usize::MAX,
            ConfigIssue {
                location,
                key: String::new(),
                message: message.into(),
                fix: fix.into(),
            },
        ));
    }

    pub(super) fn into_result(mut self) -> Result<(), ConfigError> {
        if self.found.is_empty() {
            return Ok(());
        }
        self.found.sort_by_key(|(order, _)| *order);
        Err(ConfigError {
            issues: self.found.into_iter().map(|(_, issue)| issue).collect(),
        })
    }
}
