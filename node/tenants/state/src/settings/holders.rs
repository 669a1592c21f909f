//! Keeps an undo from giving the rights of a removed [holder](muster_proto::names) to the next one.

use std::collections::BTreeSet;

use muster_actors::storage::Storage;
use muster_proto::accounts::REMOVALS;
use muster_proto::names::{self, Name};
use muster_proto::revisions::Revision;
use serde_json::Value;

use super::{SettingChange, SettingsError};

/// The accounts, rooms, groups and domains that a value names.
fn names_in(value: &Value) -> BTreeSet<Name> {
    match value {
        Value::String(text) if text.contains(['@', '.', ':']) => {
            Name::parse(text).into_iter().collect()
        }
        Value::Array(all) => all.iter().flat_map(names_in).collect(),
        Value::Object(all) => all.values().flat_map(names_in).collect(),
        _ => BTreeSet::new(),
    }
}

/// Checks the draft that undoes a revision of this date.
///
/// # Errors
/// The draft adds a name whose holder was removed since, or the store has failed.
pub async fn check_holders(
    storage: &dyn Storage,
    draft: &Revision,
    date: u64,
) -> Result<(), SettingsError> {
    for SettingChange { key, old, new } in SettingChange::all(draft) {
        for name in names_in(&new).difference(&names_in(&old)) {
            let mut is_removed = names::changed_since(storage, name, date).await?.is_some();
            if let Name::Address(address) = name {
                let removal = REMOVALS.contains(address.domain().as_str(), address.as_str());
                is_removed |= removal.read(storage).await?;
            }

            if is_removed {
                return Err(SettingsError::Conflict(format!(
                    "{key} would name {name} again, which was removed; set the value anew, or name another revision"
                )));
            }
        }
    }
    Ok(())
}
