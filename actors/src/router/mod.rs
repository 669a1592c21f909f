//! Routes stanzas and calls to the owners of their addresses, on this node or another. The router
//! is a shared handle, not an actor.
//!
//! The router carries [calls](crate::message::call::Call), which include stanzas and
//! [orders](muster_proto::machine::Order). A `DeliveryContext` accompanies each input. It has the
//! idempotency key, by which the receiver recognises a repetition, and the
//! [completion](crate::delivery::completion).
//!
//! A call is [parked](crate::state::moving_slots) while its slot is moving to this node. Its [first
//! epoch](crate::delivery::completion::DeliveryContext::first_epoch) restores the order of parked
//! calls. With several sites, an address runs only at its home.
//!
//! A completion that is dropped without being settled confirms nothing, so the sender repeats the
//! input. `sites.others()` is `None` unless the node runs as a part of one of several sites.

pub(crate) mod bundles;
mod deliveries;
pub mod entity_requests;
mod excerpts;
mod refusals;

use std::sync::Arc;

use jid::{BareJid, Jid};
use muster_cluster::map::HashMap;
use muster_cluster::{Incarnation, RoutingTable, Slot, reached};
use muster_proto::external::partition;
use muster_proto::machine::{Input, Order, SocketId, ToSocket};
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::session::repetitions::returned_refusal;
use muster_proto::session::{Session, SmEvent};
use muster_proto::site::Location;
use muster_proto::site::entry::Content;
use muster_proto::stanza::{Condition, Stanza, StanzaError};

use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext, InputOrigin};
use crate::delivery::key_source::KeySource;
use crate::delivery::refusal::is_final;
use crate::kinds::{EntityKind, KindId};
use crate::message::batch::ClientAck;
use crate::message::call::Call;
use crate::message::{NodeMessage, RoutedMessage};
use crate::requests::RequestError;
use crate::router::entity_requests::until_safe;
use crate::runtime::metrics::count_dropped;
use crate::runtime::sabotage;
use crate::state::moving_slots::ParkResult;
use crate::state::registry::{EntityRegistry, Undelivered};

/// Whether a view has routed the call before.
fn was_routed(call: &Call) -> bool {
    matches!(call, Call::Input(_, delivery) if delivery.first_epoch.is_some())
}

impl NodeContext {
    /// Routes a stanza to the owner of the address in `to`. An unreachable address is
    /// answered with an error.
    pub fn route(self: &Arc<Self>, stanza: Stanza, delivery: DeliveryContext) {
        // `System::send` waits to learn whether its message was refused. The error is
        // still routed as usual.
        if self.is_awaited_refusal(&stanza) {
            self.report_awaited_refusal(&stanza);
        }

        // A stanza for a domain can be the response to a request of this node, another
        // node or another site.
        let stanza = if stanza.to.as_ref().is_some_and(|to| to.node().is_none()) {
            if let Some(site) = self.options.asking_site(&stanza) {
                return self.route_elsewhere(Location::At(site), Content::Stanza(stanza), delivery);
            }
            // `take_response` gives the stanza back, unless it is for the address at which a node
            // awaits a response.
            match self.take_response(stanza) {
                Ok(()) => return delivery.completion.settle(),
                Err(stanza) => stanza,
            }
        } else {
            stanza
        };

        if let Some(sites) = self.sites.others() {
            return sites.route(stanza, delivery);
        }
        self.route_here(stanza, delivery);
    }

    /// Routes a stanza that has waited until the home of its receiver was known. Unlike `route`,
    /// this does not queue it behind other stanzas that wait for that home.
    pub fn route_again(self: &Arc<Self>, stanza: Stanza, delivery: DeliveryContext) {
        let location = stanza
            .to
            .as_ref()
            .map_or(Location::Here, |to| self.options.load().location(to));
        self.route_to(location, stanza, delivery);
    }

    /// Routes a stanza whose receiver has this location.
    pub fn route_to(
        self: &Arc<Self>,
        location: Location,
        stanza: Stanza,
        delivery: DeliveryContext,
    ) {
        if location == Location::Here {
            return self.route_here(stanza, delivery);
        }
        self.route_elsewhere(location, Content::Stanza(stanza), delivery);
    }

    /// Sends a stanza or an order to another site.
    fn route_elsewhere(&self, location: Location, content: Content, delivery: DeliveryContext) {
        match self.sites.others() {
            Some(sites) => sites.send(location, content, delivery),
            // The node has stopped, so the sender gets no confirmation.
            None => count_dropped("delivery"),
        }
    }

    /// Routes a stanza to an entity of this site, whichever home its receiver has.
    pub fn route_here(self: &Arc<Self>, stanza: Stanza, delivery: DeliveryContext) {
        let Some(to) = &stanza.to else {
            return delivery.completion.settle();
        };
        tracing::trace!(
            trace = stanza.trace.0,
            slot = Slot::of(to.to_bare().as_str().as_bytes()).0,
            to = %self.redacted(to),
            kind = stanza.kind.name(),
            "routed"
        );

        // Only the receiver's entity may refuse a stanza for a suspension, because it knows the
        // earlier attempts.
        let refusal = sabotage::is_on(sabotage::ROUTER_REFUSES)
            .then(|| self.options.refusal_while_inactive(&stanza))
            .flatten();
        if refusal.is_none()
            && let Some((registry, address)) =
                self.kinds
                    .entity_for(to, Some(&stanza), &self.options.load())
        {
            return self.call_in(
                registry,
                &address,
                Call::Input(Input::Stanza(stanza), delivery),
            );
        }

        // If no kind of entity serves the address, the error says that it does not exist here, or
        // that its server is not allowed or cannot be reached.
        let refusal = refusal.unwrap_or_else(|| self.options.load().refusal(to.domain().as_str()));
        self.route_error(&stanza, refusal, &delivery);
        delivery.completion.settle();
    }

    /// Answers a stanza with an error, unless it is an answer itself or a replay. A replay is a
    /// stanza that was delivered before, and that sites repeat. Each refusal outside of a step
    /// comes here, so that the node remembers it for a repetition.
    pub fn route_error(
        self: &Arc<Self>,
        stanza: &Stanza,
        error: impl Into<StanzaError>,
        delivery: &DeliveryContext,
    ) {
        let error: StanzaError = error.into();
        let condition = error.condition;
        let error = returned_refusal(stanza).or_else(|| stanza.error(error));
        if let Some(error) = error.filter(|_| !delivery.is_replay()) {
            if let Some(key) = delivery.key.filter(|_| is_final(stanza)) {
                let refusals = &self.deliveries.refusals;
                refusals.record(key, condition, self.tracker_time());
            }
            self.diagnostics.tracer.refused_by_node(stanza, &error);
            // The key of the error is derived from the input's key, so a repeated input
            // gives no second error.
            self.route(error, delivery.for_effect(KeySource::Refusal(0)));
        }
    }

    /// Routes one stanza to many accounts. Its payload crosses each link once.
    pub fn fanout(self: &Arc<Self>, stanza: Stanza, to: Vec<Jid>, delivery: DeliveryContext) {
        // The receivers at other sites are served first, and those of this site remain.
        let to = if let Some(sites) = self.sites.others() {
            sites.fanout(&stanza, to, &delivery)
        } else {
            to
        };

        let table = self.membership.table();
        let mut elsewhere: HashMap<Incarnation, Vec<Jid>> = HashMap::default();
        for receiver in to {
            let slot = Slot::of(receiver.as_bare_str().as_bytes());
            match table.owner(Session::ROLE, slot) {
                Some(owner)
                    if owner.incarnation != self.membership.me() && self.is_account(&receiver) =>
                {
                    elsewhere
                        .entry(owner.incarnation)
                        .or_default()
                        .push(receiver);
                }
                // Receivers on this node, those that are not local accounts, and those without an
                // owner are routed one by one.
                _ => {
                    let delivery = delivery.copy_for(&receiver);
                    self.route(stanza.clone().with_to(receiver), delivery);
                }
            }
        }

        for (node, to) in elsewhere {
            let routed = RoutedMessage::Fanout(stanza.clone(), to);
            // An error means that the routing table has changed. Each receiver is then
            // routed separately.
            if let Err((routed, delivery)) =
                self.deliver_or_refuse(node, &table, routed, delivery.clone())
            {
                self.route_message(routed, delivery);
            }
        }

        delivery.completion.settle();
    }

    /// Sends an order to the entity at an address.
    pub fn order(self: &Arc<Self>, address: &BareJid, order: Order, delivery: DeliveryContext) {
        match self.options.load().location(address) {
            Location::Here => self.order_here(address, order, delivery),
            location => self.route_elsewhere(
                location,
                Content::Order {
                    to: address.clone(),
                    order,
                },
                delivery,
            ),
        }
    }

    /// Sends an order, and waits until it is carried out, or stored for another site. `delivery`
    /// makes the context of an attempt.
    pub(crate) async fn order_until_safe(
        self: &Arc<Self>,
        account: &BareJid,
        order: Order,
        delivery: impl Fn(Completion) -> DeliveryContext,
    ) -> Result<(), RequestError> {
        // An account that waits for its own operation cannot leave, so the order must not wait for
        // it at the next owner. While the slot leaves this node, the order therefore goes to the
        // entity here first. If no entity runs here or confirms the order, it is routed as usual.
        let registry = self.kind_at(account);
        let slot = Slot::of(account.as_str().as_bytes());
        let is_leaving = self
            .handovers
            .with_slot((registry.kind.role, slot), |it| it.handover.is_leaving());
        if is_leaving == Some(true) {
            let call = |done| Call::Input(Input::Order(order.clone()), delivery(done));
            if until_safe(|done| registry.call_if_running(slot, account, call(done)))
                .await
                .is_ok()
            {
                return Ok(());
            }
        }

        let send = |completion| self.order(account, order, delivery(completion));
        match self.options.load().location(account) {
            // Too many orders and notices of this node already wait for the
            // outboxes to other sites.
            Location::At(_) if self.sites.are_retries_full() => Err(RequestError::Busy),
            _ => until_safe(send).await,
        }
    }

    /// Sends an order to an entity of this site, whichever home its address has.
    pub fn order_here(
        self: &Arc<Self>,
        address: &BareJid,
        order: Order,
        delivery: DeliveryContext,
    ) {
        self.call_in(
            self.kind_at(address),
            address,
            Call::Input(Input::Order(order), delivery),
        );
    }

    /// The kind of the entity that has this address. The configuration may no
    /// longer have its domain.
    fn kind_at(&self, address: &BareJid) -> &EntityRegistry {
        match self.kinds.entity_for(address, None, &self.options.load()) {
            Some((registry, entity)) if entity == *address => registry,
            // No kind claims the address. It is guessed from its form: a domain or a partition of
            // one belongs to another server, and anything else is an account.
            _ if address.node().is_none() || partition::number(address) > 0 => {
                self.kinds.of::<RemoteDomain>()
            }
            _ => self.kinds.of::<Session>(),
        }
    }

    /// Calls the entity of that kind and address on any node. A call for a kind that only a newer
    /// node knows is refused.
    pub fn call(self: &Arc<Self>, kind: KindId, address: &BareJid, call: Call) {
        match self.kinds.get(kind) {
            Some(registry) => self.call_in(registry, address, call),
            None => self.refuse_call(call, Condition::FeatureNotImplemented),
        }
    }

    /// Calls an entity of this registry on any node. The call is parked while its slot is
    /// moving to this node.
    fn call_in(self: &Arc<Self>, registry: &EntityRegistry, address: &BareJid, mut call: Call) {
        let kind = &registry.kind;
        let slot = Slot::of(address.as_str().as_bytes());

        // The routing table can change at any moment. The call then comes back,
        // and is routed again.
        loop {
            let table = self.membership.table();
            let mut receiver = table.owner(kind.role, slot).map(|owner| owner.incarnation);

            // A new call for another owner is newer than all that wait here, and goes
            // straight to that owner.
            if self.handovers.has_moves()
                && (receiver == Some(self.membership.me()) || was_routed(&call))
            {
                call = match self.handovers.park(
                    &self.membership,
                    kind,
                    slot,
                    address,
                    table.epoch(),
                    call,
                ) {
                    ParkResult::Waits => return,
                    ParkResult::Full(call) => {
                        return self.refuse_call(call, Condition::ResourceConstraint);
                    }
                    ParkResult::ToOwner(call) => call,
                    // The slot has left this node, and the call was first routed before that.
                    // It follows the slot.
                    ParkResult::Forward(next_owner, call) => {
                        reached!("message-follows-its-slot", if receiver != Some(next_owner));
                        receiver = Some(next_owner);
                        call
                    }
                };
            }

            let Some(receiver) = receiver else {
                return self.refuse_call(call, Condition::ResourceConstraint);
            };
            if receiver != self.membership.me() {
                let Err(again) = self.call_remote(receiver, &table, kind.id, address, call) else {
                    return;
                };
                call = again;
                continue;
            }

            let options = self.options.load();
            // With `checks`, the registry applies the bound of the mailbox, and can skip a stanza
            // that an account without an actor does not need.
            let checks = Some((&**options, &self.store_outage));
            match registry.call(slot, address, call, checks, || {
                self.membership.is_current_table(&table)
            }) {
                Ok(()) => return,
                Err(Undelivered::Full(full)) => {
                    return self.refuse_call(full, Condition::ResourceConstraint);
                }
                // The node is stopping and stores its entities. The sender gets no confirmation, so
                // it repeats the input to the next owner.
                Err(Undelivered::Frozen(unconfirmed)) => return drop(unconfirmed),
                Err(Undelivered::Moved(again)) => call = again,
                Err(Undelivered::Unread) => return self.read_excerpts(slot),
                // The account has no actor, and the registry has found that this stanza needs none.
                Err(Undelivered::Skipped(answer, delivery)) => {
                    if let Some(answer) = answer {
                        self.route(answer, delivery.for_effect(KeySource::at(address.as_str())));
                    }
                    return delivery.completion.settle();
                }
            }
        }
    }

    /// Routes a call that was parked here for its slot. The handover calls this when it releases
    /// the parked calls. If the slot has moved on, the call follows it to its `next_owner`.
    pub fn call_after_waiting(
        self: &Arc<Self>,
        kind: KindId,
        address: &BareJid,
        call: Call,
        next_owner: Option<Incarnation>,
    ) {
        let Some(registry) = self.kinds.get(kind) else {
            return self.refuse_call(call, Condition::FeatureNotImplemented);
        };
        let table = self.membership.table();
        let slot = Slot::of(address.as_str().as_bytes());
        if next_owner.is_some_and(|node| self.membership.is_dead(node)) {
            return self.call_in(registry, address, call);
        }

        let owner = table
            .owner(registry.kind.role, slot)
            .map(|owner| owner.incarnation);

        let delivered = match next_owner
            .or(owner)
            .filter(|node| *node != self.membership.me())
        {
            Some(other) => {
                reached!("parked-message-moves-on");
                self.call_remote(other, &table, kind, address, call)
                    .map_err(Undelivered::Moved)
            }
            // `None`: the call has already waited in a bounded queue, so the mailbox takes it
            // even if it is full.
            None => registry.call(slot, address, call, None, || {
                self.membership.is_current_table(&table)
            }),
        };

        match delivered {
            Ok(()) => {}
            Err(Undelivered::Moved(call)) => {
                self.call_after_waiting(kind, address, call, next_owner)
            }
            Err(_) => count_dropped("parked_call"),
        }
    }

    /// Calls an entity on this node without asking the routing table. `change_table` uses this for
    /// the messages to a dead owner, just before it installs the table that makes this node the
    /// owner.
    pub fn call_local(self: &Arc<Self>, kind: KindId, address: &BareJid, call: Call) {
        let Some(registry) = self.kinds.get(kind) else {
            return self.refuse_call(call, Condition::FeatureNotImplemented);
        };

        let slot = Slot::of(address.as_str().as_bytes());
        // While the slot is still arriving, the call is parked instead.
        let Some(call) = self
            .handovers
            .park_repetition(&registry.kind, slot, address, call)
        else {
            return;
        };

        if registry.call(slot, address, call, None, || true).is_err() {
            count_dropped("delivery");
        }
    }

    /// Sends a call to another node. Gives the call back if `table` is no longer the current one.
    ///
    /// Only inputs cross a link. Any other call concerns an entity on this node, and is dropped.
    fn call_remote(
        self: &Arc<Self>,
        owner: Incarnation,
        table: &Arc<RoutingTable>,
        kind: KindId,
        address: &BareJid,
        call: Call,
    ) -> Result<(), Call> {
        if !self.membership.is_current_table(table) {
            return Err(call);
        }

        let Call::Input(input, delivery) = call else {
            return Ok(());
        };

        let address = address.clone();
        let epoch = table.epoch();

        let message = match input {
            // `Undelivered` is a message from a stored snapshot, and has no encoding on links. It
            // comes here only if its slot has just left, and travels as a plain stanza.
            Input::Undelivered(stanza) => {
                return self.call_remote(
                    owner,
                    table,
                    kind,
                    &address,
                    Call::Input(Input::Stanza(stanza), delivery),
                );
            }
            // This node keeps these until the owner confirms them.
            Input::Stanza(_)
            | Input::Bundle(_)
            | Input::Order(_)
            | Input::Outbox(_)
            | Input::Closed { .. } => {
                return match self.deliver_or_refuse(
                    owner,
                    table,
                    RoutedMessage::Input(kind, address, input),
                    delivery,
                ) {
                    Err((RoutedMessage::Input(_, _, input), delivery)) => {
                        Err(Call::Input(input, delivery))
                    }
                    _ => Ok(()),
                };
            }
            // The session does not wait for this acknowledgement of its client, so it travels with
            // the next message on the link.
            Input::SmEvent {
                sid,
                socket,
                event: SmEvent::Acked(h),
            } if delivery.may_wait => {
                self.link(owner).forward_ack(ClientAck {
                    epoch,
                    address,
                    sid,
                    socket,
                    h,
                });
                return Ok(());
            }
            // Each node tells its own entities.
            Input::NodeLost(_) | Input::AddressesLost(_) | Input::Shutdown => return Ok(()),
            Input::GroupsChanged | Input::Repair(_) => return Ok(()),
            // The remaining inputs come from a socket, such as logins and the stanzas of clients.
            // This node does not keep them.
            input => {
                let first_epoch = delivery.first_epoch.filter(|first| *first != epoch);
                NodeMessage::Input {
                    epoch,
                    origin: delivery.origin,
                    first_epoch,
                    kind,
                    address,
                    input,
                }
            }
        };

        match self.send(owner, message) {
            Ok(()) => {}
            // The socket keeps the input and repeats it to the next owner.
            Err((_, Condition::RecipientUnavailable)) => count_dropped("client_input"),
            Err((NodeMessage::Input { input, .. }, condition)) => {
                self.refuse_call(Call::Input(input, delivery), condition);
            }
            Err(_) => unreachable!("the message that was given back"),
        }
        Ok(())
    }

    /// Refuses the input of a call. Its socket learns that the input is handled,
    /// and need not keep it.
    fn refuse_call(self: &Arc<Self>, call: Call, condition: Condition) {
        let Call::Input(input, delivery) = call else {
            return;
        };

        let origin = delivery.origin;
        self.refuse(input, condition, delivery);
        if let Some(InputOrigin {
            socket,
            number: handled,
        }) = origin
        {
            self.send_to_socket(socket, ToSocket::Handled(handled));
        }
    }

    /// Sends a message to a socket on any node.
    ///
    /// If the link does not take the message, it is counted and dropped.
    pub fn send_to_socket(self: &Arc<Self>, socket: SocketId, message: ToSocket) {
        if socket.node == self.membership.me() {
            return self.sockets.send(self, socket, message);
        }

        if let Err((message, _)) = self.send(socket.node, NodeMessage::Socket { socket, message }) {
            count_dropped("client_output");
            if let NodeMessage::Socket { message, .. } = message {
                self.undo_attach(socket, &message);
            }
        }
    }

    /// Detaches a session that was bound or resumed for a connection that has ended meanwhile.
    /// Other messages have no effect.
    pub fn undo_attach(self: &Arc<Self>, socket: SocketId, message: &ToSocket) {
        let account = match message {
            ToSocket::Bound { jid, .. } => jid.to_bare(),
            ToSocket::Resumed(how) => how.jid.to_bare(),
            _ => return,
        };

        let gone = Input::Closed {
            socket,
            resumable: true,
        };
        // The socket's node keeps a copy of the session's unreplicated changes. That copy must stay
        // until the entity has handled the close.
        let delivery = DeliveryContext::new(self.sockets.retain_copy(self, socket), None);
        self.call_in(
            self.kind_at(&account),
            &account,
            Call::Input(gone, delivery),
        );
    }
}
