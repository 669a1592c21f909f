//! The results that commands print with `--json`, where the API has no response of the same shape.
//! Scripts depend on the names of these fields.

use std::borrow::Cow;
use std::collections::BTreeMap;

use muster_cluster::NodeId;
use muster_diagnosis::support_bundle::MissingPart;
use muster_messages::archives::ArchiveSize;
use serde::Serialize;
use serde_json::Value;

/// `muster version`.
#[derive(Serialize)]
pub(super) struct Version {
    pub(super) version: &'static str,
}

/// The check of a configuration that has no errors.
#[derive(Serialize)]
pub(super) struct CheckedConfig<'a> {
    pub(super) warnings: &'a [String],
}

/// `muster archive size` for all archives.
#[derive(Serialize)]
pub(super) struct ArchiveList<'a> {
    pub(super) archives: Vec<Archive<'a>>,
}

/// `muster archive size` for one archive.
#[derive(Serialize)]
pub(super) struct Archive<'a> {
    address: &'a str,
    messages: u64,
    bytes: u64,
    removed: u64,
}

impl<'a> From<&'a ArchiveSize> for Archive<'a> {
    fn from(size: &'a ArchiveSize) -> Self {
        Self {
            address: &size.address,
            messages: size.stored.entries,
            bytes: size.stored.bytes,
            removed: size.removed,
        }
    }
}

/// The content of a backup that a command has created, verified or restored.
#[derive(Serialize)]
pub(super) struct BackupContent<'a> {
    pub(super) created: &'a str,
    pub(super) version: &'a str,
    pub(super) source: &'a str,
    pub(super) domains: &'a [String],
    pub(super) records: &'a BTreeMap<String, u64>,
    pub(super) files: u64,
    pub(super) file_bytes: u64,
    pub(super) has_secret: bool,
    pub(super) left_out: &'a [String],
    pub(super) checksum: String,
}

/// `muster cluster recover`.
#[derive(Serialize)]
pub(super) struct RecoveredCluster<'a> {
    pub(super) removed_nodes: &'a [NodeId],
}

/// `muster site recover`.
#[derive(Serialize)]
pub(super) struct RecoveredSite<'a> {
    pub(super) site: &'a str,
    pub(super) generation: u64,
    pub(super) removed_nodes: &'a [NodeId],
}

/// `muster domain add` for several domains.
#[derive(Serialize)]
pub(super) struct AddedDomains<'a> {
    pub(super) added: &'a [&'a str],
}

/// `muster import --cancel`.
#[derive(Serialize)]
pub(super) struct CancelledImport {
    pub(super) erased: u64,
    pub(super) kept: u64,
}

/// `muster user mechanisms`.
#[derive(Serialize)]
pub(super) struct MechanismList {
    pub(super) accounts: usize,
    pub(super) mechanisms: Vec<Mechanism>,
}

#[derive(Serialize)]
pub(super) struct Mechanism {
    pub(super) name: &'static str,
    pub(super) offered: bool,
    pub(super) with_keys: usize,
}

/// `muster user list` while no node runs. The store gives only the addresses.
#[derive(Serialize)]
pub(super) struct StoredAccounts {
    pub(super) accounts: Vec<StoredAccount>,
}

#[derive(Serialize)]
pub(super) struct StoredAccount {
    pub(super) jid: String,
}

/// The keys of the cluster and of this node.
#[derive(Serialize)]
pub(super) struct ShownSettings<'a> {
    pub(super) revision: u64,
    pub(super) settings: Vec<ShownSetting<'a>>,
    pub(super) notes: &'a [String],
}

#[derive(Serialize)]
pub(super) struct ShownSetting<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a Value,
    /// `cluster` or `node`.
    pub(super) owner: &'a str,
    pub(super) source: &'a str,
}

/// A support bundle that was written to a file.
#[derive(Serialize)]
pub(super) struct SavedBundle<'a> {
    pub(super) file: Cow<'a, str>,
    pub(super) nodes: &'a [String],
    pub(super) missing: &'a [MissingPart],
}
