//! Steps whose second copy is on the nodes of their sockets, so that the backup node gets
//! no frame for them.
//!
//! The replica lists these sockets. Each gets its part of a step at once, with a key, and the input
//! is safe when all have confirmed. The next replicated step carries the net change. After a
//! failover the new owner reads all copies before any input. A step can have reached only some
//! sockets. Its input is then repeated, and skips the clients whose keys are known.
//!
//! Such a step is *deferred*. A *holder* is a socket whose node keeps a *copy*: its part of the
//! deferred steps. Only managed clients can be holders.

use actix::Context;
use muster_backoff::Backoff;
use muster_cluster::reached;
use muster_proto::machine::{
    Effect, Out, SocketCopy, SocketId, Then, ToSocket, UnreplicatedOutput,
};
use muster_proto::session::unreplicated::Client;

use super::{Call, EntityActor, EntityKind, State};
use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::delivery::exactly_once;
use crate::delivery::input::is_response;
use crate::delivery::tracker::CopyHolders;
use crate::message::{NodeMessage, is_broadcast};
use crate::replication::unsent::DEFERRED_BYTES_MAX;
use crate::runtime::metrics::count_dropped;
use crate::runtime::sabotage;

// queue: Requests of a new owner for the copies of sockets | one for each socket | – | {REQUEST_RETRY} | They end when the node of the socket dies.

/// The pauses after which a new owner requests a missing copy again, unless its node has died.
pub(super) const REQUEST_RETRY: Backoff = Backoff::millis(500, 5_000);

/// The work of the owner.
impl<M: EntityKind> EntityActor<M> {
    /// Whether the node of a client fails as independently of this node as the backup node does.
    fn can_hold_copy(&self, (_, socket): &Client) -> bool {
        let membership = &self.context.membership;
        let table = self.context.membership.table();
        let zone = |node| table.member_of(node).map(|member| &member.zone);
        let here = zone(membership.me());

        socket.node != membership.me()
            && !membership.is_dead(socket.node)
            && (zone(socket.node) != here
                || membership.backup(M::ROLE, self.slot).and_then(zone) == here)
    }

    /// Chooses the sockets that hold the copies of the following steps.
    ///
    /// Returns `None` if the holders have not changed, and `Some(None)` if the entity
    /// no longer needs any.
    /// Called for each replicated step, which carries the result to the backup node.
    pub(super) fn update_copy_holders(&mut self) -> Option<Option<Box<CopyHolders>>> {
        let State::Ready(machine) = &self.state else {
            return None;
        };

        // The list also tells the next owner that held presence can be missing. So it stays until
        // the last session ends.
        let is_needed = match self.tracker.copies {
            Some(_) => machine.sessions() > 0,
            None => {
                !self.context.membership.is_alone() && machine.managed_clients().next().is_some()
            }
        };
        if !is_needed {
            return self.tracker.copies.take().map(|_| None);
        }

        let clients = || {
            machine
                .managed_clients()
                .filter(|client| self.can_hold_copy(client))
        };
        if self
            .tracker
            .copies
            .as_ref()
            .is_some_and(|known| clients().eq(known.clients.iter().copied()))
        {
            return None;
        }

        let holders = CopyHolders {
            owner: self.context.membership.me(),
            clients: clients().collect(),
        };
        self.tracker.copies = Some(Box::new(holders));
        Some(self.tracker.copies.clone())
    }

    /// Replicates the deferred changes if a new backup node is safer than one of the holders.
    /// Called after a new view. The empty change of `record_input` forces a replicated step, which
    /// also chooses the holders again.
    pub(super) fn check_copy_holders(&mut self, ctx: &mut Context<Self>) {
        if !self
            .tracker
            .copies
            .iter()
            .flat_map(|it| &it.clients)
            .all(|client| self.can_hold_copy(client))
        {
            self.step(ctx, DeliveryContext::default(), M::record_input);
        }
    }

    /// Defers the changes of a step, and gives them to its sockets. `seen` is its key. `None`: the
    /// step must be replicated.
    pub(super) fn defer_step(
        &mut self,
        out: &mut Out<M>,
        delivery: &DeliveryContext,
        seen: Option<IdempotencyKey>,
    ) -> Option<()> {
        let (State::Ready(machine), Some(holders)) = (&self.state, &self.tracker.copies) else {
            return None;
        };
        // `may_defer` is false if a changed step has effects that a new owner would have to repeat,
        // because only the backup node keeps those.
        if self.exit.is_handover() || !exactly_once::may_defer(out.changed, &out.effects) {
            return None;
        }

        // `None`: one of the changes must reach the backup node now, for example a queued stanza of
        // a client that is no holder.
        let mut outputs = machine.unreplicated_outputs(out, &holders.clients)?;
        let is_only_output = outputs.len() == 1;
        for ((sid, _), output) in outputs
            .iter_mut()
            .filter(|(_, output)| !output.stanzas.is_empty())
        {
            let is_whole_response =
                || is_only_output && output.stanzas.iter().any(|it| is_response(&it.1));
            // `None`: the next owner could not complete this step if it reached only
            // some of the sockets.
            let key = exactly_once::copy_key(delivery, seen, *sid, is_whole_response)?;
            output.key = Some((key.source, key.number));
        }

        let bytes: Option<usize> = out.changes.iter().map(M::batch_bytes).sum();
        let bytes = bytes.filter(|bytes| *bytes <= DEFERRED_BYTES_MAX)?;

        let replicated = self.replica.appended().0;
        // `None`: too much is deferred already, or the backup node has not confirmed its snapshot.
        let unsent = self.replica.room_to_defer()?;
        // The changes move into the net change for the backup node. The closure returns the bytes
        // of acknowledged stanzas that the replica still has.
        unsent.defer(seen, bytes, |deferred| {
            let removed = out
                .changes
                .drain(..)
                .map(|change| machine.defer_change(deferred, change));
            out.acked_bytes.saturating_sub(removed.sum())
        });
        if unsent.is_full() {
            self.flush_changes();
        }

        // The output carries the stanzas for its socket, so it replaces their effects.
        for ((_, socket), output) in outputs {
            if !output.stanzas.is_empty() {
                out.effects.retain(
                    |it| !matches!(it, Effect::Socket(to, ToSocket::SmStanza(..)) if *to == socket),
                );
            }
            let output = Box::new(UnreplicatedOutput {
                replicated,
                ..output
            });
            out.effects
                .insert(0, Effect::Socket(socket, ToSocket::Unreplicated(output)));
        }
        Some(())
    }

    /// Sends an output. Its input stays unconfirmed until the node has it.
    pub(super) fn send_unreplicated(
        &mut self,
        socket: SocketId,
        mut output: Box<UnreplicatedOutput>,
        delivery: &DeliveryContext,
    ) {
        let context = &self.context;
        // The confirmation of a client's own request follows the response on the same link.
        if let Some((_, stanza)) = output.stanzas.last().filter(|_| !delivery.is_request) {
            let number = context.deliveries.expect_receipt(
                &context.membership,
                socket.node,
                stanza,
                &delivery.completion,
            );
            // The receipt is urgent unless only the tracker of a local sender waits for it, as for
            // presence and messages of rooms.
            output.receipt = number.map(|number| {
                let is_urgent =
                    !is_broadcast(stanza, &context.options.load()) || delivery.arrival.is_some();
                (number, is_urgent)
            });
        }

        let message = NodeMessage::Socket {
            socket,
            message: ToSocket::Unreplicated(output),
        };
        if context.send(socket.node, message).is_err() {
            count_dropped("client_output");
            // The socket's node has no copy of this step, so the backup node must get the changes.
            self.flush_changes();
        }
    }
}

/// The work of the next owner.
impl<M: EntityKind> EntityActor<M> {
    /// The copy that the node of this socket has sent, if it has arrived.
    fn received_copy(&self, socket: SocketId) -> Option<&SocketCopy> {
        let State::Inherited(_, envelopes) = &self.state else {
            return None;
        };
        envelopes.iter().find_map(|envelope| match &envelope.body {
            Call::SocketCopy(of, copy) if *of == socket => Some(&**copy),
            _ => None,
        })
    }

    /// The sockets whose nodes must still answer.
    pub(super) fn missing_copies(&self) -> impl Iterator<Item = SocketId> {
        let membership = &self.context.membership;
        let sockets = self
            .tracker
            .copies
            .iter()
            .flat_map(|it| &it.clients)
            .map(|(_, socket)| *socket);
        sockets.filter(|it| {
            it.node != membership.me()
                && !membership.is_dead(it.node)
                && self.received_copy(*it).is_none()
        })
    }

    /// Requests the missing copies. Returns whether the links have taken all requests.
    /// `tracker.copies` names the holders of the former owner. Without that list there is nothing
    /// to request, and the result is `false`.
    pub(super) fn request_copies(&mut self) -> bool {
        let Some(dead_owner) = self.tracker.copies.as_ref().map(|it| it.owner) else {
            return false;
        };

        // The entity counts as lacking a replica while it waits.
        self.replica
            .mark_missing::<M>(&self.context, self.slot, &self.address);
        self.missing_copies().all(|socket| {
            let request = NodeMessage::RequestCopy {
                kind: M::ID,
                address: self.address.clone(),
                socket,
                dead_owner,
            };
            self.context.send(socket.node, request).is_ok()
        })
    }

    /// Adds the copies to the inherited machine and its tracker. Returns the work for a later step.
    ///
    /// The caller has checked that no copy is missing. So the machine gets `None` only for a socket
    /// whose node has died.
    pub(super) fn apply_copies(&mut self) -> Option<Then<M, ()>> {
        let holders = self.tracker.copies.take()?;

        let context = &self.context;
        let copy_of = |socket: SocketId| match socket.node == context.membership.me() {
            _ if sabotage::is_on(sabotage::SOCKET_COPIES_EMPTY) => Some(SocketCopy::default()),
            // Sealing makes the socket drop later outputs of the dead owner.
            true => Some(context.sockets.seal_copy(socket, holders.owner)),
            false => self.received_copy(socket).cloned(),
        };
        let copies: Vec<_> = holders
            .clients
            .iter()
            .map(|&(sid, socket)| (sid, copy_of(socket)))
            .collect();

        let time = context.tracker_time();
        for &(source, number) in copies
            .iter()
            .flat_map(|(_, copy)| copy)
            .flat_map(|copy| &copy.keys)
        {
            reached!("socket-copy-has-keys");
            self.tracker
                .record(IdempotencyKey::from_parts(source, number), time);
        }

        let State::Inherited(machine, _) = &mut self.state else {
            return None;
        };
        Some(machine.recover(copies, &context.features))
    }
}
