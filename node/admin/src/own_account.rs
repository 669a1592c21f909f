//! The operations that users perform on their own accounts: a change of the password, and the export of their data.

use std::time::Duration;

use jid::BareJid;
use muster_actors::AccountService;
use muster_proto::accounts::{AccountEnvironment, AccountError, Change, Message, Operation, Outcome};
use muster_proto::authorization::IssuingToken;
use muster_proto::machine::Clocks;
use muster_proto::options::Options;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::store::{Query, Reply, Store, StoreError, Write, table};
use muster_proto::token_bucket::{Rate, TokenBucket};
use muster_proto::upload::FileLocation;
use serde::{Deserialize, Serialize};

use super::users::Users;

table! {
    /// The recent exports that a user has begun on the account page.
    EXPORTS: Document<Exports> = "own-exports", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, backup: false;
}

/// The exports of one account: six at once, and then one in four hours.
const EXPORT_RATE: Rate = Rate { tokens: 6, period: Duration::from_secs(24 * 3_600) };

#[derive(Default, Serialize, Deserialize)]
struct Exports {
    /// Its time is the date, because the record outlasts the cluster time.
    bucket: TokenBucket,
    /// A random number of the last request. Without it, simultaneous requests would store equal values, and count once.
    claim: u64,
}

/// Counts an export of an account, for all nodes. Returns `false` if the account is at its limit.
///
/// # Errors
/// The store has failed.
pub async fn count_export(host: &AccountService, account: &BareJid) -> Result<bool, StoreError> {
    let (now, claim) = (Duration::from_millis(host.now().0), host.random());
    let take = |old: Option<&Exports>| {
        let mut bucket = old.map(|old| old.bucket).unwrap_or_default();
        Ok::<_, StoreError>(bucket.take(1, &EXPORT_RATE, now).then_some(Exports { bucket, claim }))
    };
    let stored = EXPORTS.update(host, account.as_str(), take).await?;
    Ok(stored.is_some_and(|stored| stored.claim == claim))
}

/// Whether the password of an account is set in this server, and not in a directory or at a login service.
pub fn has_local_password(options: &Options, account: &BareJid, found: &Credentials) -> bool {
    let domain = options.domain(account.domain().as_str());
    found.external.is_none() && domain.is_some_and(|domain| !domain.provider.is_read_only)
}

/// Sets the password of a user who has proved the current one. As each new password, it revokes all other access.
///
/// `seen` are the credentials before that proof. So a thief who knows the old password cannot overwrite a simultaneous reset.
///
/// # Errors
/// [`AccountError::Busy`] if the credentials have changed since. Otherwise as [`Operation::run`].
pub async fn change_password(
    users: &Users,
    account: &BareJid,
    seen: &Credentials,
    password: &str,
) -> Outcome {
    let new = users.derive(account, password).await.map_err(|error| StoreError::Failed(error.to_string()));
    let host = IfUnchanged { host: &users.host, seen };
    Operation::SetPassword(new.map_err(AccountError::Store)?, None).run(&host, account).await
}

/// Lets a new password replace only these credentials.
struct IfUnchanged<'a> {
    host: &'a AccountService,
    seen: &'a Credentials,
}

impl Store for IfUnchanged<'_> {
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> {
        Store::query(self.host, query)
    }

    fn write(&self, writes: Vec<Write>) -> impl Future<Output = Result<(), StoreError>> {
        Store::write(self.host, writes)
    }
}

impl AccountEnvironment for IfUnchanged<'_> {
    async fn change(&self, address: &BareJid, change: Change<'_>, related: Vec<Write>) -> Outcome {
        match change {
            Change::SetPassword(_, old) if old != self.seen => Err(AccountError::Busy),
            change => self.host.change(address, change, related).await,
        }
    }

    fn options(&self) -> &Options {
        self.host.options()
    }

    fn clocks(&self) -> Clocks {
        self.host.clocks()
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn has_cluster(&self) -> bool {
        self.host.has_cluster()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        self.host.sleep(time)
    }

    fn exists(&self, address: &BareJid) -> impl Future<Output = Result<Option<Credentials>, StoreError>> {
        self.host.exists(address)
    }

    fn has_token(&self, token: &IssuingToken) -> impl Future<Output = Result<bool, StoreError>> {
        self.host.has_token(token)
    }

    fn query_site(&self, site: SiteId, query: Query) -> impl Future<Output = Result<Reply, StoreError>> {
        self.host.query_site(site, query)
    }

    fn operate(&self, account: &BareJid, operation: Operation) -> impl Future<Output = Outcome> {
        self.host.operate(account, operation)
    }

    fn delete_file(&self, place: FileLocation) -> impl Future<Output = bool> {
        self.host.delete_file(place)
    }

    fn deliver(&self, messages: Vec<Message>) -> impl Future<Output = bool> {
        self.host.deliver(messages)
    }
}
