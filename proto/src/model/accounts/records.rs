//! The stored data of an account, apart from the credentials. [`crate::accounts`] has the
//! operations that use the writes.

use jid::BareJid;

use super::references;
use crate::model::feature_table::FEATURES;
use crate::model::options::Options;
use crate::model::roster::{Item, ROSTER};
use crate::model::sasl::{Credentials, tokens};
use crate::store::catalogue::{self, RecordOwner, Removal};
use crate::store::{Reply, StoreError, Write, table};

table! {
    /// The sessions of the dashboard, by a hash of the cookie. A new password, a change of state
    /// and the removal end them.
    pub DASHBOARD_SESSIONS: Map<str, Vec<u8>> = "dashboard-sessions", Codec::BYTES,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Skip, flags: [Access];
    /// The secret of an account for one-time codes, with the last used code. Only the
    /// node can unseal it.
    pub TOTP: Document<Vec<u8>> = "totp", Codec::BYTES,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Fail, flags: [Access];
}

/// Longest password that can be set, in bytes: it is hashed on every login.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The name and JSON of the stored state that marks an account as never used.
pub const NEW_ACCOUNT: (&str, &[u8]) = ("notices", br#"{"is_new":true}"#);

/// Whether the answer to [`super::AccountQuery::Exists`] says that the account exists.
pub fn exists(reply: &Reply) -> bool {
    reply.document().is_some()
}

/// Reads the answer to [`super::AccountQuery::Exists`] or [`super::stored::look_up`]. `None`: the
/// account does not exist.
///
/// # Errors
/// The stored credentials are damaged.
pub fn credentials(address: &BareJid, reply: Reply) -> Result<Option<Credentials>, StoreError> {
    super::stored::CREDENTIALS.decode(address.as_str(), reply)
}

/// The writes for a new account. They also erase any data of an earlier account with this name.
pub fn creation_writes(address: &BareJid) -> Vec<Write> {
    erasure_writes(address)
        .chain([new_account_write(address)])
        .collect()
}

/// The write that marks an account as never used.
pub fn new_account_write(address: &BareJid) -> Write {
    let (state, json) = NEW_ACCOUNT;
    Write::SetField(FEATURES.key(address), state.to_owned(), json.to_vec())
}

/// Writes that remove the data of an account, except its credentials.
pub fn erasure_writes(address: &BareJid) -> impl Iterator<Item = Write> {
    catalogue::all()
        .filter(|table| {
            matches!(table.owner, RecordOwner::Account | RecordOwner::Address)
                && table.removal != Removal::Keep
        })
        .map(move |table| Write::Remove(table.key(address)))
}

/// The writes that remove everything with which a client logs in without the password.
pub fn login_removals(address: &BareJid) -> impl Iterator<Item = Write> {
    [
        DASHBOARD_SESSIONS.clear(address),
        tokens::TOKENS.clear(address),
    ]
    .into_iter()
}

/// The writes of a roster item that comes from another server, with its reference.
pub fn contact_writes(
    account: &BareJid,
    contact: &BareJid,
    item: &Item,
    options: &Options,
) -> Vec<Write> {
    let is_local = references::is_local(contact, options);
    let reference =
        is_local.then(|| references::write(contact, account, references::CONTACT, true));
    [ROSTER.set(account, contact, item)]
        .into_iter()
        .chain(reference)
        .collect()
}
