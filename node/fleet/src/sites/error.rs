//! The errors of the membership of sites. Their texts are for the operator.

use muster_accounts::users::UserError;
use muster_actors::other_sites::SiteError;
use muster_cluster::RecoverError;
use muster_proto::store::StoreError;
use muster_sites::SiteTableError;
use openssl::error::ErrorStack;

use crate::join::TokenError;
use crate::site_runtime::credentials::SiteCredentialError;

/// Why a site cannot be created, joined, removed or recovered.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// This site or the primary site does not allow the change.
    #[error("{0}")]
    Refused(String),
    /// The joining site has failed after it has used up its token.
    #[error(
        "{cause}. Run `muster site add {name}` at the primary site, and join again",
        name = muster_shell::operands(&[.site.as_str()])
    )]
    Unfinished {
        /// The name of the joining site.
        site: String,
        /// The failure.
        cause: Box<Self>,
    },
    /// The token cannot be created or used.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The credentials of this site cannot be used.
    #[error(transparent)]
    Credentials(#[from] SiteCredentialError),
    /// The table of sites cannot be changed.
    #[error(transparent)]
    Table(#[from] SiteTableError),
    /// Another site has not answered a question.
    #[error(transparent)]
    OtherSite(#[from] SiteError),
    /// An unused account cannot be removed.
    #[error(transparent)]
    Account(#[from] UserError),
    /// The old members cannot be removed from the view.
    #[error(transparent)]
    View(#[from] RecoverError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// OpenSSL has failed.
    #[error(transparent)]
    OpenSsl(#[from] ErrorStack),
    /// A message of the join is malformed.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}
