//! The interface to the other sites of a domain. The crate `muster-sites` implements it.
//!
//! Stanzas and orders for another site wait in [its outbox](muster_proto::site::outbox).

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use jid::{BareJid, Jid};
use muster_proto::accounts::Outcome;
use muster_proto::invitations::{Invitation, Token};
use muster_proto::machine::{Read, Timestamp};
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::sasl::Credentials;
use muster_proto::site::entry::{Content, site_unreachable};
use muster_proto::site::outbox::{self, Outbox};
use muster_proto::site::reads::Gathered;
use muster_proto::site::{Location, SiteId, Sites};
use muster_proto::stanza::{Condition, ErrorType, Stanza, StanzaError};
use muster_proto::store::{StoreError, Write};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::delivery::completion::{Completion, DeliveryContext};
use crate::requests::{Request, Requests};

/// Everything that the actors of a node need from other sites.
#[async_trait(?Send)]
pub trait OtherSites: Any + Send + Sync {
    /// Routes a stanza to any site. The stanza passes no earlier one that waits for
    /// the home of its room.
    fn route(&self, stanza: Stanza, delivery: DeliveryContext);

    /// Sends a stanza or an order whose receiver has another home, or is moving.
    fn send(&self, location: Location, content: Content, delivery: DeliveryContext);

    /// Sends a stanza to its receivers at other sites. Returns the remaining receivers.
    fn fanout(&self, stanza: &Stanza, to: Vec<Jid>, delivery: &DeliveryContext) -> Vec<Jid>;

    /// Handles an event of this node, without blocking.
    fn notify(&self, event: NodeEvent<'_>);

    /// Whether this site may run accounts and rooms. A recovered site must first read the homes
    /// of the other sites.
    fn knows_homes(&self) -> bool;

    /// Reads data about the sites from this site's store.
    async fn load(&self, data: SiteData);

    /// Finds the site that may run an entity.
    ///
    /// # Errors
    /// The home cannot be determined now. The error is for the senders of the entity's stanzas.
    async fn locate(&self, address: &BareJid, lookup: Lookup) -> Result<Residence, StanzaError>;

    /// Changes the use of an account's name. The caller holds the lock of the account,
    /// except for a release.
    async fn change_name(&self, account: &BareJid, change: NameChange) -> Outcome;

    /// Reads from the store of a site. `None`: reads a list of all sites, or the data of an
    /// account at its home.
    ///
    /// # Errors
    /// A store has failed, or a site cannot be reached.
    async fn read(&self, site: Option<SiteId>, read: Read) -> Result<Gathered, StoreError>;

    /// Sends the JSON of a request to another site. Callers use [`SiteHandle::ask`].
    ///
    /// # Errors
    /// See [`SiteError`].
    async fn exchange(
        &self,
        site: SiteId,
        name: &str,
        body: Value,
        time_max: Duration,
    ) -> Result<Value, SiteError>;

    /// Sends a message to the nodes of all other sites. Returns the number of sites that
    /// have not confirmed it.
    async fn broadcast(&self, what: NodeBroadcast) -> usize;

    /// The online users of a domain at each other site, and the names of the sites that have
    /// not answered in time.
    async fn online_users(&self, domain: Box<str>) -> (Vec<OnlineUsers>, Vec<String>);

    /// Finds an invitation at any site. It can have expired a moment ago.
    ///
    /// # Errors
    /// The invitation was not found. The error is for the new user.
    async fn invitation(&self, token: &Token) -> Result<Invitation, StanzaError>;

    /// Creates an account at the site that has its invitation.
    ///
    /// # Errors
    /// The site has refused the account, or has not answered. The error is for the new user.
    async fn register(
        &self,
        account: BareJid,
        credentials: Credentials,
        token: &Token,
    ) -> Result<(), StanzaError>;

    /// Opens a connection for the stream of one client to the home of its account,
    /// within 15 seconds.
    ///
    /// # Errors
    /// See [`SiteError`].
    async fn open_relay(&self, home: SiteId) -> Result<SiteConnection, SiteError>;
}

/// An event of this node that can concern other sites.
pub enum NodeEvent<'a> {
    /// The node runs its periodic work.
    Tick,
    /// Sessions or rooms may have been lost.
    StateLost,
    /// A shared group has changed.
    GroupChanged,
    /// An entity stores these writes. The completion must stay open until the logs have the
    /// memberships among them.
    Writing(&'a BareJid, &'a [Write], &'a Completion),
    /// An outbox has taken a step.
    OutboxChanged(&'a mut Outbox),
    /// An outbox cannot take an input now. The receiver repeats or refuses the input, and
    /// settles the completion.
    OutboxBusy(Box<outbox::Input>, DeliveryContext),
    /// An outbox will never take this input, so its sender needs an error.
    OutboxRefused(&'a outbox::Input, &'a DeliveryContext),
}

/// The data that [`OtherSites::load`] reads.
pub enum SiteData {
    /// The table of sites. The call waits while the store is unavailable.
    Table,
    /// The table of sites, in one attempt.
    TableOnce,
    /// The home registry, if this cluster is a site. The call waits until all records that were
    /// stored before it are in memory.
    Homes,
}

/// The source that [`OtherSites::locate`] asks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// The stored record of an account.
    Account,
    /// The stored record of a room.
    Room,
    /// The registrar of a room without a record.
    Registrar {
        /// Whether this site claims a free name.
        creates: bool,
    },
}

/// The site that may run an entity.
pub enum Residence {
    /// This site.
    Here,
    /// This site. The room has just moved here, and this is its machine.
    Moved(Box<dyn Any>),
    /// Another site, or none during a move. The router knows it now.
    Elsewhere,
    /// The name has no home that this site knows of.
    Unknown,
}

/// A change in the use of an account's name.
pub enum NameChange {
    /// This site becomes the home of a new account.
    Claim,
    /// This site is or becomes the home of an address that has the mark of a
    /// [maintenance](muster_proto::maintenance). The mark keeps the name, so the
    /// caller needs no lock.
    Maintain {
        /// Whether the address is a room.
        is_room: bool,
    },
    /// The account was removed at this time, so all sites remove its rights.
    Removed(Timestamp),
    /// The account was purged, so its name becomes free.
    Release,
}

/// The bytes of a connection, after TLS and both greetings.
pub trait SiteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> SiteStream for T {}

/// An authenticated connection with a node of another site.
pub struct SiteConnection {
    /// The other site.
    pub peer: SiteId,
    /// The bytes. No bytes after the greeting have been read.
    pub stream: Box<dyn SiteStream>,
}

/// Why another site has not done what this site asked for. The texts are for users
/// and administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteError {
    /// The link is down, or no answer came in time. A request may have taken effect.
    #[error("The site {0} cannot be reached now. Please try again later.")]
    Unreachable(String),
    /// The site runs a version that does not know the request.
    #[error("The site {0} runs a version that cannot do this. Please upgrade it first.")]
    Unsupported(String),
    /// The site has answered with this error.
    #[error("{0}")]
    Failed(String),
}

impl From<SiteError> for StanzaError {
    fn from(error: SiteError) -> Self {
        match error {
            SiteError::Unreachable(site) => site_unreachable(&site),
            SiteError::Unsupported(_) => Condition::FeatureNotImplemented.text(error.to_string()),
            SiteError::Failed(text) => Condition::InternalServerError
                .text(text)
                .of_type(ErrorType::Wait),
        }
    }
}

impl From<SiteError> for StoreError {
    fn from(error: SiteError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The reason why an account or a room cannot be administered now.
pub fn is_moving(address: &BareJid) -> String {
    format!("{address} is moving to another site. Please try again in a minute.")
}

/// A node's access to its [`OtherSites`].
pub struct SiteHandle {
    /// The implementation refers to the node, so the `System` owns it.
    implementation: OnceLock<Weak<dyn OtherSites>>,
    table: Sites,
    requests: Arc<Requests>,
    /// See [`SiteHandle::are_retries_full`]. The implementation sets it.
    pub retries_full: Arc<AtomicBool>,
}

impl SiteHandle {
    pub(crate) fn new(table: Sites, requests: Arc<Requests>) -> Self {
        Self {
            implementation: OnceLock::new(),
            table,
            requests,
            retries_full: Arc::default(),
        }
    }

    /// Uses this implementation for as long as the caller keeps it alive. Only the first
    /// call has an effect.
    pub fn attach(&self, implementation: Weak<dyn OtherSites>) {
        self.implementation.get_or_init(|| implementation);
    }

    /// The other sites. `None`: this cluster is no site, which costs one load.
    #[inline]
    pub(crate) fn others(&self) -> Option<Arc<dyn OtherSites>> {
        if self.table.is_enabled() {
            self.attached()
        } else {
            None
        }
    }

    /// The implementation, also before this node learns that its cluster has become a site.
    fn attached(&self) -> Option<Arc<dyn OtherSites>> {
        self.implementation.get()?.upgrade()
    }

    /// The implementation, for a call that names another site.
    pub(crate) fn required(&self) -> Result<Arc<dyn OtherSites>, SiteError> {
        self.attached()
            .ok_or_else(|| SiteError::Failed("This node has no links to other sites.".into()))
    }

    pub(crate) fn notify(&self, event: NodeEvent<'_>) {
        if let Some(sites) = self.attached() {
            sites.notify(event);
        }
    }

    pub(crate) async fn load(&self, data: SiteData) {
        if let Some(sites) = self.attached() {
            sites.load(data).await;
        }
    }

    pub(crate) async fn change_name(&self, account: &BareJid, change: NameChange) -> Outcome {
        let Some(sites) = self.others() else {
            return Ok(());
        };
        sites.change_name(account, change).await
    }

    /// See [`NodeEvent::Writing`].
    #[inline]
    pub(crate) fn share_memberships(&self, room: &BareJid, writes: &[Write], done: &Completion) {
        if self.table.is_enabled() {
            self.notify(NodeEvent::Writing(room, writes, done));
        }
    }

    /// Whether this node must cause no further orders and notices, because too many
    /// wait for an outbox.
    ///
    /// Entities then refuse the stanzas that can cause one. Inboxes and repairs pause, and
    /// tasks get an error.
    #[inline]
    pub fn are_retries_full(&self) -> bool {
        self.retries_full.load(Ordering::Relaxed)
    }

    /// Asks a site, which can be this one. The request and its response can each have 16 MiB.
    ///
    /// # Errors
    /// See [`SiteError`]. During a cut, the request fails at once.
    pub async fn ask<R: Request>(
        &self,
        site: SiteId,
        request: R,
    ) -> Result<R::Response, SiteError> {
        const { assert!(R::SENDERS.is_some(), "only nodes may send this request") };
        if site == self.table.me() {
            let response = self.requests.answer_here(request).await;
            return response.map_err(|error| SiteError::Failed(error.to_string()));
        }

        let invalid = |error: serde_json::Error| SiteError::Failed(format!("{}: {error}", R::NAME));
        let request = serde_json::to_value(request).map_err(invalid)?;
        let response = self
            .required()?
            .exchange(site, R::NAME, request, R::TIME_MAX)
            .await?;

        // Another site has sent the response, so only addresses in their prepared
        // form are accepted.
        jid::untrusted(|| serde_json::from_value(response)).map_err(invalid)
    }
}
