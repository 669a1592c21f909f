//! The result of a restore or of its dry run.

use std::collections::BTreeMap;

use muster_proto::options::HostKind;
use muster_proto::store::Collection;
use serde::Serialize;

/// The parts of the backup that the cluster lacks, and that return.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// The domains that are added again.
    pub domains: Vec<String>,
    /// The accounts.
    pub accounts: AddressCounts,
    /// The rooms.
    pub rooms: AddressCounts,
    /// The nodes of publish-subscribe services.
    pub nodes: AddressCounts,
    /// The number of documents, fields and entries, by table.
    pub records: BTreeMap<Collection, u64>,
    /// The number of uploaded files.
    pub files: u64,
    /// The parts that do not return, and the steps that the operator must take.
    pub notes: Vec<Note>,
}

/// The saved addresses of one kind, by their outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AddressCounts {
    /// The cluster lacks them, and they return.
    pub restored: u64,
    /// They exist, and get their missing data.
    pub completed: u64,
    /// They exist, and lack nothing.
    pub unchanged: u64,
    /// They do not return. A note has the reason.
    pub refused: u64,
}

/// A sentence for the operator about one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// An address, a domain or a group.
    pub subject: String,
    /// What happened, and what to do.
    pub text: String,
}

impl Plan {
    pub(super) fn note(&mut self, subject: impl ToString, text: impl Into<String>) {
        self.notes.push(Note {
            subject: subject.to_string(),
            text: text.into(),
        });
    }

    pub(super) fn count(&mut self, table: Collection, records: usize) {
        if records > 0 {
            *self.records.entry(table).or_default() += records as u64;
        }
    }

    pub(super) fn counts(&mut self, kind: HostKind) -> &mut AddressCounts {
        match kind {
            HostKind::Users => &mut self.accounts,
            HostKind::Rooms => &mut self.rooms,
            HostKind::PubSub | HostKind::Upload => &mut self.nodes,
        }
    }

    /// The number of records in all tables.
    pub(super) fn total(&self) -> u64 {
        self.records.values().sum()
    }
}
