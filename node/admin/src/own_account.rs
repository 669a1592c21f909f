//! The change of the password that users perform on their own accounts.

use std::time::Duration;

use jid::BareJid;
use muster_actors::AccountService;
use muster_proto::accounts::{AccountEnvironment, AccountError, Change, Message, Operation, Outcome};
use muster_proto::authorization::IssuingToken;
use muster_proto::machine::Clocks;
use muster_proto::options::Options;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::store::{Query, Reply, Store, StoreError, Write};
use muster_proto::upload::FileLocation;

use super::users::Users;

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
