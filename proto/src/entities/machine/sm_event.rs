//! The events that the connection of a managed stream (XEP-0198) reports to its entity.

use serde::{Deserialize, Serialize};

use crate::stanza::Stanza;

/// An event of a managed client, in the order of its stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SmEvent {
    /// The client requests stream management.
    Enable {
        /// Whether the client wants to resume.
        resume: bool,
        /// The requested time limit for resumption, in seconds.
        max: Option<u32>,
    },
    /// A stanza and its number.
    Stanza(u32, Stanza),
    /// The connection has handled the stanza with this number, and has produced this answer.
    Answered(u32, Option<Stanza>),
    /// The client has handled the server's stanzas up to that number.
    Acked(u32),
    /// The client requests an acknowledgement. The connection has read this number of its stanzas.
    AckRequested(u32),
    /// Whether the client is in use (XEP-0352). Clients without stream management send this too.
    Active(bool),
    /// All stanzas before [`ToSocket::ReportWritten`](crate::machine::ToSocket::ReportWritten) with
    /// this id were written to the connection. Clients without stream management report this too.
    Written(u64),
    /// The stream is about to end. Its connection waits until this event and all earlier ones are
    /// safe.
    Closing,
}

impl SmEvent {
    /// The number of the last stanza before this event, if the event tells it.
    pub fn earlier_stanza(&self) -> Option<u32> {
        match self {
            Self::Stanza(number, _) | Self::Answered(number, _) => Some(number.wrapping_sub(1)),
            Self::AckRequested(number) => Some(*number),
            Self::Enable { .. }
            | Self::Acked(_)
            | Self::Active(_)
            | Self::Written(_)
            | Self::Closing => None,
        }
    }
}
