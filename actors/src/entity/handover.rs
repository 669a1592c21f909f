//! Moves an entity's machine to the new owner of its slot. Older replicas stay until the new backup has one.

use actix::Context;
use muster_proto::machine::ToSocket;
use muster_proto::stanza::Condition;

use super::{Call, EntityActor, EntityKind, EntitySnapshot, State};
use crate::message::NodeMessage;
use crate::message::body::DecodedBody;
use crate::state::stops::{self, STORE, SnapshotName};

impl<M: EntityKind> EntityActor<M> {
    /// Sends the machine to the new owner of its slot, or to the [`STORE`].
    pub(super) fn leave(&mut self, to: u64, ctx: &mut Context<Self>) {
        // Each attempt encodes the machine. So only the timer repeats it while the link is full.
        if self.is_blocked && self.context.is_full(to) {
            return;
        }
        let State::Ready(machine) = std::mem::replace(&mut self.state, State::Gone) else { return };
        let mut tracker = self.tracker_with_writes();
        // The machine contains all deferred changes.
        tracker.copies = None;
        let is_nothing = machine.is_idle() && tracker.is_empty();
        if is_nothing || to == STORE {
            if !is_nothing && M::SURVIVES_STOP {
                let value =
                    stops::encode(self.context.membership.me(), machine, &tracker, self.context.clocks());
                let name = SnapshotName { kind: M::ID, address: self.address.clone() };
                self.context.lifecycle.stops.unwritten.lock().push((name, value));
            }
            self.replica.end::<M>(&self.context, &self.address);
            return self.finish_leaving(ctx);
        }
        // This node keeps a replica, too, because the new owner could die before it has a backup. The replica must exist before
        // the new owner can confirm.
        let replicas = &self.context.kinds.of::<M>().replicas;
        let snapshot = EntitySnapshot {
            machine: machine.clone(),
            tracker: tracker.clone(),
            old_holders: self.replica.replica_holders(),
        };
        let is_kept = replicas
            .insert(to, (self.context.membership.epoch(), 0), self.address.clone(), snapshot)
            .is_some();
        let message = NodeMessage::Handover { kind: M::ID, body: DecodedBody::default() };
        let Err(condition) = self.context.send_with(to, message, &(&self.address, &machine, &tracker)) else {
            if !is_kept {
                self.replica.end::<M>(&self.context, &self.address);
            }
            // The new owner lacks the unsafe stanzas. Its first report would make their sockets discard them.
            for (socket, number) in self.unacked.newest_stanzas().filter(|_| M::IS_ACCOUNT) {
                self.context.send_to_socket(socket, ToSocket::Repeat(number));
            }
            return self.finish_leaving(ctx);
        };
        replicas.forget(to, &self.address);
        self.state = State::Ready(machine);
        if condition == Condition::ResourceConstraint {
            self.release_later(ctx);
        } else {
            // The new owner is gone. The next table names another one.
            self.leaving = None;
        }
    }

    fn finish_leaving(&mut self, ctx: &mut Context<Self>) {
        self.detach_writes();
        self.retire(ctx);
        self.take_postponed(ctx);
        for (input, delivery) in std::mem::take(&mut self.resuming) {
            self.context.call(M::ID, &self.address, Call::Input(input, delivery));
        }
        self.forward_held(ctx);
        self.report_left();
    }

    /// Tells the handover of the slot that it need not wait for this entity.
    pub(super) fn report_left(&self) {
        let entity = (M::ID, self.address.clone());
        self.context.handovers.leaving.left((M::ROLE, self.slot), &entity, self.context.on_departure());
    }
}
