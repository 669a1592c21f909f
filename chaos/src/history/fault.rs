//! The record of the injected faults.

use std::time::Duration;

use serde::Serialize;

use super::{Hold, Movable};

/// After a fault, nodes may need this time to reconnect to the store or to a directory.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// A fault, from its beginning until the cluster is complete again.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Incident {
    /// Its name.
    pub fault: &'static str,
    /// The affected nodes or links.
    pub what: String,
    /// When the fault began.
    pub from: Duration,
    /// When the fault was removed.
    pub healed: Option<Duration>,
    /// When every node was ready again and agreed with all others.
    pub whole: Option<Duration>,
    /// The affected nodes.
    pub nodes: Vec<usize>,
    /// The steps of the fault.
    pub steps: Vec<Step>,
    /// The site that has lost all its nodes at once, and when.
    pub site_death: Option<(usize, Duration)>,
    /// The account or room that has moved, and its new home.
    pub moved: Option<(Movable, usize)>,
    /// Whether an outbox has overflowed.
    pub has_overflow: bool,
    /// The periods in which links were cut or a site was dead, and nothing else was broken.
    pub holds: Vec<Hold>,
}

impl Incident {
    /// Whether this fault can be the cause of a temporary failure of a login that began at `since`.
    pub(crate) fn may_refuse_login(&self, since: Duration) -> bool {
        self.fault != "calm"
            && self
                .whole
                .is_none_or(|whole| since < whole + RECONNECT_TIME_MAX)
    }
}

/// A moment of a fault.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    /// The time since the start of the run.
    pub at: Duration,
    /// The step.
    pub what: String,
}

/// A poison message that a client is repeating.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Poison {
    /// The entity whose owner dies.
    pub target: Target,
    /// The id of the stanza. Each injection has a new one, because the servers refuse a known
    /// stanza without crashing.
    pub id: u32,
    /// Whether the client has received the final error.
    pub is_refused: bool,
}

/// The entity whose owner a poison message ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Target {
    /// The session of the sender. The socket repeats the message.
    Sender,
    /// The session of the receiver. The node of the sender's session repeats the message.
    Receiver,
    /// A room.
    Room,
    /// The session of an occupant. The message is a pending effect of the room.
    Occupant,
}
