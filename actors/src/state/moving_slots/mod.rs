//! The state of the slots that move to or from this node. The router reads it, and [`crate::handover`] advances it.

pub mod arrival;
pub mod departure;
pub mod table_diff;
pub mod view_acks;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Role;
use muster_cluster::map::{HashMap, HashSet};
use muster_proto::machine::Input;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::delivery::input;
use crate::kinds::KindId;
use crate::message::NodeMessage;
use crate::message::call::Call;
use crate::runtime::membership::Membership;
use crate::state::moving_slots::arrival::Arrival;
use crate::state::moving_slots::departure::{Departures, EntityId};
use crate::state::registry::{KindInfo, MUST_DELIVER_MAX};

// queue: Inputs for a slot that moves | {PARKED_MAX} | FIFO | – | The input is refused.

/// Calls that may wait for one moving slot.
const PARKED_MAX: usize = 10_000;

/// How long after a new view nodes keep data that others may still need.
pub const SLOT_MOVE_MAX: Duration = Duration::from_secs(120);

/// The number of slots of a role.
pub(crate) const SLOTS: u16 = 16_384;

/// A slot of a role.
pub(crate) type SlotKey = (Role, u16);

type ParkedCall = Box<(KindId, BareJid, Call)>;

/// The slots that move to or from this node.
#[derive(Default)]
pub struct Handovers {
    pub(crate) arriving: Mutex<HashMap<SlotKey, Arrival>>,
    /// The number of arriving slots. The lock is not needed if it is zero.
    pub(crate) arriving_count: AtomicUsize,
    /// The time of the last handover message from each node.
    last_received: Mutex<HashMap<u64, Instant>>,
    pub(crate) leaving: Departures,
    /// The members that have not announced the end of their handovers.
    pub(crate) old_owners: Mutex<HashMap<u64, GivenSlots>>,
    /// The slots whose backup this node has become, each with the node that has its replicas and the time of the change.
    pub(crate) replica_sources: Mutex<HashMap<SlotKey, (u64, Instant)>>,
    /// Messages whose senders had a newer view than this node, in order.
    pub(crate) early: Mutex<EarlyMessages>,
    /// Whether early messages wait or are being handled. It changes under their lock, which is not needed otherwise.
    pub(crate) has_early: AtomicBool,
    /// The views that other nodes have applied.
    pub(crate) view_acks: view_acks::ViewAcks,
    /// The last view that this node has applied completely.
    pub(crate) applied_epoch: AtomicU64,
}

/// The slots that one node hands over.
#[derive(Default)]
pub(crate) struct GivenSlots {
    /// The epoch of the last view that has moved one of them.
    pub(crate) epoch: u64,
    pub(crate) slots: HashSet<SlotKey>,
}

#[derive(Default)]
pub(crate) struct EarlyMessages {
    pub(crate) waiting: VecDeque<(u64, NodeMessage)>,
    /// Parked messages are being handled. New ones queue behind them.
    pub(crate) is_catching_up: bool,
}

/// The result of parking a call.
pub enum ParkResult {
    /// The slot is here; handle the call.
    Here(Call),
    /// The call waits for the slot.
    Waits,
    /// Too many calls are waiting.
    Full(Call),
}

impl Handovers {
    /// Whether a slot is moving to this node.
    pub fn awaits(&self, role: Role, slot: u16) -> bool {
        self.arriving_count() > 0 && self.arriving.lock().contains_key(&(role, slot))
    }

    /// Parks a call if its slot is moving to this node.
    pub fn park(&self, kind: &KindInfo, slot: u16, address: &BareJid, call: Call) -> ParkResult {
        if self.arriving_count.load(Ordering::Acquire) == 0 {
            return ParkResult::Here(call);
        }
        let is_owed =
            matches!(&call, Call::Input(Input::Stanza(stanza), _) if input::must_be_delivered(stanza));
        let parked_max = if is_owed { PARKED_MAX + MUST_DELIVER_MAX } else { PARKED_MAX };
        match self.arriving.lock().get_mut(&(kind.role, slot)) {
            None => ParkResult::Here(call),
            Some(arrival) if arrival.count() >= parked_max => ParkResult::Full(call),
            Some(arrival) => {
                // The sender of a call with a durable idempotency key repeats it.
                let is_repeatable = matches!(&call, Call::Input(_, delivery) if delivery.key.is_some_and(|key| !key.is_volatile()));
                let parked = Box::new((kind.id, address.clone(), call));
                arrival.park(view_acks::current_source(), is_repeatable, parked);
                ParkResult::Waits
            }
        }
    }

    /// Whether an entity has left before its slot. Then this node has no newer state of it.
    pub fn has_left(&self, slot_key: SlotKey, entity: &EntityId) -> bool {
        self.leaving.has_left(slot_key, entity)
    }

    /// The destination of messages for a leaving slot. They take the same way as its entities, even if the slot moves
    /// on.
    pub fn destination(&self, slot_key: SlotKey) -> Option<u64> {
        view_acks::current_source()?;
        // The order matters: slots go from the first list to the second.
        self.leaving.destination(slot_key).or_else(|| self.view_acks.destination(slot_key))
    }

    /// The number of slots that are leaving.
    pub fn leaving_count(&self) -> usize {
        self.leaving.count() + self.view_acks.departed_count()
    }

    /// The number of slots that are arriving.
    pub fn arriving_count(&self) -> usize {
        self.arriving_count.load(Ordering::Acquire)
    }

    /// Forgets all moves, because this node is no longer a member.
    pub fn clear(&self) {
        self.arriving.lock().clear();
        self.arriving_count.store(0, Ordering::Release);
        self.last_received.lock().clear();
        self.leaving.clear();
        self.old_owners.lock().clear();
        *self.early.lock() = EarlyMessages::default();
        self.replica_sources.lock().clear();
        self.view_acks.clear();
    }

    /// The highest epoch that this message may have to be handled now.
    pub(crate) fn handled_epoch_max(&self, membership: &Membership, message: &NodeMessage) -> u64 {
        match message {
            // A request for slots needs the complete list of leaving ones. A slot starts after dead nodes' calls are discarded.
            NodeMessage::RequestSlots { .. } | NodeMessage::SlotsMoved { .. } => {
                self.applied_epoch.load(Ordering::Acquire)
            }
            _ => membership.epoch(),
        }
    }

    /// Defers a message whose sender had a newer view. Returns the message if it can be handled now.
    pub fn defer_if_early(
        &self,
        membership: &Membership,
        epoch: u64,
        from: u64,
        message: NodeMessage,
    ) -> Option<NodeMessage> {
        if !self.has_early.load(Ordering::Acquire) && epoch <= self.handled_epoch_max(membership, &message) {
            return Some(message);
        }
        let mut ahead = self.early.lock();
        if !ahead.is_catching_up
            && ahead.waiting.is_empty()
            && epoch <= self.handled_epoch_max(membership, &message)
        {
            return Some(message);
        }
        self.has_early.store(true, Ordering::Release);
        ahead.waiting.push_back((from, message));
        None
    }
}
