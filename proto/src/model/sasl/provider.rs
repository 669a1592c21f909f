//! The kinds of logins that the provider of a domain's accounts supports.

use crate::model::sasl::bearer::BearerSupport;
use crate::model::sasl::{Credentials, Hash};

/// The abilities of a provider. The default describes the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// The hashes of the SCRAM mechanisms that the domain offers.
    pub scram: &'static [Hash],
    /// Other systems check logins, and can know users that have no account yet.
    pub has_sources: bool,
    /// One of these systems is an LDAP directory, which supplies profiles.
    pub has_directory: bool,
    /// The provider refuses every [`Change`](crate::accounts::Change).
    pub is_read_only: bool,
    /// The mechanisms in which the domain accepts bearer tokens.
    pub bearer: BearerSupport,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            scram: &Hash::ALL,
            has_sources: false,
            has_directory: false,
            is_read_only: false,
            bearer: BearerSupport::None,
        }
    }
}

impl Capabilities {
    /// Whether the provider checks the password of this account. Otherwise the server compares the
    /// password with the keys.
    ///
    /// An unknown account is checked like the other accounts of its domain, so the duration does
    /// not reveal its absence.
    pub fn verifies(self, found: Option<&Credentials>) -> bool {
        found.map_or(self.has_sources || self.scram.is_empty(), |found| {
            !found.has_keys()
        })
    }

    /// Whether a source can have the SCRAM keys of this account.
    pub fn fetches_keys(self, found: Option<&Credentials>) -> bool {
        self.has_sources && found.is_none_or(|found| found.external.is_some())
    }
}
