//! The decisions that give each input one effect, and each request one response (RFC 6120 §8.2.3).
//! The entity actor only obeys them. They change no tracker and no effect, and get the time and
//! random bits as arguments. A closure is a fact that few cases need.
//!
//! The sender of a request repeats it until a step of the request is replicated. From then on the
//! replica has the response, or it has the [open request](muster_proto::machine::OpenRequest),
//! which the next owner runs again.
//!
//! The decisions read the [tracker](crate::delivery::tracker) of the entity. An input is *routed*
//! if it comes from another entity and not from a socket. `delivery.replies` counts the
//! [continuations](crate::delivery::completion) of an input, and `delivery.origin` names the socket
//! that has sent the input.
//!
//! `entity/socket_copies.rs` describes deferred steps. A *derived* key marks an effect of an input
//! or a fact about it: see `KeySource`.
//!
//! The stanzas of a managed stream are `SmStanza`.
//!
//! `delivery.is_request` marks an IQ request from one of the entity's own connections, and
//! `delivery.is_query` such a request of type `get`. `delivery.routed` is the result of
//! `routed_input` for a stanza that the step may pass on or answer without a change, and
//! otherwise `Other`.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_cluster::{Incarnation, hash64};
use muster_proto::machine::{Effect, Input, Machine, SessionId, SocketId, StanzaKey, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Facts, IqType, Kind, MessageType, Stanza};

use super::completion::{DeliveryContext, IdempotencyKey, InputOrigin, RoutedInput};
use super::input::{self, ClientInput, is_response};
use super::key_source::KeySource;
use super::tracker::{DeliveryTracker, Item, Sequence, TrackerTime};

/// The number of names that [`EffectNumbering`] searches linearly.
const LINEAR_NAMES_MAX: usize = 256;

/// The state of the connection that has sent an input, as its entity knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// The input has no number of a socket.
    None,
    /// The entity has no session for the socket.
    Unknown,
    /// Earlier stanzas of the managed stream are missing.
    AfterGap,
    /// The input is the next one, or a repetition.
    InOrder,
}

/// The *schedule* of an input: when it may run, relative to the other work of its entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// The input waits behind the order that ends the streams of a moving account.
    AfterRelocation,
    /// The stream ends. Otherwise it would stay open, and all that it sends would be lost.
    Never,
    /// The machine requests a repetition. A report of this input would make the socket
    /// discard the missing ones.
    AfterRepetition,
    /// The input waits until the earlier inputs of its session are safe.
    AfterOwnInputs,
    /// The input waits until the inputs of all sessions are safe.
    AfterAllInputs,
    /// The input is handled now, and its socket learns when it is safe.
    NowForSocket,
    /// The input is handled now.
    Now,
}

/// Decides when an input is handled. `is_clear` tells whether all earlier inputs
/// of clients are safe.
///
/// `is_relocating`: an order waits that ends the streams of the account, for example for a move
/// to another site. `ClientInput::Other` is any input that is neither an event of a session's
/// socket nor a resumption.
pub fn schedule(
    input: ClientInput,
    connection: Connection,
    is_relocating: bool,
    is_clear: impl FnOnce() -> bool,
) -> Schedule {
    match (input, connection) {
        (ClientInput::Other, _) => Schedule::Now,
        _ if is_relocating => Schedule::AfterRelocation,
        (ClientInput::Resumption, _) if !is_clear() => Schedule::AfterAllInputs,
        (ClientInput::Resumption, _) | (_, Connection::None) => Schedule::Now,
        (_, Connection::Unknown) => Schedule::Never,
        (_, Connection::AfterGap) => Schedule::AfterRepetition,
        (ClientInput::AckRequest { .. }, Connection::InOrder) => Schedule::AfterOwnInputs,
        (ClientInput::Event { .. }, Connection::InOrder) => Schedule::NowForSocket,
    }
}

/// The decision about an input that has a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The input is new.
    Run,
    /// An owner has begun the input, and its continuation may be lost.
    RunAgain,
    /// The input has had its effect.
    Skip,
}

/// The key of an event of a session's socket. `event` is its number at that socket. `None`: a
/// repetition has no second effect. `oldest` is the number of the session's oldest unsafe input, in
/// the numbering that the key uses.
///
/// A stanza of a managed stream uses its number in that stream, which survives a resumption. Other
/// stanzas use `event`. An event without a stanza, such as an acknowledgement, gets no key.
pub fn event_key(
    entity: u64,
    input: ClientInput,
    event: u64,
    oldest: u32,
) -> Option<IdempotencyKey> {
    let ClientInput::Event {
        sid,
        number,
        needs_dedup: true,
    } = input
    else {
        return None;
    };

    Some(match number {
        Some(number) => {
            IdempotencyKey::new(KeySource::ManagedStream { entity, sid }, number, oldest)
        }
        None => IdempotencyKey::new(KeySource::Socket { entity, sid }, event as u32, oldest),
    })
}

/// Decides about an event of a socket. Returns also the key that the tracker must record.
pub fn treat_event(
    input: &Input,
    key: IdempotencyKey,
    tracker: &DeliveryTracker,
) -> (Treatment, Option<IdempotencyKey>) {
    // A `Settled` record says that the replica has the request or its response, so the request
    // must not run again. `None` passes too, because the socket repeats an answered request
    // without its stanza.
    let is_request = input::stanza(input).map(Stanza::is_request);
    if is_request != Some(false) && tracker.contains(key.derive(KeySource::Settled)) {
        return (Treatment::Skip, None);
    }

    // A known request that is not settled runs again, because its continuation may be lost.
    // `is_confirmed` excludes one that lies below the watermark, and so is safe already.
    let runs_again = || is_request == Some(true) && !tracker.is_confirmed(key);
    // The machine knows the stanzas that it has counted. For those, the tracker has only
    // the replicated steps.
    let treatment = treatment(tracker.contains(key), runs_again);
    let record = matches!(input, Input::Client { .. }).then_some(key);
    (treatment, record)
}

/// As [`treat_event`], for an input from another entity, node or site. The machine can ask
/// for a new attempt.
///
/// `owner` is this node, if the step can have effects without a change. A snapshot can bring the
/// record to a successor while they are only here.
///
/// Such a step is therefore recorded under a key that names the owner, so that a successor runs
/// it again. A record of the plain key still means that the input is handled. `is_new_attempt`
/// asks the machine whether a known input must run anyway, as a refused message of the API does
/// when it is sent again.
pub fn treat_routed(
    key: IdempotencyKey,
    owner: Option<Incarnation>,
    tracker: &DeliveryTracker,
    now: TrackerTime,
    is_new_attempt: impl FnOnce() -> bool,
) -> (Treatment, Option<IdempotencyKey>) {
    let record = match owner {
        Some(_) if tracker.contains_at(key, now) => None,
        Some(owner) => Some(key.derive(KeySource::Received { owner })),
        None => Some(key),
    };
    let is_known = record.is_none_or(|key| tracker.contains_at(key, now));

    (treatment(is_known, is_new_attempt), record)
}

/// Classifies a routed stanza whose step can have effects without a change.
/// `is_account`: the receiving entity is an account.
pub fn routed_input(stanza: &Stanza, is_account: bool) -> RoutedInput {
    let is_for_resource = stanza.to.as_ref().is_some_and(|to| to.is_full());
    match stanza.kind {
        Kind::Iq(IqType::Set) if !is_for_resource => RoutedInput::Change,
        // An account passes these to a socket, for which they always have the key of the input.
        Kind::Iq(_) if is_account && is_for_resource => RoutedInput::Other,
        Kind::Iq(_) | Kind::Message(_) => RoutedInput::Passing,
        Kind::Presence(_) => RoutedInput::Other,
    }
}

fn treatment(is_known: bool, runs_again: impl FnOnce() -> bool) -> Treatment {
    match is_known {
        false => Treatment::Run,
        true if runs_again() => Treatment::RunAgain,
        true => Treatment::Skip,
    }
}

/// The sessions that have got the input with this key from a dead owner: see [`copy_key`].
/// A dead owner's deferred step can have reached only some sockets. The repeated step
/// skips these sessions.
pub fn delivered_before(
    key: Option<IdempotencyKey>,
    tracker: &DeliveryTracker,
    sids: impl Iterator<Item = SessionId>,
    now: impl FnOnce() -> TrackerTime,
) -> Vec<SessionId> {
    let Some((key, now)) = key
        .filter(|_| tracker.failovers() > 0)
        .map(|key| (key, now()))
    else {
        return Vec::new();
    };

    sids.filter(|&sid| tracker.contains_at(key.derive(KeySource::Delivered { sid }), now))
        .collect()
}

/// The key that the tracker forgets after a refusal, so that a client of the API can send
/// its message again.
pub fn retry_key(delivery: &DeliveryContext) -> Option<IdempotencyKey> {
    delivery
        .key
        .filter(|key| key.is_single() && delivery.origin.is_none())
}

/// A number that is equal for all repetitions of an input. `None`: nobody repeats the input.
/// A filter gets this number with each question about the input.
pub fn identity(input: &Input, delivery: &DeliveryContext) -> Option<u64> {
    let parts = match (input, delivery.origin) {
        (
            Input::SmEvent {
                sid,
                event: SmEvent::Stanza(number, _),
                ..
            },
            _,
        ) => [0, sid.0, u64::from(*number)],
        (_, Some(InputOrigin { socket, number })) => [socket.node.0, socket.number, number],
        _ => delivery
            .key
            .map(|key| [1, key.source, u64::from(key.number)])?,
    };
    Some(hash64(parts.map(u64::to_be_bytes).as_flattened()))
}

/// Whether a step with these effects answers a connection. If so, whether that response
/// has a second copy.
/// A numbered or keyed stanza has one, and a plain `ToSocket::Stanza` has none.
fn response_is_kept<M: Machine>(effects: &[Effect<M>]) -> Option<bool> {
    effects.iter().find_map(|effect| match effect {
        Effect::Socket(_, ToSocket::SmStanza(_, it) | ToSocket::KeyedStanza(_, it))
            if is_response(it) =>
        {
            Some(true)
        }
        Effect::Socket(_, ToSocket::Stanza(stanza)) if is_response(stanza) => Some(false),
        _ => None,
    })
}

/// Whether the step handles an input that no socket has sent, and is no continuation.
fn is_first_routed_step(delivery: &DeliveryContext) -> bool {
    !delivery.is_request && delivery.origin.is_none() && delivery.replies == 0
}

/// The responses for clients without stream management, each with its index and with a key. The key
/// makes a response a pending effect. `has_open_request`: the step opens or closes a request.
/// Without one, a query needs no copy, because its socket repeats it.
pub fn keyed_responses<M: Machine>(
    entity: u64,
    delivery: &DeliveryContext,
    has_open_request: bool,
    random: u64,
    effects: &[Effect<M>],
) -> Vec<(usize, Effect<M>)> {
    if delivery.is_query && !has_open_request {
        return Vec::new();
    }

    // A former owner can have passed a response on without any change. Here, the same step can also
    // begin a deferred request.
    let has_key_of_input = !has_open_request || is_first_routed_step(delivery);
    let mut names = EffectNumbering::default();
    let keyed = |(index, effect): (usize, &Effect<M>)| match effect {
        Effect::Socket(socket, ToSocket::Stanza(stanza)) if is_response(stanza) => {
            // `StanzaKey::REPEATED` makes the socket drop the stanza if any owner has sent that key
            // before. Without a key of the input, the response gets a random one.
            let key = names.stanza_key(entity, delivery, *socket, stanza, StanzaKey::REPEATED);
            let key = key.filter(|_| has_key_of_input).unwrap_or_else(|| {
                IdempotencyKey::single(random ^ index as u64).for_socket(StanzaKey::REPEATED)
            });
            Some((
                index,
                Effect::Socket(*socket, ToSocket::KeyedStanza(key, stanza.clone())),
            ))
        }
        _ => None,
    };

    effects.iter().enumerate().filter_map(keyed).collect()
}

/// Whether an entity continues after the effect, in a closure that no replica has.
pub fn has_continuation<M: Machine>(effect: &Effect<M>) -> bool {
    matches!(
        effect,
        Effect::Query(..) | Effect::Store(..) | Effect::Ask(..) | Effect::Persist(_, Some(_))
    )
}

/// The key under which the tracker records a step that has changes and these effects. `is_open`:
/// the step opens a request.
///
/// A request gets the derived key `Settled` if the replica can finish it from now on. Under its
/// plain key, a repetition from the socket would run it again.
pub fn step_key<M: Machine>(
    delivery: &DeliveryContext,
    effects: &[Effect<M>],
    is_open: bool,
) -> Option<IdempotencyKey> {
    let key = delivery.key?;
    let is_only_step = || delivery.replies == 0 && !effects.iter().any(has_continuation);
    // A request is settled if it stays open in the replica, or if its response has a second copy.
    // Without a response to a connection, it is settled if this is its only step.
    let is_settled =
        delivery.is_request && (is_open || response_is_kept(effects).unwrap_or_else(is_only_step));

    Some(if is_settled {
        key.derive(KeySource::Settled)
    } else {
        key
    })
}

/// The key of the input, if the step passes that input on or answers it. The effects derive their
/// keys from it, even if the step is replicated.
///
/// The first attempt may have changed nothing, for example before another device enabled carbons,
/// or before a rule removed an occupant. Its effects had this key. The input must stay unsafe until
/// the effects are safe, so that its watermark does not pass them.
///
/// The key is inherited in two cases. The first step of a `Passing` stanza sends a direct stanza or
/// a response. Or a socket's input other than a request routes a message of that client.
pub fn inherited_key<M: Machine>(
    delivery: &DeliveryContext,
    effects: &[Effect<M>],
) -> Option<IdempotencyKey> {
    let is_of_client = |effect: &Effect<M>| {
        let Effect::Route(stanza) = effect else {
            return false;
        };
        matches!(stanza.kind, Kind::Message(_))
            && stanza.from.as_ref().is_some_and(|from| from.is_full())
            && !stanza.is_answer()
    };
    let is_passed_on_or_response = |effect: &Effect<M>| match effect {
        Effect::Route(stanza) | Effect::Fanout { stanza, .. } => {
            input::is_direct(stanza) || is_response(stanza)
        }
        _ => false,
    };

    delivery.key.filter(|_| match delivery.routed {
        RoutedInput::Passing => {
            delivery.replies == 0 && effects.iter().any(is_passed_on_or_response)
        }
        RoutedInput::Change => false,
        RoutedInput::Other => {
            delivery.origin.is_some() && !delivery.is_request && effects.iter().any(is_of_client)
        }
    })
}

/// The key of the input, if a step without changes passes on the stanza of a client or an occupant.
/// The later stanzas of that sender must not overtake it (RFC 6120 §10.1). The entity remembers
/// such a step until it is safe, and makes it pending before a replicated step that sends a stanza.
///
/// Order concerns other stanzas than [`inherited_key`] does. Each routed stanza of a socket counts,
/// and so does each message of a room to its occupants.
pub fn ordered_key<M: Machine>(
    delivery: &DeliveryContext,
    effects: &[Effect<M>],
) -> Option<IdempotencyKey> {
    let is_passing = delivery.routed == RoutedInput::Passing && delivery.replies == 0;
    let is_passed_on = |effect: &Effect<M>| match effect {
        Effect::Route(_) if delivery.origin.is_some() => true,
        // A room keeps no chat state in its history.
        Effect::Fanout { stanza, .. } if stanza.kind == Kind::Message(MessageType::Groupchat) => {
            delivery.replies == 0
        }
        Effect::Route(stanza) | Effect::Fanout { stanza, .. } => {
            is_passing && input::is_direct(stanza)
        }
        _ => false,
    };

    delivery.key.filter(|_| effects.iter().any(is_passed_on))
}

/// The kind of the entity that has run a step.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    /// The entity is an account.
    pub is_account: bool,
    /// The entity is a component or another server.
    pub shares_connections: bool,
}

/// Whether the input of a replicated step stays unsafe until the pending effects are safe.
/// Otherwise the replica alone protects them. `key` is the [`inherited_key`] of the effects.
/// `is_local` tells whether this server has an address.
///
/// The input waits for each message that the receiver may store, because both copies of the step
/// can be lost. A request waits too, so that a slow receiver slows its sender.
pub fn awaits_effects<M: Machine>(
    sender: Sender,
    delivery: &DeliveryContext,
    key: Option<IdempotencyKey>,
    effects: &[Effect<M>],
    is_local: impl Fn(&BareJid) -> bool,
) -> bool {
    let awaits_receiver = |effect: &Effect<M>| {
        let Effect::Route(stanza) = effect else {
            return false;
        };
        match stanza.kind {
            // An error message is awaited only if its receiver is on this server.
            Kind::Message(MessageType::Error) => {
                stanza.to.as_ref().is_some_and(|to| is_local(&to.to_bare()))
            }
            // A request of the API waits for the decision of the receiver.
            Kind::Message(_) if sender.is_account && stanza.trace.is_awaited() => true,
            Kind::Message(MessageType::Chat | MessageType::Normal) => true,
            Kind::Message(MessageType::Groupchat) if sender.is_account => true,
            // A component or another server sends for many users, so a slow receiver must
            // slow all its stanzas.
            _ => sender.shares_connections && !stanza.is_answer(),
        }
    };

    key.is_some() || effects.iter().any(awaits_receiver) || passes_set_request_on(delivery, effects)
}

/// Whether the step of a connection's request routes a `set` request.
fn passes_set_request_on<M: Machine>(delivery: &DeliveryContext, effects: &[Effect<M>]) -> bool {
    delivery.is_request
        && effects
            .iter()
            .any(|effect| matches!(effect, Effect::Route(it) if it.kind == Kind::Iq(IqType::Set)))
}

/// Whether a step without changes must be replicated. `exists`: the address exists. Others get no
/// replica for a refusal.
///
/// A socket does not repeat an answered request, so only the replica can repeat the effects beside
/// the response. The next owner could accept a refused message or change after all, for example
/// when its sender is no longer blocked. Its flow control could defer a repeated `set` request to
/// another address. That request would get a new key, and run twice.
pub fn must_replicate<M: Machine>(
    delivery: &DeliveryContext,
    effects: &[Effect<M>],
    exists: impl FnOnce() -> bool,
) -> bool {
    // These effects are routed stanzas, fan-outs, orders and writes.
    let must_survive = |effect: &Effect<M>| {
        Item::receiver_of(effect).is_some()
            || matches!(effect, Effect::Store(..) | Effect::Persist(..))
    };
    let is_refusal = |effect: &Effect<M>| match effect {
        Effect::Route(it) if it.kind == Kind::Iq(IqType::Error) => {
            delivery.routed == RoutedInput::Change
        }
        Effect::Route(it) | Effect::Socket(_, ToSocket::Stanza(it)) => {
            it.kind == Kind::Message(MessageType::Error)
        }
        _ => false,
    };

    let answers_with_effects = || {
        delivery.is_request
            && response_is_kept(effects).is_some()
            && effects.iter().any(must_survive)
    };

    delivery.key.is_some()
        && (answers_with_effects()
            || passes_set_request_on(delivery, effects)
            || effects.iter().any(is_refusal) && exists())
}

/// Whether a step ignores the entry of another site. An account with sessions must
/// replicate that step.
///
/// That site repeats all entries after the stored cursor. The next owner would drop the later ones,
/// and could accept this one in their state.
///
/// `delivery.arrival` names the [entry](muster_proto::site::entry). The *cursor* is the position up
/// to which this site has confirmed the log of these entries. A step ignores the entry if it is its
/// first step and has no effects.
pub fn ignores_site_entry<M: Machine>(delivery: &DeliveryContext, effects: &[Effect<M>]) -> bool {
    delivery.arrival.is_some()
        && delivery.key.is_some()
        && delivery.replies == 0
        && effects.is_empty()
}

/// Whether the nodes of sockets may hold the only second copy of a step. Pending effects need the
/// backup node. So a step with changes may be deferred only if all its effects go to sockets, and
/// none is a keyed response.
pub fn may_defer<M: Machine>(is_changed: bool, effects: &[Effect<M>]) -> bool {
    let is_for_socket = |it: &Effect<M>| matches!(it, Effect::Socket(_, it) if !matches!(it, ToSocket::KeyedStanza(..)));
    !is_changed || effects.iter().all(is_for_socket)
}

/// The key that the socket of a session keeps with its stanzas of a deferred step. `seen` is the
/// [`step_key`]. `is_whole_response`: no other socket gets an output, and this one gets a response.
///
/// `None`: the next owner could not complete a step that has reached only some sockets, so the step
/// must be replicated.
pub fn copy_key(
    delivery: &DeliveryContext,
    seen: Option<IdempotencyKey>,
    sid: SessionId,
    is_whole_response: impl FnOnce() -> bool,
) -> Option<IdempotencyKey> {
    match delivery.is_request {
        true => seen.filter(|_| is_whole_response()),
        // Any other input of a socket, and any continuation, is replicated.
        false if delivery.origin.is_some() || delivery.replies > 0 => None,
        false => Some(seen?.derive(KeySource::Delivered { sid })),
    }
}

/// Numbers the effects of a step for their idempotency keys. The number depends on the receiver, so
/// it is the same if the step is repeated.
#[derive(Default)]
pub struct EffectNumbering {
    /// The name of each of the first effects.
    first: Vec<u64>,
    /// The number of later uses of each name. A room that ends sends one stanza to
    /// each of its occupants.
    later: BTreeMap<u64, u64>,
}

impl EffectNumbering {
    /// The source of the next effect of an entity for this receiver.
    ///
    /// An effect without a receiver, or of an input without a key, needs no number
    /// and gets the name 0.
    pub fn next(
        &mut self,
        entity: u64,
        delivery: &DeliveryContext,
        receiver: Option<Sequence<'_>>,
    ) -> KeySource {
        let receiver = receiver.filter(|_| delivery.key.is_some());
        let name = receiver.map_or(0, |receiver| self.count(receiver.name()));
        KeySource::Effect {
            actor: entity,
            name,
        }
    }

    /// The key of the next stanza without a number for a socket. It is the same if another owner
    /// repeats the step. `failovers` is the number of owners that have died with the entity.
    ///
    /// The socket drops a stanza whose key it has got from an earlier owner. With
    /// `StanzaKey::REPEATED` in place of `failovers`, it also drops one whose key it has got from
    /// this owner. `Facts::RESULT` marks a result of an archive query.
    pub fn stanza_key(
        &mut self,
        entity: u64,
        delivery: &DeliveryContext,
        socket: SocketId,
        stanza: &Stanza,
        failovers: u32,
    ) -> Option<StanzaKey> {
        let key = delivery.key?;
        let mut name = hash64(
            [socket.node.0, socket.number]
                .map(u64::to_be_bytes)
                .as_flattened(),
        );

        // A repeated step can write other stanzas as well. Those of another kind or
        // sender shift no key.
        if !(delivery.is_request && is_response(stanza)) {
            name ^= hash64(stanza.kind.name().as_bytes()).rotate_left(delivery.replies);
            name ^= stanza
                .from
                .as_ref()
                .map_or(0, |from| hash64(from.as_bare_str().as_bytes()));
        }

        let key = key.derive(KeySource::Effect {
            actor: entity,
            name: self.count(name),
        });

        // A socket also repeats requests if the target of a handover dies. That is no
        // failover of the entity.
        let has_unique_key =
            delivery.replies == 0 || is_response(stanza) || stanza.facts.contains(Facts::RESULT);
        // Each owner passes a repeated response on, also after a handover. The results of an
        // archive arrive in one input with their response.
        let is_passed_on = is_first_routed_step(delivery)
            && (is_response(stanza) || stanza.facts.contains(Facts::RESULT));
        let is_repeated =
            is_passed_on || delivery.is_request && delivery.is_repeated && has_unique_key;

        Some(key.for_socket(if is_repeated {
            StanzaKey::REPEATED
        } else {
            failovers
        }))
    }

    /// The name plus the number of its earlier uses.
    fn count(&mut self, name: u64) -> u64 {
        let mut times = self.first.iter().filter(|known| **known == name).count() as u64;
        if self.first.len() < LINEAR_NAMES_MAX {
            self.first.push(name);
        } else {
            let uses = self.later.entry(name).or_default();
            times += *uses;
            *uses += 1;
        }

        name.wrapping_add(times)
    }
}

#[cfg(test)]
mod tests;
