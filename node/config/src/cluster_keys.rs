//! The keys that belong to the cluster. All other keys belong to one node.
//!
//! A key of the cluster is flat, and has the name of a list's entry in place of its
//! position: `webhook.shop.url`. It never names a file: `webhook.shop.secret` is the
//! content of `secret_file`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jid::BareJid;
use muster_features::server::contact_addresses::PURPOSES;
use serde_json::{Value, json};

use super::addresses::{self, Entries};
use super::receivers::normalised;
use super::sections::Sections;
use super::{
    Component, DomainSettings, FILE_SUFFIX, Peer, RedisStream, Webhook, accounts, push, units,
};

/// Settings by their flat keys.
pub type Values = BTreeMap<String, Value>;

/// The sections that have named entries.
pub(super) const LISTS: [&str; 7] = [
    "domain",
    "component",
    "peer",
    "webhook",
    "redis_stream",
    "filter",
    "block_list",
];

/// Whether a key directly below a section belongs to the cluster.
pub(super) fn is_of_cluster(section: &str, key: &str) -> bool {
    let is = |keys: &[&str]| keys.contains(&key);
    match section {
        "block_list" | "filter" | "calls" | "component" | "limits" | "peer" | "redis_stream"
        | "rooms" | "webhook" => true,
        "admin" => is(&["admins", "viewers", "totp_required", "backup_days_max"]),
        "auth" => is(&["iterations", "token_days_max"]),
        "upload" => is(&["file_bytes_max", "account_bytes_max", "component_bytes_max"]),
        // A node needs these keys to open the store.
        "archive" => !is(&["search", "compressed"]),
        // Listeners and certificates need these keys before the store answers.
        "domain" => !is(&[
            "name",
            "conference",
            "pubsub",
            "upload",
            "web_url",
            "certificate",
            "key",
        ]),
        "federation" => !is(&["ca", "name_server"]),
        "sites" => !is(&["listen", "addresses"]),
        _ => false,
    }
}

/// A key without the name of an entry.
pub struct Definition {
    /// The name of the section.
    pub section: String,
    /// The part after the section and the name, such as `accounts.ldap.urls`.
    pub field: String,
    /// The value if the key is not set.
    pub default: Value,
    /// Whether the value is the content of a file.
    pub is_secret: bool,
    is_of_cluster: bool,
}

static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    fn add(section: &str, prefix: &str, table: &Value, all: &mut Vec<Definition>) {
        for (name, default) in table.as_object().into_iter().flatten() {
            let field = format!("{prefix}{name}");
            if default.as_object().is_some_and(|table| !table.is_empty()) {
                add(section, &format!("{field}."), default, all);
            } else if field != "name" || !LISTS.contains(&section) {
                all.push(Definition {
                    section: section.to_owned(),
                    default: default.clone(),
                    is_secret: field.ends_with(FILE_SUFFIX),
                    is_of_cluster: is_of_cluster(
                        section,
                        field.split('.').next().unwrap_or_default(),
                    ),
                    field: field.trim_end_matches(FILE_SUFFIX).to_owned(),
                });
            }
        }
    }
    let mut sections = json!(Sections::default());
    let mut all = Vec::new();
    sections["component"] = json!(Component::default());
    sections["peer"] = json!(Peer::default());
    sections["webhook"] = json!(Webhook::default());
    sections["redis_stream"] = json!(RedisStream::default());
    sections["filter"] = json!(super::Filter::default());
    sections["block_list"] = json!(muster_proto::rules::block_lists::BlockList::default());
    sections["domain"] = json!(DomainSettings::default());
    sections["domain"]["contacts"] = PURPOSES
        .iter()
        .map(|purpose| (*purpose, json!([])))
        .collect();
    sections["domain"]["accounts"] = json!({
        "ldap": muster_ldap::Settings::default(),
        "http": accounts::Http::default(),
        "jwt": accounts::Jwt::default(),
        "oidc": accounts::Oidc::default(),
    });
    sections["domain"]["push"] = json!({
        (push::TRUSTED_GATEWAYS): [],
        "apns": push::Apns::default(),
        "fcm": push::Fcm::default(),
        "webpush": push::WebPush::default(),
    });
    for (name, table) in sections.as_object().into_iter().flatten() {
        add(name, "", table, &mut all);
    }
    all
});

/// The definitions of all keys of the cluster.
pub fn definitions() -> impl Iterator<Item = &'static Definition> {
    DEFINITIONS.iter().filter(|it| it.is_of_cluster)
}

fn find_any(key: &str) -> Option<(&'static Definition, &str)> {
    let (section, rest) = key.split_once('.')?;
    let fitting = DEFINITIONS
        .iter()
        .filter(|it| it.section == section)
        .filter_map(|it| {
            let name = rest.strip_suffix(&it.field)?;
            Some((
                it,
                if it.is_in_list() {
                    name.strip_suffix('.')?
                } else {
                    name.is_empty().then_some("")?
                },
            ))
        });
    fitting.min_by_key(|(_, name)| name.len())
}

/// The definition of a key of the cluster, and the name of its entry. The name is
/// empty outside of lists.
pub fn find(key: &str) -> Option<(&'static Definition, &str)> {
    find_any(key).filter(|(it, _)| it.is_of_cluster)
}

/// Why [`find`] does not know a key.
pub fn refusal(key: &str) -> String {
    let content = key.trim_end_matches(FILE_SUFFIX);
    let section = key.split('.').next().unwrap_or_default();
    if find(content).is_some() {
        format!("{key}: the nodes read no files for the cluster (give the content as {content})")
    } else if find_any(content).is_some() || section == "listener" || key == "domain.name" {
        format!(
            "{key}: belongs to one node (change it in the file of that node, and restart the node)"
        )
    } else {
        format!(
            "{key}: no such key (`muster config show --all` and /manual/settings list the keys)"
        )
    }
}

/// Whether `prefix` is this key, or a section, an entry or a table that contains it. A part of an
/// entry's name does not count.
pub fn is_within(key: &str, prefix: &str) -> bool {
    let Some(rest) = key.strip_prefix(prefix) else {
        return false;
    };
    let is_whole =
        |(it, _): (&Definition, _)| prefix == it.section || rest.len() <= it.field.len() + 1;
    rest.is_empty() || rest.starts_with('.') && find(key).is_none_or(is_whole)
}

/// The beginning of the keys that are valid only together with this one: an entry, a source of
/// accounts, a push service, or a small section.
pub fn group(key: &str) -> &str {
    match find(key) {
        Some((it, _))
            if ["accounts.", "push."]
                .iter()
                .any(|table| it.field.starts_with(table))
                || ["calls", "upload"].contains(&&*it.section) =>
        {
            key.rsplit_once('.').map_or(key, |(table, _)| table)
        }
        Some((it, _)) if it.is_in_list() && it.section != "domain" => {
            &key[..key.len() - it.field.len() - 1]
        }
        _ => key,
    }
}

/// Gives the name of a domain or a peer in a key its normal form.
fn with_normal_name(key: &str) -> String {
    let Some((section @ ("domain" | "peer"), rest)) = key.split_once('.') else {
        return key.to_owned();
    };
    let name = find(key).map_or(rest, |(_, name)| name);
    format!("{section}.{}{}", normalised(name), &rest[name.len()..])
}

/// Adds the name of the first domain to a key such as `domain.title`. A given name gets its
/// normal form.
pub fn with_domain(key: &str, domains: &[String]) -> String {
    let key = &*with_normal_name(key);
    let Some((rest, first)) = key.strip_prefix("domain.").zip(domains.first()) else {
        return key.to_owned();
    };
    let is_named = domains
        .iter()
        .any(|name| format!("{rest}.").starts_with(&format!("{name}.")));
    let is_field = |it: &Definition| {
        it.section == "domain" && it.field.split('.').next() == rest.split('.').next()
    };
    if !is_named && DEFINITIONS.iter().any(is_field) {
        format!("domain.{first}.{rest}")
    } else {
        key.to_owned()
    }
}

/// Turns tables, and the lists of a configuration file, into flat keys. It checks no key.
pub fn flatten(tables: impl IntoIterator<Item = (String, Value)>) -> Values {
    let is_map =
        |key: &str| definitions().any(|it| it.default.is_object() && key.ends_with(&it.field));
    let mut open = Vec::from_iter(tables);
    let mut flat = Values::new();
    while let Some((key, value)) = open.pop() {
        match value {
            Value::Object(table) if !is_map(&key) => {
                open.extend(
                    table
                        .into_iter()
                        .map(|(name, value)| (format!("{key}.{name}"), value)),
                );
            }
            Value::Array(entries) if LISTS.contains(&&*key) => {
                open.extend(entries.into_iter().map(|entry| named(&key, entry)));
            }
            value => drop(flat.insert(key, value)),
        }
    }
    flat
}

/// Moves the name of an entry into its key.
fn named(list: &str, mut entry: Value) -> (String, Value) {
    let name = entry
        .as_object_mut()
        .and_then(|table| table.remove("name"))
        .unwrap_or_default();
    let name = name.as_str().unwrap_or_default();
    // An entry exists only through its keys, and only a peer needs none.
    if list == "peer" && entry == json!({}) {
        entry = json!({ "address": "" });
    }
    let normal = BareJid::new(name).ok().filter(|_| list == "domain");
    (
        format!(
            "{list}.{}",
            normal.as_ref().map_or(name, |jid| jid.as_str())
        ),
        entry,
    )
}

/// The value for the content of a file: text, or else a list of bytes.
pub fn content(bytes: Vec<u8>) -> Value {
    String::from_utf8(bytes).map_or_else(|error| error.into_bytes().into(), Value::from)
}

impl Definition {
    /// Whether the section is a list of named entries.
    pub fn is_in_list(&self) -> bool {
        LISTS.contains(&&*self.section)
    }

    /// The key for the entry with this name.
    pub fn key(&self, name: &str) -> String {
        let Self { section, field, .. } = self;
        if self.is_in_list() {
            format!("{section}.{name}.{field}")
        } else {
            format!("{section}.{field}")
        }
    }

    /// The kind of its entries, if this key is a list of addresses. `name` is that of its entry.
    pub fn addresses<'a>(&self, name: &'a str) -> Option<Entries<'a>> {
        match (&*self.section, &*self.field) {
            ("admin", "admins" | "viewers") | ("limits", "exempt_accounts") => {
                Some(Entries::Accounts(None))
            }
            ("domain", "admins") => Some(Entries::Accounts(Some(name))),
            ("federation", "allow" | "deny") | ("filter", "domains") => Some(Entries::Domains),
            ("archive", "legal_hold") => Some(Entries::Hosted),
            ("webhook" | "redis_stream", "addresses") => Some(Entries::HostedOrAll),
            _ => None,
        }
    }

    /// Whether the removal of an account or a domain takes its name out of this list.
    pub fn is_revoked(&self) -> bool {
        self.field.starts_with("contacts.")
            || matches!(
                self.addresses(""),
                Some(Entries::Accounts(_) | Entries::HostedOrAll)
            )
    }

    /// Converts text to the type of this key. Text that does not fit stays, so that
    /// the check reports it.
    pub fn typed(&self, value: Value) -> Value {
        typed(&self.field, &self.default, value)
    }
}

/// Converts each text in a table to the type of its key. `prefix` is the key of the table, such as
/// `domain.example.org`.
pub fn convert_texts(prefix: &str, table: &mut serde_json::Map<String, Value>) {
    for (name, value) in table {
        let key = format!("{prefix}.{name}");
        match (find(&key), value) {
            (Some((definition, _)), value) => *value = definition.typed(value.take()),
            (None, Value::Object(inner)) => convert_texts(&key, inner),
            (None, _) => {}
        }
    }
}

/// See [`Definition::typed`].
pub(super) fn typed(field: &str, default: &Value, mut value: Value) -> Value {
    units::resolve(field, &mut value);
    let is_number = field.ends_with("_max") || field == "partitions";
    let is_text = default.is_string() || default.is_null() && !is_number;
    let Some(text) = value.as_str().filter(|_| !is_text).map(str::trim) else {
        return value;
    };

    if default.is_array() && !text.starts_with('[') {
        return entries(field, text).into();
    }
    match &*text.to_lowercase() {
        "true" | "yes" | "on" if default.is_boolean() => return true.into(),
        "false" | "no" | "off" if default.is_boolean() => return false.into(),
        _ => {}
    }
    let parsed = text.parse::<toml::Value>().ok().map(|parsed| json!(parsed));
    parsed
        .or_else(|| serde_json::from_str(text).ok())
        .unwrap_or(value)
}

/// The entries of a list that is given as text.
fn entries<'a>(field: &str, text: &'a str) -> Vec<&'a str> {
    let is_groups = field.ends_with("_groups");
    // The commas of a distinguished name separate no entries.
    if is_groups && text.contains('=') {
        return text
            .lines()
            .map(str::trim)
            .filter(|it| !it.is_empty())
            .collect();
    }

    let words = Vec::from_iter(addresses::words(text));
    // A URI can have a semicolon, and a telephone number can have spaces.
    let splits_uri = field.starts_with("contacts.") && words.iter().any(|it| !it.contains(':'));
    if is_groups || splits_uri {
        addresses::names(text).collect()
    } else {
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dots_in_a_name_separate_no_keys() {
        let key = "domain.search.example.accounts.ldap.urls";
        assert_eq!(
            find(key).map(|(it, name)| (&*it.field, name)),
            Some(("accounts.ldap.urls", "search.example"))
        );
        let prefixes = [
            "domain",
            "domain.search",
            "domain.search.example",
            group(key),
            "domain.search.example.acc",
        ];
        assert_eq!(
            prefixes.map(|prefix| is_within(key, prefix)),
            [true, false, true, true, false]
        );
        for given in [
            key,
            "domain.accounts.ldap.urls",
            "domain.Search.Example.accounts.ldap.urls",
        ] {
            assert_eq!(with_domain(given, &["search.example".into()]), key);
        }
    }

    #[test]
    fn text_gets_the_type_of_its_key() {
        for (key, text, value) in [
            ("domain.a.title", "1984", json!("1984")),
            ("calls.secret", "true", json!("true")),
            ("domain.a.quota.rooms_max", "7", json!(7)),
            (
                "calls.servers",
                "a, b\r\nc; d e",
                json!(["a", "b", "c", "d", "e"]),
            ),
            (
                "domain.a.contacts.sales",
                "tel:1 2, a:b",
                json!(["tel:1 2", "a:b"]),
            ),
            (
                "domain.a.accounts.ldap.admin_groups",
                "a b, c",
                json!(["a b", "c"]),
            ),
            (
                "domain.a.accounts.ldap.admin_groups",
                "cn=a,dc=b",
                json!(["cn=a,dc=b"]),
            ),
        ] {
            assert_eq!(find(key).unwrap().0.typed(text.into()), value);
        }
    }
}
