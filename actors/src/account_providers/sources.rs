//! Other systems that check the logins of a domain, beside its local accounts.
//!
//! The store mirrors their users ([`muster_proto::accounts::mirror`]). Only a login with a
//! password or a bearer token asks a source, so messages, rosters, FAST tokens and local accounts
//! never wait for one.
//!
//! A mirrored account has a marker that names its source. An *unclaimed* account has no user yet,
//! as after an import. The first user with that name at a source gets it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jid::BareJid;
use muster_proto::sasl::{Credentials, External, Hash, Refusal, Source};
use muster_proto::store::StoreError;

use super::{AccountProviders, TokenVerifier};
use crate::overload::ShareKey;

/// A system that manages users, such as an LDAP directory.
///
/// Every method must answer within a limited time. An unavailable source refuses with
/// `TemporaryAuthFailure`, and never answers "no".
///
/// `share` names the client's network. If requests wait in a queue, the shares
/// must take turns there.
#[async_trait]
pub trait AccountSource: Send + Sync + 'static {
    /// The marker of its accounts.
    fn kind(&self) -> Source;

    /// The attribute from which a directory takes the ids of its users.
    fn id_attribute(&self) -> Option<&str> {
        None
    }

    /// Whether [`Self::scram_keys`] has keys of this hash. A domain offers the SCRAM mechanisms
    /// that all its sources serve.
    fn serves(&self, _hash: Hash) -> bool {
        false
    }

    /// The user with this address and this password, which is not empty. `None`: the
    /// source has no such user.
    async fn authenticate(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<Option<External>, Refusal>;

    /// The user with this address, and credentials that hold only the user's SCRAM keys.
    async fn scram_keys(
        &self,
        _address: &BareJid,
        _share: ShareKey,
    ) -> Result<Option<(External, Credentials)>, Refusal> {
        Ok(None)
    }

    /// Whether the name belongs to the source, so that nobody may register it.
    async fn has_user(&self, _address: &BareJid) -> Result<bool, Refusal> {
        Ok(false)
    }

    /// The name of the site that the source gives as the home of this user, in lower case.
    async fn site_of(&self, _address: &BareJid) -> Result<Option<String>, Refusal> {
        Ok(None)
    }

    /// The pause between two passes that ask [`Self::has_user`] about each account. `None`: the
    /// source needs no such passes.
    fn check_interval(&self) -> Option<Duration> {
        None
    }

    /// The check of bearer tokens, if the source issues any.
    fn token_verifier(&self) -> Option<&dyn TokenVerifier> {
        None
    }
}

/// The hashes that all sources serve. A domain without sources gets all hashes.
pub(crate) fn common_hashes(sources: &[Arc<dyn AccountSource>]) -> &'static [Hash] {
    use Hash::{Sha1, Sha256, Sha512};
    const SETS: [&[Hash]; 7] = [
        &Hash::ALL,
        &[Sha256, Sha1],
        &[Sha256, Sha512],
        &[Sha1, Sha512],
        &[Sha256],
        &[Sha1],
        &[Sha512],
    ];

    let is_served = |hash: &Hash| sources.iter().all(|source| source.serves(*hash));
    SETS.into_iter()
        .find(|set| set.iter().all(is_served))
        .unwrap_or_default()
}

impl AccountProviders {
    /// The sources of a domain.
    pub fn sources(&self, domain: &str) -> Vec<Arc<dyn AccountSource>> {
        self.provider_of(domain).sources().to_vec()
    }

    /// The sources that may speak for an account: all for an unknown or unclaimed name, and none
    /// for a local account. A mirrored account gets only the source that its marker names. `found`
    /// is the stored account, if there is one.
    pub(crate) fn sources_of(
        &self,
        address: &BareJid,
        found: Option<&Credentials>,
    ) -> Vec<Arc<dyn AccountSource>> {
        let claimed =
            found.filter(|found| !found.external.as_ref().is_some_and(External::is_unclaimed));
        let owner = claimed.map(|found| found.external.as_ref().map(|external| external.source));

        let provider = self.provider_of(address.domain().as_str());
        let sources = provider.sources().iter();
        sources
            .filter(|source| owner.is_none_or(|owner| owner == Some(source.kind())))
            .cloned()
            .collect()
    }

    /// Whether an account has this name, or a source has a user of this name who is not mirrored
    /// yet. Registration refuses such a name.
    pub(crate) async fn is_taken(&self, address: &BareJid) -> Result<bool, StoreError> {
        if self.exists(address).await?.is_some() {
            return Ok(true);
        }

        for source in self.sources_of(address, None) {
            if source
                .has_user(address)
                .await
                .map_err(|refusal| StoreError::Unavailable(refusal.reason.into()))?
            {
                return Ok(true);
            }
        }

        Ok(false)
    }
}

#[cfg(test)]
mod tests;
