//! Keeps the [open requests](OpenRequest) of a machine in its tracker, and brings responses to
//! clients without stream management.
//!
//! The replica has a record of each open request, so a new owner runs it again. The
//! [tracker](crate::delivery::tracker) holds these records beside the effects that are not safe
//! yet.

use std::sync::Arc;

use actix::Context;
use muster_proto::machine::{
    ClusterTime, OpenRequest, ReplicaEntry, ReplicaUpdate, RunningRequest, SocketId, Step,
    ToSocket, UnreplicatedOutput,
};
use muster_proto::stanza::Stanza;

use super::{Call, EntityActor, EntityKind};
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext};
use crate::delivery::exactly_once;
use crate::delivery::tracker::PendingEffects;
use crate::message::NodeMessage;
use crate::poison::Fingerprint;

/// The updates of the replica that the requests of a step need.
#[derive(Default)]
pub(super) struct RequestUpdates {
    pub(super) all: Vec<(RunningRequest, ReplicaUpdate)>,
    /// The step has no change of its own, and the replica gets an open request.
    /// The tracker then omits the data of the step's `Effect::Store` writes, because a new owner
    /// runs the request again.
    pub(super) is_only_change: bool,
}

/// Ends a step of a machine. The step gets a change if the replica must learn of its
/// requests or its effects.
pub(super) fn finish_step<M: EntityKind>(
    machine: &mut M,
    delivery: &DeliveryContext,
    step: &mut Step<'_, M>,
) -> RequestUpdates {
    let has_own_changes = step.out.changed;
    // Anybody can write to many addresses that do not exist.
    let exists = || M::HAS_HOME && machine.exists() && !machine.is_unknown_account();
    // Another site sends its inputs as numbered entries, and repeats them after a failover. A new
    // owner drops the repetitions that the replica knows. If the replica did not know an ignored
    // entry, the new owner could accept it after later ones. A client could then be told that it
    // has left a room that it has just entered. Only accounts with client sessions replicate such a
    // step.
    let is_ignored =
        || exactly_once::ignores_site_entry(delivery, &step.out.effects) && machine.sessions() > 0;
    // `must_replicate` is true for three kinds of steps: one answers a client's request and has
    // further effects, one passes a `set` request on, and one refuses a message or a change at an
    // existing address. After a failover, their effects could otherwise be lost or differ.
    if !has_own_changes
        && (exactly_once::must_replicate(delivery, &step.out.effects, exists) || is_ignored())
    {
        // This commits an empty change, which makes the step go to the backup node.
        machine.record_input(step);
    }

    let requests = std::mem::take(&mut step.out.requests);
    let mut updates = Vec::new();
    // One request can cause the change for which another one needs its record.
    for _ in 0..2 {
        // `update` gives `None` if the replica's record of the request can stay as it is. In a
        // replicated step, each open request needs a record.
        let update =
            |request: &RunningRequest| Some((request.clone(), request.update(step.out.changed)?));
        for request in &requests {
            if !updates
                .iter()
                .any(|(known, _): &(RunningRequest, _)| known.is(request))
            {
                updates.extend(update(request));
            }
        }
        if step.out.changed || updates.is_empty() {
            break;
        }
        machine.record_input(step);
    }

    let is_only_change =
        !has_own_changes && updates.iter().any(|(_, update)| update.added.is_some());
    RequestUpdates {
        all: updates,
        is_only_change,
    }
}

/// Sends a response with a key. The completion stays open until the node of the
/// socket has the response.
pub(super) fn send_response(
    context: &Arc<NodeContext>,
    socket: SocketId,
    response: ToSocket,
    completion: &Completion,
) {
    let receipt = match &response {
        ToSocket::KeyedStanza(_, stanza) if socket.node != context.membership.me() => context
            .deliveries
            .expect_receipt(&context.membership, socket.node, stanza, completion),
        _ => None,
    };
    context.send_to_socket(socket, response);

    // An empty output follows the response on the link, and asks that node for a receipt.
    if let Some(number) = receipt {
        let output = UnreplicatedOutput {
            receipt: Some((number, false)),
            ..UnreplicatedOutput::default()
        };
        let message = NodeMessage::Socket {
            socket,
            message: ToSocket::Unreplicated(Box::new(output)),
        };
        // No receipt will come, so this node settles the completion itself.
        if context.send(socket.node, message).is_err() {
            context.confirmed(socket.node, std::iter::once(number));
        }
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Applies the updates to the tracker. Returns the new entries. The next frame to the backup
    /// node has all of this.
    pub(super) fn record_requests(
        &mut self,
        updates: RequestUpdates,
        now: ClusterTime,
    ) -> Vec<PendingEffects> {
        let mut entries = Vec::new();
        for (request, ReplicaUpdate { removed, added }) in updates.all {
            if let Some(record) = added.filter(|_| !self.context.membership.is_alone()) {
                let entry = self.tracker.add_request(record, now);
                request.set_entry(self.replica_entry(entry.number));
                entries.push(entry);
            }
            if let Some(number) = removed {
                self.tracker.done(number);
                self.replica.defer_done(number);
            }
        }
        entries
    }

    /// The link from a running request to its entry in the tracker. `on_loss` removes that entry if
    /// the request loses its continuations, for example in a panic.
    fn replica_entry(&self, number: u32) -> ReplicaEntry {
        let mailbox = self.mailbox.clone();
        let on_loss = Box::new(move || drop(mailbox.send(Call::EffectsSafe(number), usize::MAX)));
        ReplicaEntry { number, on_loss }
    }

    /// Runs the open requests of a former owner again. Each has its number in the tracker.
    pub(super) fn repeat_requests(
        &mut self,
        requests: Vec<(OpenRequest, u32)>,
        ctx: &mut Context<Self>,
    ) {
        let context = self.context.clone();
        let address = self.address.clone();
        // The quarantine has the fingerprints (hashes) of inputs that have crashed a node. Such a
        // request gets an error, and does not run again.
        let quarantine = &context.quarantine;
        let of_stanza =
            |stanza: &Stanza| quarantine.fingerprint(|| Fingerprint::of_stanza(&address, stanza));
        let (mut refused, mut requests): (Vec<_>, Vec<_>) = requests
            .into_iter()
            .partition(|(request, _)| quarantine.contains(of_stanza(&request.stanza)));

        // The requests run in one step, so their continuations share one fingerprint.
        let stanzas = Vec::from_iter(requests.iter().map(|(request, _)| &request.stanza));
        let fingerprint = quarantine.fingerprint(|| Fingerprint::of_event(&address, &stanzas));
        if quarantine.contains(fingerprint) {
            refused.append(&mut requests);
        }

        for (request, number) in refused {
            context.refuse_poison(&request.stanza, &DeliveryContext::default());
            self.on_effects_safe(number, ctx);
        }

        if requests.is_empty() {
            return;
        }

        let requests = requests
            .into_iter()
            .map(|(it, number)| (it, self.replica_entry(number)))
            .collect();
        let delivery = DeliveryContext {
            fingerprint,
            ..DeliveryContext::default()
        };
        let record = |stanza: &Stanza| quarantine.record(of_stanza(stanza));
        self.step(ctx, delivery, |machine, step| {
            step.repeat_requests(machine, requests, record)
        });
    }
}
