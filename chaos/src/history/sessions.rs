//! Sessions, from their binding to their end. A session may have many connections.

use std::time::Duration;

use muster_testbed::client::{ClientId, LossCause};
use serde::Serialize;

/// The index of a session in the history.
pub type SessionId = usize;

/// A session, which may have had many connections.
#[derive(Clone, Debug, Serialize)]
pub struct SessionRecord {
    /// The client.
    pub client: ClientId,
    /// When it was bound.
    pub from: Duration,
    /// When it was lost, or closed by its client.
    pub to: Option<Duration>,
    /// The room it is in, and since when.
    pub room: Option<(usize, Duration)>,
}

/// A period without a connection, after which the session was resumed.
#[derive(Clone, Debug, Serialize)]
pub struct Disconnection {
    /// The session.
    pub life: SessionId,
    /// When the client noticed that its connection was gone.
    pub from: Duration,
    /// When the session was resumed.
    pub to: Duration,
    /// The node of the lost connection.
    pub left: usize,
    /// The cause of the loss.
    #[serde(skip)]
    pub cause: LossCause,
    /// The reason why the connection was lost.
    pub why: String,
    /// The nodes that the client has tried without success, with the duration and the reason.
    pub tried: Vec<String>,
    /// The node at which the session was resumed.
    pub found: usize,
    /// The number of stanzas that the server reported as handled.
    pub h: u32,
}

/// A session that could not be resumed.
#[derive(Clone, Debug, Serialize)]
pub struct FailedResumption {
    /// The session.
    pub life: SessionId,
    /// The time since the start of the run.
    pub at: Duration,
    /// The node of the lost connection.
    pub left: usize,
    /// When and why its connection there was lost.
    pub lost: Option<(Duration, String)>,
    /// Which node refused.
    pub node: usize,
    /// The server's message.
    pub why: String,
}
