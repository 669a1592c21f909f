//! Work that includes the other sites if the cluster is a site: operations, broadcasts and reads.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, join};
use jid::BareJid;
use muster_proto::accounts::{AccountError, AccountQuery, Operation, Outcome};
use muster_proto::audit;
use muster_proto::machine::Read;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::site::reads::Gathered;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId};
use muster_proto::store::{Reply, StoreError};
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::other_sites::is_moving;
use crate::requests::{Request, SiteSenders};

/// Runs an operation at the site that has its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Operate {
    account: BareJid,
    operation: Operation,
}

/// The results that the asking site tells apart.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OperationResult {
    Done,
    Unknown,
    Unconfirmed,
}

impl Request for Operate {
    const NAME: &'static str = "operate";
    const TIME_MAX: Duration = Duration::from_secs(25);
    const SENDERS: SiteSenders<Self> = Some(|request| match request.operation {
        Operation::RevokeRights => Senders::HomeOf(&request.account),
        _ => Senders::Primary,
    });
    type State = NodeContext;
    type Response = OperationResult;

    async fn answer(self, context: Arc<NodeContext>, from: SiteId) -> Result<OperationResult, String> {
        if self.operation.location(&self.account, &context.options) != Location::Here {
            return Err(is_moving(&self.account));
        }
        let change = self.operation.audited_change().unwrap_or("roles and groups");
        let outcome = context.clone().operate_here(self.account.clone(), self.operation).await;
        let (account, confirmed) = (context.redacted(&self.account), outcome.is_ok());
        audit!(context.options, from, audit::SITE_CERTIFICATE, %account, change, confirmed, "change of an account");
        match outcome {
            Ok(()) => Ok(OperationResult::Done),
            Err(AccountError::Unknown) => Ok(OperationResult::Unknown),
            Err(AccountError::Unconfirmed) => Ok(OperationResult::Unconfirmed),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl NodeContext {
    /// Operations run further operations at other sites, so the type of this future must not contain itself.
    fn operate_here(
        self: Arc<Self>,
        account: BareJid,
        operation: Operation,
    ) -> LocalBoxFuture<'static, Outcome> {
        async move { operation.run(&self.accounts(), &account).await }.boxed_local()
    }

    /// Runs an operation at the site that has its data.
    pub(crate) async fn operate(self: &Arc<Self>, account: BareJid, operation: Operation) -> Outcome {
        match operation.location(&account, &self.options) {
            Location::Here => self.clone().operate_here(account, operation).await,
            Location::Moving => Err(AccountError::Site(is_moving(&account))),
            Location::At(site) => match self.sites.ask(site, Operate { account, operation }).await {
                Ok(OperationResult::Done) => Ok(()),
                Ok(OperationResult::Unknown) => Err(AccountError::Unknown),
                Ok(OperationResult::Unconfirmed) => Err(AccountError::Unconfirmed),
                Err(error) => Err(AccountError::Site(error.to_string())),
            },
        }
    }

    /// Sends a message to the nodes of all sites. The future gives the number of nodes and sites that have not confirmed it.
    pub(crate) fn broadcast_to_sites(
        self: &Arc<Self>,
        what: NodeBroadcast,
    ) -> LocalBoxFuture<'static, usize> {
        let here = self.broadcast(what.clone());
        let Some(sites) = self.sites.others() else { return here.boxed_local() };
        let elsewhere = async move { sites.broadcast(what).await };
        join(here, elsewhere).map(|(nodes, sites)| nodes + sites).boxed_local()
    }

    /// The online users of a domain at all sites that answer in time.
    pub(crate) fn online_users_of_sites(
        self: &Arc<Self>,
        domain: Box<str>,
    ) -> LocalBoxFuture<'static, OnlineUsers> {
        let here = self.online_users(&domain);
        let Some(sites) = self.sites.others() else { return here.boxed_local() };
        Box::pin(async move {
            let (mut all, (others, unanswered)) = join(here, sites.online_users(domain)).await;
            others.into_iter().for_each(|users| all.merge(users));
            OnlineUsers { unanswered, ..all }
        })
    }

    /// Reads a list of all sites, or the data of an account at its home.
    pub(crate) async fn gather(self: Arc<Self>, read: Read) -> Result<Gathered, StoreError> {
        match self.sites.others() {
            Some(sites) => sites.read(None, read).await,
            None => self.providers.read(read).await.map(Gathered::from),
        }
    }

    /// Answers the query of an entity. The home registry knows whether an account of another site exists.
    pub(crate) fn read_for_entity(
        &self,
        read: Read,
    ) -> impl Future<Output = Result<Reply, StoreError>> + use<> {
        match &read {
            Read::Accounts(AccountQuery::Exists(account))
                if self.options.sites.is_enabled()
                    && self.options.home(account) != self.options.sites.me() =>
            {
                let record = self.options.sites.homes().get(account.as_str());
                let in_use =
                    record.zip(self.options.sites.table()).filter(|(record, table)| record.is_in_use(table));
                let credentials = in_use.map(|_| b"{}".to_vec());
                Either::Left(std::future::ready(Ok(Reply::Document(credentials))))
            }
            _ => Either::Right(self.providers.read(read)),
        }
    }
}
