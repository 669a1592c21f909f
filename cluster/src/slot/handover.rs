//! The handover of one slot, as one node sees it. This module is pure, and knows no clock.
//!
//! Each view that gives the slot to this node adds an *arrival*, and each view that takes it away
//! adds a *departure*. Views can follow each other faster than slots move. The moves finish in the
//! order of their views all the same, so the slot passes each of its owners like a token.
//!
//! A wait for another node ends in two ways only: the node answers, or a view removes it. A move
//! waits only for moves of the same view or of earlier ones, so no wait is circular.
//! `PROTOCOL.md` explains the whole protocol.
//!
//! `actors/src/handover/` keeps one `Handover` for each moving slot. It reports views and answers,
//! calls `next`, performs the returned action, and calls `finish`. The new owner parks a message
//! until the slot's entities have arrived. A member *acknowledges* a view after it has sent all
//! messages that it routed by older views.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Incarnation};

/// The unfinished moves of one slot at one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Handover {
    /// In the order of their views. Only the first one advances.
    moves: VecDeque<Move>,
    /// The action of the first move that the node has begun, and not [finished](Self::finish).
    running: Option<Action>,
    /// Some entities may have died with all their replicas. The last owner reports that.
    may_lack_state: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Move {
    /// The epoch of the view that has caused the move.
    epoch: Epoch,
    /// The move waits until all active members have acknowledged the view of this epoch.
    barrier: Epoch,
    direction: Direction,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Direction {
    Arrival {
        source: Source,
        /// After a death, the members that must still say that they have nothing more for the slot.
        unanswered: Vec<Incarnation>,
        /// The store can have snapshots of the slot.
        needs_snapshots: bool,
    },
    Departure {
        /// `None`: the next owner has died, and the entities stay here.
        to: Option<Incarnation>,
        is_flushed: bool,
    },
}

/// The origin of the entities of an arriving slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// The previous owner hands them over.
    Owner(Incarnation),
    /// The previous owner is dead. Its replicas become the entities, and no other replicas do.
    ReplicasOf(Incarnation),
    /// No further entities arrive.
    Nobody,
}

/// The question of a new owner, and the statement of the node that answers it: this node has sent
/// all that it has of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Transfer {
    /// The statement covers all entities and messages from the time before the view of this epoch.
    pub epoch: Epoch,
    /// It also covers the replicas of this dead owner.
    pub replicas_of: Option<Incarnation>,
}

/// The facts on which the next action depends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The last epoch that this node has applied completely.
    pub applied_epoch: Epoch,
    /// The last epoch that this node and all active members have acknowledged. No message of an
    /// older view is on its way to this node.
    pub acknowledged_epoch: Epoch,
    /// Whether entities that were told to leave are still here.
    pub has_leaving_entities: bool,
    /// The epoch in which the oldest parked message was first routed.
    pub oldest_parked: Option<Epoch>,
}

/// Work for the node. The node calls [`Handover::finish`] after each action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Action {
    /// Start the entities from the replicas of this dead owner.
    Promote(Incarnation),
    /// Start the entities from their snapshots in the store.
    RestoreSnapshots,
    /// Tell all nodes which entities exist, so that they give up the others. Wait until they
    /// have received that.
    ReportLoss,
    /// Pass on the parked messages that were first routed before this epoch, the
    /// oldest epoch first.
    Release {
        /// The epoch of the next departure, or the highest number.
        before: Epoch,
        /// The next owner. `None`: the owner by the current view.
        to: Option<Incarnation>,
    },
    /// Wait until all active members have received what this node has sent them so far.
    Flush,
    /// Tell the next owner that the slot has left.
    Report {
        /// The next owner.
        to: Incarnation,
        /// The epoch of the departure.
        epoch: Epoch,
        /// The next owner must call [`Handover::suspect_loss`].
        may_lack_state: bool,
    },
}

/// The way of a message that was routed to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The message waits here for an [`Action::Release`].
    Park,
    /// The message follows the slot to its next owner.
    Forward(Incarnation),
    /// The message goes to the owner by the current view.
    ToOwner,
}

impl Source {
    fn dead_owner(self) -> Option<Incarnation> {
        if let Self::ReplicasOf(owner) = self {
            Some(owner)
        } else {
            None
        }
    }
}

impl Move {
    fn is_arrival(&self) -> bool {
        matches!(self.direction, Direction::Arrival { .. })
    }

    fn destination(&self) -> Option<Incarnation> {
        if let Direction::Departure { to, .. } = self.direction {
            to
        } else {
            None
        }
    }
}

/// The events.
impl Handover {
    /// The view of this epoch gives the slot to this node. The members in `asked` must answer too.
    pub fn arrive(
        &mut self,
        epoch: Epoch,
        source: Source,
        asked: Vec<Incarnation>,
        needs_snapshots: bool,
    ) {
        let direction = Direction::Arrival {
            source,
            unanswered: asked,
            needs_snapshots,
        };
        self.push(Move {
            epoch,
            barrier: Epoch::ZERO,
            direction,
        });
    }

    /// This node has owned the slot in the epoch `owned_in`, and the view of `epoch` gives
    /// it to another node.
    pub fn depart(&mut self, owned_in: Epoch, epoch: Epoch, to: Incarnation) {
        let direction = Direction::Departure {
            to: Some(to),
            is_flushed: false,
        };
        self.push(Move {
            epoch: owned_in.next(),
            barrier: epoch,
            direction,
        });
    }

    fn push(&mut self, next: Move) {
        debug_assert!(
            self.moves.back().is_none_or(|last| last.epoch < next.epoch),
            "epochs rise"
        );
        // Thousands of slots move at once, and nearly all move only once.
        self.moves.reserve_exact(1);
        self.moves.push_back(next);
    }

    /// The view of this epoch has removed members. `others` are its other active members.
    /// `owner` is its owner of the slot, unless that is this node.
    ///
    /// Entities and messages for a dead node go straight to that owner, past the owners between
    /// them. So each arrival asks all members, and waits for the messages that they repeat.
    pub fn remove_members(
        &mut self,
        epoch: Epoch,
        others: &[Incarnation],
        owner: Option<Incarnation>,
    ) {
        for Move {
            barrier, direction, ..
        } in &mut self.moves
        {
            match direction {
                Direction::Arrival {
                    source, unanswered, ..
                } => {
                    if let Source::Owner(node) = *source
                        && !others.contains(&node)
                    {
                        *source = Source::ReplicasOf(node);
                    }
                    *unanswered = others.to_vec();
                    *barrier = epoch;
                }
                Direction::Departure { to, .. } if to.is_some_and(|to| !others.contains(&to)) => {
                    *to = owner
                }
                Direction::Departure { .. } => {}
            }
        }
    }

    /// That node has sent all that it has of the slot.
    ///
    /// The statement counts for each arrival up to its epoch. An arrival from a dead owner accepts
    /// it only if it also covers the replicas of that owner.
    pub fn receive(&mut self, from: Incarnation, transfer: Transfer) {
        for covered in self
            .moves
            .iter_mut()
            .take_while(|it| it.epoch <= transfer.epoch)
        {
            if let Direction::Arrival {
                source, unanswered, ..
            } = &mut covered.direction
                && source
                    .dead_owner()
                    .is_none_or(|owner| transfer.replicas_of == Some(owner))
            {
                unanswered.retain(|node| *node != from);
                if *source == Source::Owner(from) {
                    *source = Source::Nobody;
                }
            }
        }
    }

    /// Some entities of the slot may have died with all their replicas.
    pub fn suspect_loss(&mut self) {
        self.may_lack_state = true;
    }

    /// Begins the next action. `None`: the slot waits, an action is running, or
    /// [all moves have finished](Self::is_finished).
    pub fn next(&mut self, conditions: Conditions) -> Option<Action> {
        while self.running.is_none() && self.is_due(conditions) {
            self.running = self.remaining_action(conditions);
            if self.running.is_some() {
                return self.running;
            }
            self.moves.pop_front();
        }
        None
    }

    /// Whether the first move has all that it waits for.
    fn is_due(&self, conditions: Conditions) -> bool {
        let Some(first) = self.moves.front() else {
            return false;
        };
        let is_complete = match &first.direction {
            Direction::Arrival {
                source, unanswered, ..
            } => unanswered.is_empty() && !matches!(source, Source::Owner(_)),
            Direction::Departure { is_flushed, .. } => {
                *is_flushed || !conditions.has_leaving_entities
            }
        };

        is_complete
            && conditions.applied_epoch >= first.epoch
            && conditions.acknowledged_epoch >= first.barrier
    }

    /// The next action of the first move, which is due. `None`: that move needs no further action.
    fn remaining_action(&self, conditions: Conditions) -> Option<Action> {
        let first = self.moves.front()?;
        let following = self.moves.get(1);

        match first.direction {
            Direction::Arrival {
                source: Source::ReplicasOf(owner),
                ..
            } => Some(Action::Promote(owner)),
            Direction::Arrival {
                needs_snapshots: true,
                ..
            } => Some(Action::RestoreSnapshots),
            // Only the slot's last owner reports a loss. With a further move, `Report` passes the
            // suspicion to the next owner.
            Direction::Arrival { .. } if self.may_lack_state && following.is_none() => {
                Some(Action::ReportLoss)
            }
            // The slot has returned to this node, so the messages wait for that arrival.
            Direction::Arrival { .. }
                if self.moves.len() > 2 && following?.destination().is_none() =>
            {
                None
            }
            Direction::Arrival { .. } => {
                // If the slot leaves and arrives again, only messages from before that departure
                // are released, and the others stay parked. `finish` does not end the move: it ends
                // when no such message is left.
                let before = following
                    .filter(|_| self.moves.len() > 2)
                    .map_or(Epoch::MAX, |it| it.epoch);
                let to = following.and_then(Move::destination);
                (conditions.oldest_parked? < before).then_some(Action::Release { before, to })
            }
            Direction::Departure {
                is_flushed: false, ..
            } => Some(Action::Flush),
            Direction::Departure { to, .. } => Some(Action::Report {
                // If the next owner has died and the slot stays here, the move
                // ends without a report.
                to: to?,
                epoch: first.epoch,
                may_lack_state: self.may_lack_state,
            }),
        }
    }

    /// The node has performed this action. The call has no effect unless the action is running.
    pub fn finish(&mut self, action: Action) {
        if self.running.take_if(|running| *running == action).is_none() {
            return;
        }

        match (action, &mut self.moves[0].direction) {
            (Action::Promote(_), Direction::Arrival { source, .. }) => *source = Source::Nobody,
            (
                Action::RestoreSnapshots,
                Direction::Arrival {
                    needs_snapshots, ..
                },
            ) => *needs_snapshots = false,
            (Action::ReportLoss, Direction::Arrival { .. }) => self.may_lack_state = false,
            (Action::Release { .. }, Direction::Arrival { .. }) => {}
            (Action::Flush, Direction::Departure { is_flushed, .. }) => *is_flushed = true,
            (Action::Report { .. }, Direction::Departure { .. }) => drop(self.moves.pop_front()),
            _ => debug_assert!(false, "{action:?} belongs to the first move"),
        }
    }
}

/// The questions.
impl Handover {
    /// Whether no move is left.
    pub fn is_finished(&self) -> bool {
        self.moves.is_empty()
    }

    /// Whether an arrival has not finished.
    pub fn is_arriving(&self) -> bool {
        self.moves.iter().any(Move::is_arrival)
    }

    /// Whether this node waits for the entities of that live owner.
    pub fn awaits_owner(&self, owner: Incarnation) -> bool {
        self.moves.iter().any(
            |it| matches!(it.direction, Direction::Arrival { source, .. } if source == Source::Owner(owner)),
        )
    }

    /// Whether a departure has not finished.
    pub fn is_leaving(&self) -> bool {
        !self.has_handed_over(Epoch::MAX)
    }

    /// Whether all departures up to this epoch have finished. Only then does this node
    /// answer a [`Transfer`].
    pub fn has_handed_over(&self, epoch: Epoch) -> bool {
        self.moves
            .iter()
            .all(|it| it.is_arrival() || it.epoch > epoch)
    }

    /// The action that has begun and not finished.
    pub fn running(&self) -> Option<Action> {
        self.running
    }

    /// The node to which the entities go. `None`: they stay.
    pub fn destination(&self) -> Option<Incarnation> {
        self.moves.back()?.destination()
    }

    /// The nodes for which the arrivals wait, each with its question.
    pub fn requests(&self) -> impl Iterator<Item = (Incarnation, Transfer)> {
        self.moves.iter().flat_map(|it| {
            let (nodes, replicas_of) = match &it.direction {
                Direction::Arrival {
                    source: Source::Owner(node),
                    unanswered,
                    ..
                } if unanswered.is_empty() => (std::slice::from_ref(node), None),
                Direction::Arrival {
                    source, unanswered, ..
                } => (&unanswered[..], source.dead_owner()),
                Direction::Departure { .. } => (&[][..], None),
            };

            nodes.iter().map(move |node| {
                let transfer = Transfer {
                    epoch: it.epoch,
                    replicas_of,
                };
                (*node, transfer)
            })
        })
    }

    /// The way of a message that was first routed in this epoch. All messages of one epoch take the
    /// same way, which keeps their order.
    pub fn route(&self, first_epoch: Epoch) -> Route {
        // A message from the time in which this node owned the slot follows the slot, if the first
        // move is that departure. `destination` is `None` for an arrival.
        let departure = self.moves.front().filter(|first| first_epoch < first.epoch);
        match departure.and_then(Move::destination) {
            Some(next_owner) => Route::Forward(next_owner),
            None if self.is_arriving() => Route::Park,
            None => Route::ToOwner,
        }
    }
}
