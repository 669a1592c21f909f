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
    /// The rights that return with a removed account, room or domain.
    pub rights_added: Vec<Right>,
    /// The rights in the backup that the cluster lacks, and that do not return.
    pub rights_left_out: Vec<Right>,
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

/// A permission, a restriction or a credential in the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Right {
    /// The address, the domain or the group that gives the right.
    pub subject: String,
    /// The right and its holder.
    pub text: String,
    /// The command that grants a right that was left out, if there is one.
    pub command: Option<String>,
}

impl Plan {
    pub(super) fn add_right(&mut self, subject: impl ToString, text: impl Into<String>) {
        self.rights_added.push(Right {
            subject: subject.to_string(),
            text: text.into(),
            command: None,
        });
    }

    pub(super) fn leave_out(
        &mut self,
        subject: impl ToString,
        text: impl Into<String>,
        command: Option<String>,
    ) {
        self.rights_left_out.push(Right {
            subject: subject.to_string(),
            text: text.into(),
            command,
        });
    }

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

    /// Adds the records, the rights and the notes of one address.
    pub(super) fn absorb(&mut self, of_address: Self) {
        for (table, records) in of_address.records {
            *self.records.entry(table).or_default() += records;
        }
        self.rights_added.extend(of_address.rights_added);
        self.rights_left_out.extend(of_address.rights_left_out);
        self.notes.extend(of_address.notes);
    }

    /// The number of records in all tables.
    pub(super) fn total(&self) -> u64 {
        self.records.values().sum()
    }
}
