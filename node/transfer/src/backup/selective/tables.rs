//! Decides by the declarations of the catalogue which tables return with an address or a domain.

use muster_proto::accounts::files::UPLOADS;
use muster_proto::accounts::records::TOTP;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::ARCHIVE_SIZE;
use muster_proto::groups::GROUPS;
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::session::offline::{OFFLINE, WAITING};
use muster_proto::session::roster::REQUESTS;
use muster_proto::store::catalogue::{Flag, Moved, RecordOwner, Removal, Shape, Table};

/// Whether the removal of an account or a room erases its record in this table.
pub(super) fn is_erased(table: &Table) -> bool {
    let is_of_address = matches!(
        table.owner,
        RecordOwner::Account | RecordOwner::Room | RecordOwner::Address
    );

    is_of_address && table.removal != Removal::Keep
}

/// Whether nodes compute the table from the other data of its owner, if it is missing.
pub(super) fn is_derived(table: &Table) -> bool {
    is_erased(table) && (!table.backup || table.name == ARCHIVE_SIZE.name)
}

/// Whether the table has data of an address: a removal erases it, and a move
/// between sites copies it.
///
/// The tables that logins change move last, and the tables that give access to an account have a
/// flag. Neither returns. Nor do subscription requests, because the removal has refused them.
pub(super) fn is_data(table: &Table) -> bool {
    let has_access_flag = table
        .flags
        .iter()
        .any(|flag| matches!(flag, Flag::Access | Flag::Revocable));
    let gives_access = table.owner == RecordOwner::Account && has_access_flag;

    is_erased(table)
        && table.moved == Moved::Yes
        && !gives_access
        && !is_derived(table)
        && table.name != REQUESTS.name
}

/// Whether an account removes values from the table when it has handled them: its waiting messages,
/// and its list of chats. An existing account does not get these again.
pub(super) fn is_consumed(table: &Table) -> bool {
    let is_beside_archive = table.flags.contains(&Flag::WithArchives) && table.shape != Shape::Log;

    table.owner == RecordOwner::Account && is_beside_archive
        || [OFFLINE.name, WAITING.name].contains(&table.name)
}

/// Whether the table is a list of a domain or a service whose field belongs to an address.
pub(super) fn is_list_of_domain(table: &Table) -> bool {
    table.owner == RecordOwner::Domain
        && table.removal == Removal::Erase
        && table.moved == Moved::Yes
}

/// Whether the restore of an address needs its record in this table.
pub(super) fn is_read_for_address(table: &Table) -> bool {
    is_data(table) || [CREDENTIALS.name, TOKENS.name, TOTP.name, UPLOADS.name].contains(&table.name)
}

/// Whether the restore of a domain needs the domain's record in this table. The other tables are
/// indexes and queues.
pub(super) fn is_read_for_domain(table: &Table) -> bool {
    [SETTINGS.name, GROUPS.name, UPLOADS.name].contains(&table.name)
}
