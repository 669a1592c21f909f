//! The settings in a support bundle. Numbers and truth values stay. Text stays only for the keys of
//! a list, so a new key is hidden.

use std::fmt::Write;

use muster_config::{Config, HIDDEN, cluster_keys};
use muster_tenant_state::settings::SettingsDocument;
use muster_tenants::cluster_settings;
use serde_json::{Value, json};

/// The keys whose text is shown, by section. They choose a mode, or name a machine, a domain or a
/// directory. No key here may hold a URL, a user name, the address of a person or free text.
const SHOWN_KEYS: &[(&str, &[&str])] = &[
    ("archive", &["default"]),
    ("cluster", &["advertise", "name", "seeds"]),
    ("component", &["rights.rosters", "site", "unconfirmed"]),
    (
        "domain",
        &[
            "conference",
            "invitations",
            "name",
            "pubsub",
            "room_creators",
            "upload",
        ],
    ),
    (
        "domain",
        &[
            "accounts.http.scram",
            "accounts.ldap.preset",
            "accounts.ldap.scram",
        ],
    ),
    (
        "federation",
        &[
            "allow",
            "certificates",
            "deny",
            "name_server",
            "private_networks",
        ],
    ),
    ("filter", &["domains", "on_failure"]),
    ("limits", &["shared_networks"]),
    (
        "listener",
        &["address", "hosts", "kind", "proxies", "serves", "tls"],
    ),
    ("log", &["format", "level"]),
    ("node", &["data", "id", "roles", "zone"]),
    ("peer", &["address", "certificates", "tls"]),
    ("redis_stream", &["events"]),
    ("rooms", &["private_messages", "whois"]),
    ("sites", &["addresses", "listen"]),
    ("storage", &["kind", "path", "synchronous", "topology"]),
    ("tls", &["version_min"]),
    ("upload", &["directory", "region", "role", "store"]),
    ("webhook", &["events"]),
];

/// The beginnings of URLs that are shown. Each other part can be a secret, even the host
/// name of a webhook.
const SCHEMES: &[&str] = &[
    "files:",
    "http://",
    "https://",
    "ldap://",
    "ldaps://",
    "postgres://",
    "postgresql://",
    "redis://",
    "rediss://",
    "s3:",
    "stun:",
    "turn:",
    "turns:",
];

/// A line for each key of the node and of the cluster, with its value and its source.
pub(super) fn text(config: &Config, stored: &SettingsDocument) -> String {
    let mut text = "# The keys of this node\n".to_owned();
    for setting in &config.settings {
        // The position of an entry, as in `listener.0.address`, is no part of the field.
        let (section, rest) = setting.key.split_once('.').unwrap_or_default();
        let field = rest.rsplit('.').next().unwrap_or_default();
        let value = redacted(section, field, &setting.value);
        let source = json!(setting.source);
        _ = writeln!(
            text,
            "{} = {value}  # {}",
            setting.key,
            source.as_str().unwrap_or_default()
        );
    }

    let list = cluster_settings::list(config, stored, Vec::new());
    _ = writeln!(
        text,
        "\n# The keys of the cluster, at revision {}",
        list.revision
    );
    for setting in list.settings {
        let value = match cluster_keys::find(&setting.key) {
            Some((definition, _)) => {
                redacted(&definition.section, &definition.field, &setting.value)
            }
            None => HIDDEN.into(),
        };
        _ = writeln!(text, "{} = {value}  # {}", setting.key, setting.source);
    }

    text
}

/// The value of a key as the bundle shows it.
fn redacted(section: &str, field: &str, value: &Value) -> Value {
    if SHOWN_KEYS
        .iter()
        .any(|(shown, fields)| *shown == section && fields.contains(&field))
    {
        return value.clone();
    }

    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        Value::String(text) if text.is_empty() => value.clone(),
        Value::String(text) => {
            let scheme = SCHEMES
                .iter()
                .copied()
                .find(|scheme| text.starts_with(scheme));
            format!("{}{HIDDEN}", scheme.unwrap_or_default()).into()
        }
        // A list of numbers can be the bytes of a secret.
        Value::Array(values) if values.iter().any(Value::is_number) => HIDDEN.into(),
        Value::Array(values) => values
            .iter()
            .map(|value| redacted(section, field, value))
            .collect(),
        // The store for archives has the keys of its section.
        Value::Object(table) if (section, field) == ("storage", "archive") => table
            .iter()
            .map(|(field, value)| (field.clone(), redacted(section, field, value)))
            .collect(),
        Value::Object(table) if table.is_empty() => value.clone(),
        Value::Object(_) => HIDDEN.into(),
    }
}
