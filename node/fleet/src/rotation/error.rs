//! The errors of rotations. Their texts are for the operator.

use muster_actors::StartError;
use muster_actors::requests::RequestError;
use muster_base::setup::SetupError;
use muster_cluster::{NodeId, RegisterError};
use muster_proto::accounts::AccountError;
use muster_proto::store::StoreError;
use muster_sites::SiteTableError;
use openssl::error::ErrorStack;

use crate::credentials::CredentialError;
use crate::site_runtime::credentials::SiteCredentialError;
use crate::sites::MembershipError;

/// Why a rotation, or one of its steps, has failed.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// A check before the first change has failed.
    #[error("nothing was changed: {0}")]
    NotBegun(Box<Self>),
    /// A step has failed. A new rotation completes the change.
    #[error("the rotation has stopped: {0}. The cluster keeps working. Run the command again")]
    Stopped(Box<Self>),
    /// The state of the cluster does not allow the step.
    #[error("{0}")]
    Refused(String),
    /// This node has failed a step.
    #[error("{0}: {1}")]
    Node(NodeId, RequestError),
    /// The site with this name has failed a step, and has answered with this text.
    #[error("{0}: {1}")]
    Site(String, String),
    /// The credentials of this node cannot be changed.
    #[error(transparent)]
    Credentials(#[from] CredentialError),
    /// The credentials of this site cannot be changed.
    #[error(transparent)]
    SiteCredentials(#[from] SiteCredentialError),
    /// This cluster is not known to be the primary site.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The table of sites cannot be changed.
    #[error(transparent)]
    Table(#[from] SiteTableError),
    /// A configured file cannot be used.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The links cannot use the new certificates.
    #[error(transparent)]
    Links(#[from] StartError),
    /// A record cannot be sealed again.
    #[error(transparent)]
    Reseal(#[from] AccountError),
    /// The view cannot be read.
    #[error(transparent)]
    View(#[from] RegisterError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// OpenSSL has failed.
    #[error(transparent)]
    OpenSsl(#[from] ErrorStack),
}

impl RotationError {
    pub(super) fn not_begun(cause: impl Into<Self>) -> Self {
        Self::NotBegun(Box::new(cause.into()))
    }

    pub(crate) fn stopped(cause: impl Into<Self>) -> Self {
        Self::Stopped(Box::new(cause.into()))
    }
}
