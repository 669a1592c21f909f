//! The queries and writes for the credentials of accounts. [`crate::accounts`] has the operations that use the writes.
//!
//! Another source of accounts, for example a directory, has to answer [`look_up`] in front of the store, as
//! `actors/src/storage/credential_cache.rs` does.

use jid::BareJid;

use crate::sasl::Credentials;
use crate::sasl::upgrade::NewKeys;
use crate::session::offline::waiting;
use crate::store::{Key, Query, Reply, StoreError, Write, collection};

/// Longest password that can be set, in bytes: it is hashed on every log-in.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The name and JSON of the stored state that marks an account as never used.
pub const NEW_ACCOUNT: (&str, &[u8]) = ("notices", br#"{"is_new":true}"#);

/// The question for the credentials of an account.
pub fn look_up(address: &BareJid) -> Query {
    Query::Document(credentials_of(address))
}

/// Whether the answer to [`look_up`] says that the account exists.
pub fn exists(reply: &Reply) -> bool {
    matches!(reply, Reply::Document(Some(_)))
}

/// Reads the answer to [`look_up`]. `None`: the account does not exist.
///
/// # Errors
/// The stored credentials are damaged.
pub fn credentials(reply: Reply) -> Result<Option<Credentials>, StoreError> {
    let Reply::Document(stored) = reply else { return Ok(None) };
    let read = |stored: Vec<u8>| serde_json::from_slice(&stored);
    stored.map(read).transpose().map_err(|error| StoreError::Failed(error.to_string()))
}

/// Writes that create an account. It begins empty, whatever an earlier account of that name may have left behind.
pub(crate) fn creation(address: &BareJid, credentials: &Credentials) -> Vec<Write> {
    let mut writes: Vec<_> = erasure(address).collect();
    writes.push(Write::SetField(directory(address), address.to_string(), vec![]));
    let (state, json) = NEW_ACCOUNT;
    let features = Key::new(collection::FEATURES, address.as_str());
    writes.push(Write::SetField(features, state.to_owned(), json.to_vec()));
    writes.push(Write::Remove(dashboard_sessions(address)));
    writes.push(Write::RemoveField(disabled(address), address.to_string()));
    writes.push(Write::swap(credentials_of(address), None, to_json(credentials)));
    writes
}

/// Writes that remove the data of an account, except its credentials.
pub(crate) fn erasure(address: &BareJid) -> impl Iterator<Item = Write> {
    let data = collection::OF_ACCOUNT.into_iter().filter(|name| *name != collection::CREDENTIALS);
    data.map(|name| Write::Remove(Key::new(name, address.as_str())))
}

/// Sets another password if the credentials still equal `stored`. A disabled account stays disabled.
pub(crate) fn password(address: &BareJid, stored: Vec<u8>, new: &Credentials) -> [Write; 2] {
    let Credentials { disabled, generation, .. } = serde_json::from_slice(&stored).unwrap_or_default();
    let json = to_json(&Credentials { disabled, generation, ..new.clone() });
    [Write::swap(credentials_of(address), Some(stored), json), Write::Remove(dashboard_sessions(address))]
}

fn to_json(credentials: &Credentials) -> Vec<u8> {
    serde_json::to_vec(credentials).expect("keys are plain data")
}

/// Adds keys that an account lacks. `stored` is the answer to [`look_up`]. `None`: the password has changed since.
pub fn upgrade(address: &BareJid, stored: &Reply, keys: &NewKeys) -> Option<Vec<Write>> {
    let Reply::Document(Some(stored)) = stored else { return None };
    Some(vec![Write::swap(credentials_of(address), Some(stored.clone()), keys.add_to(stored)?)])
}

/// Disables an account, or enables it again. `stored` are its credentials; `None` if they cannot be read.
pub(crate) fn switch(address: &BareJid, stored: &[u8], disables: bool) -> Option<Vec<Write>> {
    // Fields of a newer version stay.
    let mut credentials: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(stored).ok()?;
    credentials.insert("disabled".to_owned(), disables.into());
    let json = serde_json::to_vec(&credentials).ok()?;
    let (directory, name) = (disabled(address), address.to_string());
    let entry = match disables {
        true => Write::SetField(directory, name, vec![]),
        false => Write::RemoveField(directory, name),
    };
    Some(vec![
        Write::swap(credentials_of(address), Some(stored.to_vec()), json),
        entry,
        Write::Remove(dashboard_sessions(address)),
    ])
}

/// Writes that close an account, so that no client can log in. [`crate::accounts::Operation::Purge`] must follow and
/// removes the rest.
pub(crate) fn closing(address: &BareJid) -> Vec<Write> {
    let credentials = credentials_of(address);
    let found = Key::new(collection::DIRECTORY, address.domain().as_str());
    let directories = [directory(address), disabled(address), waiting(address), found];
    let leaves = directories.map(|directory| Write::RemoveField(directory, address.to_string()));
    [Write::Remove(credentials), Write::Remove(dashboard_sessions(address))]
        .into_iter()
        .chain(leaves)
        .collect()
}

/// The key of the account's sessions of the dashboard. A new password, a change of state and the removal end them.
pub fn dashboard_sessions(address: &BareJid) -> Key {
    Key::new(collection::DASHBOARD_SESSIONS, address.as_str())
}

fn credentials_of(address: &BareJid) -> Key {
    Key::new(collection::CREDENTIALS, address.as_str())
}

fn disabled(address: &BareJid) -> Key {
    Key::new(collection::DISABLED, address.domain().as_str())
}

fn directory(address: &BareJid) -> Key {
    Key::new(collection::ACCOUNTS, address.domain().as_str())
}
