//! Administration across sites: announcements, online users, and calls of the API.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jid::BareJid;
use muster_actors::AccountService;
use muster_actors::other_sites::SiteError;
use muster_actors::requests::{Request, SiteSenders};
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::LocalSite;
use crate::links::reads::LIST_TIME_MAX;

/// The time limit for a site to confirm an announcement. Its own nodes have three seconds.
const ANNOUNCE_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of calls that the API has not taken yet. It fits all open requests, because the API
/// limits each class of calls itself.
const CALLS_WAITING_MAX: usize = 4_096;

/// An announcement for the connected users of a domain. The response is the number of nodes that
/// have not confirmed it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Announce {
    domain: Box<str>,
    xml: String,
}

impl Request for Announce {
    const NAME: &'static str = "announce";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = LocalSite;
    type Response = usize;

    async fn answer(self, local: Arc<LocalSite>, _: SiteId) -> Result<usize, String> {
        let message =
            Stanza::parse(self.xml.as_bytes()).map_err(|_| "The announcement is not a stanza.")?;

        Ok(local
            .cluster
            .broadcast(NodeBroadcast::Announce(self.domain, message))
            .await)
    }
}

/// Asks for the online users of a domain.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountOnlineUsers {
    domain: Box<str>,
}

impl Request for CountOnlineUsers {
    const NAME: &'static str = "online-users";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = LocalSite;
    type Response = OnlineUsers;

    async fn answer(self, local: Arc<LocalSite>, _: SiteId) -> Result<OnlineUsers, String> {
        Ok(local.cluster.online_users(&self.domain).await)
    }
}

/// Asks whether a source of accounts names the asked site as the home of a user.
#[derive(Serialize, Deserialize)]
pub(crate) struct IsNamedHome {
    account: BareJid,
}

impl Request for IsNamedHome {
    const NAME: &'static str = "is-named-home";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = LocalSite;
    type Response = bool;

    async fn answer(self, local: Arc<LocalSite>, _: SiteId) -> Result<bool, String> {
        for source in local.providers.sources(self.account.domain().as_str()) {
            if let Some(name) = source
                .site_of(&self.account)
                .await
                .map_err(|it| it.reason.to_string())?
            {
                let table = local.options.sites.table();
                return Ok(table.is_some_and(|table| table.name(table.me) == name));
            }
        }
        Ok(false)
    }
}

/// A call whose content only the administration API knows.
///
/// A queue passes it on, because the HTTP routes cannot leave their thread. They also start after
/// the links announce this request.
#[derive(Serialize, Deserialize)]
pub(crate) struct CallApi(Value);

/// A call of another site that waits for its result.
pub struct SiteCall {
    /// The calling site, by its certificate.
    pub from: SiteId,
    /// The call as JSON.
    pub call: Value,
    /// Takes the result to the calling site.
    pub result: oneshot::Sender<Result<Value, String>>,
}

impl Request for CallApi {
    const NAME: &'static str = "api";
    const TIME_MAX: Duration = Duration::from_secs(120);
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = LocalSite;
    type Response = Value;

    async fn answer(self, local: Arc<LocalSite>, from: SiteId) -> Result<Value, String> {
        let (sender, result) = oneshot::channel();
        let call = SiteCall {
            from,
            call: self.0,
            result: sender,
        };
        // A call that is not queued drops its sender.
        drop(local.calls.get().map(|queue| queue.try_send(call)));

        result
            .await
            .map_err(|_| "The other site is starting or busy. Please try again.")?
    }
}

impl LocalSite {
    /// Sends an announcement to the other sites. Returns the number of sites that
    /// have not confirmed it.
    pub(crate) async fn announce(&self, domain: &str, message: &Stanza) -> usize {
        let ask = |site| {
            let xml = String::from_utf8_lossy(&message.to_xml()).into_owned();
            let announced = self.sites.ask(
                site,
                Announce {
                    domain: domain.into(),
                    xml,
                },
            );
            announced
                .map(|unconfirmed| (unconfirmed == Ok(0)).then_some(()))
                .boxed_local()
        };

        let (_, unconfirmed) = self.links.ask_peers(ANNOUNCE_TIME_MAX, ask).await;
        unconfirmed.len()
    }

    /// The online users of a domain at each other site, and the names of the sites that have
    /// not answered in time.
    pub(crate) async fn count_online_users(&self, domain: &str) -> (Vec<OnlineUsers>, Vec<String>) {
        let ask = |site| {
            self.sites.ask(
                site,
                CountOnlineUsers {
                    domain: domain.into(),
                },
            )
        };
        self.links
            .ask_peers(LIST_TIME_MAX, |site| {
                ask(site).map(Result::ok).boxed_local()
            })
            .await
    }

    /// The calls that other sites send by [`call_site`]. Only the first caller gets them.
    pub fn site_calls(&self) -> mpsc::Receiver<SiteCall> {
        let (queue, calls) = mpsc::channel(CALLS_WAITING_MAX);
        let _ = self.calls.set(queue);
        calls
    }

    /// Begins to move an account to the site that its directory names.
    ///
    /// # Errors
    /// That site cannot be reached, its own directory server disagrees, or the move was refused.
    pub async fn move_to_named_site(
        &self,
        account: &BareJid,
        site: SiteId,
    ) -> Result<(), SiteError> {
        // Otherwise two sites whose servers differ would pass the account back and forth.
        let question = IsNamedHome {
            account: account.clone(),
        };
        if !self.sites.ask(site, question).await? {
            return Err(SiteError::Failed(
                "The directory of that site does not name it as the home yet.".into(),
            ));
        }

        self.homes.move_address(account, site).await.map(drop)
    }
}

/// Passes a call to [`LocalSite::site_calls`] at any node of a site, and waits at most two
/// minutes for the result.
///
/// # Errors
/// The site has refused the call or has not answered, or no node runs. The text is for users.
pub async fn call_site(
    accounts: &AccountService,
    site: SiteId,
    call: Value,
) -> Result<Value, String> {
    let node = accounts.node().map_err(|error| error.to_string())?;
    node.sites
        .ask(site, CallApi(call))
        .await
        .map_err(|error| error.to_string())
}
