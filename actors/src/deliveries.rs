//! The messages that other nodes have not confirmed yet. The router sends and repeats them.

use std::collections::VecDeque;

use jid::Jid;
use muster_cluster::map::HashMap;
use muster_proto::machine::Input;
use muster_proto::session::Session;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::completion::DeliveryContext;
use crate::executor::Executor;
use crate::kinds::EntityKind;
use crate::message::RoutedMessage;
use crate::poison::INPUT_DEATHS_MAX;

/// Unconfirmed messages to one node. Beyond this limit its link counts as full.
pub(crate) const UNCONFIRMED_MAX: usize = 262_144;

/// Unconfirmed messages to other nodes, and confirmations that are due to them.
pub struct Deliveries {
    pub(crate) unconfirmed: Mutex<HashMap<u64, UnconfirmedMessages>>,
    /// Numbers of messages that are safe here, by the node that waits for the confirmation.
    pub(crate) confirmed: Mutex<HashMap<u64, Vec<u64>>>,
    /// Sends confirmations after its other work, so that a busy node sends many at once.
    pub(crate) executor: Executor,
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
    /// An empty state.
    pub fn new(executor: Executor) -> Self {
        Self {
            unconfirmed: Mutex::default(),
            confirmed: Mutex::default(),
            executor,
            last_outage: Mutex::default(),
        }
    }

    /// Whether any node has half of its limit of unconfirmed messages, or messages that wait for its link.
    pub fn is_any_half_full(&self) -> bool {
        self.unconfirmed.lock().values().any(|it| it.count >= UNCONFIRMED_MAX / 2 || !it.unsent.is_empty())
    }

    /// The number of unconfirmed messages.
    pub fn count(&self) -> usize {
        self.unconfirmed.lock().values().map(|unconfirmed| unconfirmed.count).sum()
    }

    /// Drops all messages, after the node was removed from the cluster.
    pub fn clear(&self) {
        let (unconfirmed, confirmed) =
            (std::mem::take(&mut *self.unconfirmed.lock()), std::mem::take(&mut *self.confirmed.lock()));
        drop((unconfirmed, confirmed));
    }
}

impl InFlight {
    /// Counts the death of the receiving node. Returns whether the message has reached its repetition limit.
    ///
    /// Only the quarantine refuses an order or the end of a connection, because neither has a sender who could repeat it.
    pub(crate) fn count_death(&mut self) -> bool {
        self.delivery.deaths = self.delivery.deaths.saturating_add(1);
        self.delivery.deaths >= INPUT_DEATHS_MAX && self.routed.stanza().is_some()
    }

    /// Splits a message to many receivers, because they may have different owners now.
    pub(crate) fn for_each_receiver(self) -> Vec<Self> {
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
