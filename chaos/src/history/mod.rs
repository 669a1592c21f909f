//! The record of a run, from the view of clients and of observers of each node. Invariants read it.

mod fault;
mod messages;
mod overload;
mod provider;
mod samples;
mod sessions;
mod sites;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub use fault::{Incident, Poison, Step, Target};
pub use messages::{Archive, Kind, Message, MessageId, ReceivedMessage, SUBSCRIBED_ROOM};
pub use overload::{ClientCommand, ClientCounts, OverloadHistory, ServiceSecond, second_of};
pub use provider::{
    Access, AccessState, AccountData, Job, Kill, ProviderHistory, Reading, StanzaOutcome,
};
pub use samples::{NodeSample, Sample};
use serde::Serialize;
pub use sessions::{Disconnection, FailedResumption, SessionId, SessionRecord};
pub use sites::{Crossing, Hold, Movable, Placement, Rollback, SiteHistory};

use muster_testbed::Commit;
use muster_testbed::client::ClientId;

/// Everything that is known of a run.
#[derive(Debug, Default, Serialize)]
pub struct History {
    /// Messages, in the order in which they were composed.
    pub messages: Vec<Message>,
    /// Received messages, in order.
    pub receipts: Vec<ReceivedMessage>,
    /// The archive id (XEP-0359) of each received message.
    pub archive_ids: BTreeSet<(MessageId, String)>,
    /// The addresses of persistent rooms, by number.
    pub persistent_rooms: BTreeMap<usize, String>,
    /// The clients that have subscribed to [`SUBSCRIBED_ROOM`] before its first message.
    pub subscribers: BTreeSet<ClientId>,
    /// Whether faults have overlapped.
    pub has_multiple_faults: bool,
    /// The poison message that is being sent.
    pub poison: Option<Poison>,
    /// When poison ended nodes.
    pub poison_deaths: Vec<Duration>,
    /// Sessions, in the order in which they began.
    pub sessions: Vec<SessionRecord>,
    /// Times in which a session had no connection.
    pub disconnections: Vec<Disconnection>,
    /// Sessions that the server refused to resume.
    pub failed_resumptions: Vec<FailedResumption>,
    /// Faults, in order.
    pub incidents: Vec<Incident>,
    /// Observations of the nodes, in order.
    pub samples: Vec<Sample>,
    /// Commits of owners, in order.
    pub writes: Vec<Commit>,
    /// Restores of a backup, in order.
    pub restores: Vec<Restore>,
    /// Roster changes.
    pub changes: Vec<Change>,
    /// Published items.
    pub publications: Vec<Change>,
    /// Logins of the churn.
    pub logins: Vec<LoginAttempt>,
    /// The abusive clients.
    pub hostile: Vec<ClientId>,
    /// Violations that were noticed during the run.
    pub violations: Vec<Violation>,
    /// When each connection between two clusters was opened.
    pub streams: Vec<Duration>,
    /// The nodes of each cluster after the first, with its name.
    pub others: Vec<(String, History)>,
    /// The facts of a run with sites.
    pub sites: Option<SiteHistory>,
    /// The facts of a run with overload.
    pub overload: Option<OverloadHistory>,
    /// The facts of a run with the fault `import-restore`.
    pub provider: Option<ProviderHistory>,
    /// The state after all faults were removed.
    pub final_state: FinalState,
}

/// A change of stored data: an item of a roster was given a name (RFC 6121 §2.3), or an item was
/// published (XEP-0060 §7.1).
#[derive(Clone, Debug, Serialize)]
pub struct Change {
    /// The owner of the data.
    pub client: ClientId,
    /// The index of the contact or item.
    pub contact: usize,
    /// The number of the change. It is stored as the contact's name or the item's content.
    pub number: u64,
    /// When the server confirmed it. Without a confirmation the change may have happened or not.
    pub done_at: Option<Duration>,
}

/// The restore of a backup into an empty store. The epochs begin again after it.
#[derive(Clone, Debug, Serialize)]
pub struct Restore {
    /// The time stamp of the last earlier [`Commit`].
    pub last_commit_at: String,
}

/// A login attempt.
#[derive(Clone, Debug, Serialize)]
pub struct LoginAttempt {
    /// The time since the start of the run.
    pub at: Duration,
    /// The node.
    pub node: usize,
    /// How long it took, if it succeeded.
    pub took: Option<Duration>,
}

/// A violation of an invariant that was noticed during the run.
#[derive(Clone, Debug, Serialize)]
pub struct Violation {
    /// The time since the start of the run.
    pub at: Duration,
    /// The invariant that it is about.
    pub invariant: &'static str,
    /// The observation.
    pub what: String,
}

/// The state after all faults were removed.
#[derive(Debug, Default, Serialize)]
pub struct FinalState {
    /// When all faults were healed.
    pub healed_at: Duration,
    /// For each room: its address, its expected occupants, and its actual occupants.
    pub rooms: Vec<FinalRoomState>,
    /// By node: whether a new client could log in and send itself a message.
    pub probes: Vec<(usize, Result<(), String>)>,
    /// The ids of messages that never arrived, although the server has closed their stream cleanly.
    pub lost_by_scripts: Vec<String>,
    /// Acknowledged messages to absent users.
    pub left_for_absent: usize,
    /// How many of them were delivered after a restart of all nodes.
    pub read_by_absent: usize,
    /// Rosters after a restart of all nodes: client, contact, name.
    pub rosters: Vec<(ClientId, usize, u64)>,
    /// Clients whose rosters could be read.
    pub rosters_read: Vec<ClientId>,
    /// Published items after a restart of all nodes: client, item, content.
    pub items: Vec<(ClientId, usize, u64)>,
    /// Clients whose published items could be read.
    pub items_read: Vec<ClientId>,
    /// For each phone: how many push notifications it got. None: the service did not answer.
    pub pushes: Vec<(ClientId, Option<u64>)>,
    /// For each sleeping phone: the notifications for one message to its room.
    pub sleeper_pushes: Vec<(ClientId, u64)>,
    /// Logins with tokens, if there were any.
    pub tokens: Option<TokenLogins>,
    /// Archives after a restart of all nodes: the messages in order.
    pub archives: Vec<(Archive, Vec<MessageId>)>,
    /// Received archive ids that a query did not accept as `after`.
    pub refused_ids: Vec<(Archive, String)>,
    /// Received messages that their receiver's archive has under another id.
    pub changed_ids: Vec<MessageId>,
    /// The results of the load `platform`, if the run has it.
    pub platform: Option<PlatformState>,
    /// Whether all nodes were restarted.
    pub restarted: bool,
    /// For each live session: the number of sent stanzas, and the number of acknowledged ones.
    pub counts: Vec<(SessionId, u32, u32)>,
}

/// The results of the load `platform`.
#[derive(Debug, Default, Serialize)]
pub struct PlatformState {
    /// The stanzas that have crossed the wall.
    pub wall_violations: Vec<String>,
    /// The lists of conversations that were wrong.
    pub unread_violations: Vec<String>,
    /// The output of each failed `muster journal verify`.
    pub chain_violations: Vec<String>,
    /// For each required record of the journal: the message, the event, and the
    /// number of such records.
    pub records: Vec<(MessageId, String, usize)>,
}

/// How many logins with tokens were answered.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct TokenLogins {
    /// Logins with a valid token that were accepted.
    pub accepted: u32,
    /// Logins with a revoked token that were refused.
    pub refused: u32,
}

/// The state of a room after all faults were removed.
#[derive(Debug, Serialize)]
pub struct FinalRoomState {
    /// Its address.
    pub address: String,
    /// Nicknames of users that entered and whose sessions are alive.
    pub expected: Vec<String>,
    /// Nicknames in the room's answer. None: the room did not answer.
    pub actual: Option<Vec<String>>,
}

/// A [`History`] that several threads write.
#[derive(Clone)]
pub struct SharedHistory {
    begin: Instant,
    history: Arc<Mutex<History>>,
}

impl Default for SharedHistory {
    fn default() -> Self {
        Self {
            begin: Instant::now(),
            history: Arc::default(),
        }
    }
}

impl SharedHistory {
    /// An empty history with the same beginning.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self {
            begin: self.begin,
            history: Arc::default(),
        }
    }

    /// Time since the beginning.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    /// Time from the beginning to a moment.
    #[must_use]
    pub fn at(&self, moment: Instant) -> Duration {
        moment.saturating_duration_since(self.begin)
    }

    /// Locks the record.
    ///
    /// # Panics
    /// Another thread panicked while it held the lock.
    pub fn write(&self) -> MutexGuard<'_, History> {
        self.history
            .lock()
            .expect("no thread panics while it holds the lock")
    }
}
