//! The messages that other nodes have not confirmed yet. The router sends and repeats them.
//!
//! The messages to each node are numbered, and stay here until that node confirms that their work
//! is safe. The confirmation settles the [completion](crate::delivery::completion) of a message,
//! which informs its origin. A *receipt* is an entry without receivers. With it, an entity waits
//! for the node of a socket to confirm an output.
//!
//! `messages` has one place for each number from `first` on. A confirmed message leaves an empty
//! place, until all earlier ones are gone too.

use std::collections::{BTreeSet, VecDeque};

use jid::Jid;
use muster_backoff::Backoff;
use muster_cluster::map::IdMap;
use muster_cluster::{Incarnation, simulation};
use muster_proto::machine::{ClusterTime, Input};
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Stanza};
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;

use super::lock_messages::LockMessages;
use crate::delivery::completion::{Completion, DeliveryContext};
use crate::delivery::refusal::RecentRefusals;
use crate::delivery::retention::KeyRetention;
use crate::delivery::tracker::seconds;
use crate::kinds::EntityKind;
use crate::message::{NodeMessage, RoutedMessage};
use crate::runtime::membership::Membership;

// queue: Messages that another node has not confirmed | {UNCONFIRMED_MAX} for each node | FIFO | {RESEND} | The sender gets `resource-constraint`.

/// Unconfirmed messages to one node. Beyond this limit its link counts as full.
pub(crate) const UNCONFIRMED_MAX: usize = 262_144;
/// The waits before an unconfirmed message is repeated. The receiver knows it already, or it was
/// lost. The longest wait is within the [retention](crate::delivery::retention) of keys.
pub(crate) const RESEND: Backoff = Backoff::millis(30_000, 240_000);
/// The number of locks of [`OpenDeliveries`].
const OPEN_SHARDS: usize = 32;

/// Unconfirmed messages to other nodes.
#[derive(Default)]
pub struct Deliveries {
    /// Each node has its own lock. A change of the table locks the whole map.
    pub(crate) unconfirmed: RwLock<IdMap<Incarnation, Mutex<UnconfirmedMessages>>>,
    /// When writes last waited for the store.
    pub(crate) last_outage: Mutex<Option<Instant>>,
    /// For how long receivers on this node recognise a repetition.
    pub(crate) retention: KeyRetention,
    pub(crate) refusals: RecentRefusals,
    pub(crate) open: OpenDeliveries,
    pub(crate) under_locks: LockMessages,
}

/// Names a message between two incarnations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeliveryId {
    pub(crate) number: u64,
    pub(crate) from: Incarnation,
    pub(crate) to: Incarnation,
}

/// The received messages on which this node still works. It ignores their repetitions. An entity
/// would confirm such a duplicate, although an effect of the first attempt can still be on its way.
#[derive(Default)]
pub(crate) struct OpenDeliveries([Mutex<BTreeSet<DeliveryId>>; OPEN_SHARDS]);

impl OpenDeliveries {
    /// Returns `false` if the message is open already.
    pub(crate) fn insert(&self, id: DeliveryId) -> bool {
        self.0[id.number as usize % OPEN_SHARDS].lock().insert(id)
    }

    pub(crate) fn remove(&self, id: DeliveryId) {
        self.0[id.number as usize % OPEN_SHARDS].lock().remove(&id);
    }
}

/// Unconfirmed messages to one node.
#[derive(Default)]
pub(crate) struct UnconfirmedMessages {
    /// The number of the first message.
    pub(crate) first: u64,
    pub(crate) messages: VecDeque<Option<InFlight>>,
    pub(crate) count: usize,
    /// The messages that wait for room on the link, in order.
    pub(crate) unsent: VecDeque<Unsent>,
    /// The numbers of waiting messages that the link can never take, each with the reason. The
    /// router refuses them later, because a refusal must not run under this lock.
    pub(crate) unsendable: Vec<(u64, Condition)>,
    /// The repetitions of the last slow message. All messages wait as long, until one is confirmed
    /// quickly (RFC 6298 §5).
    last_repetitions: u32,
}

/// A message that waits for room on its link.
pub(crate) enum Unsent {
    /// The unconfirmed message of this number.
    Delivery(u64),
    /// A message that says that all earlier ones were sent.
    Barrier(Box<NodeMessage>),
}

/// A message that its receiver has not confirmed.
pub(crate) struct InFlight {
    pub(crate) routed: RoutedMessage,
    pub(crate) delivery: DeliveryContext,
    pub(crate) since: Instant,
    /// Each repetition doubles the wait for the next one, so that a slow node gets few.
    repetitions: u32,
}

impl UnconfirmedMessages {
    fn is_half_full(&self) -> bool {
        self.count >= UNCONFIRMED_MAX / 2 || !self.unsent.is_empty()
    }

    /// Adds a message, and returns its number.
    pub(crate) fn push(&mut self, routed: RoutedMessage, delivery: DeliveryContext) -> u64 {
        self.messages.push_back(Some(InFlight {
            routed,
            delivery,
            since: Instant::now(),
            repetitions: 0,
        }));
        self.count += 1;
        self.first + self.messages.len() as u64 - 1
    }

    /// The place of the message with this number. The place is empty if the message
    /// was removed already.
    pub(crate) fn entry(&mut self, number: u64) -> Option<&mut Option<InFlight>> {
        self.messages
            .get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// Removes the message with this number, and returns it.
    pub(crate) fn take(&mut self, number: u64) -> Option<InFlight> {
        let in_flight = self.entry(number)?.take()?;
        self.count -= 1;

        // A message that needed repetitions makes all others wait as long. A quick
        // confirmation ends that.
        let has_recovered = self.last_repetitions > 0 && in_flight.since.elapsed() < RESEND.first;
        if in_flight.repetitions > 0 || has_recovered {
            self.last_repetitions = in_flight.repetitions;
        }

        while let Some(None) = self.messages.front() {
            self.messages.pop_front();
            self.first += 1;
        }

        Some(in_flight)
    }

    /// Queues the messages that must be repeated, the oldest first. Returns their number.
    /// They go to the same node again, and keep their numbers. On another way, they could
    /// overtake older messages.
    pub(crate) fn queue_late(&mut self, now: ClusterTime) -> usize {
        // A repeated message would wait behind the unsent ones, which are newer.
        if !self.unsent.is_empty() {
            return 0;
        }

        // `time_limit` returns its argument, except in simulations, which can shorten it.
        let wait = |it: &InFlight| {
            simulation::time_limit(RESEND.limit(it.repetitions.max(self.last_repetitions)))
        };
        let numbered = (self.first..)
            .zip(&mut self.messages)
            .filter_map(|(number, it)| Some((number, it.as_mut()?)));

        for (number, in_flight) in numbered.take_while(|(_, it)| it.since.elapsed() > wait(it)) {
            in_flight.repeat(now);
            self.unsent.push_back(Unsent::Delivery(number));
        }

        self.unsent.len()
    }

    /// The repetitions of all messages, in the order in which they were first sent. Called when
    /// their receiver has died, so that they go to the new owners.
    pub(crate) fn into_repetitions(self, now: ClusterTime) -> impl Iterator<Item = InFlight> {
        self.messages
            .into_iter()
            .flatten()
            .flat_map(move |mut in_flight| {
                in_flight.repeat(now);
                in_flight.for_each_receiver()
            })
    }

    /// Removes all messages. Their numbers are not used again, so a late confirmation cannot
    /// match another message.
    pub(crate) fn clear(&mut self) -> VecDeque<Option<InFlight>> {
        self.first += self.messages.len() as u64;
        self.count = 0;
        self.unsent.clear();
        self.unsendable.clear();
        std::mem::take(&mut self.messages)
    }
}

impl Deliveries {
    /// The messages to one node. The table does not change while the guard exists.
    pub(crate) fn of(
        &self,
        node: Incarnation,
    ) -> MappedRwLockReadGuard<'_, Mutex<UnconfirmedMessages>> {
        RwLockReadGuard::try_map(self.unconfirmed.read(), |nodes| nodes.get(&node)).unwrap_or_else(
            |guard| {
                drop(guard);
                let mut nodes = self.unconfirmed.write();
                nodes.entry(node).or_default();
                RwLockReadGuard::map(RwLockWriteGuard::downgrade(nodes), |nodes| &nodes[&node])
            },
        )
    }

    /// Returns the number of a delivery without receivers. Its confirmation, or the death of the
    /// node, settles the completion. `None`: the node is dead already.
    pub(crate) fn expect_receipt(
        &self,
        membership: &Membership,
        node: Incarnation,
        stanza: &Stanza,
        completion: &Completion,
    ) -> Option<u64> {
        let messages = self.of(node);
        (!membership.is_dead(node)).then(|| {
            let routed = RoutedMessage::Fanout(stanza.clone(), Vec::new());
            let delivery = DeliveryContext::new(completion.clone(), None);
            messages.lock().push(routed, delivery)
        })
    }

    /// Whether any node has half of its limit of unconfirmed messages, or messages that
    /// wait for its link.
    pub fn is_any_half_full(&self) -> bool {
        self.unconfirmed
            .read()
            .values()
            .any(|it| it.lock().is_half_full())
    }

    /// As [`Self::is_any_half_full`], for one node.
    pub fn is_half_full(&self, node: Incarnation) -> bool {
        self.unconfirmed
            .read()
            .get(&node)
            .is_some_and(|it| it.lock().is_half_full())
    }

    /// The number of unconfirmed messages.
    pub fn count(&self) -> usize {
        self.unconfirmed
            .read()
            .values()
            .map(|unconfirmed| unconfirmed.lock().count)
            .sum()
    }

    /// Drops all messages, after the node was removed from the cluster.
    pub fn clear(&self) {
        let unconfirmed = std::mem::take(&mut *self.unconfirmed.write());
        drop(unconfirmed);
    }
}

impl InFlight {
    /// Prepares the next attempt to send this message.
    fn repeat(&mut self, now: ClusterTime) {
        // The key of a repetition tells when the message was first sent, in seconds of cluster
        // time. A key that already has this time keeps it.
        let sent = seconds(now).saturating_sub(self.since.elapsed().as_secs() as u32);
        self.delivery.key = self.delivery.key.map(|key| key.repeated(sent));
        self.since = Instant::now();
        self.repetitions += 1;
    }

    /// Whether [`Deliveries::expect_receipt`] has made this entry.
    pub(crate) fn is_receipt(&self) -> bool {
        matches!(&self.routed, RoutedMessage::Fanout(_, to) if to.is_empty())
    }

    /// Splits a message to many receivers, because they may have different owners now.
    pub(crate) fn for_each_receiver(self) -> Vec<Self> {
        if self.is_receipt() {
            return vec![self];
        }
        let RoutedMessage::Fanout(stanza, to) = self.routed else {
            return vec![self];
        };

        let one = |receiver: Jid| {
            let address = receiver.to_bare();
            let delivery = self.delivery.copy_for(&receiver);
            let input = Input::Stanza(stanza.clone().with_to(receiver));
            Self {
                routed: RoutedMessage::Input(Session::ID, address, input),
                delivery,
                since: self.since,
                repetitions: 0,
            }
        };

        // Each copy has its own key, and a clone of the completion. So settling the original here
        // confirms nothing before all copies are safe.
        let all = to.into_iter().map(one).collect();
        self.delivery.completion.settle();
        all
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_proto::stanza::MessageType;

    use super::*;

    /// Sends a message in each of 100 seconds. The receiver confirms after `delay`, and loses the
    /// first message. Returns the number of repetitions, and of the messages that stay unconfirmed.
    async fn exchange(delay: u32) -> (usize, usize) {
        let mut link = UnconfirmedMessages::default();
        let mut confirmations = VecDeque::new();
        let mut repeated = 0;

        for second in 0..1_000 {
            while let Some((_, number)) = confirmations.pop_front_if(|(at, _)| *at <= second) {
                link.take(number);
            }
            repeated += link.queue_late(ClusterTime::default());
            if second < 100 {
                let routed = RoutedMessage::Fanout(Stanza::message(MessageType::Chat), vec![]);
                let number = link.push(routed, DeliveryContext::default());
                link.unsent.push_back(Unsent::Delivery(number));
            }
            while let Some(Unsent::Delivery(number)) = link.unsent.pop_front() {
                confirmations.extend((second > 0).then_some((second + delay, number)));
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        (repeated, link.count)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_confirms_all_messages_and_gets_few_repetitions() {
        assert_eq!(exchange(1).await, (1, 0));
        for (delay, repeated_max) in [(35, 20), (45, 50), (120, 300)] {
            let (repeated, unconfirmed) = exchange(delay).await;
            assert!(
                repeated <= repeated_max && unconfirmed == 0,
                "{delay} s: {repeated}, {unconfirmed}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_confirmation_settles_a_message_that_was_repeated() {
        let mut link = UnconfirmedMessages::default();
        let routed = RoutedMessage::Fanout(Stanza::message(MessageType::Chat), vec![]);
        let late = link.push(routed.clone(), DeliveryContext::default());
        tokio::time::advance(2 * RESEND.first).await;
        link.push(routed, DeliveryContext::default());

        assert_eq!(link.queue_late(ClusterTime::default()), 1);
        assert!(
            matches!(link.unsent.pop_front(), Some(Unsent::Delivery(number)) if number == late)
        );
        tokio::time::advance(2 * RESEND.first).await;
        assert_eq!(
            link.queue_late(ClusterTime::default()),
            0,
            "a slow node gets more time"
        );
        assert!(link.take(late).is_some());
    }
}
