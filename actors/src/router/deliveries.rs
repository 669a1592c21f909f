//! Messages to the owners on other nodes. Each message has a number on its link and is kept until
//! the other node confirms it. When a node dies, its unconfirmed messages go to the new owners.
//!
//! Such a message is a *delivery*. Its receiver confirms it when it is no longer
//! [open](crate::delivery::completion::Completion). The confirmation settles the sender's
//! completion. The idempotency key of a delivery lets the entity recognise a repetition. A delivery
//! also has a [first epoch](crate::delivery::completion::DeliveryContext::first_epoch).
//!
//! `RoutedMessage::must_be_delivered` is false only for single stanzas whose senders can repeat
//! them after an error: IQ requests, and chat or normal messages other than archive results. A full
//! link refuses their first attempts, and all other messages wait in the queue `unsent`.

use std::sync::Arc;

use muster_cluster::map::HashSet;
use muster_cluster::{Epoch, Incarnation, RoutingTable, Slot, reached};
use muster_proto::machine::{Arrival, Input};
use muster_proto::session::Session;
use muster_proto::stanza::Condition;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::delivery::refusal;
use crate::kinds::EntityKind;
use crate::message::call::Call;
use crate::message::{NodeMessage, RoutedMessage};
use crate::runtime::metrics::count_dropped;
use crate::state::registry::Kinds;
use crate::state::unconfirmed::{
    DeliveryId, InFlight, RESEND, UNCONFIRMED_MAX, UnconfirmedMessages, Unsent,
};

/// Why a message was not sent.
enum DeliveryError {
    /// Another node is the owner now.
    Moved(RoutedMessage, DeliveryContext),
    /// The link is full, or the owner's version does not know the message.
    Refused(RoutedMessage, DeliveryContext, Condition),
}

/// A received message. If its completion is lost, this value is dropped, and the node takes
/// the next repetition.
struct OpenDelivery {
    context: Arc<NodeContext>,
    id: DeliveryId,
}

impl OpenDelivery {
    fn confirm(self, is_urgent: bool) {
        // The links of the next incarnation use the same numbers for other messages.
        if self.context.membership.me() == self.id.to {
            self.context
                .link(self.id.from)
                .confirm(self.id.number, is_urgent);
        }
    }
}

impl Drop for OpenDelivery {
    fn drop(&mut self) {
        self.context.deliveries.open.remove(self.id);
    }
}

impl NodeContext {
    /// Sends a message to the owner of its address in that table, and keeps it until the
    /// owner confirms it.
    ///
    /// # Errors
    /// Gives the message back if the table has changed, or if the message cannot be sent or kept.
    fn deliver(
        self: &Arc<Self>,
        to: Incarnation,
        table: &Arc<RoutingTable>,
        routed: RoutedMessage,
        mut delivery: DeliveryContext,
    ) -> Result<(), DeliveryError> {
        // A stanza from a timer or a task has no key yet, and this node may repeat it. A *volatile*
        // key is a random one, which only this node repeats.
        if delivery.key.is_none() && routed.stanza().is_some() {
            delivery.key = Some(IdempotencyKey::volatile());
        }

        let epoch = table.epoch();
        let key = delivery.key;
        let arrival = delivery.arrival.clone();
        // The message carries its first epoch only if that differs from the current one.
        let first_epoch = delivery.first_epoch.filter(|first| *first != epoch);

        let must_wait = routed.must_be_delivered() || refusal::is_repetition(&delivery);

        let number = {
            let messages = self.deliveries.of(to);
            // This check happens under the lock, because a new table collects the
            // messages of dead nodes.
            if !self.membership.is_current_table(table) {
                return Err(DeliveryError::Moved(routed, delivery));
            }

            let mut unconfirmed = messages.lock();
            let is_link_full = !unconfirmed.unsent.is_empty();
            if unconfirmed.count >= UNCONFIRMED_MAX + refusal::reserve(routed.stanza(), &delivery)
                || is_link_full && !must_wait
            {
                return Err(DeliveryError::Refused(
                    routed,
                    delivery,
                    Condition::ResourceConstraint,
                ));
            }

            delivery.first_epoch.get_or_insert(epoch);
            let number = unconfirmed.push(routed.clone(), delivery);
            if is_link_full {
                unconfirmed.unsent.push_back(Unsent::Delivery(number));
                return Ok(());
            }
            number
        };

        let message = NodeMessage::Delivery {
            epoch,
            number,
            key,
            first_epoch,
            routed,
            arrival,
        };
        match self.send(to, message) {
            // The node is dead, and its messages go to the new owners with the next table. Or this
            // node was removed from the cluster, and drops them when it joins again.
            Ok(()) | Err((_, Condition::RecipientUnavailable)) => Ok(()),
            Err((_, Condition::ResourceConstraint)) if must_wait => {
                if let Some(unconfirmed) = self.deliveries.unconfirmed.read().get(&to) {
                    unconfirmed
                        .lock()
                        .unsent
                        .push_back(Unsent::Delivery(number));
                }
                Ok(())
            }
            Err((_, condition)) => match self.take_back(to, number) {
                Some(in_flight) => Err(DeliveryError::Refused(
                    in_flight.routed,
                    in_flight.delivery,
                    condition,
                )),
                // Something else has removed the message meanwhile, such as a new table, and is
                // responsible for it.
                None => Ok(()),
            },
        }
    }

    /// Sends the messages that wait for a link, until it is full again.
    fn send_unsent(&self, to: Incarnation, unconfirmed: &mut UnconfirmedMessages) {
        while let Some(next) = unconfirmed.unsent.pop_front() {
            match next {
                Unsent::Barrier(message) => self.send_essential(to, *message),
                Unsent::Delivery(number) => {
                    let Some(Some(in_flight)) = unconfirmed.entry(number) else {
                        continue;
                    };
                    match self.send_kept(to, number, in_flight) {
                        // The messages to a dead node go to the new owners with the next table.
                        Ok(()) | Err(Condition::RecipientUnavailable) => {}
                        Err(Condition::ResourceConstraint) => {
                            return unconfirmed.unsent.push_front(Unsent::Delivery(number));
                        }
                        // After a failover, the new owner can have an older version than the node
                        // to which the message went first.
                        Err(condition) => unconfirmed.unsendable.push((number, condition)),
                    }
                }
            }
        }
    }

    /// Sends a kept message.
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    fn send_kept(
        &self,
        to: Incarnation,
        number: u64,
        in_flight: &mut InFlight,
    ) -> Result<(), Condition> {
        let epoch = self.membership.epoch();
        let message = NodeMessage::Delivery {
            epoch,
            number,
            key: in_flight.delivery.key,
            first_epoch: in_flight
                .delivery
                .first_epoch
                .filter(|first| *first != epoch),
            routed: in_flight.routed.clone(),
            arrival: in_flight.delivery.arrival.clone(),
        };

        in_flight.since = Instant::now();
        self.send(to, message).map_err(|(_, condition)| condition)
    }

    /// Sends an essential message, which even a full link takes, after all deliveries that wait for
    /// room on the link. Handovers use this for messages that must not overtake deliveries.
    pub(crate) fn send_after_deliveries(&self, to: Incarnation, message: NodeMessage) {
        let nodes = self.deliveries.unconfirmed.read();
        let mut unconfirmed = nodes.get(&to).map(|it| it.lock());
        match unconfirmed.as_mut().filter(|it| !it.unsent.is_empty()) {
            Some(unconfirmed) => unconfirmed
                .unsent
                .push_back(Unsent::Barrier(Box::new(message))),
            None => self.send_essential(to, message),
        }
    }

    /// Sends a message to another node, or answers it with an error. A message that must be
    /// delivered waits if the link is full.
    ///
    /// # Errors
    /// Gives the message back if `table` is no longer the current one.
    pub(super) fn deliver_or_refuse(
        self: &Arc<Self>,
        to: Incarnation,
        table: &Arc<RoutingTable>,
        routed: RoutedMessage,
        delivery: DeliveryContext,
    ) -> Result<(), (RoutedMessage, DeliveryContext)> {
        match self.deliver(to, table, routed, delivery) {
            Ok(()) => {}
            Err(DeliveryError::Moved(routed, delivery)) => return Err((routed, delivery)),
            Err(DeliveryError::Refused(routed, delivery, condition)) => {
                self.refuse_routed(routed, delivery, condition)
            }
        }
        Ok(())
    }

    /// Removes an unconfirmed message for that node, and returns it.
    fn take_back(&self, from: Incarnation, number: u64) -> Option<InFlight> {
        self.deliveries
            .unconfirmed
            .read()
            .get(&from)
            .and_then(|unconfirmed| unconfirmed.lock().take(number))
    }

    /// Answers a message that cannot be delivered with an error.
    fn refuse_routed(
        self: &Arc<Self>,
        routed: RoutedMessage,
        delivery: DeliveryContext,
        condition: Condition,
    ) {
        match routed {
            RoutedMessage::Input(_, _, input) => self.refuse(input, condition, delivery),
            // The other node cannot decode the message, or has too many unconfirmed messages.
            RoutedMessage::Fanout(..) => {
                count_dropped("fanout");
                delivery.completion.settle();
            }
        }
    }

    /// Refuses a message that the node `by` can never take, for example because it cannot
    /// decode it. Repeating it would not help.
    pub fn undelivered(self: &Arc<Self>, by: Incarnation, number: u64, condition: Condition) {
        if let Some(InFlight {
            routed, delivery, ..
        }) = self.take_back(by, number)
        {
            self.refuse_routed(routed, delivery, condition);
        }
    }

    /// Receives a message from another node, and confirms it when its work is safe. A repetition of
    /// a message that is still open is dropped.
    pub fn receive(
        self: &Arc<Self>,
        from: Incarnation,
        number: u64,
        key: Option<IdempotencyKey>,
        first_epoch: Epoch,
        routed: RoutedMessage,
        arrival: Option<Box<Arrival>>,
    ) {
        let id = DeliveryId {
            number,
            from,
            to: self.membership.me(),
        };
        if !self.deliveries.open.insert(id) {
            reached!("repetition-of-open-delivery");
            return;
        }

        // The refusing node can die before it confirms the refused message.
        if let Some((key, condition)) =
            key.zip(routed.stanza().and_then(refusal::temporary_condition))
        {
            self.deliveries
                .refusals
                .record(key, condition, self.tracker_time());
        }

        let open = OpenDelivery {
            context: self.clone(),
            id,
        };
        // A confirmation can wait for the next batch on the link, unless a client or another site
        // waits for it. `is_awaited` is false for broadcasts such as presence, for which only the
        // sending entity waits. `arrival` is set if the input has come from another site.
        let is_urgent = routed.is_awaited(&self.options.load()) || arrival.is_some();
        let completion = Completion::new(move || open.confirm(is_urgent));

        let delivery = DeliveryContext {
            from_node: Some(from),
            first_epoch: Some(first_epoch),
            arrival,
            ..DeliveryContext::new(completion, key)
        };
        self.route_message(routed, delivery);
    }

    /// Routes a received message on this node.
    pub(super) fn route_message(
        self: &Arc<Self>,
        routed: RoutedMessage,
        delivery: DeliveryContext,
    ) {
        match routed {
            RoutedMessage::Input(kind, address, input) => {
                self.call(kind, &address, Call::Input(input, delivery))
            }
            RoutedMessage::Fanout(stanza, to) => {
                // All receivers of a fan-out are accounts. Each copy gets a key of its own and a
                // clone of the completion, so the message is confirmed when all copies are safe.
                for receiver in to {
                    let address = receiver.to_bare();
                    let delivery = delivery.copy_for(&receiver);
                    let input = Input::Stanza(stanza.clone().with_to(receiver));
                    self.call(Session::ID, &address, Call::Input(input, delivery));
                }
                delivery.completion.settle();
            }
        }
    }

    /// Settles the messages that the node `by` has confirmed.
    pub fn confirmed(&self, by: Incarnation, numbers: impl Iterator<Item = u64>) {
        let messages: Vec<InFlight> = {
            let nodes = self.deliveries.unconfirmed.read();
            let Some(unconfirmed) = nodes.get(&by) else {
                return;
            };
            let mut unconfirmed = unconfirmed.lock();
            // A confirmation suggests that the link has room again.
            self.send_unsent(by, &mut unconfirmed);
            numbers
                .filter_map(|number| unconfirmed.take(number))
                .collect()
        };

        for in_flight in messages {
            in_flight.delivery.completion.settle();
        }
    }

    /// Applies a new table. Messages to dead nodes go to the new owners before any message that is
    /// routed with the new table.
    pub fn change_table(self: &Arc<Self>, new: &Arc<RoutingTable>, dead: &HashSet<Incarnation>) {
        // The old table lacks this node if the node has just joined, for the first time or again.
        let is_new_here = self
            .membership
            .table()
            .view()
            .member_of(self.membership.me())
            .is_none();

        let mut refused = Vec::new();
        let mut answered = Vec::new();
        let mut void = Vec::new();
        {
            let mut unconfirmed = self.deliveries.unconfirmed.write();
            if is_new_here {
                // Messages of a previous incarnation of this node are void: other nodes
                // own its sessions now.
                void.extend(unconfirmed.values_mut().map(|it| it.get_mut().clear()));
            }

            // `into_repetitions` splits each fan-out into one message for each receiver.
            let mut orphans = Vec::new();
            for in_flight in dead
                .iter()
                .filter_map(|node| unconfirmed.remove(node))
                .flat_map(|unconfirmed| unconfirmed.into_inner().into_repetitions(self.now()))
            {
                match self.earlier_refusal(&in_flight) {
                    Some(condition) => answered.push((in_flight, condition)),
                    None => orphans.push(in_flight),
                }
            }
            reached!("forwarded-message-is-repeated", if orphans.iter().any(|it| it.delivery.from_node.is_some()));

            let (here, elsewhere): (Vec<_>, Vec<_>) = orphans.into_iter().partition(|in_flight| {
                owner_of(&in_flight.routed, &self.kinds, new) == Some(self.membership.me())
            });
            for in_flight in here {
                self.deliver_locally(in_flight);
            }
            self.membership.set_table(new.clone());

            for InFlight {
                routed, delivery, ..
            } in elsewhere
            {
                // A receipt is an entry without receivers, which only waits for a node's
                // confirmation or death. It has no owner, and is settled after the lock is
                // released.
                let Some(owner) = owner_of(&routed, &self.kinds, new) else {
                    refused.push((routed, delivery));
                    continue;
                };
                // On a full link, the message waits before all newer ones.
                let messages = unconfirmed.entry(owner).or_default().get_mut();
                let number = messages.push(routed, delivery);
                messages.unsent.push_back(Unsent::Delivery(number));
                if messages.unsent.len() == 1 {
                    self.send_unsent(owner, messages);
                }
            }
        }

        // These can end a completion, so they follow the release of the lock. Routing a receipt
        // only settles it.
        drop(void);
        for (routed, delivery) in refused {
            self.route_message(routed, delivery);
        }
        // The error has the key of the first one, so the sender gets only one.
        for (in_flight, condition) in answered {
            self.refuse_routed(in_flight.routed, in_flight.delivery, condition);
        }
    }

    /// The condition with which another node has refused a message that it has not confirmed.
    fn earlier_refusal(&self, in_flight: &InFlight) -> Option<Condition> {
        let key = refusal::error_key(in_flight.delivery.key?);
        self.deliveries.refusals.find(key, self.tracker_time())
    }

    /// Delivers a message for a dead node on this node, which is the new owner.
    fn deliver_locally(self: &Arc<Self>, in_flight: InFlight) {
        if let RoutedMessage::Input(kind, address, input) = in_flight.routed {
            self.call_local(kind, &address, Call::Input(input, in_flight.delivery));
        }
    }

    /// Sends the messages that wait for room on their links, and refuses those that a link can
    /// never take.
    fn send_or_refuse_unsent(self: &Arc<Self>) {
        let mut unsendable = Vec::new();
        for (to, unconfirmed) in self.deliveries.unconfirmed.read().iter() {
            let mut unconfirmed = unconfirmed.lock();
            self.send_unsent(*to, &mut unconfirmed);
            unsendable.extend(unconfirmed.unsendable.drain(..).map(|it| (*to, it)));
        }

        for (to, (number, condition)) in unsendable {
            self.undelivered(to, number, condition);
        }
    }

    /// Repeats messages that have waited too long for a confirmation. Called twice a second. The
    /// time of an outage of the store does not count, because a message is confirmed only after it
    /// is stored.
    pub fn resend_unconfirmed(self: &Arc<Self>) {
        self.send_or_refuse_unsent();

        let mut last_outage = self.deliveries.last_outage.lock();
        if self.store_outage.is_ongoing() {
            *last_outage = Some(Instant::now());
        }
        if last_outage.is_some_and(|at| at.elapsed() <= RESEND.first) {
            return;
        }

        let mut count = 0;
        for (to, unconfirmed) in self.deliveries.unconfirmed.read().iter() {
            let mut unconfirmed = unconfirmed.lock();
            count += unconfirmed.queue_late(self.now());
            self.send_unsent(*to, &mut unconfirmed);
        }

        if count > 0 {
            tracing::warn!(
                count,
                "another node has not confirmed messages in time; they are sent again"
            );
        }
    }
}

/// The owner of a message's address in that table. A fan-out has no single owner.
fn owner_of(routed: &RoutedMessage, kinds: &Kinds, table: &RoutingTable) -> Option<Incarnation> {
    let RoutedMessage::Input(kind, address, _) = routed else {
        return None;
    };

    let role = kinds.get(*kind)?.kind.role;
    table
        .owner(role, Slot::of(address.as_str().as_bytes()))
        .map(|member| member.incarnation)
}
