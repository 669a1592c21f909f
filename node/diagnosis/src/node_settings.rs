//! The own keys of all nodes with their sources, side by side.

use std::collections::{BTreeMap, HashMap};

use data_encoding::HEXLOWER;
use muster_config::{Config, Setting, Source};
use muster_tenant_state::settings::{StoredSettings, shown};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

/// Sections that should be the same at all nodes.
const SHARED_SECTIONS: [&str; 4] = ["acme.enabled", "acme.directory_url", "archive.", "domain."];
/// Keys in these sections that can differ between machines.
const PER_NODE_KEYS: [&str; 3] = [".certificate", ".key", ".web_url"];

/// The answer of a node.
#[derive(Serialize, Deserialize)]
pub struct NodeSettings {
    file: String,
    settings: Vec<Setting>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct ClusterSettings {
    /// The configuration file of each node.
    files: BTreeMap<String, String>,
    pub settings: Vec<ClusterSetting>,
}

/// A setting of the cluster.
#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterSetting {
    /// For example `node.weight`, or `listener.0.address` for the first listener.
    pub key: String,
    /// One entry if all nodes agree.
    pub values: Vec<SettingValue>,
}

/// A value with the nodes that have it.
#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct SettingValue {
    /// As in the file; null: none.
    pub value: Value,
    pub source: Source,
    /// The line of the file at the first of the nodes, or the environment variable.
    place: Option<String>,
    pub nodes: Vec<String>,
}

pub(crate) fn of_node(config: &Config) -> NodeSettings {
    NodeSettings {
        file: config.file.display().to_string(),
        settings: config.settings.clone(),
    }
}

/// A hash of the settings that should be the same at all nodes.
pub(crate) fn fingerprint(settings: &StoredSettings) -> String {
    let config = settings.config();
    let of_file = settings.status().document.left_to_file(&config);
    let of_file = Vec::from_iter(of_file.iter().map(|(key, value)| (key, shown(key, value))));
    let is_common = |setting: &&Setting| {
        let key = setting.key.as_str();
        SHARED_SECTIONS
            .iter()
            .any(|section| key.starts_with(section))
            && !PER_NODE_KEYS.iter().any(|name| key.ends_with(name))
    };
    let common = config
        .settings
        .iter()
        .filter(is_common)
        .map(|setting| (&setting.key, &setting.value));
    let hash = openssl::sha::sha256(
        json!([common.collect::<Vec<_>>(), of_file])
            .to_string()
            .as_bytes(),
    );
    HEXLOWER.encode(&hash[..8])
}

/// Groups the nodes by value. The settings stay in the order of the first node.
fn merged(nodes: impl Iterator<Item = (String, Vec<Setting>)>) -> Vec<ClusterSetting> {
    let mut all = Vec::<ClusterSetting>::new();
    let mut places = HashMap::new();
    for (node, settings) in nodes {
        for Setting {
            key,
            value,
            source,
            place,
        } in settings
        {
            let index = *places.entry(key.clone()).or_insert(all.len());
            if index == all.len() {
                all.push(ClusterSetting {
                    key,
                    values: vec![],
                });
            }
            let values = &mut all[index].values;
            match values
                .iter_mut()
                .find(|of| of.value == value && of.source == source)
            {
                Some(of) => of.nodes.push(node.clone()),
                None => values.push(SettingValue {
                    value,
                    source,
                    place,
                    nodes: vec![node.clone()],
                }),
            }
        }
    }
    all
}

/// Merges the answers of all nodes.
pub fn of_cluster(answers: BTreeMap<String, Option<NodeSettings>>) -> ClusterSettings {
    let nodes: Vec<_> = answers
        .into_iter()
        .filter_map(|(node, answer)| Some((node, answer?)))
        .collect();
    let files = nodes
        .iter()
        .map(|(node, answer)| (node.clone(), answer.file.clone()))
        .collect();
    ClusterSettings {
        files,
        settings: merged(
            nodes
                .into_iter()
                .map(|(node, answer)| (node, answer.settings)),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_agree_are_one_entry() {
        let setting = |key: &str, value: i32, line: u8| Setting {
            key: key.to_owned(),
            value: value.into(),
            source: Source::File,
            place: Some(format!("line {line}")),
        };
        let nodes = [
            (
                "a".to_owned(),
                vec![
                    setting("node.weight", 100, 2),
                    setting("limits.resources_max", 64, 9),
                ],
            ),
            (
                "b".to_owned(),
                vec![
                    setting("node.weight", 200, 2),
                    setting("limits.resources_max", 64, 7),
                ],
            ),
        ];
        let seen = merged(nodes.into_iter());
        let nodes = |index: usize| {
            seen[index]
                .values
                .iter()
                .map(|of| of.nodes.join(" "))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (seen[0].key.as_str(), nodes(0)),
            ("node.weight", vec!["a".into(), "b".into()])
        );
        assert_eq!(
            (seen[1].key.as_str(), nodes(1)),
            ("limits.resources_max", vec!["a b".into()])
        );
    }
}
