//! The keys of a node with their sources, for administrators. Secrets are in files; passwords
//! within URLs are hidden.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::error::ConfigErrors;
use super::origin::Origin;
use super::sections::Sections;

/// The replacement for a hidden text.
pub const HIDDEN: &str = "…";

/// A setting with its value and source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// Its section and key: `node.id`, or `listener.0.address` for the first listener.
    pub key: String,
    /// Its value. Relative paths are resolved. `null`: none.
    pub value: Value,
    /// Where the value comes from.
    pub source: Source,
    /// The line of the file, or the name of the environment variable.
    pub place: Option<String>,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The key is not set.
    Default,
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
}

/// All keys of the node, section by section.
pub(super) fn all(sections: &Sections, errors: &ConfigErrors) -> Vec<Setting> {
    let mut settings = Vec::new();
    let Ok(Value::Object(sections)) = serde_json::to_value(sections) else {
        return settings;
    };
    for (name, section) in &sections {
        match section {
            Value::Array(entries) => {
                for (index, entry) in entries.iter().enumerate() {
                    add(&format!("{name}.{index}"), entry, errors, &mut settings);
                }
            }
            section => add(name, section, errors, &mut settings),
        }
    }
    settings
}

fn add(path: &str, section: &Value, errors: &ConfigErrors, settings: &mut Vec<Setting>) {
    for (name, value) in section.as_object().into_iter().flatten() {
        if super::cluster_keys::is_of_cluster(path.split('.').next().unwrap_or_default(), name) {
            continue;
        }
        let key = format!("{path}.{name}");
        let (source, place) = match errors.origin(&key) {
            None => (Source::Default, None),
            Some(Origin::Line(line)) => (Source::File, Some(format!("line {line}"))),
            Some(Origin::Variable(name)) => (Source::Environment, Some(name.clone())),
        };
        settings.push(Setting {
            value: without_secrets(value, false),
            key,
            source,
            place,
        });
    }
}

/// A copy without passwords and parameters in URLs. The path of a webhook often is a secret, too.
pub fn without_secrets(value: &Value, hides_paths: bool) -> Value {
    match value {
        Value::String(text) => hide(text, hides_paths).into(),
        Value::Array(values) => values
            .iter()
            .map(|value| without_secrets(value, hides_paths))
            .collect(),
        Value::Object(fields) => Value::Object(
            fields
                .iter()
                .map(|(name, value)| match name.as_str() {
                    // Devices get the URLs in the template of a push service.
                    "template" => (name.clone(), value.clone()),
                    _ => (name.clone(), without_secrets(value, hides_paths)),
                })
                .collect(),
        ),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn hide(text: &str, hides_paths: bool) -> String {
    // PostgreSQL also accepts `host=db password=secret`.
    let password = text
        .match_indices("password")
        .find(|(at, key)| text[at + key.len()..].trim_start().starts_with('='));
    let text = &password.map_or_else(
        || text.to_owned(),
        |(at, _)| format!("{}{HIDDEN}", &text[..at]),
    );
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let secret_start = |text: &str| {
        if hides_paths {
            text.find(['/', '?'])
        } else {
            text.find('?')
        }
    };

    // A password may contain any character, so it ends at the last @.
    let (user, rest) = match rest.rsplit_once('@') {
        // This @ can also belong to a secret path or query, so the text on both
        // sides can be secret.
        Some((before, _)) if secret_start(before).is_some() => {
            return format!("{scheme}://{HIDDEN}");
        }
        Some((credentials, rest)) => match credentials.split_once(':') {
            Some((user, _)) => (format!("{user}:{HIDDEN}@"), rest),
            // Without a password, the user of an HTTP URL is often a token.
            None if scheme.starts_with("http") => (format!("{HIDDEN}@"), rest),
            None => (format!("{credentials}@"), rest),
        },
        None => (String::new(), rest),
    };

    match secret_start(rest) {
        Some(end) if end + 1 < rest.len() => format!("{scheme}://{user}{}{HIDDEN}", &rest[..=end]),
        _ => format!("{scheme}://{user}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::Config;

    #[test]
    fn each_setting_names_its_source() {
        let text = "[[domain]]\nname = \"example.org\"\n[storage]\nurl = \"postgres://muster:s3cr/t@db/muster\"\n\
                    [node]\ndata = \"here\"\n[[listener]]\naddress = \"127.0.0.1:5221\"\ntls = \"none\"\n";
        let environment = [("MUSTER_NODE__ID".to_owned(), "a".to_owned())];
        let config =
            Config::parse(Path::new("/etc/muster/muster.toml"), text, &environment).unwrap();
        let setting = |key: &str| {
            let found = config
                .settings
                .iter()
                .find(|setting| setting.key == key)
                .unwrap();
            (found.value.clone(), found.source, found.place.as_deref())
        };
        assert_eq!(
            setting("node.id"),
            ("a".into(), Source::Environment, Some("MUSTER_NODE__ID"))
        );
        assert_eq!(
            setting("node.data"),
            ("/etc/muster/here".into(), Source::File, Some("line 6"))
        );
        assert_eq!(setting("node.weight"), (100.into(), Source::Default, None));
        assert_eq!(
            setting("listener.0.tls"),
            ("none".into(), Source::File, Some("line 9"))
        );
        assert_eq!(setting("storage.url").0, "postgres://muster:…@db/muster");
    }

    #[test]
    fn secrets_in_urls_are_hidden() {
        for (url, hides_paths, shown) in [
            (
                "postgres://a:b@c@db:5432/m?password=x",
                false,
                "postgres://a:…@db:5432/m?…",
            ),
            (
                "postgres://muster@db/muster",
                false,
                "postgres://muster@db/muster",
            ),
            (
                "https://hooks.example.org/services/T0/s3cret",
                true,
                "https://hooks.example.org/…",
            ),
            (
                "https://hooks.example.org?key=s3cret",
                true,
                "https://hooks.example.org?…",
            ),
            (
                "https://chat.example.org/",
                true,
                "https://chat.example.org/",
            ),
            ("https://host/hook?key=a@s3cret", false, "https://…"),
            ("https://host/a@s3cret", true, "https://…"),
            ("https://token@host/users", false, "https://…@host/users"),
            ("host=db password = 'a b'", false, "host=db …"),
            ("postgres://db/m?password=a@b", false, "postgres://db/m?…"),
            ("info,muster=debug", false, "info,muster=debug"),
        ] {
            assert_eq!(hide(url, hides_paths), shown);
        }
    }
}
