//! Builds the parts of a site, and passes the calls of the actors to them.

pub(crate) mod administration;
mod handlers;

use std::any::Any;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use jid::{BareJid, Jid};
use muster_actors::extension::{DeliveryContext, NodeContext};
use muster_actors::other_sites::{
    Lookup, NameChange, NodeEvent, OtherSites, Residence, SiteConnection, SiteData, SiteError,
};
use muster_actors::{SITE_KINDS, SiteSupport, System};
use muster_proto::accounts::{AccountError, Outcome};
use muster_proto::invitations::{Invitation, Token};
use muster_proto::machine::Read;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::sasl::Credentials;
use muster_proto::site::entry::Content;
use muster_proto::site::reads::Gathered;
use muster_proto::site::{Location, SiteId};
use muster_proto::stanza::{Stanza, StanzaError};
use muster_proto::store::StoreError;
use serde_json::Value;

use self::administration::SiteCall;
use crate::copy::PrimaryCopy;
use crate::homes::Homes;
use crate::homes::invitations::RegisterInvited;
use crate::inbox::Inboxes;
use crate::links::Links;
use crate::links::connections::Purpose;
use crate::logs::Logs;
use crate::logs::retries::RetryQueues;
use crate::repair::Repairs;

/// Lets a cluster be a site, or become one while it runs.
pub static SITES: SiteSupport = SiteSupport {
    kinds: &SITE_KINDS,
    admit: |storage, sites| Box::pin(crate::links::table::admit(storage, sites)),
    attach: |context| LocalSite::attach(context),
};

crate::parts::part! {
    /// One node's share of the work of its site. The parts are idle until the cluster is a site.
    pub struct LocalSite(
        /// The table of sites, and the connections to them.
        pub links: Arc<Links>,
        /// The logs to other sites.
        pub logs: Arc<Logs>,
        pub(crate) repairs: Arc<Repairs>,
        /// The copy of the primary site's domains, settings and groups.
        pub copy: Arc<PrimaryCopy>,
        /// The home registry, and the moves.
        pub homes: Arc<Homes>,
        pub(crate) inboxes: Arc<Inboxes>
    )
    pub(crate) uses cluster, options, providers, requests, router, sites {
        calls: OnceLock<tokio::sync::mpsc::Sender<SiteCall>>,
    }
}

/// Access to the [`LocalSite`] of a node.
pub trait HasSite {
    /// The site of this node.
    ///
    /// # Panics
    /// The node was started without [`SITES`].
    fn site(&self) -> &LocalSite;
}

impl HasSite for System {
    fn site(&self) -> &LocalSite {
        let site = self
            .other_sites()
            .and_then(|sites| (sites as &dyn Any).downcast_ref());
        site.expect("the node was started with support for sites")
    }
}

impl LocalSite {
    pub(crate) fn attach(context: &Arc<NodeContext>) -> Arc<Self> {
        let site = Arc::new_cyclic(|site: &Weak<Self>| {
            let links = Arc::new(Links::new(context, site.clone()));
            let retries = RetryQueues::new(context.sites.retries_full.clone());
            let logs = Arc::new(Logs::new(context, links.clone(), retries));
            let repairs = Arc::new(Repairs::new(context, logs.clone()));
            let copy = Arc::new(PrimaryCopy::new(context, links.clone(), repairs.clone()));
            let homes = Arc::new(Homes::new(
                context,
                links.clone(),
                logs.clone(),
                repairs.clone(),
                copy.clone(),
            ));

            let notices = handlers::notices(&homes, &repairs);
            links.announce_notices(notices.iter().map(|handler| handler.name).collect());
            let inboxes = Arc::new(Inboxes::new(context, logs.clone(), homes.clone(), notices));

            Self::new(context, links, logs, repairs, copy, homes, inboxes)
        });

        handlers::register_requests(&site);
        context.sites.attach(Arc::<Self>::downgrade(&site));
        site
    }
}

#[async_trait(?Send)]
impl OtherSites for LocalSite {
    fn route(&self, stanza: Stanza, delivery: DeliveryContext) {
        self.homes.route_in_order(stanza, delivery);
    }

    fn send(&self, location: Location, content: Content, delivery: DeliveryContext) {
        self.homes.route_elsewhere(location, content, delivery);
    }

    fn fanout(&self, stanza: &Stanza, to: Vec<Jid>, delivery: &DeliveryContext) -> Vec<Jid> {
        self.homes.fanout_to_sites(stanza, to, delivery)
    }

    fn notify(&self, event: NodeEvent<'_>) {
        match event {
            NodeEvent::Tick => {
                self.logs.wake_outboxes();
                crate::inbox::wake_if_draining(&self.inboxes);
            }
            NodeEvent::StateLost => self.repairs.report_lost_state(),
            NodeEvent::GroupChanged => self.copy.share_groups(),
            NodeEvent::Writing(room, writes, done) => {
                self.homes.share_memberships(room, writes, done)
            }
            NodeEvent::OutboxChanged(outbox) => self.logs.publish_outbox(outbox),
            NodeEvent::OutboxBusy(input, delivery) => self.logs.refuse_log_input(*input, delivery),
            NodeEvent::OutboxRefused(input, delivery) => {
                self.logs.report_log_refusal(input, delivery)
            }
        }
    }

    fn knows_homes(&self) -> bool {
        self.homes.knows_homes()
    }

    async fn load(&self, data: SiteData) {
        match data {
            SiteData::Table => self.links.load_site_table().await,
            SiteData::TableOnce => _ = self.links.refresh_site_table().await,
            SiteData::Homes => self.homes.load_homes().await,
        }
    }

    async fn locate(&self, address: &BareJid, lookup: Lookup) -> Result<Residence, StanzaError> {
        let found = match lookup {
            Lookup::Registrar { creates } => self.homes.locate_room(address, creates).await?,
            _ => {
                self.homes
                    .residence(address, lookup == Lookup::Room)
                    .await?
            }
        };
        if !matches!(found, Residence::Here) || lookup == Lookup::Account {
            return Ok(found);
        }

        let moved = self.homes.moved_room(address).await?;
        Ok(moved.map_or(found, |room| Residence::Moved(room)))
    }

    async fn change_name(&self, account: &BareJid, change: NameChange) -> Outcome {
        match change {
            NameChange::Claim => self.homes.claim_account(account).await,
            NameChange::Maintain { is_room } => {
                self.homes.claim_for_maintenance(account, is_room).await
            }
            NameChange::Removed(at) => {
                let is_logged = self.homes.announce_removal(account.clone(), at).await;
                is_logged.then_some(()).ok_or(AccountError::Unconfirmed)
            }
            NameChange::Release => Ok(self.homes.release_account(account).await?),
        }
    }

    async fn read(&self, site: Option<SiteId>, read: Read) -> Result<Gathered, StoreError> {
        match site {
            Some(site) => self.links.read_at(site, &read).await.map(Gathered::from),
            None => self.links.clone().gather(read).await,
        }
    }

    async fn exchange(
        &self,
        site: SiteId,
        name: &str,
        body: Value,
        time_max: Duration,
    ) -> Result<Value, SiteError> {
        self.links.exchange(site, name, body, time_max).await
    }

    async fn broadcast(&self, what: NodeBroadcast) -> usize {
        match what {
            NodeBroadcast::Changed(domain, ..) => self.copy.share_settings(&domain).await,
            NodeBroadcast::Announce(domain, message) => self.announce(&domain, &message).await,
        }
    }

    async fn online_users(&self, domain: Box<str>) -> (Vec<OnlineUsers>, Vec<String>) {
        self.count_online_users(&domain).await
    }

    async fn invitation(&self, token: &Token) -> Result<Invitation, StanzaError> {
        let (_, invitation) = self.homes.find_invitation(token).await?;
        Ok(invitation)
    }

    async fn register(
        &self,
        account: BareJid,
        credentials: Credentials,
        token: &Token,
    ) -> Result<(), StanzaError> {
        let (site, _) = self.homes.find_invitation(token).await?;
        let request = RegisterInvited {
            account,
            credentials,
            token: token.to_string(),
        };
        self.sites.ask(site, request).await?.map_or(Ok(()), Err)
    }

    async fn open_relay(&self, home: SiteId) -> Result<SiteConnection, SiteError> {
        self.links.dial_site(home, Purpose::Relay).await
    }
}
