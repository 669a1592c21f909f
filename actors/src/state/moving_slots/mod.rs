//! The state of the slots that move to or from this node. The router reads it, and
//! [`crate::handover`] advances it.
//!
//! A call for a slot that is still arriving is *parked* until the slot starts. The call keeps its
//! [first epoch](crate::delivery::completion::DeliveryContext::first_epoch). A message of another
//! node is *early* if its sender had a newer view than this node.
//!
//! Each slot has a queue of *moves*, arrivals and departures, because several views can move it
//! before the first move has finished.

pub mod barriers;
pub mod parked;
pub mod slot_map;
pub mod table_diff;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use jid::BareJid;
use muster_cluster::handover::{Action, Conditions, Handover, Route};
use muster_cluster::map::HashSet;
use muster_cluster::{Epoch, Incarnation, Role, Slot};
use muster_proto::machine::LostAddresses;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::barriers::Barriers;
use self::parked::{ParkedCall, ParkedCalls};
use self::slot_map::{SlotMap, SlotSet};
use crate::delivery::{input, refusal};
use crate::message::NodeMessage;
use crate::message::body::EntitySnapshot;
use crate::message::call::Call;
use crate::runtime::membership::Membership;
use crate::state::registry::{KindInfo, MUST_DELIVER_MAX};
use crate::state::replicas::EntityName;

// queue: Inputs for a slot that moves | {PARKED_MAX}, and those that other nodes forward or repeat | oldest view first | – | The input is refused.

/// New calls that may wait for one moving slot.
const PARKED_MAX: usize = 10_000;

/// A slot of a role.
pub(crate) type SlotKey = (Role, Slot);

/// The slots that move to or from this node.
#[derive(Default)]
pub struct Handovers {
    /// No other lock is taken while this one is held.
    moves: Mutex<Moves>,
    /// Whether any slot moves. Otherwise the router needs no lock.
    has_moves: AtomicBool,
    /// Messages whose senders had a newer view than this node, in order.
    pub(crate) early: Mutex<EarlyMessages>,
    /// Whether early messages wait or are being handled. It changes under their lock, which is
    /// not needed otherwise.
    pub(crate) has_early: AtomicBool,
    /// The last view that this node has applied completely.
    pub(crate) applied_epoch: AtomicU64,
}

/// The knowledge of a node about the second copies of all entities. A view lowers it, and only the
/// reports of all members raise it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Redundancy {
    /// Entities of any node can lack a replica, also those of this node.
    ReducedHere,
    /// Entities of other nodes can lack a replica. A new node must assume that.
    #[default]
    ReducedElsewhere,
    /// Each entity has a replica.
    Full,
}

/// All that this node knows of unfinished handovers.
#[derive(Default)]
pub(crate) struct Moves {
    pub(crate) slots: SlotMap<MovingSlot>,
    pub(crate) barriers: Barriers,
    /// The members that have not announced the end of their handovers.
    pub(crate) old_owners: BTreeMap<Incarnation, GivenSlots>,
    /// Whether the next death can lose entities.
    pub(crate) redundancy: Redundancy,
    /// When a periodic check first found that no slot and no entity had advanced
    /// since the previous one.
    pub(crate) stalled_since: Option<Instant>,
}

impl Moves {
    /// Records that this node has performed an action for these slots. A flush is the action that
    /// waits until all members have handled this node's earlier messages.
    ///
    /// A slot whose state machine is not running this action is left alone.
    pub(crate) fn finish(&mut self, action: Action, slots: &[SlotKey]) {
        for slot_key in slots {
            if let Some(moving) = self
                .slots
                .get_mut(*slot_key)
                .filter(|it| it.handover.running() == Some(action))
            {
                moving.handover.finish(action);
                if action == Action::Flush {
                    // The next owner may die with these entities, and then a later arrival
                    // needs their replicas.
                    moving.passed.clear();
                }
            }
        }
    }
}

/// A moving slot: its state machine, and the data that the actions of the machine need.
#[derive(Default)]
pub(crate) struct MovingSlot {
    pub(crate) handover: Handover,
    pub(crate) parked: ParkedCalls,
    /// The entities that were told to leave, and are still here.
    pub(crate) leaving: Vec<EntityName>,
    /// The entities that have left since the last departure finished. The first arrival must not
    /// promote their replicas.
    pub(crate) passed: Vec<EntityName>,
    /// The replicas of a dead owner that other nodes have sent.
    pub(crate) orphans: Vec<(EntityName, EntitySnapshot)>,
    /// The losses that were reported while the slot arrived. An entity that starts later must
    /// still learn of them.
    pub(crate) losses: Vec<LostAddresses>,
}

impl MovingSlot {
    /// Begins the next action of the slot's oldest move. `None`: the move waits, an action is
    /// running, or all moves have finished.
    ///
    /// `applied_epoch` is the last epoch that this node has applied completely. A move waits until
    /// that epoch includes the view that has caused the move.
    ///
    /// `acknowledged_epoch` is the last epoch that this node and all active members have
    /// acknowledged. A move also waits until that epoch reaches the move's `barrier` epoch. No
    /// message of an older view is then on its way to this node.
    pub(crate) fn next(
        &mut self,
        applied_epoch: Epoch,
        acknowledged_epoch: Epoch,
    ) -> Option<Action> {
        let action = self.handover.next(Conditions {
            applied_epoch,
            acknowledged_epoch,
            has_leaving_entities: !self.leaving.is_empty(),
            oldest_parked: self.parked.oldest_epoch(),
        });

        debug_assert!(
            self.handover.is_arriving() || self.parked.count() == 0,
            "a started slot has no parked calls"
        );
        action
    }
}

/// The slots that one node hands over.
#[derive(Default)]
pub(crate) struct GivenSlots {
    /// The epoch of the last view that has moved one of them.
    pub(crate) epoch: Epoch,
    pub(crate) slots: SlotSet,
}

/// The messages that wait until this node has the view of their senders.
#[derive(Default)]
pub(crate) struct EarlyMessages {
    pub(crate) waiting: VecDeque<(Incarnation, NodeMessage)>,
    /// Parked messages are being handled. New ones queue behind them.
    pub(crate) is_catching_up: bool,
}

/// The result of parking a call.
pub enum ParkResult {
    /// The call goes to the owner of its slot.
    ToOwner(Call),
    /// The slot has left this node. The call follows it to the named node.
    Forward(Incarnation, Call),
    /// The call waits for the slot.
    Waits,
    /// Too many calls are waiting.
    Full(Call),
}

impl Handovers {
    /// Reads or changes the state.
    pub(crate) fn with<R>(&self, edit: impl FnOnce(&mut Moves) -> R) -> R {
        let mut moves = self.moves.lock();
        let result = edit(&mut moves);
        self.has_moves
            .store(!moves.slots.is_empty(), Ordering::Release);
        result
    }

    /// Reads or changes one slot. `None`: the slot does not move.
    pub(crate) fn with_slot<R>(
        &self,
        slot_key: SlotKey,
        edit: impl FnOnce(&mut MovingSlot) -> R,
    ) -> Option<R> {
        if !self.has_moves() {
            return None;
        }
        self.moves.lock().slots.get_mut(slot_key).map(edit)
    }

    /// Whether any slot moves to or from this node.
    pub(crate) fn has_moves(&self) -> bool {
        self.has_moves.load(Ordering::Acquire)
    }

    /// Whether a slot is moving to this node.
    pub fn awaits(&self, role: Role, slot: Slot) -> bool {
        self.with_slot((role, slot), |it| it.handover.is_arriving())
            .unwrap_or(false)
    }

    /// Parks a call if it must wait for its slot. The router calls this while any slot moves. A
    /// call without a first epoch gets `epoch`.
    pub fn park(
        &self,
        membership: &Membership,
        kind: &KindInfo,
        slot: Slot,
        address: &BareJid,
        epoch: Epoch,
        mut call: Call,
    ) -> ParkResult {
        let mut moves = self.moves.lock();
        let (Some(moving), Call::Input(input, delivery)) =
            (moves.slots.get_mut((kind.role, slot)), &mut call)
        else {
            return ParkResult::ToOwner(call);
        };

        let first_epoch = *delivery.first_epoch.get_or_insert(epoch);
        // `Forward`: the call was first routed before the view that has moved the slot away.
        // `Park`: the slot is arriving.
        match moving.handover.route(first_epoch) {
            Route::Forward(to) if !membership.is_dead(to) => return ParkResult::Forward(to, call),
            // The state machine learns of a death just after the router.
            Route::Forward(_) if moving.handover.is_arriving() => {}
            Route::Forward(_) | Route::ToOwner => return ParkResult::ToOwner(call),
            Route::Park => {}
        }

        // A call of an older view can have had its effect, so it must get no error. The queue of
        // its sender bounds such calls.
        let parked_max = if input::is_owed(input) {
            PARKED_MAX + MUST_DELIVER_MAX
        } else {
            PARKED_MAX
        };
        let reserve = refusal::reserve(input::stanza(input), delivery);
        if first_epoch >= epoch && moving.parked.count() >= parked_max + reserve {
            return ParkResult::Full(call);
        }

        // The call may have waited for the view that has removed its sender. It is dropped then,
        // because others repeat all calls of that node in their order. `replaceable_sender` is
        // `None` for a call that nobody else would repeat.
        let parked = ParkedCall {
            kind: kind.id,
            address: address.clone(),
            call,
        };
        if !parked
            .replaceable_sender()
            .is_some_and(|node| membership.is_dead(node))
        {
            moving.parked.push(first_epoch, parked);
        }

        ParkResult::Waits
    }

    /// Parks a call that this node had sent to a dead owner. Returns the call if its
    /// slot does not wait.
    ///
    /// The call is never refused, however many wait. Without a first epoch it counts as the oldest.
    pub fn park_repetition(
        &self,
        kind: &KindInfo,
        slot: Slot,
        address: &BareJid,
        call: Call,
    ) -> Option<Call> {
        let mut moves = self.moves.lock();
        let arriving = moves
            .slots
            .get_mut((kind.role, slot))
            .filter(|it| it.handover.is_arriving());
        let (Some(moving), Call::Input(_, delivery)) = (arriving, &call) else {
            return Some(call);
        };

        let first_epoch = delivery.first_epoch.unwrap_or_default();
        moving.parked.push(
            first_epoch,
            ParkedCall {
                kind: kind.id,
                address: address.clone(),
                call,
            },
        );
        None
    }

    /// Records that an entity must leave with its slot. Returns the destination, or `None`
    /// if the slot stays.
    pub(crate) fn add_leaving(&self, slot_key: SlotKey, entity: EntityName) -> Option<Incarnation> {
        self.with_slot(slot_key, |moving| {
            let to = moving.handover.destination()?;
            if !moving.leaving.contains(&entity) {
                moving.leaving.push(entity);
            }
            Some(to)
        })?
    }

    /// The moving slots whose state machines satisfy the condition.
    pub(crate) fn select<C: FromIterator<SlotKey>>(
        &self,
        condition: impl Fn(&Handover) -> bool,
    ) -> C {
        self.moves
            .lock()
            .slots
            .iter()
            .filter(|(_, it)| condition(&it.handover))
            .map(|(key, _)| key)
            .collect()
    }

    /// The slots that wait only for their snapshots in the store.
    pub(crate) fn awaiting_snapshots(&self) -> HashSet<SlotKey> {
        self.select(|handover| handover.running() == Some(Action::RestoreSnapshots))
    }

    /// The number of slots that are leaving.
    pub fn leaving_count(&self) -> usize {
        self.moves
            .lock()
            .slots
            .values()
            .filter(|it| it.handover.is_leaving())
            .count()
    }

    /// The number of slots that are arriving.
    pub fn arriving_count(&self) -> usize {
        self.moves
            .lock()
            .slots
            .values()
            .filter(|it| it.handover.is_arriving())
            .count()
    }

    /// Forgets all moves, because this node is no longer a member.
    pub fn clear(&self) {
        drop(self.with(std::mem::take));
        *self.early.lock() = EarlyMessages::default();
    }

    /// The epoch of the last view that was applied completely.
    pub fn applied_epoch(&self) -> Epoch {
        Epoch(self.applied_epoch.load(Ordering::Acquire))
    }

    /// The highest epoch that this message may have to be handled now.
    pub(crate) fn handled_epoch_max(
        &self,
        membership: &Membership,
        message: &NodeMessage,
    ) -> Epoch {
        match message {
            // A request for slots needs the complete list of leaving ones. A slot starts after dead
            // nodes' calls are discarded.
            NodeMessage::RequestSlots { .. } | NodeMessage::SlotsMoved { .. } => {
                self.applied_epoch()
            }
            _ => membership.epoch(),
        }
    }

    /// Defers a message whose sender had a newer view. Returns the message if it
    /// can be handled now.
    ///
    /// `epoch` is that of the sender's view. While any early message waits, later ones queue behind
    /// it, which keeps their order.
    pub fn defer_if_early(
        &self,
        membership: &Membership,
        epoch: Epoch,
        from: Incarnation,
        message: NodeMessage,
    ) -> Option<NodeMessage> {
        // The usual case needs no lock.
        if !self.has_early.load(Ordering::Acquire)
            && epoch <= self.handled_epoch_max(membership, &message)
        {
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
