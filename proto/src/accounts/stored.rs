//! The store as a provider of accounts: the queries and writes for credentials, and for the lists of accounts.
//!
//! Only that provider and test environments use this module. All other code asks the provider of the domain.

use jid::BareJid;

use super::{AccountError, AccountQuery, Change, Outcome, Selection};
use crate::sasl::{Credentials, External};
use crate::store::{Key, Query, Reply, StoreError, Write, collection};

/// The query of the store that answers a query about accounts.
pub fn query(query: AccountQuery) -> Query {
    match query {
        AccountQuery::Exists(address) => look_up(&address),
        AccountQuery::List(domain, selection, names) => Query::Names(list(&domain, selection), names),
        AccountQuery::Count(domain, selection) => Query::Count(list(&domain, selection)),
    }
}

/// The query for the credentials of an account.
pub fn look_up(address: &BareJid) -> Query {
    Query::Document(key(address))
}

/// Reads the answer to [`look_up`]. An account with damaged credentials exists and has no keys.
pub fn account(reply: &Reply) -> Option<Credentials> {
    let Reply::Document(Some(json)) = reply else { return None };
    Some(serde_json::from_slice(json).unwrap_or_default())
}

/// Makes a change by compare-and-set, in one batch with the `related` writes.
///
/// # Errors
/// The account exists or does not exist, another change came between ([`AccountError::Busy`]), or the store failed.
pub async fn apply<Q, W>(
    address: &BareJid,
    change: Change<'_>,
    mut related: Vec<Write>,
    query: impl Fn(Query) -> Q,
    write: impl Fn(Vec<Write>) -> W,
) -> Outcome
where
    Q: Future<Output = Result<Reply, StoreError>>,
    W: Future<Output = Result<(), StoreError>>,
{
    let before = match change {
        Change::Remove => Reply::Document(None),
        _ => query(look_up(address)).await?,
    };
    related.extend(writes(address, change, before)?);
    write(related).await?;
    if matches!(change, Change::Remove | Change::AddKeys(_)) {
        return Ok(());
    }
    match (change, account(&query(look_up(address)).await?)) {
        (Change::Create(new) | Change::SetPassword(new, _), Some(after))
            if after.fingerprint() == new.fingerprint() =>
        {
            Ok(())
        }
        (Change::SetLogins(new, _), Some(after))
            if (&after.devices, &after.subject) == (&new.devices, &new.subject) =>
        {
            Ok(())
        }
        (Change::Disable(disabled), Some(after)) if after.disabled == disabled => Ok(()),
        (Change::Mirror(new, _), Some(after)) if after == *new => Ok(()),
        (Change::Create(_), _) => Err(AccountError::Exists),
        (_, None) => Err(AccountError::Unknown),
        (_, Some(_)) => Err(AccountError::Busy),
    }
}

/// The writes of a change. `before` is the answer to [`look_up`].
///
/// # Errors
/// The change does not apply to the account as it is stored.
pub fn writes(address: &BareJid, change: Change<'_>, before: Reply) -> Result<Vec<Write>, AccountError> {
    let entry = |selection, is_listed| {
        let (list, name) = (list(address.domain().as_str(), selection), address.to_string());
        if is_listed { Write::SetField(list, name, vec![]) } else { Write::RemoveField(list, name) }
    };
    let to_json = |credentials: &Credentials| serde_json::to_vec(credentials).expect("keys are plain data");
    let old = account(&before).unwrap_or_default();
    let stored = if let Reply::Document(stored) = before { stored } else { None };
    let (json, mut writes) = match (change, &stored) {
        (Change::Remove, _) => {
            let entries = [Selection::All, Selection::Disabled].map(|selection| entry(selection, false));
            return Ok([Write::Remove(key(address))].into_iter().chain(entries).collect());
        }
        (Change::Create(new), None) => {
            (to_json(new), vec![entry(Selection::All, true), entry(Selection::Disabled, false)])
        }
        (Change::Create(_), Some(_)) => return Err(AccountError::Exists),
        (Change::Mirror(new, expected), _) if expected == stored.as_ref().map(|_| &old) => {
            (to_json(new), vec![entry(Selection::All, true), entry(Selection::Disabled, new.disabled)])
        }
        (Change::Mirror(..), _) => return Err(AccountError::Busy),
        (_, None) => return Err(AccountError::Unknown),
        (Change::SetPassword(..), _) if old.external.is_some() => return Err(AccountError::ReadOnly),
        (Change::SetPassword(_, expected) | Change::SetLogins(_, expected), _) if *expected != old => {
            return Err(AccountError::Busy);
        }
        (Change::SetPassword(new, _), _) => {
            let Credentials { disabled, generation, .. } = old;
            (to_json(&Credentials { disabled, generation, ..new.clone() }), vec![])
        }
        (Change::SetLogins(new, _), Some(stored)) => {
            (with_logins(stored, new).ok_or(AccountError::Busy)?, vec![])
        }
        (Change::AddKeys(keys), Some(stored)) => (keys.add_to(stored).ok_or(AccountError::Busy)?, vec![]),
        (Change::Disable(disabled), _) if old.external.as_ref().is_some_and(|it| !it.is_active()) => {
            if !disabled {
                return Err(AccountError::DisabledBySource);
            }
            let external = old.external.clone().map(|external| External { stays_disabled: true, ..external });
            (to_json(&Credentials { external, ..old }), vec![])
        }
        (Change::Disable(disabled), Some(stored)) => {
            let damaged = || StoreError::Failed("the credentials cannot be read; set a new password".into());
            (with_state(stored, disabled).ok_or_else(damaged)?, vec![entry(Selection::Disabled, disabled)])
        }
    };
    writes.push(Write::swap(key(address), stored, json));
    Ok(writes)
}

/// Sets `disabled` in stored credentials. Fields of a newer version stay.
fn with_state(stored: &[u8], disabled: bool) -> Option<Vec<u8>> {
    let mut credentials: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(stored).ok()?;
    credentials.insert("disabled".to_owned(), disabled.into());
    credentials.retain(|name, _| !(disabled && ["devices", "subject"].contains(&name.as_str())));
    serde_json::to_vec(&credentials).ok()
}

/// Sets `devices` and `subject` in stored credentials. Fields of a newer version stay.
fn with_logins(stored: &[u8], new: &Credentials) -> Option<Vec<u8>> {
    let mut credentials: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(stored).ok()?;
    credentials.insert("devices".to_owned(), serde_json::to_value(&new.devices).ok()?);
    credentials.insert("subject".to_owned(), new.subject.clone().into());
    serde_json::to_vec(&credentials).ok()
}

fn key(address: &BareJid) -> Key {
    Key::new(collection::CREDENTIALS, address.as_str())
}

/// The map that lists these accounts of a domain.
pub fn list(domain: &str, selection: Selection) -> Key {
    match selection {
        Selection::All => Key::new(collection::ACCOUNTS, domain),
        Selection::Disabled => Key::new(collection::DISABLED, domain),
    }
}
