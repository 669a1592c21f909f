//! An LDAP directory as a source of accounts: a login searches the user, and binds
//! with the password.

use async_trait::async_trait;
use jid::BareJid;
use muster_actors::{AccountSource, FairPermit, FairSemaphore, ShareKey};
use muster_ldap::{Directory, Error, Lookup, Scram};
use muster_proto::sasl::{Credentials, External, Failure, Hash, Refusal, Source};
use muster_sync::external;
use tokio::time::{Instant, timeout};

use crate::auth_password;

// queue: LDAP queries of logins | {WAITING_MAX} searches and as many binds; `timeout_seconds` of waiting | FIFO, networks in turn | – | The newest login of the network with the most queries gets `temporary-auth-failure`. A client that leaves cancels its query.

/// The maximum number of queries in one queue.
const WAITING_MAX: usize = 4096;

/// The users of a directory.
pub(crate) struct LdapSource {
    directory: Directory,
    /// One permit for each connection that searches.
    searches: FairSemaphore,
    /// One permit for each connection that checks passwords.
    binds: FairSemaphore,
}

/// The SCRAM keys among the values of an attribute (RFC 5803 §3). Values of other
/// schemes are ignored.
pub fn keys(values: &[String]) -> Credentials {
    let sets = values
        .iter()
        .filter_map(|value| auth_password::read(&value.replace(' ', "")));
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
    pub(crate) fn new(directory: Directory) -> Self {
        let connections_max = directory.settings().connections_max;
        let queue = || FairSemaphore::new(connections_max, connections_max);
        Self {
            directory,
            searches: queue(),
            binds: queue(),
        }
    }

    async fn find(&self, address: &BareJid, share: ShareKey) -> Result<Lookup, Refusal> {
        self.directory.monitor();

        let _permit = self
            .acquire(&self.searches, share)
            .await
            .map_err(unavailable)?;
        self.directory.find(address).await.map_err(unavailable)
    }

    /// Waits for a free connection. The wait has its own time limit, and is no failure of a server.
    /// Otherwise a long queue would close working connections, and send each query to all servers.
    async fn acquire(&self, queue: &FairSemaphore, share: ShareKey) -> Result<FairPermit, Error> {
        let since = Instant::now();
        let permit = timeout(
            self.directory.wait_max(),
            queue.acquire_bounded(share, WAITING_MAX),
        )
        .await;

        // The limit is shorter if all servers have failed meanwhile.
        let is_in_time = since.elapsed() <= self.directory.wait_max();
        permit
            .ok()
            .flatten()
            .filter(|_| is_in_time)
            .ok_or(Error::Busy)
    }
}

#[async_trait]
impl AccountSource for LdapSource {
    fn kind(&self) -> Source {
        Source::Ldap
    }

    fn id_attribute(&self) -> Option<&str> {
        Some(&self.directory.settings().id_attribute)
    }

    fn serves(&self, wanted: Hash) -> bool {
        self.directory
            .settings()
            .scram
            .iter()
            .any(|scram| hash(*scram) == wanted)
    }

    async fn authenticate(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        let user = match self.find(address, share).await? {
            Lookup::Found { user, .. } => user,
            Lookup::Absent(_) => return Ok(None),
            Lookup::Unusable(why) => return Err(Failure::NotAuthorized.because(why.to_string())),
        };

        let _permit = self
            .acquire(&self.binds, share)
            .await
            .map_err(unavailable)?;
        let checked = self
            .directory
            .check_password(&user.dn, password)
            .await
            .map_err(unavailable)?;
        checked.map(|()| Some(external(&user))).map_err(|refusal| {
            let failure = match refusal {
                muster_ldap::Refusal::Disabled => Failure::AccountDisabled,
                muster_ldap::Refusal::PasswordExpired => Failure::CredentialsExpired,
                _ => Failure::NotAuthorized,
            };
            failure.because(refusal.to_string())
        })
    }

    async fn scram_keys(
        &self,
        address: &BareJid,
        share: ShareKey,
    ) -> Result<Option<(External, Credentials)>, Refusal> {
        Ok(match self.find(address, share).await? {
            Lookup::Found { user, keys: values } => Some((external(&user), keys(&values))),
            Lookup::Absent(_) | Lookup::Unusable(_) => None,
        })
    }

    async fn site_of(&self, address: &BareJid) -> Result<Option<String>, Refusal> {
        let found = self.find(address, address.domain().as_str().into()).await?;
        Ok(if let Lookup::Found { user, .. } = found {
            user.site
        } else {
            None
        })
    }

    async fn has_user(&self, address: &BareJid) -> Result<bool, Refusal> {
        let found = self.find(address, address.domain().as_str().into()).await?;
        Ok(!matches!(found, Lookup::Absent(_)))
    }
}

fn unavailable(error: Error) -> Refusal {
    Failure::TemporaryAuthFailure.because(format!("no server of the directory answers: {error}"))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use muster_ldap::Settings;

    use super::*;

    /// A source with one connection. Nothing probes its server, so that server counts as up.
    fn source() -> LdapSource {
        let settings = Settings {
            urls: vec!["ldap://a.test".into()],
            base: "dc=test".into(),
            plaintext: true,
            connections_max: 1,
            ..Settings::default()
        };
        LdapSource::new(Directory::new("example.org", &settings).unwrap())
    }

    fn network(number: u8) -> ShareKey {
        ShareKey::of_network("example.org", IpAddr::from([10, 0, number, 1]))
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_that_gets_no_connection_in_time_is_not_sent() {
        let source = source();
        let query = async || {
            let permit = source.acquire(&source.searches, network(1)).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            permit.is_ok()
        };

        let results = join_all((0..100).map(|_| query())).await;

        // The connection begins 17 queries in five seconds.
        assert_eq!(results.into_iter().filter(|is_sent| *is_sent).count(), 17);
    }

    #[tokio::test(start_paused = true)]
    async fn a_network_that_fills_the_queue_is_refused_and_another_gets_its_turn() {
        let source = source();
        let busy = source.searches.try_acquire(network(1));
        let mut flood = Vec::from_iter(
            (0..WAITING_MAX).map(|_| Box::pin(source.acquire(&source.searches, network(1)))),
        );
        assert!(flood.iter_mut().all(|turn| turn.now_or_never().is_none()));

        let mut other = Box::pin(source.acquire(&source.searches, network(2)));
        assert!((&mut other).now_or_never().is_none());
        assert!(matches!(
            flood.pop().unwrap().now_or_never(),
            Some(Err(Error::Busy))
        ));

        drop(busy);
        assert!((&mut flood[0]).await.is_ok());
        assert!(other.await.is_ok());
    }
}
