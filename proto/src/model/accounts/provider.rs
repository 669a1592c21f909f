//! The requests to the provider of a domain's accounts, as data. The trait `Accounts` of
//! `muster-actors` carries them out.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::SuspensionReason;
use crate::model::sasl::Credentials;
use crate::model::sasl::upgrade::NewKeys;
use crate::store::{FieldRange, Select};

/// A subset of the accounts of a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// All accounts.
    All,
    /// The disabled accounts.
    Disabled,
}

/// A query of a machine. Each is answered with a [`crate::store::Reply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountQuery {
    /// Whether the account exists. The answer is a `Document`: see [`super::records::exists`].
    Exists(BareJid),
    /// Addresses of accounts in this domain. The answer is a `Map` with empty values.
    List(String, Selection, FieldRange),
    /// The number of accounts in this domain. The answer is a `Count`.
    Count(String, Selection),
}

impl AccountQuery {
    /// Whether the account exists.
    pub fn exists(address: &BareJid) -> Select<bool, Self> {
        Select::new(Self::Exists(address.clone()), |reply| {
            Ok(super::records::exists(&reply))
        })
    }

    /// The credentials of the account without its keys, if it exists.
    pub fn state(address: &BareJid) -> Select<Option<Credentials>, Self> {
        Select {
            query: Self::Exists(address.clone()),
            decode: super::stored::CREDENTIALS.get(address).decode,
        }
    }

    /// Addresses of accounts in a domain.
    pub fn list(
        domain: impl Into<String>,
        selection: Selection,
        names: FieldRange,
    ) -> Select<Vec<String>, Self> {
        Select::new(Self::List(domain.into(), selection, names), |reply| {
            super::stored::ACCOUNTS.decode_names("", reply)
        })
    }

    /// The number of accounts in a domain.
    pub fn count(domain: impl Into<String>, selection: Selection) -> Select<u64, Self> {
        Select::new(Self::Count(domain.into(), selection), |reply| {
            reply.into_count()
        })
    }
}

/// A change of one account.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Creates the account.
    Create(&'a Credentials),
    /// Sets the keys of a new password. The account must still have the second credentials.
    SetPassword(&'a Credentials, &'a Credentials),
    /// Adds keys of the present password (XEP-0480).
    AddKeys(&'a NewKeys),
    /// Sets the device passwords and the subject of the first credentials. The account must still
    /// have the second. The store keeps these for the accounts of all providers.
    SetLogins(&'a Credentials, &'a Credentials),
    /// Disables the account. The reason replaces an earlier one.
    Disable(Option<&'a SuspensionReason>),
    /// Enables the account again.
    Enable,
    /// Replaces the second credentials of a mirrored account, or creates it. The store makes this
    /// change for every provider.
    Mirror(&'a Credentials, Option<&'a Credentials>),
    /// Removes the account.
    Remove,
}
