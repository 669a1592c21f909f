//! The error of work that needs the store, other nodes or other sites.

use muster_actors::other_sites::SiteError;
use muster_proto::accounts::AccountError;
use muster_proto::machine::store_error;
use muster_proto::stanza::{Condition, ErrorType, StanzaError};
use muster_proto::store::StoreError;

/// Why the registry could not answer or change. A later attempt can succeed. The texts are for
/// users and administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HomeError {
    /// The store of this site has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another site has failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The text says why a site that decides cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// The text says what must end first.
    #[error("{0}")]
    Busy(String),
}

impl HomeError {
    pub(crate) fn busy(text: &str) -> Self {
        Self::Busy(format!("{text} Please try again later."))
    }
}

impl From<HomeError> for StanzaError {
    fn from(error: HomeError) -> Self {
        match error {
            HomeError::Store(error) => store_error(&error),
            HomeError::Site(error) => error.into(),
            HomeError::Unreachable(text) => Condition::RemoteServerTimeout
                .text(text)
                .of_type(ErrorType::Wait),
            HomeError::Busy(text) => Condition::ResourceConstraint
                .text(text)
                .of_type(ErrorType::Wait),
        }
    }
}

impl From<HomeError> for AccountError {
    fn from(error: HomeError) -> Self {
        match error {
            HomeError::Store(error) => Self::Store(error),
            error => Self::Site(error.to_string()),
        }
    }
}

impl From<HomeError> for String {
    fn from(error: HomeError) -> Self {
        error.to_string()
    }
}
