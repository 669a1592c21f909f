//! Accounts: how they are looked up, created, changed and removed. No other code reads or writes their credentials.
//!
//! Another source of accounts, for example a directory, has to answer [`look_up`] in front of the store, as
//! `actors/src/storage/credential_cache.rs` does.

use jid::BareJid;

use super::{notices, user_search};
use crate::sasl::Credentials;
use crate::sasl::upgrade::NewKeys;
use crate::session::offline::waiting;
use crate::store::{Key, Query, Reply, StoreError, Write, collection};

/// Longest password that can be set, in bytes: it is hashed on every log-in.
pub const PASSWORD_BYTES_MAX: usize = 1024;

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
pub fn creation(address: &BareJid, credentials: &Credentials) -> Vec<Write> {
    let mut writes = collection::OF_ACCOUNT
        .map(|collection| Write::Remove(Key::new(collection, address.as_str())))
        .to_vec();
    writes.push(Write::SetField(directory(address), address.to_string(), vec![]));
    let (state, json) = notices::OF_NEW_ACCOUNT;
    let features = Key::new(collection::FEATURES, address.as_str());
    writes.push(Write::SetField(features, state.to_owned(), json.to_vec()));
    writes.extend(password(address, credentials));
    writes
}

/// Gives an account another password. A disabled account is enabled by that.
pub fn password(address: &BareJid, credentials: &Credentials) -> Vec<Write> {
    let json = serde_json::to_vec(credentials).expect("keys are plain data");
    let credentials = Write::Put(credentials_of(address), json);
    vec![
        credentials,
        Write::RemoveField(disabled(address), address.to_string()),
        Write::Remove(dashboard_sessions(address)),
    ]
}

/// Adds keys that an account lacks. `stored` is the answer to [`look_up`]. `None`: the password has changed since.
pub fn upgrade(address: &BareJid, stored: &Reply, keys: &NewKeys) -> Option<Vec<Write>> {
    let Reply::Document(Some(stored)) = stored else { return None };
    Some(vec![Write::Put(credentials_of(address), keys.add_to(stored)?)])
}

/// Disables an account, or enables it again. `stored` are its credentials; `None` if they cannot be read.
pub fn switch(address: &BareJid, stored: &[u8], disables: bool) -> Option<Vec<Write>> {
    // Fields of a newer version stay.
    let mut credentials: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(stored).ok()?;
    credentials.insert("disabled".to_owned(), disables.into());
    let json = serde_json::to_vec(&credentials).ok()?;
    let (directory, name) = (disabled(address), address.to_string());
    let entry = match disables {
        true => Write::SetField(directory, name, vec![]),
        false => Write::RemoveField(directory, name),
    };
    Some(vec![Write::Put(credentials_of(address), json), entry, Write::Remove(dashboard_sessions(address))])
}

/// Writes that close an account, so that no client can log in. [`crate::session::Order::Remove`] must follow and
/// removes the rest.
pub fn closing(address: &BareJid) -> Vec<Write> {
    let credentials = credentials_of(address);
    let found = user_search::directory(address.domain().as_str());
    let directories = [directory(address), disabled(address), waiting(address), found];
    let leaves = directories.map(|directory| Write::RemoveField(directory, address.to_string()));
    [Write::Remove(credentials), Write::Remove(dashboard_sessions(address))]
        .into_iter()
        .chain(leaves)
        .collect()
}

/// The key of the account's sessions of the dashboard. [`password`], [`switch`] and [`closing`] end them.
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
