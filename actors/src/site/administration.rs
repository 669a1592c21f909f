//! Administration across sites: operations at the home of an account, announcements, online users, and calls of the API.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join};
use jid::BareJid;
use muster_proto::accounts::{AccountError, Operation, Outcome};
use muster_proto::audit;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId};
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::SiteError;
use super::reads::LIST_TIME_MAX;
use crate::context::NodeContext;
use crate::requests::{Request, SiteSenders};
use crate::system::System;

/// The time limit for a site to confirm an announcement. Its own nodes have three seconds.
const ANNOUNCE_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of calls that the API has not taken yet. It fits all open requests, because the API limits each class of calls itself.
const CALLS_WAITING_MAX: usize = 4_096;

/// Runs an operation at the site that has its data.
#[derive(Serialize, Deserialize)]
pub(super) struct Operate {
    account: BareJid,
    operation: Operation,
}

/// The results that the asking site tells apart.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OperationResult {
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

/// The reason why an account or a room cannot be administered now.
pub fn is_moving(address: &BareJid) -> String {
    format!("{address} is moving to another site. Please try again in a minute.")
}

/// An announcement for the connected users of a domain. The response is the number of nodes that have not confirmed it.
#[derive(Serialize, Deserialize)]
pub(super) struct Announce {
    domain: Box<str>,
    xml: String,
}

impl Request for Announce {
    const NAME: &'static str = "announce";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = NodeContext;
    type Response = usize;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<usize, String> {
        let message = Stanza::parse(self.xml.as_bytes()).map_err(|_| "The announcement is not a stanza.")?;
        Ok(context.broadcast(NodeBroadcast::Announce(self.domain, message)).await)
    }
}

/// Asks for the online users of a domain.
#[derive(Serialize, Deserialize)]
pub(super) struct CountOnlineUsers {
    domain: Box<str>,
}

impl Request for CountOnlineUsers {
    const NAME: &'static str = "online-users";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    type State = NodeContext;
    type Response = OnlineUsers;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<OnlineUsers, String> {
        Ok(context.online_users(&self.domain).await)
    }
}

/// Asks whether a source of accounts names the asked site as the home of a user.
#[derive(Serialize, Deserialize)]
pub(super) struct IsNamedHome {
    account: BareJid,
}

impl Request for IsNamedHome {
    const NAME: &'static str = "is-named-home";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    type State = NodeContext;
    type Response = bool;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<bool, String> {
        for source in context.providers.sources(self.account.domain().as_str()) {
            if let Some(name) = source.site_of(&self.account).await.map_err(|it| it.reason.to_string())? {
                return Ok(context.options.sites.table().is_some_and(|table| table.name(table.me) == name));
            }
        }
        Ok(false)
    }
}

/// A call whose content only the administration API knows.
#[derive(Serialize, Deserialize)]
pub(super) struct CallApi(Value);

/// The calling site by its certificate, its call, and the sender of its result.
pub type SiteCall = (SiteId, Value, oneshot::Sender<Result<Value, String>>);

/// The queue of the calls for this node's administration API.
#[derive(Default)]
pub struct SiteCalls(OnceLock<mpsc::Sender<SiteCall>>);

impl Request for CallApi {
    const NAME: &'static str = "api";
    const TIME_MAX: Duration = Duration::from_secs(120);
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = NodeContext;
    type Response = Value;

    async fn answer(self, context: Arc<NodeContext>, from: SiteId) -> Result<Value, String> {
        let (sender, result) = oneshot::channel();
        // A call that is not queued drops its sender.
        drop(context.site_calls.0.get().map(|queue| queue.try_send((from, self.0, sender))));
        result.await.map_err(|_| "The other site is starting or busy. Please try again.")?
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
            Location::At(site) => match self.ask_site(site, Operate { account, operation }).await {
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
        let (context, here) = (self.clone(), self.broadcast(what.clone()));
        let elsewhere = async move {
            match &what {
                NodeBroadcast::Changed(domain, ..) => context.share_settings(domain).await,
                NodeBroadcast::Announce(domain, message) => {
                    let ask = |site| {
                        let xml = String::from_utf8_lossy(&message.to_xml()).into_owned();
                        let announced = context.ask_site(site, Announce { domain: domain.clone(), xml });
                        announced.map(|unconfirmed| (unconfirmed == Ok(0)).then_some(())).boxed_local()
                    };
                    context.ask_peers(ANNOUNCE_TIME_MAX, ask).await.1.len()
                }
            }
        };
        join(here, elsewhere).map(|(nodes, sites)| nodes + sites).boxed_local()
    }

    /// The online users of a domain at all sites that answer in time.
    pub(crate) fn online_users_of_sites(
        self: &Arc<Self>,
        domain: Box<str>,
    ) -> LocalBoxFuture<'static, OnlineUsers> {
        let (context, here) = (self.clone(), self.online_users(&domain));
        let counted = async move {
            let ask = |site| {
                context
                    .ask_site(site, CountOnlineUsers { domain: domain.clone() })
                    .map(Result::ok)
                    .boxed_local()
            };
            let (mut all, (others, unanswered)) = join(here, context.ask_peers(LIST_TIME_MAX, ask)).await;
            others.into_iter().for_each(|users| all.merge(users));
            OnlineUsers { unanswered, ..all }
        };
        counted.boxed_local()
    }

    /// See [`crate::AccountService::call_site`].
    pub(crate) fn call_site(
        self: &Arc<Self>,
        site: SiteId,
        call: Value,
    ) -> LocalBoxFuture<'static, Result<Value, SiteError>> {
        let context = self.clone();
        async move { context.ask_site(site, CallApi(call)).await }.boxed_local()
    }
}

impl System {
    /// The calls that other sites send by [`crate::AccountService::call_site`]. Only the first caller gets them.
    pub fn site_calls(&self) -> mpsc::Receiver<SiteCall> {
        let (queue, calls) = mpsc::channel(CALLS_WAITING_MAX);
        let _ = self.context().site_calls.0.set(queue);
        calls
    }

    /// Begins to move an account to the site that its directory names.
    ///
    /// # Errors
    /// That site cannot be reached, its own directory server disagrees, or the move was refused.
    pub async fn move_to_named_site(&self, account: &BareJid, site: SiteId) -> Result<(), SiteError> {
        // Otherwise two sites whose servers differ would pass the account back and forth.
        if !self.context().ask_site(site, IsNamedHome { account: account.clone() }).await? {
            return Err(SiteError::Failed(
                "The directory of that site does not name it as the home yet.".into(),
            ));
        }
        self.move_address(account, site).await.map(drop)
    }
}
