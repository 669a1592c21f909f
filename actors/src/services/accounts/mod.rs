//! Runs operations on accounts ([`muster_proto::accounts`]) on a node, or on a store alone.
//!
//! `muster_proto` has the logic of each operation, and calls `AccountService` for all I/O. A
//! command of the command line uses the service without a node.
//!
//! The accounts of a domain are at its [provider](crate::account_providers::Accounts), and the
//! store [mirrors](muster_proto::accounts::mirror) the users of each
//! [source](crate::account_providers::AccountSource). With several sites, a site must *claim* the
//! name of a new account, and becomes its home.

pub mod api_tokens;
mod bearer;
mod device_passwords;
pub(crate) mod locks;
pub mod operate;
mod sources;
pub(crate) mod sweep;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_cluster::simulation;
use muster_proto::accounts::{
    AccountEnvironment, AccountError, Change, Message, Operation, Outcome, Selection, within_quota,
};
use muster_proto::audit;
use muster_proto::authorization::IssuingToken;
use muster_proto::machine::{Clocks, Read};
use muster_proto::maintenance::Mark;
use muster_proto::options::Options;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::site::homes::HomeState;
use muster_proto::site::homes::stored::StoredHome;
use muster_proto::site::table::SITES;
use muster_proto::store::{CLUSTER, Query, Reply, Store, StoreError, Write};
use muster_proto::upload::FileLocation;
use tokio::time::{Instant, sleep};

use crate::account_providers::AccountProviders;
use crate::account_providers::removal_hooks::FileDeleter;
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext};
use crate::other_sites::{NameChange, NodeEvent};
use crate::overload::planned::pause_after;
use crate::router::entity_requests::until_safe;
use crate::runtime::clock::local_clocks;
use crate::runtime::live_options::BorrowedOptions;
use crate::storage::Storage;
use crate::tasks::report_progress;

/// Runs operations on accounts. It keeps the options that it has used, so a permanent task takes a
/// new one for each step.
pub struct AccountService {
    /// The accounts and the store.
    pub providers: Arc<AccountProviders>,
    files: Option<FileDeleter>,
    process: Process,
    options: BorrowedOptions,
}

/// The process that runs an operation.
enum Process {
    Node(Arc<NodeContext>),
    CommandLine(Box<Options>),
}

impl AccountService {
    /// A service without a cluster. Running nodes complete its operations later.
    pub fn of_store(
        storage: Arc<dyn Storage>,
        options: Options,
        files: Option<FileDeleter>,
    ) -> Self {
        Self {
            providers: AccountProviders::of_store(storage),
            files,
            process: Process::CommandLine(Box::new(options)),
            options: BorrowedOptions::default(),
        }
    }

    /// Runs a step of planned work, and then pauses if users wait for the nodes or for the store.
    ///
    /// *Planned work* is bulk work that no user waits for, such as retention, imports, exports
    /// and the sampling of usage. The pause is zero while the users' delay is within its
    /// target. Above that, it grows with the delay, up to nine times the duration of the step
    /// and at most a minute.
    ///
    /// Each step also reports progress to the supervisor of background tasks, so that a long job
    /// does not count as overdue.
    pub async fn paced<T>(&self, step: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let outcome = step.await;
        report_progress();

        if let Process::Node(context) = &self.process {
            let pause = pause_after(
                began.elapsed(),
                context.overload.users_delay(&*context.storage),
            );
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        outcome
    }

    /// Whether a node has made this site the home of a new name, for an import or a restore.
    ///
    /// Such a command first puts a [mark](muster_proto::maintenance) on the address. `is_new` says
    /// that the address did not exist then. `me` is the id of this site.
    async fn is_claimed_for_maintenance(
        &self,
        address: &BareJid,
        me: SiteId,
    ) -> Result<bool, StoreError> {
        let is_new = Mark::select(address)
            .read(self)
            .await?
            .is_some_and(|mark| mark.is_new);
        let [decision, listed] = StoredHome::queries(address);
        let home = StoredHome::read(
            address,
            self.query(decision).await?,
            self.query(listed).await?,
        )?;

        Ok(is_new
            && home
                .record()
                .is_some_and(|it| it.home == me && it.state == HomeState::Active))
    }

    /// The node that runs the operations.
    ///
    /// # Errors
    /// No node runs.
    pub fn node(&self) -> Result<&Arc<NodeContext>, StoreError> {
        match &self.process {
            Process::Node(context) => Ok(context),
            Process::CommandLine(_) => Err(StoreError::Unavailable(
                "only a running node reaches other sites".into(),
            )),
        }
    }
}

impl NodeContext {
    /// The host of operations on this node.
    pub fn accounts(self: &Arc<Self>) -> AccountService {
        let files = self.removal_hooks.file_deleter.get().cloned();
        AccountService {
            providers: self.providers.clone(),
            files,
            process: Process::Node(self.clone()),
            options: BorrowedOptions::default(),
        }
    }

    /// Runs an operation that an account has requested, and writes the audit log.
    pub(crate) async fn run_operation(
        self: Arc<Self>,
        requester: BareJid,
        account: BareJid,
        operation: Operation,
    ) -> Outcome {
        let change = operation.audited_change();
        // A device password can request no other change.
        let credential = match &operation {
            Operation::RevokeDevice { credential, .. } => credential.clone(),
            _ => audit::MAIN_LOGIN.into(),
        };

        let outcome = self.operate(account.clone(), operation).await;
        if let Some(change) = change {
            // An operation that has failed may still have taken effect.
            let requester = self.redacted(&requester);
            let account = self.redacted(&account);
            let confirmed = outcome.is_ok();
            audit!(self.options, None, credential, %requester, %account, change, confirmed, "change of an account");
        }

        outcome
    }
}

impl Store for AccountService {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        self.providers.storage().query(query).await
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        self.providers
            .write(writes)
            .await
            .inspect(|()| report_progress())
    }
}

impl AccountEnvironment for AccountService {
    fn options(&self) -> &Options {
        match &self.process {
            Process::Node(context) => self.options.newest(&context.options),
            Process::CommandLine(options) => options,
        }
    }

    fn clocks(&self) -> Clocks {
        match &self.process {
            Process::Node(context) => context.clocks(),
            Process::CommandLine(_) => local_clocks(),
        }
    }

    fn random(&self) -> u64 {
        simulation::random()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        self.providers.exists(address).await
    }

    async fn change(
        &self,
        address: &BareJid,
        change: Change<'_>,
        mut related: Vec<Write>,
    ) -> Outcome {
        // The data of an account must not change while the account moves to another site.
        if self.options().is_moving(address) {
            return Err(AccountError::moving());
        }

        let is_removal = matches!(change, Change::Remove);
        // A removal repeats its change, and adds the event only to the first.
        if !is_removal {
            related.extend(muster_proto::events::account_change(self, address, change));
        }
        // A stopped cluster can have a snapshot of the account's sessions in the store. They must
        // not continue at the next start.
        if is_removal && !self.has_cluster() {
            let store = self.providers.storage();
            crate::state::stops::discard_snapshot(store, address).await?;
            crate::state::stops::discard_unconfirmed(store, address, self.options()).await?;
        }

        let apply = async |condition: Option<Write>| {
            self.providers
                .change(
                    address,
                    change,
                    condition.into_iter().chain(related).collect(),
                )
                .await
        };

        // Both changes create an account. The second field of `Mirror` has the credentials that the
        // store must have before the change, and `None` means that it has no such account.
        if matches!(change, Change::Create(_) | Change::Mirror(_, None)) {
            let was_site = self.options().sites.is_enabled();
            // With several sites, this reserves the name for this site. Otherwise it does nothing.
            self.claim_name(address).await?;
            let domain = self.options().domain(address.domain().as_str());
            let has_quota = domain.is_some_and(|domain| domain.quota.accounts_max.is_some());
            // With a quota, this process creates one account of the domain at a time. So it
            // competes only once for the lock that `within_quota` takes in the store.
            let _permit = if has_quota {
                Some(self.providers.creation_permit(address).await)
            } else {
                None
            };

            // This future runs only if `within_quota` needs the count. That function then calls
            // `apply` with the condition that it still holds its lock.
            let count = self
                .providers
                .count(address.domain().as_str(), Selection::All);
            within_quota(self, address.domain().as_str(), 1, count, apply).await?;
            // A snapshot from the last stop can belong to an earlier account of this name.
            if !self.has_cluster() {
                crate::state::stops::discard_snapshot(self.providers.storage(), address).await?;
            }

            // The cluster has become a site meanwhile, and its list of accounts can lack this one.
            return if !was_site && self.options().sites.is_enabled() {
                self.claim_name(address).await
            } else {
                Ok(())
            };
        }

        apply(None).await?;
        if is_removal && let Process::Node(context) = &self.process {
            context.diagnostics.erase_logins(address);
        }
        Ok(())
    }

    /// Makes this site the home of a new name. A command without a node cannot ask other sites. It
    /// succeeds only if the store belongs to no site, or if a node has already claimed the name for
    /// the command's import or restore.
    async fn claim_name(&self, address: &BareJid) -> Outcome {
        match &self.process {
            Process::Node(context) => context.sites.change_name(address, NameChange::Claim).await,
            Process::CommandLine(_) => match SITES.get(CLUSTER).read(self).await? {
                Some(table) if !self.is_claimed_for_maintenance(address, table.me).await? => {
                    Err(AccountError::Site(
                        "This store belongs to a site. Only a running node can ask whether the name is free."
                            .into(),
                    ))
                }
                _ => Ok(()),
            },
        }
    }

    async fn release_name(&self, address: &BareJid) {
        if let Process::Node(context) = &self.process
            && let Err(error) = context
                .sites
                .change_name(address, NameChange::Release)
                .await
        {
            tracing::info!(%error, "the name of a removed account is released later");
        }
    }

    /// Whether the API token that has created a link still exists, at this site or
    /// at the token's own.
    async fn has_token(&self, token: &IssuingToken) -> Result<bool, StoreError> {
        let node = self.node()?;
        let request = || api_tokens::SiteHasToken(token.id.clone());
        // This site comes first, because its id changes when it joins others.
        let me = self.options().sites.me();
        Ok(node.sites.ask(me, request()).await?
            || token.site != me && node.sites.ask(token.site, request()).await?)
    }

    async fn query_site(&self, site: SiteId, query: Query) -> Result<Reply, StoreError> {
        Ok(self
            .node()?
            .sites
            .required()?
            .read(Some(site), Read::Store(query))
            .await?
            .reply)
    }

    async fn operate(&self, account: &BareJid, operation: Operation) -> Outcome {
        self.node()?.operate(account.clone(), operation).await
    }

    /// Deletes an uploaded file. Returns `false` if that has failed, or if this process has no
    /// access to the files.
    async fn delete_file(&self, place: FileLocation) -> bool {
        let Some(delete) = self.files.clone() else {
            return false;
        };

        let deleted = tokio::task::spawn_blocking(move || delete(&place)).await;
        let Err(error) = deleted.unwrap_or_else(|panic| Err(panic.into())) else {
            return true;
        };
        tracing::error!(%error, "a file of a removed account was not deleted; the deletion will be repeated");
        false
    }

    fn has_cluster(&self) -> bool {
        matches!(self.process, Process::Node(_))
    }

    /// Sends the messages of an operation, and returns whether all were confirmed. Barriers, checks
    /// and broadcasts run first, in their order. Orders and stanzas then leave together.
    ///
    /// Without a node nothing is sent, and the result is `false`. Running nodes complete
    /// the operation later.
    async fn deliver(&self, messages: Vec<Message>) -> bool {
        let Process::Node(context) = &self.process else {
            return false;
        };
        let mut routed = vec![];
        let mut locks = vec![];
        let mut is_done = true;

        for message in messages {
            match message {
                // This waits until the other nodes have handled this node's earlier messages, such
                // as those about changed credentials.
                Message::Barrier => is_done &= context.await_nodes().await,
                // The operation may have lost its lock in the store. It must send
                // nothing further then.
                Message::Require(condition) => {
                    let Ok(lock) = context.check_lock(condition).await else {
                        return false;
                    };
                    locks.push(lock);
                }
                Message::AwaitLockMessages(account) => {
                    is_done &= context.are_lock_messages_handled(account).await
                }
                // The result is the number of nodes and sites that have not confirmed.
                Message::Broadcast(what) => is_done &= context.broadcast_to_sites(what).await == 0,
                Message::GroupChanged(id) => {
                    context.sites.notify(NodeEvent::GroupChanged);
                    is_done &= context.announce_group(id).await;
                }
                Message::Revoke(name) => is_done &= context.removal_hooks.revoke(name).await,
                // The other sites must remove the rights of the account, which was
                // removed at this time.
                Message::Removed(account, at) => {
                    is_done &= context
                        .sites
                        .change_name(&account, NameChange::Removed(at))
                        .await
                        .is_ok()
                }
                Message::Order(..) | Message::Stanza(_) => routed.push(message),
            }
        }

        // Each message keeps the references until it is handled, even after a timeout of this call.
        // The next holder of the lock can wait for that.
        let delivery = |done: Completion| {
            let locks = locks.clone();
            let handled = Completion::new(move || {
                drop(locks);
                done.settle();
            });
            DeliveryContext::new(handled, None)
        };

        let send = async |message| match message {
            Message::Order(account, order) => {
                context.order_until_safe(&account, order, delivery).await
            }
            Message::Stanza(stanza) => {
                until_safe(|done| context.route(stanza, delivery(done))).await
            }
            Message::Barrier
            | Message::Require(_)
            | Message::AwaitLockMessages(_)
            | Message::Broadcast(_)
            | Message::GroupChanged(_)
            | Message::Removed(..)
            | Message::Revoke(_) => Ok(()),
        };
        let outcomes = join_all(routed.into_iter().map(send)).await;
        outcomes.iter().all(Result::is_ok) && is_done
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State;
    use muster_proto::hooks::Features;

    use super::*;
    use crate::testing;

    #[test]
    fn a_barrier_fails_while_an_active_member_is_silent() {
        actix::System::new().block_on(async {
            let context = testing::context(Features::new(vec![]), Default::default()).await;

            for (state, is_passed) in [
                (State::Up, false),
                (State::Joining, true),
                (State::Down, true),
            ] {
                let members = [("me", 7, State::Up), ("silent", 8, state)];
                context
                    .membership
                    .set_table(Arc::new(testing::table(2, &members)));
                assert_eq!(
                    context.accounts().deliver(vec![Message::Barrier]).await,
                    is_passed
                );
            }
        });
    }
}
