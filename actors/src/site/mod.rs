//! The traffic between sites: connections, requests, and the ordered logs. [`muster_proto::site`] has the decisions.

pub mod administration;
pub mod connections;
pub mod copy;
mod dial;
pub mod frames;
pub mod handlers;
mod handshake;
pub mod homes;
mod inbox;
mod indexes;
pub mod links;
pub mod log_metrics;
pub mod logs;
mod multiplexer;
mod outbox;
pub mod reads;
pub mod repair;
pub mod requests;
mod retries;
mod routing;
pub mod table;
pub mod tls;
mod trust;

pub use handshake::own_version;
use muster_proto::stanza::{Condition, ErrorType, StanzaError};

/// Why another site has not done what this site asked for. The texts are for users and administrators.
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
            SiteError::Unreachable(_) => {
                Condition::RemoteServerTimeout.text(error.to_string()).of_type(ErrorType::Wait)
            }
            SiteError::Unsupported(_) => Condition::FeatureNotImplemented.text(error.to_string()),
            SiteError::Failed(text) => Condition::InternalServerError.text(text).of_type(ErrorType::Wait),
        }
    }
}
