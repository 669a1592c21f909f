//! The stored data of an account, apart from the credentials. [`crate::accounts`] has the operations that use the writes.

use jid::BareJid;

use super::references;
use crate::options::Options;
use crate::sasl::{Credentials, tokens};
use crate::session::offline::waiting_index_key;
use crate::session::roster::Item;
use crate::store::{Key, Reply, StoreError, Write, collection};

/// Longest password that can be set, in bytes: it is hashed on every login.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The name and JSON of the stored state that marks an account as never used.
pub const NEW_ACCOUNT: (&str, &[u8]) = ("notices", br#"{"is_new":true}"#);

/// Whether the answer to [`super::AccountQuery::Exists`] says that the account exists.
pub fn exists(reply: &Reply) -> bool {
    matches!(reply, Reply::Document(Some(_)))
}

/// Reads the answer to [`super::AccountQuery::Exists`] or [`super::stored::look_up`]. `None`: the account does not exist.
///
/// # Errors
/// The stored credentials are damaged.
pub fn credentials(reply: Reply) -> Result<Option<Credentials>, StoreError> {
    let Reply::Document(stored) = reply else { return Ok(None) };
    let read = |stored: Vec<u8>| serde_json::from_slice(&stored);
    stored.map(read).transpose().map_err(|error| StoreError::Failed(error.to_string()))
}

/// The writes for a new account. They also erase any data of an earlier account with this name.
pub fn creation_writes(address: &BareJid) -> Vec<Write> {
    let mut writes: Vec<_> = erasure_writes(address).collect();
    writes.extend([new_account_write(address), Write::Remove(dashboard_sessions(address))]);
    writes
}

/// The write that marks an account as never used.
pub fn new_account_write(address: &BareJid) -> Write {
    let (state, json) = NEW_ACCOUNT;
    Write::SetField(Key::new(collection::FEATURES, address.as_str()), state.to_owned(), json.to_vec())
}

/// Writes that remove the data of an account, except its credentials.
pub fn erasure_writes(address: &BareJid) -> impl Iterator<Item = Write> {
    let data = collection::OF_ACCOUNT.into_iter().filter(|name| *name != collection::CREDENTIALS);
    data.map(|name| Write::Remove(Key::new(name, address.as_str())))
}

/// Writes that accompany the removal of the credentials. [`crate::accounts::Operation::Purge`] must follow and
/// removes the rest.
pub(crate) fn closing_writes(address: &BareJid) -> Vec<Write> {
    let lists = [waiting_index_key(address), Key::new(collection::DIRECTORY, address.domain().as_str())];
    let leaves = lists.map(|list| Write::RemoveField(list, address.to_string()));
    [Write::Remove(dashboard_sessions(address))].into_iter().chain(leaves).collect()
}

/// The writes that remove everything with which a client logs in without the password.
pub fn login_removals(address: &BareJid) -> impl Iterator<Item = Write> {
    [dashboard_sessions(address), tokens::key(address.as_str())].into_iter().map(Write::Remove)
}

/// The key of the account's sessions of the dashboard. A new password, a change of state and the removal end them.
pub fn dashboard_sessions(address: &BareJid) -> Key {
    Key::new(collection::DASHBOARD_SESSIONS, address.as_str())
}

/// The writes of a roster item that comes from another server, with its reference.
pub fn contact_writes(account: &BareJid, contact: &BareJid, item: &Item, options: &Options) -> Vec<Write> {
    let roster = Key::new(collection::ROSTER, account.as_str());
    let is_local = references::is_local(contact, options);
    let reference = is_local.then(|| references::write(contact, account, references::CONTACT, true));
    [Write::SetField(roster, contact.to_string(), item.to_json())].into_iter().chain(reference).collect()
}
