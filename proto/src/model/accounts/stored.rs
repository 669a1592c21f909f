//! The store as a provider of accounts: the queries and writes for credentials, and for the
//! lists of accounts.
//!
//! Only that provider and test environments use this module. All other code asks the
//! provider of the domain.

use jid::BareJid;

use super::{AccountError, AccountQuery, Change, Outcome, Selection};
pub use crate::model::lists::{ACCOUNTS, DISABLED};
use crate::model::sasl::{Credentials, External};
use crate::store::{Map, Query, Reply, Store, StoreError, Write, table};

table! {
    /// An account exists while it has credentials. Only its provider removes them.
    pub CREDENTIALS: Document<Credentials> = "credentials", Codec::JSON,
    owner: Account, removal: Keep, moved: Last, readers: None, damaged: Fail, flags: [Access];
}

/// The query of the store that answers a query about accounts.
pub fn query(query: AccountQuery) -> Query {
    match query {
        AccountQuery::Exists(address) => look_up(&address),
        AccountQuery::List(domain, selection, names) => list(selection).names(domain, names).query,
        AccountQuery::Count(domain, selection) => list(selection).count(domain).query,
    }
}

/// The query for the credentials of an account.
pub fn look_up(address: &BareJid) -> Query {
    Query::Document(CREDENTIALS.key(address))
}

/// Reads the answer to [`look_up`]. An account with damaged credentials exists, is
/// disabled and has no keys.
pub fn account(address: &BareJid, reply: &Reply) -> Option<Credentials> {
    reply.document().map(|json| decode(address, json))
}

/// Reads stored credentials, as [`account`] does.
pub fn decode(address: &BareJid, json: &[u8]) -> Credentials {
    serde_json::from_slice(json).unwrap_or_else(|_| {
        CREDENTIALS.report_damage(address.as_str(), "");
        Credentials {
            disabled: true,
            ..Credentials::default()
        }
    })
}

/// Makes a change by compare-and-set, in one batch with the `related` writes.
///
/// # Errors
/// The account exists or does not exist, or the store failed. [`AccountError::Busy`]: another
/// change came before or after this one.
pub async fn apply(
    store: &(impl Store + ?Sized),
    address: &BareJid,
    change: Change<'_>,
    mut related: Vec<Write>,
) -> Outcome {
    let before = match change {
        Change::Remove => None,
        _ => store.query(look_up(address)).await?.into_document()?,
    };
    related.extend(writes(address, change, before)?);
    store.write(related).await?;
    if matches!(change, Change::Remove | Change::AddKeys(_)) {
        return Ok(());
    }
    match (
        change,
        account(address, &store.query(look_up(address)).await?),
    ) {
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
        (Change::Disable(reason), Some(after))
            if after.disabled && (reason.is_none() || after.reason.as_ref() == reason) =>
        {
            Ok(())
        }
        (Change::Enable, Some(after)) if !after.disabled => Ok(()),
        (Change::Mirror(new, _), Some(after)) if after == *new => Ok(()),
        // Another change has preceded this write, or has followed it.
        _ => Err(AccountError::Busy),
    }
}

/// The writes of a change. `stored` are the present credentials.
///
/// # Errors
/// The change does not apply to the account as it is stored.
pub fn writes(
    address: &BareJid,
    change: Change<'_>,
    stored: Option<Vec<u8>>,
) -> Result<Vec<Write>, AccountError> {
    let entry = |selection, is_listed: bool| {
        list(selection).set_or_remove(
            address.domain().as_str(),
            address.as_str(),
            is_listed.then_some(&()),
        )
    };
    let to_json =
        |credentials: &Credentials| serde_json::to_vec(credentials).expect("keys are plain data");
    let old = stored
        .as_ref()
        .map(|json| decode(address, json))
        .unwrap_or_default();
    let is_disabled_by_source = old.external.as_ref().is_some_and(|it| !it.is_active());
    let (json, mut writes) = match (change, &stored) {
        (Change::Remove, _) => {
            let entries =
                [Selection::All, Selection::Disabled].map(|selection| entry(selection, false));
            return Ok([CREDENTIALS.clear(address)]
                .into_iter()
                .chain(entries)
                .collect());
        }
        (Change::Create(new), None) => (
            to_json(new),
            vec![
                entry(Selection::All, true),
                entry(Selection::Disabled, false),
            ],
        ),
        (Change::Create(_), Some(_)) => return Err(AccountError::Exists),
        (Change::Mirror(new, expected), _) if expected == stored.as_ref().map(|_| &old) => (
            to_json(new),
            vec![
                entry(Selection::All, true),
                entry(Selection::Disabled, new.disabled),
            ],
        ),
        (Change::Mirror(..), _) => return Err(AccountError::Busy),
        (_, None) => return Err(AccountError::Unknown),
        (Change::SetPassword(..), _) if old.external.is_some() => {
            return Err(AccountError::ReadOnly);
        }
        (Change::SetPassword(_, expected) | Change::SetLogins(_, expected), _)
            if *expected != old =>
        {
            return Err(AccountError::Busy);
        }
        (Change::SetPassword(new, _), _) => {
            let Credentials {
                disabled,
                reason,
                generation,
                ..
            } = old;
            (
                to_json(&Credentials {
                    disabled,
                    reason,
                    generation,
                    ..new.clone()
                }),
                vec![],
            )
        }
        (Change::SetLogins(new, _), Some(stored)) => {
            let devices = new.devices.clone();
            let subject = new.subject.clone();
            (
                to_json(&Credentials {
                    devices,
                    subject,
                    ..intact(stored)?
                }),
                vec![],
            )
        }
        (Change::AddKeys(keys), Some(stored)) => {
            (keys.add_to(stored).ok_or(AccountError::Busy)?, vec![])
        }
        (Change::Disable(reason), _) if is_disabled_by_source => {
            let external = old.external.clone().map(|external| External {
                stays_disabled: true,
                ..external
            });
            (
                to_json(&Credentials {
                    external,
                    reason: reason.cloned().or(old.reason),
                    ..old
                }),
                vec![],
            )
        }
        (Change::Disable(reason), Some(stored)) => {
            let new = Credentials {
                disabled: true,
                reason: reason.cloned().or(old.reason),
                ..intact(stored)?
            };
            (to_json(&new), vec![entry(Selection::Disabled, true)])
        }
        (Change::Enable, _) if is_disabled_by_source => return Err(AccountError::DisabledBySource),
        (Change::Enable, Some(stored)) => {
            let new = Credentials {
                disabled: false,
                reason: None,
                ..intact(stored)?
            };
            (to_json(&new), vec![entry(Selection::Disabled, false)])
        }
    };
    writes.push(Write::swap(CREDENTIALS.key(address), stored, json));
    Ok(writes)
}

/// Reads credentials for a change that keeps their keys.
fn intact(stored: &[u8]) -> Result<Credentials, StoreError> {
    serde_json::from_slice(stored).map_err(|_| {
        StoreError::Failed("the credentials cannot be read; set a new password".into())
    })
}

/// The map that lists these accounts of a domain.
pub fn list(selection: Selection) -> Map<str, ()> {
    match selection {
        Selection::All => ACCOUNTS,
        Selection::Disabled => DISABLED,
    }
}
