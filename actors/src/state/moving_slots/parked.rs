//! The calls that wait for an arriving slot.
//!
//! A sender routes each message by its current view. So its older messages arrive late, through
//! earlier owners or as repetitions. Each message names the epoch in which it was first routed, and
//! that restores the order.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_cluster::{Epoch, Incarnation, reached};
use muster_proto::machine::{Input, SocketId};

use crate::delivery::completion::InputOrigin;
use crate::kinds::KindId;
use crate::message::call::Call;

/// A call with its receiver.
pub(crate) struct ParkedCall {
    pub(crate) kind: KindId,
    pub(crate) address: BareJid,
    pub(crate) call: Call,
}

impl ParkedCall {
    /// The node from which the call came, if others repeat the call after the death of that node.
    ///
    /// `None` for a call that has begun on this node, and for one without a lasting idempotency
    /// key. Only the sending node repeats a call with a volatile key.
    pub(super) fn replaceable_sender(&self) -> Option<Incarnation> {
        let Call::Input(_, delivery) = &self.call else {
            return None;
        };
        delivery
            .from_node
            .filter(|_| delivery.key.is_some_and(|key| !key.is_volatile()))
    }
}

/// The parked calls of one slot, by their first epoch.
#[derive(Default)]
pub(crate) struct ParkedCalls(BTreeMap<Epoch, Vec<ParkedCall>>);

impl ParkedCalls {
    pub(super) fn push(&mut self, first_epoch: Epoch, call: ParkedCall) {
        reached!("older-message-arrives-late", if self.0.keys().any(|epoch| *epoch > first_epoch));
        self.0.entry(first_epoch).or_default().push(call);
    }

    pub(super) fn count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    pub(super) fn oldest_epoch(&self) -> Option<Epoch> {
        self.0.keys().next().copied()
    }

    /// Discards the calls of dead nodes. Earlier calls of these nodes can be lost, and the
    /// repetition brings all in order.
    pub(crate) fn discard_from(&mut self, is_dead: impl Fn(Incarnation) -> bool) {
        let is_discarded = |call: &ParkedCall| call.replaceable_sender().is_some_and(&is_dead);
        reached!("parked-message-of-dead-node", if self.0.values().flatten().any(is_discarded));

        self.0.retain(|_, calls| {
            calls.retain(|call| !is_discarded(call));
            !calls.is_empty()
        });
    }

    /// Removes the calls that were first routed before this epoch, for the handover to deliver or
    /// forward. Returns them in the order in which they were sent.
    pub(crate) fn take_before(&mut self, epoch: Epoch) -> Vec<ParkedCall> {
        let later = self.0.split_off(&epoch);
        let earlier = std::mem::replace(&mut self.0, later);
        order_events(earlier.into_values().flatten())
    }
}

/// Sorts the events of each socket, and removes their duplicates. Other calls keep their positions.
///
/// A socket repeats the events that a dead previous owner has lost only after it has
/// sent later ones here.
fn order_events(calls: impl Iterator<Item = ParkedCall>) -> Vec<ParkedCall> {
    let mut events: BTreeMap<SocketId, BTreeMap<u64, ParkedCall>> = BTreeMap::new();
    // A position has a call, or the socket whose next event belongs there.
    let mut positions = Vec::new();

    for parked in calls {
        // A socket numbers its events. Its login counts as number 0, so it comes before them.
        let origin = match &parked.call {
            Call::Input(Input::Login { socket, .. }, _) => Some(InputOrigin {
                socket: *socket,
                number: 0,
            }),
            Call::Input(Input::Client { .. } | Input::SmEvent { .. }, delivery) => delivery.origin,
            _ => None,
        };
        match origin {
            Some(InputOrigin { socket, number }) => {
                events.entry(socket).or_default().insert(number, parked);
                positions.push(Err(socket));
            }
            None => positions.push(Ok(parked)),
        }
    }

    let mut next_event = |socket| Some(events.get_mut(&socket)?.pop_first()?.1);
    positions
        .into_iter()
        .filter_map(|it| it.map_or_else(&mut next_event, Some))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::completion::{DeliveryContext, IdempotencyKey};

    fn call(name: &str, from: Incarnation, key: IdempotencyKey) -> ParkedCall {
        let delivery = DeliveryContext {
            from_node: Some(from),
            key: Some(key),
            ..DeliveryContext::default()
        };
        let call = Call::Input(Input::GroupsChanged, delivery);
        ParkedCall {
            kind: KindId(0),
            address: BareJid::new(name).unwrap(),
            call,
        }
    }

    fn names(calls: &[ParkedCall]) -> Vec<&str> {
        calls.iter().map(|parked| parked.address.as_str()).collect()
    }

    #[test]
    fn calls_of_older_views_go_first() {
        let mut parked = ParkedCalls::default();
        for (name, epoch) in [("fourth", 9), ("second", 7), ("first", 6), ("third", 7)] {
            parked.push(
                Epoch(epoch),
                call(name, Incarnation(1), IdempotencyKey::single(1)),
            );
        }

        assert_eq!(
            names(&parked.take_before(Epoch(8))),
            ["first", "second", "third"]
        );
        assert_eq!(names(&parked.take_before(Epoch::MAX)), ["fourth"]);
    }

    #[test]
    fn only_the_calls_that_others_repeat_die_with_their_sender() {
        let mut parked = ParkedCalls::default();
        parked.push(
            Epoch(6),
            call("repeated", Incarnation(3), IdempotencyKey::single(1)),
        );
        parked.push(
            Epoch(7),
            call("volatile", Incarnation(3), IdempotencyKey::volatile()),
        );
        parked.push(
            Epoch(7),
            call("alive", Incarnation(4), IdempotencyKey::single(2)),
        );

        parked.discard_from(|node| node == Incarnation(3));
        assert_eq!(parked.oldest_epoch(), Some(Epoch(7)));
        assert_eq!(
            names(&parked.take_before(Epoch::MAX)),
            ["volatile", "alive"]
        );
    }
}
