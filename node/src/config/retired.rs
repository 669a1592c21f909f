//! Settings of earlier versions. Each gets an error that names its replacement, or says that it was removed.

use toml::{Table, Value};

use super::error::ConfigErrors;

/// The change of a setting.
#[derive(Clone, Copy)]
pub(super) enum Change {
    /// The setting has this new name.
    Renamed(&'static str),
    /// The setting is a constant with this value.
    Removed(&'static str),
}

use Change::{Removed, Renamed};

/// All retired settings, as section and key.
pub(super) const RETIRED: [(&str, Change); 23] = [
    ("admin.cluster_folder", Renamed("admin.cluster_directory")),
    ("auth.remembered_max", Renamed("auth.credential_cache_max")),
    ("auth.remembered_seconds_max", Renamed("auth.credential_cache_seconds_max")),
    ("calls.credential_seconds", Removed("one day")),
    ("cluster.min_copies", Renamed("cluster.copies_min")),
    ("guards.connections_per_address_max", Renamed("limits.connections_per_address_max")),
    ("guards.connects_per_address_max", Renamed("limits.connections_per_address_per_second_max")),
    ("guards.failures_of_strangers_max", Renamed("limits.failures_from_new_addresses_max")),
    ("guards.failures_per_account_max", Renamed("limits.failures_per_account_max")),
    ("guards.failures_per_address_max", Renamed("limits.failures_per_address_max")),
    ("guards.log_ins_at_once_max", Renamed("limits.logins_at_once_max")),
    ("guards.log_ins_per_second_max", Renamed("limits.logins_per_second_max")),
    ("guards.log_ins_waiting_max", Removed("10000")),
    ("guards.registrations_per_address_max", Renamed("limits.registrations_per_address_max")),
    ("limits.attributes_max", Removed("64")),
    ("limits.depth_max", Removed("64")),
    ("limits.presence_bytes_max", Removed("16 KiB")),
    ("listener.guarded", Renamed("listener.rate_limited")),
    ("metrics.buckets_seconds", Removed("nine buckets from 1 ms to 10 s")),
    ("node.arbiters", Renamed("node.threads")),
    ("storage.tail_bytes_max", Renamed("storage.recent_writes_bytes_max")),
    ("storage.tail_seconds_max", Renamed("storage.recent_writes_seconds_max")),
    ("upload.folder", Renamed("upload.directory")),
];

/// All retired values: the setting, the old value and the new one.
const RETIRED_VALUES: [(&str, &str, &str); 1] = [("upload.store", "folder", "directory")];

/// Reports and removes the retired keys and values below this path, so that they cause no further errors.
pub(super) fn refuse(table: &mut Table, path: &str, errors: &mut ConfigErrors) {
    table.retain(|key, value| match value {
        _ if report(path, key, errors) => false,
        Value::String(text) => !report_value(&format!("{path}{key}"), text, errors),
        Value::Table(section) if !section.is_empty() => {
            refuse(section, &format!("{path}{key}."), errors);
            !section.is_empty()
        }
        Value::Array(entries) => {
            for (index, entry) in entries.iter_mut().enumerate() {
                if let Value::Table(entry) = entry {
                    refuse(entry, &format!("{path}{key}.{index}."), errors);
                }
            }
            true
        }
        _ => true,
    });
}

/// Reports the value of a setting if it is retired.
fn report_value(setting: &str, value: &str, errors: &mut ConfigErrors) -> bool {
    let found = RETIRED_VALUES.iter().find(|(known, old, _)| (*known, *old) == (setting, value));
    if let Some((_, old, new)) = found {
        errors.at(
            setting,
            format!("the value \"{old}\" was renamed to \"{new}\""),
            format!("write \"{new}\""),
        );
    }
    found.is_some()
}

/// Reports the key if it is retired. `path` is its section with a final dot, such as `listener.0.` or `storage.archive.`.
fn report(path: &str, key: &str, errors: &mut ConfigErrors) -> bool {
    let Some((section, rest)) = path.split_once('.') else { return false };
    let Some((_, change)) = RETIRED.iter().find(|(old, _)| old.split_once('.') == Some((section, key)))
    else {
        return false;
    };
    let (message, fix) = match change {
        Removed(value) => (format!("was removed; its value is always {value}"), "delete it".to_owned()),
        Renamed(new) => {
            let new = new.replacen('.', &format!(".{rest}"), 1);
            let variable = new.replace('.', "__").to_uppercase();
            (format!("was renamed to {new}"), format!("use the new key, or the variable MUSTER_{variable}"))
        }
    };
    errors.at(&format!("{path}{key}"), message, fix);
    true
}
