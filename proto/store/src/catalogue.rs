//! The catalogue of all tables. Removals, moves, backups and reads between sites follow it.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Collection, Key, StoreError};

/// Declares a table beside the type of its values, and adds it to the catalogue. The fields are
/// those of [`Table`].
///
/// ```text
/// table! {
///     /// The contacts of an account.
///     pub ROSTER: Map<BareJid, Item> = "roster", Codec::JSON,
///     owner: Account, removal: Retire, moved: Yes, readers: Primary, damaged: Skip
/// }
/// ```
#[macro_export]
macro_rules! table {
    ($($(#[$doc:meta])* $visible:vis $table:ident: $shape:ident<$($types:ty),+> = $name:expr, $codec:expr,
        owner: $owner:ident, removal: $removal:ident, moved: $moved:ident, readers: $readers:ident, damaged: $damaged:ident
        $(, backup: $backup:literal)? $(, flags: [$($flag:ident),+])?
    );+ $(;)?) => {$(
        $(#[$doc])*
        $visible static $table: $crate::$shape<$($types),+> = {
            #[allow(unused_imports)]
            use $crate::{Codec, catalogue};
            static TABLE: catalogue::Table = catalogue::Table {
                name: $name,
                shape: catalogue::Shape::$shape,
                owner: catalogue::RecordOwner::$owner,
                removal: catalogue::Removal::$removal,
                moved: catalogue::Moved::$moved,
                readers: catalogue::Readers::$readers,
                damaged: catalogue::Damaged::$damaged,
                backup: [$($backup,)? true][0],
                flags: &[$($(catalogue::Flag::$flag),+)?],
                decodes: |field, value| $table.decodes(field, value),
                damaged_reads: ::std::sync::atomic::AtomicU64::new(0),
            };
            catalogue::submit!(catalogue::Entry(&TABLE));
            $crate::$shape::new(&TABLE, $codec)
        };
    )+};
}

#[doc(hidden)]
pub use inventory::submit;

#[doc(hidden)]
pub struct Entry(pub &'static Table);
inventory::collect!(Entry);

/// All tables of the program, in the order of their names.
pub fn all() -> impl Iterator<Item = &'static Table> + Clone {
    TABLES.iter().copied()
}

/// The table with this name.
pub fn find(name: &str) -> Option<&'static Table> {
    TABLES
        .binary_search_by_key(&name, |table| table.name)
        .ok()
        .map(|at| TABLES[at])
}

/// Whether the table with this name has a flag. An unknown table has none.
pub fn has_flag(name: &str, flag: Flag) -> bool {
    find(name).is_some_and(|table| table.flags.contains(&flag))
}

static TABLES: LazyLock<Vec<&Table>> = LazyLock::new(|| {
    let mut all: Vec<_> = inventory::iter::<Entry>().map(|entry| entry.0).collect();
    all.sort_by_key(|table| table.name);
    for pair in all.windows(2) {
        assert_ne!(pair[0].name, pair[1].name, "two tables have one name");
    }
    all
});

/// The properties of a table that do not depend on its types.
#[derive(Debug)]
pub struct Table {
    /// The name in the store and in backups. It never changes.
    pub name: Collection,
    /// The shape of each record.
    pub shape: Shape,
    /// The kind of its record owners.
    pub owner: RecordOwner,
    /// The effect of removing an account or a room. The removal of a domain erases its
    /// records in all tables.
    pub removal: Removal,
    /// The effect of moving an account or a room to another site.
    pub moved: Moved,
    /// The other sites that may read it.
    pub readers: Readers,
    /// The effect of an undecodable value on a read.
    pub damaged: Damaged,
    /// Whether backups contain it, which is the default. Tables that describe running processes or
    /// derive from others say `false`.
    pub backup: bool,
    /// The special treatment by the store. The default is none.
    pub flags: &'static [Flag],
    /// Whether a field and its value have the declared types. Only a map examines the field.
    pub decodes: fn(&str, &[u8]) -> bool,
    /// The number of damaged values that this process has read.
    pub damaged_reads: AtomicU64,
}

/// See [`Table::shape`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// Entries with rising ids.
    Log,
    /// Named fields.
    Map,
    /// One value.
    Document,
}

/// See [`Table::owner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordOwner {
    /// An account.
    Account,
    /// A room.
    Room,
    /// An account, a room or a publish-subscribe node.
    Address,
    /// A domain or one of its services. If the table moves, its fields are addresses, and each
    /// moves with its address.
    Domain,
    /// The cluster, or a part of it such as a queue or a link.
    Cluster,
}

/// See [`Table::removal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The record is erased. In a table of a domain, the code that removes an address
    /// must remove its field.
    Erase,
    /// As `Erase`. If a directory gives the name to another user, a disabled account keeps a copy.
    Retire,
    /// The record stays, or the code of the table removes it at another time.
    Keep,
}

/// See [`Table::moved`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moved {
    /// The record stays at the site that has written it.
    No,
    /// The record moves.
    Yes,
    /// The record is copied and also stays, because each site writes a part of it.
    Copied,
    /// The record moves after the others, because a login can still change it.
    Last,
}

/// See [`Table::readers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// No other site.
    None,
    /// The primary site.
    Primary,
    /// All sites. The table holds no keys of users and no messages.
    All,
}

/// See [`Table::flags`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    /// The table is in the store for archives.
    WithArchives,
    /// Nodes derive counts and search indexes from the map.
    Indexed,
    /// The map grows with a domain. A store must find a page without reading all names.
    Paged,
    /// The table decides who has access. Each node keeps all recent changes, and repeats them in
    /// order if the store loses them.
    Access,
    /// As `Access`, but only for removals, because each login can add a value. A repeated write
    /// never undoes a later removal.
    Revocable,
    /// Messages add to the table, and no delivery waits for that. So a store collects these writes
    /// for a short time, as it does for archives.
    Collected,
    /// The entities of all nodes write fields of one map, and each field belongs to one entity.
    /// Such a write keeps its order only in that entity's slot, so entities do not wait for each
    /// other. A query can miss the write until it is confirmed, as it does on another node.
    Unordered,
}

/// See [`Table::damaged`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damaged {
    /// The read fails. A table needs this if a missing value can grant access.
    Fail,
    /// The read leaves the value out.
    Skip,
}

impl Table {
    /// The key of an owner's record.
    pub fn key(&self, owner: impl AsRef<str>) -> Key {
        Key::new(self.name, owner.as_ref())
    }

    /// Counts and logs a value that cannot be decoded, and returns the error for the reader.
    /// `field` is empty for a document.
    #[cold]
    pub fn report_damage(&self, owner: &str, field: &str) -> StoreError {
        /// After so many lines for a table, the intervals between lines double.
        const LOGGED_MAX: u64 = 64;
        let table = self.name;
        let count = self.damaged_reads.fetch_add(1, Ordering::Relaxed) + 1;
        if count <= LOGGED_MAX || count.is_power_of_two() {
            tracing::error!(
                table,
                owner,
                field,
                count,
                "a stored value is damaged; repair or delete it"
            );
        }
        StoreError::Damaged(table)
    }
}
