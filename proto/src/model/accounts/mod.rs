//! The data of accounts: their records, the requests to their provider, and each [`Operation`]
//! with its environment and its errors.

pub(crate) mod orders;
mod provider;
pub mod records;
pub mod references;
pub mod registration;
pub(crate) mod revocation;
pub mod stored;

use std::time::Duration;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::orders::{ORDERS, PendingOrder, has_access_order};
pub use self::provider::{AccountQuery, Change, Selection};
pub use self::revocation::LAST_REVOCATION;
use crate::base::store_errors::{store_error, unknown_outcome};
use crate::base::time::{Clocks, Timestamp};
use crate::model::groups::GroupId;
use crate::model::ids::SessionId;
use crate::model::invitations::Token;
pub use crate::model::names::{TOMBSTONE, tombstone};
use crate::model::options::Options;
use crate::model::order::Order;
pub use crate::model::order::{Revocation, StateChange};
use crate::model::runtime_settings::NodeBroadcast;
pub use crate::model::sasl::Capabilities;
use crate::model::sasl::Credentials;
use crate::model::site::{Location, SiteId};
pub use crate::model::suspension::{InvalidReason, SuspensionReason};
use crate::model::upload::FileLocation;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::{Query, Reply, Store, StoreError, Write};

/// The environment of an operation: a node, or the command line with a store.
pub trait AccountEnvironment: Store {
    /// The settings.
    fn options(&self) -> &Options;
    /// The date and the cluster time. The command line has the monotonic clock of
    /// its machine instead.
    fn clocks(&self) -> Clocks;
    /// The date.
    fn now(&self) -> Timestamp {
        self.clocks().date
    }
    /// New random bits.
    fn random(&self) -> u64;
    /// Waits for this time.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
    /// The account, if its provider has it. The credentials can lack keys that the account has.
    fn exists(
        &self,
        address: &BareJid,
    ) -> impl Future<Output = Result<Option<Credentials>, StoreError>>;
    /// Lets the provider make a change, and stores the `related` writes. The store as a provider
    /// does both in one batch.
    fn change(
        &self,
        address: &BareJid,
        change: Change<'_>,
        related: Vec<Write>,
    ) -> impl Future<Output = Outcome>;
    /// Makes this site the home of a name that has no account. [`AccountEnvironment::change`] does
    /// this for a new account.
    fn claim_name(&self, _address: &BareJid) -> impl Future<Output = Outcome> {
        async { Ok(()) }
    }
    /// Frees the name of a purged account for the other sites, if that is possible now.
    fn release_name(&self, _address: &BareJid) -> impl Future<Output = ()> {
        async {}
    }
    /// Whether an API token still exists. Only a node knows.
    fn has_token(
        &self,
        _token: &crate::model::authorization::IssuingToken,
    ) -> impl Future<Output = Result<bool, StoreError>> {
        async { Ok(false) }
    }
    /// Queries the store of another site. Only a node can.
    fn query_site(
        &self,
        _site: SiteId,
        _query: Query,
    ) -> impl Future<Output = Result<Reply, StoreError>> {
        async {
            Err(StoreError::Unavailable(
                "only a running node reaches other sites".into(),
            ))
        }
    }
    /// Runs an operation at the site that has its data: see
    /// [`Operation::location`]. Only a node can.
    fn operate(&self, _account: &BareJid, _operation: Operation) -> impl Future<Output = Outcome> {
        async { Err(AccountError::Unconfirmed) }
    }
    /// Deletes an uploaded file. Returns whether the file is gone.
    fn delete_file(&self, place: FileLocation) -> impl Future<Output = bool>;
    /// Whether [`AccountEnvironment::deliver`] reaches a cluster.
    fn has_cluster(&self) -> bool;
    /// Sends messages, and waits until their receivers have handled or refused them. Returns
    /// `false` after a timeout.
    fn deliver(&self, messages: Vec<Message>) -> impl Future<Output = bool>;
}

/// A message of an operation to the cluster.
pub enum Message {
    /// An order for an account or a node of a publish-subscribe service.
    Order(BareJid, Order),
    /// A stanza for a room.
    Stanza(Stanza),
    /// A message for all nodes.
    Broadcast(NodeBroadcast),
    /// All nodes must read this group again.
    GroupChanged(GroupId),
    /// The stored settings must lose this name, and all nodes must read them and the rules.
    Revoke(crate::model::names::Name),
    /// All other sites must remove the rights of this account, which was removed at this time.
    Removed(BareJid, Timestamp),
    /// Delays the following messages until all nodes know the changes of credentials that this node
    /// has written. After a timeout they are sent nevertheless, and the delivery fails.
    Barrier,
    /// Orders and stanzas are sent only if this condition of a lock holds. They belong to that lock
    /// until they are handled.
    Require(Write),
    /// The delivery fails unless all nodes report that no message belongs to the lock of
    /// this account any more.
    AwaitLockMessages(BareJid),
}

/// An operation on one account. It crosses links between sites as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Creates the account. At most one of several simultaneous attempts succeeds.
    Create(Box<Credentials>),
    /// Claims the name for this site, so that an invitation can reserve it.
    ClaimName,
    /// Sets the password and revokes all access.
    SetPassword {
        /// The keys of the new password.
        new: Box<Credentials>,
        /// The session in which the user has made the change. It continues.
        by: Option<SessionId>,
        /// The operation fails with [`AccountError::Busy`] unless the account still has
        /// these credentials.
        expected: Option<Box<Credentials>>,
    },
    /// Ends the sessions, and refuses logins until [`Operation::Enable`]. Without a reason, an
    /// earlier one stays.
    Disable(Option<SuspensionReason>),
    /// Lets a disabled account log in again, with the credentials that it had.
    Enable,
    /// Ends the sessions, and erases the device passwords, the tokens, the push registrations and
    /// the open invitations.
    RevokeAccess,
    /// Revokes the access of one device (XEP-0494).
    RevokeDevice {
        /// The name of the device's stored tokens.
        client: String,
        /// The device: see [`crate::sasl::tokens::is_device`].
        device: String,
        /// The credential of the requester, for the audit log.
        credential: String,
    },
    /// Marks an invitation to become a contact as used by this address (XEP-0379).
    #[serde(skip)]
    Redeem(Token),
    /// Removes the credentials, and records that [`Operation::Purge`] must follow.
    Close,
    /// Ends the sessions of a closed account, and removes its data and its rights.
    Purge,
    /// Closes and purges the account.
    Remove,
    /// Sets a field of the [settings](crate::runtime_settings::Settings) of the address's domain to
    /// this JSON, or removes it. The last value is the draft of the revision.
    Configure(
        String,
        Option<String>,
        Box<crate::model::revision_record::Revision>,
    ),
    /// Revokes the rights of a destroyed room, or of a closed account of another site.
    RevokeRights,
}

/// The reason why an operation failed. The texts are for users and administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountError {
    /// The account exists already.
    #[error("This user name is taken.")]
    Exists,
    /// The name has its home at this other site.
    #[error("This user name is taken.")]
    Elsewhere(crate::model::site::SiteId),
    /// Another site must decide or confirm, and cannot do so now. The text says why.
    #[error("{0}")]
    Site(String),
    /// The account does not exist.
    #[error("This account does not exist.")]
    Unknown,
    /// The invitation is used, expired or revoked.
    #[error("This invitation is not valid.")]
    NoInvitation,
    /// The invitation reserves another address.
    #[error("This invitation is for {0}.")]
    OtherName(String),
    /// The domain came from a server that spells the name differently.
    #[error("In this domain, that name is written {0}. Please use that spelling.")]
    Spelling(String),
    /// The provider of the domain's accounts is read-only, or a source manages the account.
    #[error(
        "This account is managed in another system, such as the company directory, and cannot be changed here."
    )]
    ReadOnly,
    /// The source of the account has disabled or removed the user.
    #[error(
        "This user is disabled or removed in the system that manages the account. Enable the user there. A user of single sign-on must then log in once in a browser."
    )]
    DisabledBySource,
    /// The name has a role, and its source may not create such an account.
    #[error(
        "This name is in admins, viewers or contacts, so no directory or login service can give it to a user. An administrator can, with `muster user add --source` or `muster user link`."
    )]
    HasRole,
    /// The account has as many device passwords as it can have.
    #[error("You have {0} device passwords, which is the limit. Please revoke one first.")]
    TooManyDevices(usize),
    /// The domain cannot have another account, or cannot lose this one. The text says why.
    #[error("{0}")]
    Domain(String),
    /// The account is under a legal hold.
    #[error("{}", crate::model::archive::HELD)]
    Held,
    /// An import or a restore writes the data of the address: see [`crate::maintenance`].
    #[error("The data of this address is being imported or restored. Please try again later.")]
    InMaintenance,
    /// Another operation is in progress.
    #[error("Another change of this account is in progress. Please try again in a minute.")]
    Busy,
    /// The previous account of this name is not purged yet.
    #[error(
        "A running server must first finish the removal of the previous account of this name. Please try again later."
    )]
    NotPurged,
    /// The owner of the account did not answer in time.
    #[error(
        "The change is stored, but not yet applied everywhere. The server completes it as soon as possible."
    )]
    Unconfirmed,
    /// The store or the provider failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl AccountError {
    /// The error for a change of an account that is being copied to another site.
    pub fn moving() -> Self {
        Self::Site("This account is moving to another site. Please try again in a minute.".into())
    }
}

impl From<AccountError> for StanzaError {
    fn from(error: AccountError) -> Self {
        let condition = match &error {
            AccountError::Store(error @ StoreError::Damaged(_)) => return store_error(error),
            AccountError::Store(_) => return unknown_outcome(),
            AccountError::NoInvitation => return registration::no_invitation(),
            AccountError::Domain(_) | AccountError::Held => Condition::NotAllowed,
            AccountError::Exists | AccountError::Elsewhere(_) => Condition::Conflict,
            AccountError::Spelling(_) => Condition::NotAcceptable,
            AccountError::Unknown => Condition::RegistrationRequired,
            AccountError::OtherName(_)
            | AccountError::TooManyDevices(_)
            | AccountError::HasRole
            | AccountError::ReadOnly
            | AccountError::DisabledBySource => Condition::NotAllowed,
            AccountError::NotPurged | AccountError::InMaintenance => Condition::ResourceConstraint,
            // These errors can follow a write of the operation.
            AccountError::Busy | AccountError::Unconfirmed | AccountError::Site(_) => {
                unknown_outcome().condition
            }
        };
        condition.text(error.to_string())
    }
}

/// The result of an operation.
pub type Outcome = Result<(), AccountError>;

impl Operation {
    /// An administrator's [`Operation::SetPassword`], which replaces any credentials and
    /// ends all sessions.
    pub fn reset_password(new: Box<Credentials>) -> Self {
        Self::SetPassword {
            new,
            by: None,
            expected: None,
        }
    }

    /// The site at which the operation must run.
    pub fn location(&self, account: &BareJid, options: &Options) -> Location {
        match self {
            Self::SetPassword { .. }
            | Self::Disable(_)
            | Self::Enable
            | Self::RevokeAccess
            | Self::Remove => options.location(account),
            Self::Configure(..) | Self::RevokeRights if !options.sites.is_primary() => {
                Location::At(SiteId::PRIMARY)
            }
            // A new account lives where it is created. The session that has the data requests
            // the other operations.
            _ => Location::Here,
        }
    }

    /// The name of the change in the audit log. `None`: the operation is a part of another change.
    pub fn audited_change(&self) -> Option<&'static str> {
        match self {
            Self::Create(_) => Some("create"),
            Self::SetPassword { .. } => Some("set password"),
            Self::Enable => Some("enable"),
            Self::Disable(_) => Some("disable"),
            Self::RevokeAccess => Some("revoke access"),
            Self::RevokeDevice { .. } => Some("revoke device"),
            Self::Close | Self::Remove => Some("remove"),
            Self::Purge
            | Self::ClaimName
            | Self::Redeem(_)
            | Self::Configure(..)
            | Self::RevokeRights => None,
        }
    }
}
