//! The API tokens that end with their [owner](StoredToken::owner).

use std::collections::BTreeMap;

use jid::BareJid;
use muster_config::cluster_keys::Values;
use muster_config::tokens::StoredToken;
use muster_proto::names::Name;
use muster_proto::options::Options;
use serde::Deserialize;
use serde_json::Value;

use super::document::{SettingChange, TOKEN};
use super::editor::Edit;

/// The owners by the names of their tokens.
pub(super) fn all(values: &Values) -> BTreeMap<String, BareJid> {
    let owner = |(key, value): (&String, &Value)| {
        let name = key.strip_prefix(TOKEN)?.to_owned();
        Some((name, StoredToken::deserialize(value).ok()?.owner?))
    };
    values.iter().filter_map(owner).collect()
}

/// The changes that remove the tokens of an account, or of all accounts of a host.
pub(super) fn revoked(values: &Values, name: &Name) -> Values {
    let owners = all(values).into_iter();
    let ended = owners.filter(|(_, owner)| name.covers(owner.as_str()));
    ended
        .map(|(token, _)| (format!("{TOKEN}{token}"), Value::Null))
        .collect()
}

/// Names the tokens that a change ends or suspends. `before` has the settings before the change.
pub(super) fn warnings(
    edit: &Edit<'_>,
    changes: &[SettingChange],
    before: &Options,
) -> Vec<String> {
    if matches!(edit, Edit::Revoke(_)) {
        let ended = changes.iter().filter_map(|it| it.key.strip_prefix(TOKEN));
        return ended
            .map(|token| format!("the API token {token} was removed with its owner"))
            .collect();
    }

    let Some(admins) = changes.iter().find(|it| it.key == "admin.admins") else {
        return vec![];
    };
    let is_dropped = |owner: &BareJid| {
        let mut kept = admins.new.as_array().into_iter().flatten();
        before.roles.admins.contains(owner) && !kept.any(|it| it.as_str() == Some(owner.as_str()))
    };
    let tokens = before.roles.token_owners.iter();
    tokens
        .filter(|(_, owner)| is_dropped(owner))
        .map(|(token, owner)| {
            format!("the API token {token} works only while {owner} is an administrator")
        })
        .collect()
}
