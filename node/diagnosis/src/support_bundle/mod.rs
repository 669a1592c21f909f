//! The support bundle: one archive with the state of all nodes of a cluster, for people who must
//! not see its secrets or messages.
//!
//! Each node redacts its own files before it sends them. The collecting node names the parts that
//! it has not received.

mod part;
mod settings;

use std::collections::BTreeMap;
use std::io;

use data_encoding::BASE64;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use muster_actors::System;
use muster_base::findings::Finding;
use muster_cluster::{Member, State};
use muster_config::Config;
use muster_proto::datetime;
use muster_tenant_state::settings::SettingsDocument;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::health;
pub use part::{NodePart, NodeSources};

// queue: Support bundles | one at once | – | none | The caller gets status 429.

/// The directory in the archive that has all files.
const DIRECTORY: &str = "muster-support";
/// The name of a missing part that stands for a whole node.
const ALL_FILES: &str = "all files";
/// The name in place of a node for the nodes whose names are unknown.
const OTHER_NODES: &str = "other nodes";

const INTRODUCTION: &str = "\
findings.json has the warnings of Health. Each directory below nodes/ has the files of one node.
The bundle contains no secrets and no messages. The sign … stands for removed text.
The manual describes each file: see docs/troubleshooting.md#collect-a-support-bundle.
";

/// A support bundle of one cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SupportBundle {
    /// The nodes that have files in the archive, sorted by name.
    pub nodes: Vec<String>,
    /// The parts that the archive lacks. Its `README.txt` lists them too.
    #[schema(inline)]
    pub missing: Vec<MissingPart>,
    /// A tar archive, compressed with gzip, in base64.
    pub archive: String,
}

/// A part that a support bundle lacks.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct MissingPart {
    /// The name of the node, or `other nodes` if their names are unknown.
    pub node: String,
    /// For example `all files`, `view.json` or `the end of metrics.txt`.
    pub part: String,
    /// Why the part is missing.
    pub reason: String,
}

impl MissingPart {
    fn new(node: &str, part: &str, reason: &str) -> Self {
        Self {
            node: node.to_owned(),
            part: part.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

impl std::fmt::Display for MissingPart {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}, {}: {}", self.node, self.part, self.reason)
    }
}

/// The reason why there is no bundle.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The node collects one bundle at a time.
    #[error("this node is collecting another support bundle; try again in ten seconds")]
    Busy,
    /// The files cannot be packed.
    #[error("the archive of the support bundle cannot be created: {0}")]
    Archive(#[from] io::Error),
}

/// Collects the files of this node and of all other members. It waits for a silent node until its
/// request times out.
///
/// # Errors
/// This node is collecting another bundle, or the archive cannot be created. An absent node or
/// store is no error.
pub async fn collect(sources: &NodeSources<'_>) -> Result<SupportBundle, BundleError> {
    let guard = sources
        .diagnosis
        .bundle_lock
        .clone()
        .try_lock_owned()
        .map_err(|_| BundleError::Busy)?;

    // This node sends no request to itself, because it may be no member of the view.
    let mut contents = Contents::new(NodePart::of_node(sources));
    match sources.system {
        Some(system) => contents.add_other_nodes(system).await,
        None => {
            let reason = "This node has not joined its cluster yet. Collect a further bundle at another node.";
            contents
                .absent
                .push(MissingPart::new(OTHER_NODES, ALL_FILES, reason));
        }
    }

    let packing = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        contents.pack()
    });
    Ok(packing.await.map_err(io::Error::other)??)
}

/// The bundle of a machine whose node does not answer. It has the version of this program and the
/// settings of the file. `reason` enters the bundle, so it must quote no input.
///
/// # Errors
/// The archive cannot be created.
pub fn without_node(config: &Config, reason: &'static str) -> Result<SupportBundle, BundleError> {
    let mut part = NodePart::of_settings(config, &SettingsDocument::default());
    part.note_missing(
        "all files except the versions and the settings of its file",
        reason,
    );

    let mut contents = Contents::new(part);
    let reason = "Only a running node can ask them. Collect a further bundle at another node.";
    contents
        .absent
        .push(MissingPart::new(OTHER_NODES, ALL_FILES, reason));

    Ok(contents.pack()?)
}

/// All that a bundle contains.
struct Contents {
    /// The name of the collecting node.
    collector: String,
    parts: Vec<NodePart>,
    /// The nodes without files.
    absent: Vec<MissingPart>,
    /// The warnings of Health. `None`: the collecting node has no view.
    findings: Option<Vec<Finding>>,
}

impl Contents {
    fn new(own: NodePart) -> Self {
        Self {
            collector: own.node.clone(),
            parts: vec![own],
            absent: Vec::new(),
            findings: None,
        }
    }

    /// Asks the other members at once, and derives the warnings of Health from
    /// the redacted answers.
    async fn add_other_nodes(&mut self, system: &System) {
        let members = system.members().into_iter().map(|seen| seen.member);
        let others = members.filter(|member| member.node.as_str() != self.collector);
        let answers = join_all(others.map(|member| ask(system, member))).await;
        for answer in answers {
            match answer {
                Ok(part) => self.parts.push(part),
                Err(missing) => self.absent.push(missing),
            }
        }

        let health_of = |part: &NodePart| {
            part.health()
                .map(|health| (part.node.clone(), Some(health)))
        };
        let silent = self
            .absent
            .iter()
            .map(|missing| (missing.node.clone(), None));
        let nodes: BTreeMap<_, _> = self
            .parts
            .iter()
            .filter_map(health_of)
            .chain(silent)
            .collect();
        self.findings = Some(health::warnings(&system.status(), &nodes));
    }

    fn pack(mut self) -> io::Result<SupportBundle> {
        self.parts.sort_by(|one, other| one.node.cmp(&other.node));
        let mut missing: Vec<_> = self
            .parts
            .iter_mut()
            .flat_map(|part| part.missing.drain(..))
            .collect();
        missing.append(&mut self.absent);

        let now = muster_actors::now();
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        let mut append = |path: &str, text: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(now.0 / 1_000);
            builder.append_data(&mut header, format!("{DIRECTORY}/{path}"), text.as_bytes())
        };

        append(
            "README.txt",
            &readme(&self.collector, &datetime::stamp(now), &missing),
        )?;
        if let Some(findings) = &self.findings {
            append("findings.json", &format!("{:#}\n", json!(findings)))?;
        }
        for part in &self.parts {
            for (name, text) in &part.files {
                append(&format!("nodes/{}/{name}", part.node), text)?;
            }
        }

        let archive = BASE64.encode(&builder.into_inner()?.finish()?);
        let nodes = self.parts.into_iter().map(|part| part.node).collect();
        Ok(SupportBundle {
            nodes,
            missing,
            archive,
        })
    }
}

/// The files of another member, or the reason why they are missing.
async fn ask(system: &System, member: Member) -> Result<NodePart, MissingPart> {
    let missing = |cause: &str| {
        let reason =
            format!("{cause}. If its process runs, collect a further bundle on its machine.");
        MissingPart::new(member.node.as_str(), ALL_FILES, &reason)
    };
    if member.state == State::Down {
        return Err(missing("The node is down"));
    }

    let answer = system
        .requests()
        .ask(member.incarnation, &crate::requests::SupportBundlePart)
        .await;
    answer.map_err(|error| missing(&format!("The node has not answered ({error})")))
}

/// The text of `README.txt`.
fn readme(collector: &str, time: &str, missing: &[MissingPart]) -> String {
    let lines: Vec<_> = missing.iter().map(|part| format!("- {part}\n")).collect();
    let gaps = if lines.is_empty() {
        "No part is missing.\n".to_owned()
    } else {
        format!("These parts are missing:\n{}", lines.concat())
    };

    format!(
        "Support bundle of Muster, collected on {collector} at {time}.\n\n{INTRODUCTION}\n{gaps}"
    )
}
