//! The ways in which a stream ends.

pub use muster_xml::stream::{StreamCondition, StreamError};

/// How a stream ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The stream was closed cleanly (RFC 6120 §4.4).
    Closed,
    /// The connection broke.
    Lost,
    /// One side violated the protocol or a limit.
    Failed(StreamError),
}

impl CloseReason {
    /// Whether a managed client may resume its session. It may not after a clean close or a
    /// protocol violation (XEP-0198 §7).
    pub fn is_resumable(&self) -> bool {
        match self {
            Self::Closed => false,
            Self::Lost => true,
            Self::Failed(error) => matches!(
                error.condition,
                StreamCondition::ConnectionTimeout
                    | StreamCondition::InternalServerError
                    | StreamCondition::Reset
                    | StreamCondition::ResourceConstraint
                    | StreamCondition::SeeOtherHost
                    | StreamCondition::SystemShutdown
            ),
        }
    }
}
