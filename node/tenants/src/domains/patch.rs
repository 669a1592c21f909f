//! Applies the settings of a request to the record of a domain, and checks the result.

use muster_certificates::Certificate;
use muster_config::cluster_keys::{self, Values};
use muster_config::{FILE_SUFFIX, push, source_has_file};
use muster_tenant_state::domains::{CERTIFICATE, DomainRecord, StoredDomains, WITH_SECRETS};
use serde_json::{Map, Value};

use super::DomainError::{self, Conflict, Invalid};

/// The size of the settings of a domain as JSON, in bytes, without secrets and certificates.
const SETTINGS_BYTES_MAX: usize = 16 * 1024;
/// The addresses of rooms, nodes and files contain these names, so only a new
/// domain can choose them.
const FIXED: [&str; 4] = ["name", "conference", "pubsub", "upload"];

/// The record after a JSON merge patch (RFC 7396). Secrets and the certificate are encrypted, and
/// leave the settings.
pub(super) fn apply(
    stored: &StoredDomains,
    name: &str,
    mut record: DomainRecord,
    mut patch: Map<String, Value>,
) -> Result<DomainRecord, DomainError> {
    if let Some(key) = FIXED
        .iter()
        .find(|key| patch.contains_key(**key) && stored.record(name).is_some())
    {
        return Err(Invalid(format!(
            "{key} cannot be changed, because stored addresses contain it"
        )));
    }
    let old = flat_keys(name, &record);
    match (patch.remove("certificate"), patch.remove("key")) {
        (None, None) => {}
        (Some(Value::Null), None | Some(Value::Null)) => record.uploaded = None,
        (Some(Value::String(chain)), Some(Value::String(key))) => {
            check_certificate(name, &chain, &key).map_err(Invalid)?;
            record.uploaded =
                Some(stored.seal(name, CERTIFICATE, format!("{chain}\n{key}").as_bytes())?);
        }
        _ => {
            return Err(Invalid(
                "give certificate and key together, both as PEM text".into(),
            ));
        }
    }
    cluster_keys::convert_texts(&format!("domain.{name}"), &mut patch);
    let changed = WITH_SECRETS.map(|section| patch.contains_key(section));
    for section in WITH_SECRETS {
        if let Some(Value::Object(sources)) = patch.get_mut(section) {
            take_secrets(stored, name, section, sources, &mut record)?;
        }
    }
    merge(&mut record.settings, patch);
    let sources = WITH_SECRETS.map(|section| record.settings.get(section));
    let is_used = |purpose: &str| {
        sources
            .iter()
            .flatten()
            .find_map(|all| all.get(purpose.split('.').next()?))
            .is_some()
    };
    record.secrets.retain(|purpose, _| is_used(purpose));
    // A secret that is given again has a new seal, so it does not count as kept.
    let new = flat_keys(name, &record);
    let (kept, other): (Vec<_>, Vec<_>) = old
        .keys()
        .chain(new.keys())
        .partition(|key| old.get(*key) == new.get(*key));
    muster_tenant_state::settings::check_destinations(other.into_iter(), &kept.into_iter())
        .map_err(|error| Invalid(error.to_string()))?;
    check(stored, name, record, changed)
}

/// Checks a record. The flags name the changed tables of [`WITH_SECRETS`].
pub(super) fn check(
    stored: &StoredDomains,
    name: &str,
    record: DomainRecord,
    [has_new_sources, has_new_push]: [bool; 2],
) -> Result<DomainRecord, DomainError> {
    if serde_json::to_string(&record.settings).is_ok_and(|json| json.len() > SETTINGS_BYTES_MAX) {
        return Err(Invalid(format!(
            "the settings of a domain can have {SETTINGS_BYTES_MAX} bytes"
        )));
    }
    let domain = stored
        .config
        .stored_domain(name, &record.settings)
        .map_err(Invalid)?;
    stored
        .settings
        .config()
        .check_names(&domain)
        .map_err(Conflict)?;
    if has_new_sources {
        stored
            .check_sources(name, &record)
            .map_err(|error| Invalid(error.to_string()))?;
    }
    if has_new_push {
        stored
            .push_providers(name, &record)
            .map_err(|error| Invalid(error.to_string()))?;
    }
    Ok(record)
}

/// The settings and the sealed secrets of a record, with the keys that a domain has among the
/// cluster's settings.
fn flat_keys(name: &str, record: &DomainRecord) -> Values {
    let secrets = record.secrets.iter().flat_map(|(purpose, sealed)| {
        WITH_SECRETS.map(|section| {
            (
                format!("domain.{name}.{section}.{purpose}"),
                Value::from(&**sealed),
            )
        })
    });
    cluster_keys::flatten(
        secrets.chain([(format!("domain.{name}"), record.settings.clone().into())]),
    )
}

/// Moves the contents of files from the tables of a section to the secrets of the record.
fn take_secrets(
    stored: &StoredDomains,
    name: &str,
    section: &str,
    sources: &mut Map<String, Value>,
    record: &mut DomainRecord,
) -> Result<(), DomainError> {
    for (source, table) in sources {
        let Some(table) = table.as_object_mut() else {
            // An array would also be read as the settings of a source, with paths
            // of files among them.
            if table.is_null() || section == "push" && source == push::TRUSTED_GATEWAYS {
                continue;
            } else {
                return Err(Invalid(format!("{section}.{source} must be an object")));
            }
        };
        for key in Vec::from_iter(table.keys().cloned()) {
            let purpose = format!("{source}.{key}");
            if let Some(content) = purpose.strip_suffix(FILE_SUFFIX) {
                let why = format!(
                    "{section}.{purpose}: the nodes read no files; give the content as {section}.{content}"
                );
                return Err(Invalid(why));
            }
            let is_secret = if section == "push" {
                push::SECRETS.contains(&&*key)
            } else {
                source_has_file(source, &key)
            };
            match is_secret.then(|| table.remove(&key)).flatten() {
                None => {}
                Some(Value::Null) => drop(record.secrets.remove(&purpose)),
                Some(Value::String(secret)) => {
                    let sealed = stored.seal(name, &purpose, secret.as_bytes())?;
                    record.secrets.insert(purpose, sealed);
                }
                Some(_) => return Err(Invalid(format!("{section}.{purpose} must be text"))),
            }
        }
    }
    Ok(())
}

/// RFC 7396 §2.
fn merge(target: &mut Map<String, Value>, patch: Map<String, Value>) {
    for (key, value) in patch {
        match (value, target.remove(&key)) {
            (Value::Null, _) => {}
            (Value::Object(patch), old) => {
                let mut table = if let Some(Value::Object(table)) = old {
                    table
                } else {
                    Map::new()
                };
                merge(&mut table, patch);
                target.insert(key, table.into());
            }
            (value, _) => drop(target.insert(key, value)),
        }
    }
}

fn check_certificate(name: &str, chain: &str, key: &str) -> Result<(), String> {
    let certificate = Certificate::from_upload(format!("{chain}\n{key}").as_bytes())?;
    certificate.check_usable(&[&jid::dns_name(name)])
}
