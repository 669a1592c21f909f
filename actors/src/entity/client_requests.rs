//! Gives each IQ request of a connection one response (RFC 6120 §8.2.3), although the socket repeats it after a failover.
//!
//! A request can take several steps, and its continuation dies with the owner. So the next owner handles a request again, unless
//! the tracker has its last step. That step is recorded under a key of its own.

use muster_proto::machine::{Effect, Input, SocketId, Step, ToSocket};
use muster_proto::stanza::{Condition, ErrorType, IqType, Kind};

use super::effects::EffectNumbering;
use super::{EntityActor, EntityKind};
use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::delivery::input::{self, is_response};
use crate::delivery::tracker::Item;

/// How the work of an entity on a request has ended.
#[derive(Clone, Copy)]
enum Outcome {
    /// The replica has the response, or the request as deferred work or as a pending effect.
    Replicated,
    /// The response went to a client without stream management. Only its socket knows whether the response has arrived.
    Sent,
}

impl Outcome {
    fn key(self, request: IdempotencyKey) -> IdempotencyKey {
        request.for_effect(u64::MAX, self as u64)
    }

    fn of_response<M: EntityKind>(effects: &[Effect<M>]) -> Option<Self> {
        effects.iter().find_map(|effect| match effect {
            Effect::Socket(_, ToSocket::SmStanza(_, stanza)) if is_response(stanza) => Some(Self::Replicated),
            Effect::Socket(_, ToSocket::Stanza(stanza)) if is_response(stanza) => Some(Self::Sent),
            _ => None,
        })
    }
}

/// Whether the entity continues after the effect, in a closure that no replica has.
pub(super) fn has_continuation<M: EntityKind>(effect: &Effect<M>) -> bool {
    match effect {
        Effect::Query(..) | Effect::Store(..) | Effect::Ask(..) | Effect::Persist(_, Some(_)) => true,
        // The account itself asks another entity, for example for an upload slot.
        Effect::Route(stanza) if M::IS_ACCOUNT && stanza.is_request() => {
            stanza.from.as_ref().is_none_or(|from| from.resource().is_none())
        }
        _ => false,
    }
}

/// The key under which the tracker records a step with these effects.
pub(super) fn tracker_key<M: EntityKind>(
    delivery: &DeliveryContext,
    effects: &[Effect<M>],
) -> Option<IdempotencyKey> {
    let key = delivery.key?;
    if !delivery.is_request {
        return Some(key);
    }
    let is_only_step = delivery.replies == 0 && !effects.iter().any(has_continuation);
    let outcome = Outcome::of_response(effects).or(is_only_step.then_some(Outcome::Replicated));
    Some(outcome.map_or(key, |outcome| outcome.key(key)))
}

/// Replicates the effects that accompany a response, because a socket does not repeat an answered request.
pub(super) fn replicate_side_effects<M: EntityKind>(machine: &mut M, step: &mut Step<'_, M>) {
    let must_survive = |effect: &Effect<M>| {
        Item::receiver_of(effect).is_some() || matches!(effect, Effect::Store(..) | Effect::Persist(..))
    };
    let effects = &step.out.effects;
    if !step.out.changed && Outcome::of_response(effects).is_some() && effects.iter().any(must_survive) {
        machine.record_input(step);
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Returns whether the input is a request that must not run again. The client gets an error if the response was lost.
    pub(super) fn skip_finished_request(
        &self,
        input: &Input,
        socket: SocketId,
        delivery: &DeliveryContext,
    ) -> bool {
        // The socket repeats an answered request without its stanza.
        let stanza = input::stanza(input);
        let Some(key) = delivery.key.filter(|_| delivery.is_request || stanza.is_none()) else {
            return false;
        };
        if self.tracker.contains(Outcome::Replicated.key(key)) {
            return true;
        }
        let sent = Outcome::Sent.key(key);
        let Input::Client { stanza: set, .. } = input else { return false };
        if set.kind != Kind::Iq(IqType::Set) || !self.tracker.contains(sent) {
            return false;
        }
        let text = "The server has handled this request, but its response was lost in a failure.";
        if !self.tracker.is_below_window(sent)
            && let Some(error) = set.error(Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait))
        {
            // The error has the key of the response, so the socket writes only one of them.
            self.send_keyed(socket, ToSocket::Stanza(error), delivery, &mut EffectNumbering::default());
        }
        true
    }
}
