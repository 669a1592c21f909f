//! The record of an import or a restore in one domain. It exists while addresses of that domain
//! are in maintenance. The checkpoints of a complete import outlast it.

use std::collections::BTreeSet;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::hash64;
use muster_import::Checkpoints;
use muster_proto::machine::Timestamp;
use muster_proto::store::table;
use serde::{Deserialize, Serialize};

table! {
    /// The unfinished imports and restores, by domain.
    pub JOBS: Map<str, Job> = "import-jobs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The accounts, rooms and nodes of a domain that can have the mark of a maintenance. The entry
    /// precedes the mark, and outlasts it.
    pub MAINTAINED: Map<BareJid, ()> = "maintained", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// The rows of databases that imports have read, by a digest of the source and of `--only`.
    /// A backup lacks them, because its messages can be older than its other tables.
    pub(crate) CHECKPOINTS: Map<str, StoredCheckpoints> = "import-checkpoints", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false, flags: [WithArchives];
}

/// The checkpoints of the last complete run of one command.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredCheckpoints {
    /// A random number. It stays the same while each run continues the previous one.
    pub series: u64,
    /// The digests of the hosts whose listings that run has marked.
    hosts: BTreeSet<u64>,
    pub databases: Checkpoints,
}

impl StoredCheckpoints {
    pub fn new(series: u64, hosts: &BTreeSet<String>, databases: Checkpoints) -> Self {
        Self {
            series,
            hosts: hosts.iter().map(|it| hash64(it.as_bytes())).collect(),
            databases,
        }
    }

    pub fn has_host(&self, host: &str) -> bool {
        self.hosts.contains(&hash64(host.as_bytes()))
    }
}

/// A job whose command has not reported for this time is shown as interrupted.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The command that a job belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobKind {
    /// An import of another server's data.
    #[default]
    Import,
    /// A restore from a backup.
    Restore,
    /// The cancellation of an interrupted import or restore.
    Cancellation,
}

/// The progress of a command in one domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// The command.
    pub kind: JobKind,
    /// The start of its first run.
    pub started: Timestamp,
    /// The last report of the command.
    pub updated: Timestamp,
    /// The part of its whole source that the last run has handled, from 0 to 100.
    pub percent: u8,
    /// The command has ended before its work was complete. A killed command cannot report that.
    pub has_ended: bool,
}

impl JobKind {
    /// The name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Cancellation => "cancellation",
        }
    }

    /// What an operator can do about an interrupted job of this kind.
    pub fn advice(self, domain: &str) -> String {
        let domain = muster_shell::quote(domain);

        match self {
            Self::Import | Self::Restore => {
                format!(
                    "Run its command again, or give it up with `muster import --cancel {domain}`"
                )
            }
            Self::Cancellation => format!("Run `muster import --cancel {domain}` again"),
        }
    }
}

impl Job {
    /// Whether a command works on the job at this date. Only the display depends on it.
    pub fn is_running(&self, now: Timestamp) -> bool {
        !self.has_ended && Duration::from_millis(now.0.saturating_sub(self.updated.0)) < SILENCE_MAX
    }
}
