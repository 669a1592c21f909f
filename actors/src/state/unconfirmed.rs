//! The messages that other nodes have not confirmed yet. The router sends and repeats them.

use std::collections::VecDeque;

use jid::Jid;
use muster_cluster::map::HashMap;
use muster_proto::machine::Input;
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;

use crate::delivery::completion::{Completion, DeliveryContext};
use crate::kinds::EntityKind;
use crate::message::RoutedMessage;
use crate::poison::INPUT_DEATHS_MAX;
use crate::runtime::membership::Membership;

/// Unconfirmed messages to one node. Beyond this limit its link counts as full.
pub(crate) const UNCONFIRMED_MAX: usize = 262_144;

/// Unconfirmed messages to other nodes.
#[derive(Default)]
pub struct Deliveries {
    /// Each node has its own lock. A change of the table locks the whole map.
    pub(crate) unconfirmed: RwLock<HashMap<u64, Mutex<UnconfirmedMessages>>>,
    /// When writes last waited for the store.
    pub(crate) last_outage: Mutex<Option<Instant>>,
}

/// Unconfirmed messages to one node.
#[derive(Default)]
pub(crate) struct UnconfirmedMessages {
    /// The number of the first message.
    pub(crate) first: u64,
    pub(crate) messages: VecDeque<Option<InFlight>>,
    pub(crate) count: usize,
    /// The numbers of messages that wait for room on the link, in order.
    pub(crate) unsent: VecDeque<u64>,
}

pub(crate) struct InFlight {
    pub(crate) routed: RoutedMessage,
    pub(crate) delivery: DeliveryContext,
    pub(crate) since: Instant,
}

impl UnconfirmedMessages {
    fn is_half_full(&self) -> bool {
        self.count >= UNCONFIRMED_MAX / 2 || !self.unsent.is_empty()
    }

    pub(crate) fn push(&mut self, in_flight: InFlight) -> u64 {
        self.messages.push_back(Some(in_flight));
        self.count += 1;
        self.first + self.messages.len() as u64 - 1
    }

    pub(crate) fn entry(&mut self, number: u64) -> Option<&mut Option<InFlight>> {
        self.messages.get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    pub(crate) fn take(&mut self, number: u64) -> Option<InFlight> {
        let in_flight = self.entry(number)?.take()?;
        self.count -= 1;
        while let Some(None) = self.messages.front() {
            self.messages.pop_front();
            self.first += 1;
        }
        Some(in_flight)
    }

    /// Removes all messages. Their numbers are not used again, so a late confirmation cannot match another message.
    pub(crate) fn clear(&mut self) -> VecDeque<Option<InFlight>> {
        self.first += self.messages.len() as u64;
        self.count = 0;
        self.unsent.clear();
        std::mem::take(&mut self.messages)
    }
}

impl Deliveries {
    /// The messages to one node. The table does not change while the guard exists.
    pub(crate) fn of(&self, node: u64) -> MappedRwLockReadGuard<'_, Mutex<UnconfirmedMessages>> {
        RwLockReadGuard::try_map(self.unconfirmed.read(), |nodes| nodes.get(&node)).unwrap_or_else(|guard| {
            drop(guard);
            let mut nodes = self.unconfirmed.write();
            nodes.entry(node).or_default();
            RwLockReadGuard::map(RwLockWriteGuard::downgrade(nodes), |nodes| &nodes[&node])
        })
    }

    /// Returns the number of a delivery without receivers. Its confirmation, or the death of the node, settles the completion.
    /// `None`: the node is dead already.
    pub(crate) fn expect_receipt(
        &self,
        membership: &Membership,
        node: u64,
        stanza: &Stanza,
        completion: &Completion,
    ) -> Option<u64> {
        let messages = self.of(node);
        (!membership.is_dead(node)).then(|| {
            let routed = RoutedMessage::Fanout(stanza.clone(), Vec::new());
            let delivery = DeliveryContext::new(completion.clone(), None);
            messages.lock().push(InFlight { routed, delivery, since: Instant::now() })
        })
    }

    /// Whether any node has half of its limit of unconfirmed messages, or messages that wait for its link.
    pub fn is_any_half_full(&self) -> bool {
        self.unconfirmed.read().values().any(|it| it.lock().is_half_full())
    }

    /// As [`Self::is_any_half_full`], for one node.
    pub fn is_half_full(&self, node: u64) -> bool {
        self.unconfirmed.read().get(&node).is_some_and(|it| it.lock().is_half_full())
    }

    /// The number of unconfirmed messages.
    pub fn count(&self) -> usize {
        self.unconfirmed.read().values().map(|unconfirmed| unconfirmed.lock().count).sum()
    }

    /// Drops all messages, after the node was removed from the cluster.
    pub fn clear(&self) {
        let unconfirmed = std::mem::take(&mut *self.unconfirmed.write());
        drop(unconfirmed);
    }
}

impl InFlight {
    /// Whether [`Deliveries::expect_receipt`] has made this entry.
    pub(crate) fn is_receipt(&self) -> bool {
        matches!(&self.routed, RoutedMessage::Fanout(_, to) if to.is_empty())
    }

    /// Counts the death of the receiving node. Returns whether the message has reached its repetition limit.
    ///
    /// Only the quarantine refuses an order or the end of a connection, because neither has a sender who could repeat it.
    pub(crate) fn count_death(&mut self) -> bool {
        self.delivery.deaths = self.delivery.deaths.saturating_add(1);
        self.delivery.deaths >= INPUT_DEATHS_MAX && self.routed.stanza().is_some()
    }

    /// Splits a message to many receivers, because they may have different owners now.
    pub(crate) fn for_each_receiver(self) -> Vec<Self> {
        if self.is_receipt() {
            return vec![self];
        }
        let RoutedMessage::Fanout(stanza, to) = self.routed else { return vec![self] };
        let one = |receiver: Jid| {
            let (address, delivery) = (receiver.to_bare(), self.delivery.copy_for(&receiver));
            let input = Input::Stanza(stanza.clone().with_to(receiver));
            Self { routed: RoutedMessage::Input(Session::ID, address, input), delivery, since: self.since }
        };
        let all = to.into_iter().map(one).collect();
        self.delivery.completion.settle();
        all
    }
}
