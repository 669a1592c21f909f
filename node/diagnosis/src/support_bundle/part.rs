//! The files that one node contributes to a support bundle. They come from its memory, so they need
//! no store and no lease.

use std::collections::BTreeMap;
use std::num::NonZero;

use muster_actors::System;
use muster_actors::tasks::{TaskStatus, Tasks};
use muster_base::redaction::known_phrases;
use muster_base::{metrics, recent_warnings};
use muster_certificates::Certificates;
use muster_config::Config;
use muster_tenant_state::domains::StoredDomains;
use muster_tenant_state::settings::SettingsDocument;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{MissingPart, settings};
use crate::health::{self, NodeHealth};
use crate::state::Diagnosis;

/// The size at which a file is cut, in bytes.
const FILE_BYTES_MAX: usize = 1 << 20;

const HEALTH_FILE: &str = "health.json";
const VIEW_FILE: &str = "view.json";

/// The state of a running node from which its files are made.
pub struct NodeSources<'a> {
    /// The actors. `None`: the node still waits for the store or for other nodes.
    pub system: Option<&'a System>,
    /// The background tasks.
    pub tasks: &'a Tasks,
    /// The state that the node keeps for administrators.
    pub diagnosis: &'a Diagnosis,
    /// The certificates of the domains.
    pub certificates: &'a Certificates,
    /// The added domains and the settings.
    pub domains: &'a StoredDomains,
}

/// The files of one node, without secrets and without the content of messages.
#[derive(Serialize, Deserialize)]
pub struct NodePart {
    /// The name of the node.
    pub(super) node: String,
    /// The text of each file, by name.
    pub(super) files: BTreeMap<String, String>,
    /// The files that are absent or cut.
    pub(super) missing: Vec<MissingPart>,
}

/// The program and the machine of a node.
#[derive(Serialize)]
struct Versions<'a> {
    muster: &'a str,
    openssl: &'a str,
    kernel: Option<&'a str>,
    architecture: &'a str,
    cpus: Option<NonZero<usize>>,
}

impl NodePart {
    /// The files of a running node.
    pub(crate) fn of_node(sources: &NodeSources<'_>) -> Self {
        let settings = &sources.domains.settings;
        let config = settings.config();
        let mut part = Self::of_settings(&config, &settings.status().document);

        let redacted = |task: TaskStatus| TaskStatus {
            last_error: task.last_error.as_deref().map(known_phrases),
            ..task
        };
        let tasks: Vec<_> = sources.tasks.status().into_iter().map(redacted).collect();
        let warnings = recent_warnings::all()
            .into_iter()
            .map(|warning| json!(warning).to_string() + "\n");
        part.add_json("tasks.json", &tasks);
        part.add("warnings.jsonl", warnings.collect());
        part.add("metrics.txt", metrics::render());
        part.add_json("traffic.json", &sources.diagnosis.traffic.last_hour());
        part.add_json("events.json", &sources.diagnosis.events.all());

        if let Some(system) = sources.system {
            let health = health::of_node(system, &config, sources.certificates, sources.domains);
            part.add_json(HEALTH_FILE, &health.redacted());
            part.add_json(VIEW_FILE, &system.status());
        } else {
            let reason = "The node is starting, and waits for the store or for other nodes.";
            part.note_missing(HEALTH_FILE, reason);
            part.note_missing(VIEW_FILE, reason);
        }

        part
    }

    /// The files that need no running node: the versions and the settings.
    pub(super) fn of_settings(config: &Config, stored: &SettingsDocument) -> Self {
        let mut part = Self {
            node: config.node.id.clone(),
            files: BTreeMap::new(),
            missing: Vec::new(),
        };

        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").ok();
        let versions = Versions {
            muster: env!("CARGO_PKG_VERSION"),
            openssl: openssl::version::version(),
            kernel: kernel.as_deref().map(str::trim),
            architecture: std::env::consts::ARCH,
            cpus: std::thread::available_parallelism().ok(),
        };
        part.add_json("versions.json", &versions);
        part.add("settings.txt", settings::text(config, stored));

        part
    }

    /// The health of the node. `None`: its file is absent or cut.
    pub(super) fn health(&self) -> Option<NodeHealth> {
        serde_json::from_str(self.files.get(HEALTH_FILE)?).ok()
    }

    pub(super) fn note_missing(&mut self, part: &str, reason: &str) {
        self.missing
            .push(MissingPart::new(&self.node, part, reason));
    }

    fn add_json(&mut self, name: &str, value: &impl Serialize) {
        self.add(name, format!("{:#}\n", json!(value)));
    }

    fn add(&mut self, name: &str, mut text: String) {
        if text.len() > FILE_BYTES_MAX {
            let reason = format!(
                "The file has {} bytes, and is cut at {FILE_BYTES_MAX}.",
                text.len()
            );
            self.note_missing(&format!("the end of {name}"), &reason);
            text.truncate(text.floor_char_boundary(FILE_BYTES_MAX));
        }

        self.files.insert(name.to_owned(), text);
    }
}
