//! The settings that are lists. `add` and `remove` edit the stored list within the
//! compare-and-set, so simultaneous changes keep each other's entries.

use std::collections::HashSet;

use muster_config::addresses;
use muster_config::cluster_keys::{self, Definition, Values};
use muster_proto::names::Name;
use muster_proto::options::Options;
use serde_json::Value;

use super::document::{SettingChange, SettingsDocument};
use super::editor::SettingsError::{self, Conflict, Invalid};
use super::editor::{Edit, Editor, SettingsPatch};

const LEGAL_HOLD: &str = "archive.legal_hold";

/// The entries that a list has with this value. Addresses have their normal form.
fn entries(definition: &Definition, value: Option<&Value>) -> Vec<String> {
    let value = value.filter(|value| !value.is_null());
    let all = value.unwrap_or(&definition.default).as_array();
    let texts = all.into_iter().flatten().filter_map(Value::as_str);

    if definition.addresses("").is_some() {
        texts.flat_map(addresses::of_stored).collect()
    } else {
        texts.map(str::to_owned).collect()
    }
}

/// The entries of `list` that `other` lacks.
fn without(list: &[String], other: &[String]) -> Vec<String> {
    let other = HashSet::<&String>::from_iter(other);
    let rest = list.iter().filter(|entry| !other.contains(entry));
    rest.cloned().collect()
}

/// The lists that give a right to a name, without that name.
///
/// A receiver needs an address, so its last one stays. [`muster_proto::names`] then refuses the
/// next holder. The journal of an account continues. A room only leaves the contacts.
pub(super) fn revoked(values: &Values, name: &Name, options: &Options) -> Values {
    let revoke = |(key, value): (&String, &Value)| {
        let (definition, entry) = cluster_keys::find(key).filter(|(it, _)| it.is_revoked())?;
        let old = entries(definition, Some(value));
        let new = Vec::from_iter(old.iter().filter(|it| !name.covers(it)).cloned());

        let is_receiver = definition.field == "addresses";
        let journal = values.get(&format!("{}.{entry}.journal", definition.section));
        let continues = journal == Some(&Value::Bool(true)) && name.host().is_none();
        let stays = is_receiver && (new.is_empty() || continues || name.is_room(options));
        (new != old && !stays).then(|| (key.clone(), new.into()))
    };
    values.iter().filter_map(revoke).collect()
}

impl Editor<'_> {
    /// Converts an administrator's value to the type of its key. `values` are the present settings.
    pub(super) fn typed(&self, key: &str, given: &Value, values: &Values) -> Result<Value, String> {
        let (definition, name) =
            cluster_keys::find(key).ok_or_else(|| cluster_keys::refusal(key))?;
        let Some(kind) = definition.addresses(name).filter(|_| !given.is_null()) else {
            return Ok(definition.typed(given.clone()));
        };

        let known = entries(definition, values.get(key));
        let parsed = kind.parse_value(given, &known, &self.config.options);
        parsed.map_err(|why| format!("{key}: {why}"))
    }

    /// Applies `add` and `remove` of a patch to the lists, and puts the results into `changes`.
    pub(super) fn edit_lists(
        &self,
        patch: &SettingsPatch,
        values: &Values,
        changes: &mut Values,
    ) -> Result<(), SettingsError> {
        let domains = self.config.domain_names();

        for (edits, adds) in [(&patch.remove, false), (&patch.add, true)] {
            for (key, given) in cluster_keys::flatten(edits.clone()) {
                let key = cluster_keys::with_domain(&key, &domains);
                let (definition, _) =
                    cluster_keys::find(&key).ok_or_else(|| Invalid(cluster_keys::refusal(&key)))?;
                if !definition.default.is_array() {
                    return Err(Invalid(format!(
                        "{key}: is no list (use `muster config set`)"
                    )));
                }

                let given = self.resolve([(key.clone(), given)].into(), values)?;
                let given = given.get(&key).filter(|it| !it.is_null());
                let given = given.map(|it| entries(definition, Some(it)));
                let given = given.filter(|it| !it.is_empty());
                let given = given.ok_or_else(|| Invalid(format!("{key}: names no entry")))?;

                let old = entries(definition, changes.get(&key).or(values.get(&key)));
                let absent = without(&given, &old);
                let new = match absent.first() {
                    None if adds => continue,
                    Some(_) if adds => [old, absent].concat(),
                    None => without(&old, &given),
                    // After a slip of the pen, the intended entry would stay unnoticed.
                    Some(entry) => {
                        return Err(Invalid(format!(
                            "{key}: has no entry {entry:?} (see `muster config show {key}`)",
                            key = muster_shell::quote(&key)
                        )));
                    }
                };
                changes.insert(key, new.into());
            }
        }
        Ok(())
    }
}

/// Refuses `changes` that drop entries of a list of addresses, unless the author of the patch
/// evidently means that. Another administrator may have added these entries.
///
/// A new legal hold joins the earlier ones instead, because a refusal would leave its data
/// unprotected.
pub(super) fn keep_entries(
    patch: &SettingsPatch,
    document: &SettingsDocument,
    values: &Values,
    changes: &mut Values,
    domains: &[String],
) -> Result<(), SettingsError> {
    if patch.revision.is_some() || patch.replaces_lists {
        return Ok(());
    }
    let given = cluster_keys::flatten(patch.changes.clone()).into_iter();
    let is_empty = |it: &Value| *it == "[]" || *it == Value::Array(vec![]);
    // A program that knows no holds sends an empty list, so that list must release none.
    let cleared = given.filter(|(key, it)| it.is_null() || is_empty(it) && key != LEGAL_HOLD);
    let cleared = Vec::from_iter(cleared.map(|(key, _)| cluster_keys::with_domain(&key, domains)));

    for (key, value) in changes {
        // The list of a group, such as the addresses of a webhook, changes with its other keys.
        let Some((definition, _)) = cluster_keys::find(key)
            .filter(|(it, name)| it.addresses(name).is_some() && cluster_keys::group(key) == key)
        else {
            continue;
        };
        let is_meant = match &patch.file {
            // An outdated file must not release a hold.
            Some(_) if key == LEGAL_HOLD => false,
            Some(_) => document
                .entries
                .get(key)
                .is_none_or(|it| it.file == patch.file),
            None => cleared.contains(key),
        };

        let old = entries(definition, values.get(key));
        let new = entries(definition, Some(&*value));
        let dropped = without(&old, &new).join(",");
        if is_meant || dropped.is_empty() {
            continue;
        }

        let added = without(&new, &old);
        if key == LEGAL_HOLD && patch.file.is_none() && !added.is_empty() {
            *value = [old, added].concat().into();
            continue;
        }
        let removal = muster_shell::quote(&format!("{key}={dropped}"));
        let mut fix = format!("to drop them, run `muster config remove {removal}`");
        if !added.is_empty() {
            let addition = muster_shell::quote(&format!("{key}={}", added.join(",")));
            fix = format!("to keep them, run `muster config add {addition}`; {fix}");
        }
        return Err(Conflict(format!(
            "{key}: the change would drop {dropped} from the list, so nothing was changed ({fix})"
        )));
    }
    Ok(())
}

/// Tells the author of a change that [`keep_entries`] has not let it replace the legal holds.
pub(super) fn warning(edit: &Edit<'_>, changes: &[SettingChange]) -> Option<String> {
    let Edit::Patch(patch) = edit else {
        return None;
    };
    let change = changes.iter().find(|it| it.key == LEGAL_HOLD)?;
    let has_entries = |list: &Value| list.get(0).is_some();
    let is_set = cluster_keys::flatten(patch.changes.clone()).contains_key(LEGAL_HOLD)
        && patch.revision.is_none()
        && patch.file.is_none();

    (is_set && has_entries(&change.old) && has_entries(&change.new))
        .then(|| "the earlier legal holds stay until `muster config remove` releases them".into())
}
