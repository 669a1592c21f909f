//! Counts the changes of an entity and knows how many of them are committed.

use std::fmt;

/// The number of a record in its slot's log, from 1. Zero means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Numbers the changes of an entity. A change is committed when the required number of nodes holds it.
///
/// Without a backup each change is committed at once.
#[derive(Debug, Clone, Default)]
pub struct CommitIndex {
    appended: Lsn,
    replicated: Lsn,
    copies: Copies,
}

/// How many nodes must hold a record before it is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Copies {
    /// The owner alone.
    #[default]
    One,
    /// The owner and its backup.
    Two,
}

impl CommitIndex {
    /// Appends that many records and returns the number of the last.
    pub fn append(&mut self, records: u64) -> Lsn {
        self.appended.0 += records;
        self.appended
    }

    /// The last record that is committed: its effects, and those of all before it, may be released.
    pub fn committed(&self) -> Lsn {
        match self.copies {
            Copies::One => self.appended,
            Copies::Two => self.replicated,
        }
    }

    /// The last record appended.
    pub fn appended(&self) -> Lsn {
        self.appended
    }

    /// A backup holds the replica up to `held`. From now on changes wait for its confirmation.
    pub fn add_backup(&mut self, held: Lsn) {
        self.copies = Copies::Two;
        self.replicated = held.min(self.appended);
    }

    /// The backup is gone. All changes are committed.
    pub fn drop_backup(&mut self) {
        self.copies = Copies::One;
    }

    /// The backup holds all records up to `lsn`. Returns whether more is committed than before.
    pub fn confirm(&mut self, lsn: Lsn) -> bool {
        let before = self.committed();
        self.replicated = self.replicated.max(lsn.min(self.appended));
        self.committed() > before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_one_copy_a_record_is_committed_at_once() {
        let mut log = CommitIndex::default();
        assert_eq!(log.append(2), Lsn(2));
        assert_eq!(log.committed(), Lsn(2));
    }

    #[test]
    fn with_two_copies_a_record_waits_for_the_backup() {
        let mut log = CommitIndex::default();
        log.append(5);
        log.add_backup(Lsn(5));
        log.append(3);
        assert_eq!(log.committed(), Lsn(5));
        assert!(log.confirm(Lsn(7)));
        assert!(!log.confirm(Lsn(6)), "an older word takes nothing back");
        assert_eq!(log.committed(), Lsn(7));
        log.drop_backup();
        assert_eq!(log.committed(), Lsn(8));
    }
}
