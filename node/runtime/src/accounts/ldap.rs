//! An LDAP directory as a source of accounts: a login searches the user, and binds with the password.

use async_trait::async_trait;
use jid::BareJid;
use muster_actors::AccountSource;
use muster_ldap::{Directory, Lookup, Scram};
use muster_proto::sasl::{Credentials, External, Failure, Hash, Refusal, Source};
use muster_sync::external;

use crate::auth_password;

/// The users of a directory.
pub(crate) struct LdapSource(Directory);

/// The SCRAM keys among the values of an attribute (RFC 5803 §3). Values of other schemes are ignored.
pub fn keys(values: &[String]) -> Credentials {
    let sets = values.iter().filter_map(|value| auth_password::read(&value.replace(' ', "")));
    sets.fold(Credentials::default(), |all, set| Credentials {
        sha1: all.sha1.or(set.sha1),
        sha256: all.sha256.or(set.sha256),
        sha512: all.sha512.or(set.sha512),
        ..all
    })
}

/// The hash of a SCRAM mechanism.
pub fn hash(scram: Scram) -> Hash {
    match scram {
        Scram::Sha1 => Hash::Sha1,
        Scram::Sha256 => Hash::Sha256,
        Scram::Sha512 => Hash::Sha512,
    }
}

impl LdapSource {
    /// Starts to probe the servers in the background.
    pub(crate) fn new(directory: Directory) -> Self {
        directory.monitor();
        Self(directory)
    }

    async fn find(&self, address: &BareJid) -> Result<Lookup, Refusal> {
        self.0.monitor();
        self.0.find(address).await.map_err(unavailable)
    }
}

#[async_trait]
impl AccountSource for LdapSource {
    fn kind(&self) -> Source {
        Source::Ldap
    }

    fn serves(&self, wanted: Hash) -> bool {
        self.0.settings().scram.iter().any(|scram| hash(*scram) == wanted)
    }

    async fn authenticate(&self, address: &BareJid, password: &str) -> Result<Option<External>, Refusal> {
        let user = match self.find(address).await? {
            Lookup::Found { user, .. } => user,
            Lookup::Absent(_) => return Ok(None),
            Lookup::Unusable(why) => return Err(Failure::NotAuthorized.because(why.to_string())),
        };
        let checked = self.0.check_password(&user.dn, password).await.map_err(unavailable)?;
        checked.map(|()| Some(external(&user))).map_err(|refusal| {
            let failure = match refusal {
                muster_ldap::Refusal::Disabled => Failure::AccountDisabled,
                muster_ldap::Refusal::PasswordExpired => Failure::CredentialsExpired,
                _ => Failure::NotAuthorized,
            };
            failure.because(refusal.to_string())
        })
    }

    async fn scram_keys(&self, address: &BareJid) -> Result<Option<(External, Credentials)>, Refusal> {
        Ok(match self.find(address).await? {
            Lookup::Found { user, keys: values } => Some((external(&user), keys(&values))),
            Lookup::Absent(_) | Lookup::Unusable(_) => None,
        })
    }

    async fn site_of(&self, address: &BareJid) -> Result<Option<String>, Refusal> {
        Ok(if let Lookup::Found { user, .. } = self.find(address).await? { user.site } else { None })
    }

    async fn has_user(&self, address: &BareJid) -> Result<bool, Refusal> {
        Ok(!matches!(self.find(address).await?, Lookup::Absent(_)))
    }
}

fn unavailable(error: muster_ldap::Error) -> Refusal {
    Failure::TemporaryAuthFailure.because(format!("no server of the directory answers: {error}"))
}
