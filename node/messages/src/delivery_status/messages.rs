//! Joins the observations of both sides into messages, and gives each message its state.

use std::collections::HashMap;

use jid::BareJid;
use muster_proto::archive::time_of;
use muster_proto::datetime;
use muster_proto::stanza::Condition;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Party;
use super::observation::{Fact, MessageId, Observation, Refusal};

/// A copy or an answer can seem to be older than its message by this time, because clocks
/// differ. In microseconds.
const SKEW_MICROS_MAX: u64 = 60_000_000;

/// What is known about one message.
#[derive(Serialize, ToSchema)]
pub struct MessageStatus {
    /// When the first archive or queue took the message, in the format of RFC 3339. If only its
    /// error is left, the time of that error.
    time: String,
    /// The sender, without a resource or a nickname.
    #[schema(value_type = String)]
    from: BareJid,
    /// The receiver, likewise.
    #[schema(value_type = String)]
    to: BareJid,
    /// The id that the sender gave the message. Null if it has none, or if it is not 1 to 64
    /// letters, digits and `-_+=`.
    id: Option<String>,
    state: DeliveryState,
    /// The addresses whose archives have the message.
    #[schema(value_type = Vec<String>)]
    archives: Vec<BareJid>,
    queue: Option<WaitingQueue>,
    /// The time of the receipt (XEP-0184).
    confirmed: Option<String>,
    /// The condition of the error (RFC 6120 §8.3.3). The text of an error is never shown.
    error: Option<String>,
    /// The usual causes of the states `refused` and `sent`, for people.
    explanation: Option<String>,
}

/// The first of these that applies. `read`: a marker (XEP-0333) or a read position (XEP-0490)
/// covers the message. `confirmed`: a receipt names it. `refused`: an error names it. `waiting`: a
/// queue has it. `stored`: the receiver's archive has it. `sent`: only the sender's archive has it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // the OpenAPI document shows only the comment of the type
pub enum DeliveryState {
    Read,
    Confirmed,
    Refused,
    Waiting,
    Stored,
    Sent,
}

/// The queue that has a message. `offline`: the receiver's offline queue. `session`: no device has
/// acknowledged the message. `site`: the outbox for another site. `server`: the queue for another
/// server or a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // the OpenAPI document shows only the comment of the type
pub enum WaitingQueue {
    Offline,
    Session,
    Site,
    Server,
}

impl WaitingQueue {
    /// Whether the queue belongs to the side of the sender.
    pub(super) fn is_outgoing(self) -> bool {
        matches!(self, Self::Site | Self::Server)
    }
}

/// A message while its observations are joined. All times are microseconds since 1970.
#[derive(Default)]
pub(super) struct Message {
    /// The time of the first observation.
    pub(super) at: u64,
    /// The position of that observation among all. It keeps the order of messages
    /// with the same time.
    sequence: usize,
    /// The index of the sending party.
    sender: usize,
    id: Option<MessageId>,
    is_in_sender_archive: bool,
    /// The id of the entry in the receiver's archive.
    receiver_entry: Option<u64>,
    queues: Vec<WaitingQueue>,
    refusal: Option<Refusal>,
    confirmed_at: Option<u64>,
    /// Whether a marker names this very message.
    is_marked: bool,
    is_read: bool,
}

/// All messages that the sides know, oldest first.
///
/// Senders can repeat or omit ids. So an observation belongs to the nearest message in time that
/// has its sender and its id.
pub(super) fn join(parties: &[Party; 2]) -> Vec<Message> {
    let mut observations = Vec::new();
    for (index, party) in parties.iter().enumerate() {
        observations.extend(
            party
                .side
                .iter()
                .flat_map(|side| &side.observations)
                .map(|it| (index, it)),
        );
    }
    observations.sort_by_key(|(_, observation)| (rank(observation), observation.at));

    let mut by_id: HashMap<(usize, &Option<MessageId>), Vec<Message>> = HashMap::new();
    for (sequence, (party, observation)) in observations.into_iter().enumerate() {
        let is_answer = matches!(
            observation.fact,
            Fact::Refused(_) | Fact::Received | Fact::Displayed
        );
        let sender = if observation.is_outgoing == is_answer {
            1 - party
        } else {
            party
        };
        let same_id = by_id.entry((sender, &observation.id)).or_default();

        let candidates = same_id
            .iter_mut()
            .filter(|message| message.accepts(observation));
        if let Some(message) = candidates.min_by_key(|message| message.at.abs_diff(observation.at))
        {
            message.add(observation);
        } else if !matches!(observation.fact, Fact::Received | Fact::Displayed) {
            let id = observation.id.clone();
            let mut message = Message {
                at: observation.at,
                sequence,
                sender,
                id,
                ..Message::default()
            };
            message.add(observation);
            same_id.push(message);
        }
    }

    let mut messages: Vec<_> = by_id.into_values().flatten().collect();
    messages.sort_by_key(|message| (message.at, message.sequence));
    for sender in 0..parties.len() {
        let read_until = parties[1 - sender]
            .side
            .as_ref()
            .ok()
            .and_then(|side| side.read_until);
        mark_read(
            messages
                .iter_mut()
                .filter(|message| message.sender == sender),
            read_until,
        );
    }
    messages
}

/// The order in which observations are joined. Archives come first, because their times are the
/// same for each page.
fn rank(observation: &Observation) -> u8 {
    match observation.fact {
        Fact::Archived if observation.is_outgoing => 0,
        Fact::Archived => 1,
        Fact::Queued(_) => 2,
        Fact::Refused(_) => 3,
        Fact::Received | Fact::Displayed => 4,
    }
}

/// Applies the markers and the read position of the receiver to the messages of one sender, which
/// come oldest first.
///
/// A marker also covers earlier messages (XEP-0333), but not those that have evidently not arrived.
fn mark_read<'a>(
    messages: impl DoubleEndedIterator<Item = &'a mut Message>,
    read_until: Option<u64>,
) {
    let mut is_later_marked = false;
    let mut receiver_archives = false;
    for message in messages.rev() {
        if message.is_marked {
            is_later_marked = true;
            receiver_archives = message.receiver_entry.is_some();
        }

        let has_arrived =
            message.refusal.is_none() && (message.receiver_entry.is_some() || !receiver_archives);
        let is_before_position = message
            .receiver_entry
            .zip(read_until)
            .is_some_and(|(id, last)| id <= last);
        message.is_read =
            message.is_marked || (is_later_marked && has_arrived) || is_before_position;
    }
}

impl Message {
    /// Whether an observation with the sender and the id of this message can belong to it. An
    /// archive or a queue has a message once.
    fn accepts(&self, observation: &Observation) -> bool {
        let is_new = match observation.fact {
            Fact::Archived if observation.is_outgoing => !self.is_in_sender_archive,
            Fact::Archived => self.receiver_entry.is_none(),
            // A room sends a copy to each device.
            Fact::Queued(WaitingQueue::Session) if self.id.is_some() => true,
            Fact::Queued(queue) => !self.queues.contains(&queue),
            Fact::Refused(_) | Fact::Received | Fact::Displayed => true,
        };
        is_new && self.at <= observation.at.saturating_add(SKEW_MICROS_MAX)
    }

    fn add(&mut self, observation: &Observation) {
        match observation.fact {
            Fact::Archived if observation.is_outgoing => self.is_in_sender_archive = true,
            Fact::Archived => self.receiver_entry = Some(observation.at),
            Fact::Queued(queue) if self.queues.contains(&queue) => {}
            Fact::Queued(queue) => self.queues.push(queue),
            Fact::Refused(refusal) => self.refusal = Some(refusal),
            Fact::Received => self.confirmed_at = self.confirmed_at.or(Some(observation.at)),
            Fact::Displayed => self.is_marked = true,
        }
    }

    /// The queue in which the message waits. The sender's side keeps a message for a moment after
    /// the receiver's side has it.
    fn queue(&self) -> Option<WaitingQueue> {
        let of_receiver = self.queues.iter().find(|queue| !queue.is_outgoing());
        of_receiver
            .or(self
                .queues
                .first()
                .filter(|_| self.receiver_entry.is_none()))
            .copied()
    }

    fn state(&self) -> DeliveryState {
        if self.is_read {
            DeliveryState::Read
        } else if self.confirmed_at.is_some() {
            DeliveryState::Confirmed
        } else if self.refusal.is_some() {
            DeliveryState::Refused
        } else if self.queue().is_some() {
            DeliveryState::Waiting
        } else if self.receiver_entry.is_some() {
            DeliveryState::Stored
        } else {
            DeliveryState::Sent
        }
    }

    pub(super) fn status(&self, parties: &[Party; 2]) -> MessageStatus {
        let sender = &parties[self.sender];
        let receiver = &parties[1 - self.sender];
        let state = self.state();

        let archives = [
            self.is_in_sender_archive.then(|| sender.address.clone()),
            self.receiver_entry.map(|_| receiver.address.clone()),
        ];
        let explanation = match state {
            DeliveryState::Refused => self.refusal.map(causes_of_refusal),
            DeliveryState::Sent => Some(causes_of_absence(receiver)),
            _ => None,
        };
        MessageStatus {
            time: datetime::stamp(time_of(self.at)),
            from: sender.address.clone(),
            to: receiver.address.clone(),
            id: self.id.as_ref().and_then(MessageId::shown),
            state,
            archives: archives.into_iter().flatten().collect(),
            queue: self.queue(),
            confirmed: self.confirmed_at.map(|at| datetime::stamp(time_of(at))),
            error: self
                .refusal
                .map(|refusal| refusal.condition.name().to_owned()),
            explanation: explanation.map(str::to_owned),
        }
    }
}

fn causes_of_refusal(refusal: Refusal) -> &'static str {
    match refusal.condition {
        _ if refusal.is_offline_queue_full => "The offline queue of the receiver was full.",
        // The error is the same for all these causes, so that a sender cannot tell them apart.
        Condition::ServiceUnavailable => {
            "The receiver did not exist, had blocked the sender, or was unavailable."
        }
        Condition::RemoteServerNotFound | Condition::RemoteServerTimeout => {
            "The server or the site of the receiver could not be reached."
        }
        Condition::ResourceConstraint => "A queue was full, or a rate limit applied.",
        Condition::PolicyViolation => "A delivery rule or a limit did not allow the message.",
        Condition::ItemNotFound => "The room or the occupant did not exist.",
        Condition::NotAcceptable => {
            "The receiver did not accept the message. A room does so if the sender is no occupant."
        }
        Condition::Forbidden | Condition::NotAllowed => {
            "The sender had no permission to write there."
        }
        _ => "The receiver or its server has returned an error.",
    }
}

/// Explains why only the archive of the sender has a message.
fn causes_of_absence(receiver: &Party) -> &'static str {
    match &receiver.side {
        Err(_) => "No error or receipt was found. The side of the receiver was not examined.",
        Ok(side) if side.is_room => {
            "No error or receipt was found. A room does not archive private messages."
        }
        Ok(_) => {
            "The receiver has no copy. It was not archived, was erased, or was dropped by a delivery rule."
        }
    }
}
