//! Tracks whether everything that an input caused is safe, with a [`Completion`].
//!
//! Responsibility passes with a commit. A step that changes nothing passes its completion on with
//! its effects. A step that changes its machine settles the completion after the backup has the
//! changes and the pending effects. Writes to the store and messages to people and rooms always
//! keep the completion open, because all nodes can die at once.
//!
//! The effects of a step without changes derive their idempotency keys from the input. Those of a
//! replicated step get keys of the [tracker](crate::delivery::tracker). A repetition can meet other
//! state, and change the machine although its first attempt did not. Two rules keep the keys equal:
//!
//! 1. A step that passes its input on or answers a query
//!    [keeps the key of the input](super::exactly_once::inherited_key) in both cases.
//! 2. A step that refuses a message or a change is
//!    [always replicated](super::exactly_once::must_replicate). So no repetition runs.
//!
//! To *settle* a completion is to declare its part of the work safe. When all clones of the
//! completion are settled, the input is confirmed to its sender. A *continuation* is a later step
//! of the same input, for example after an answer of the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jid::Jid;
use muster_cluster::{Epoch, Incarnation, hash64, simulation};
use muster_proto::machine::{Arrival, SocketId, StanzaKey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::key_source::KeySource;
use crate::poison::Fingerprint;

/// Sources that have the same quotient by this number are adjacent. A tracker can keep
/// them in one entry.
pub const ADJACENT_SOURCES: u64 = 64;
/// The distance of an unknown watermark. It is far from the point at which numbers wrap around.
const UNCONFIRMED_MAX: u32 = 1 << 29;
/// Covers the rounding to seconds, and the difference between the cluster times of two nodes.
const CLOCK_MARGIN_SECONDS: u32 = 2;

/// Identifies a message. A repeated message has the same key, and its receiver drops it. A key has
/// a source, a number and a watermark. The *source* is one sender's sequence of keys. The
/// *watermark* says that all messages of the source with lower numbers are safe, and will not be
/// repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The hash of the source.
    pub source: u64,
    /// The number at the source. It rises and wraps around.
    pub number: u32,
    /// So many numbers before this one can be unconfirmed: see [`Self::watermark`].
    unconfirmed: u32,
    /// Only a repetition has this: no receiver has got the message before this
    /// cluster time, in seconds.
    first_sent: Option<u32>,
}

impl IdempotencyKey {
    /// The key of a message that an actor or its client sends. All messages of the source below
    /// `watermark` are safe.
    pub fn new(source: KeySource, number: u32, watermark: u32) -> Self {
        let (name, kind) = source.numbers();
        Self::from_parts(mix(name, kind), number).with_watermark(watermark)
    }

    /// A key that says nothing about the earlier messages of its source.
    pub const fn from_parts(source: u64, number: u32) -> Self {
        Self {
            source,
            number,
            unconfirmed: UNCONFIRMED_MAX,
            first_sent: None,
        }
    }

    /// This key with another watermark. A watermark above the number counts as unknown.
    pub fn with_watermark(self, watermark: u32) -> Self {
        Self {
            unconfirmed: self.number.wrapping_sub(watermark).min(UNCONFIRMED_MAX),
            ..self
        }
    }

    /// All messages of the source with lower numbers are safe, so a receiver need not
    /// keep their numbers.
    pub fn watermark(self) -> u32 {
        self.number.wrapping_sub(self.unconfirmed)
    }

    /// The key for a repetition of a message that was sent at this cluster time, in seconds.
    pub fn repeated(self, sent: u32) -> Self {
        let sent = sent.saturating_sub(CLOCK_MARGIN_SECONDS);
        Self {
            first_sent: Some(self.first_sent.map_or(sent, |first| first.min(sent))),
            ..self
        }
    }

    /// The key for a message that a dead owner may have sent at an unknown time. Queues treat it as
    /// a repetition. It is probably new, so it causes no search of an archive.
    pub fn possibly_repeated(self) -> Self {
        self.repeated(u32::MAX)
    }

    /// The earliest time at which a receiver can have got the message, in seconds. `None`: this is
    /// the first attempt.
    pub fn first_sent(self) -> Option<u32> {
        self.first_sent
    }

    /// The form of this key that a socket gets: see [`StanzaKey::failovers`].
    pub fn for_socket(self, failovers: u32) -> StanzaKey {
        StanzaKey {
            source: self.source,
            number: self.number,
            watermark: self.watermark(),
            failovers,
        }
    }

    /// The key of a message that is the only one of its source.
    pub fn single(name: u64) -> Self {
        Self::new(KeySource::Single(name), 1, 1)
    }

    /// Whether the key can come from [`IdempotencyKey::single`].
    pub fn is_single(self) -> bool {
        self.number == 1
    }

    /// The key of a message without a durable source. Only the node that has sent the
    /// message repeats it.
    pub fn volatile() -> Self {
        Self::from_parts(simulation::random(), 0).with_watermark(0)
    }

    /// Whether the key can come from [`IdempotencyKey::volatile`].
    pub fn is_volatile(self) -> bool {
        self.number == 0
    }

    /// The key of an effect of the message, or of a record about it.
    ///
    /// Adjacent names give adjacent sources. The stanzas of one step for one
    /// receiver have such names.
    /// The number and the watermark stay, and only the source changes.
    pub fn derive(self, source: KeySource) -> Self {
        let (actor, name) = source.numbers();
        // Actors can differ only in their lowest bits too. The rotation keeps both
        // differences apart.
        let hash = mix(self.source.rotate_left(32) ^ actor, name / ADJACENT_SOURCES);
        Self {
            source: hash ^ (name % ADJACENT_SOURCES),
            ..self
        }
    }
}

fn mix(one: u64, other: u64) -> u64 {
    hash64([one, other].map(u64::to_be_bytes).as_flattened())
}

/// The purpose of a routed input, as far as the keys of its effects depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoutedInput {
    /// The entity answers the stanza or passes it on, usually without a change.
    Passing,
    /// A `set` request to the entity.
    Change,
    /// Any other input.
    #[default]
    Other,
}

/// The socket from which an input came, and the input's number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputOrigin {
    /// The socket. It keeps a copy of the input until the entity reports the input as handled.
    pub socket: SocketId,
    /// The number of the input among those of that socket.
    pub number: u64,
}

/// The context that accompanies an input.
#[derive(Clone, Debug, Default)]
pub struct DeliveryContext {
    /// Open until everything that the input causes is safe.
    pub completion: Completion,
    /// Identifies the input if it can be repeated.
    pub key: Option<IdempotencyKey>,
    /// The socket from which the input came, and its number there.
    pub origin: Option<InputOrigin>,
    /// The number of queries to the store that were answered on the way.
    pub replies: u32,
    /// The number of earlier effects with each name, shared by concurrent continuations.
    /// See [`Self::fork`].
    pub name_uses: Option<Arc<Mutex<BTreeMap<u64, u64>>>>,
    /// The other node that keeps the input until this node confirms it.
    pub from_node: Option<Incarnation>,
    /// The epoch of the view by which the input was first routed, if it has crossed a link or
    /// met a moving slot. Forwarding and repetition do not change it, so it orders the inputs
    /// that wait for a slot.
    pub first_epoch: Option<Epoch>,
    /// The input is an IQ request from a connection of the entity. The effects of the input
    /// do not inherit this.
    pub is_request: bool,
    /// That request only reads, so it can run again if its response is lost.
    pub is_query: bool,
    /// The purpose of an input from another entity, node or site. The effects of the input
    /// do not inherit this.
    pub routed: RoutedInput,
    /// An earlier step of the input has routed a response.
    pub has_responded: bool,
    /// A former owner has begun that request.
    pub is_repeated: bool,
    /// The input is a client's acknowledgement that may wait for other traffic on its link.
    pub may_wait: bool,
    /// Identifies the input in the crash log, while inputs are recorded.
    pub fingerprint: Option<Fingerprint>,
    /// The entry that has brought the input from another site. The effects of the input
    /// do not inherit it.
    pub arrival: Option<Box<Arrival>>,
}

impl DeliveryContext {
    /// The context of a client's input.
    pub fn of_socket(socket: SocketId, number: u64) -> Self {
        Self {
            origin: Some(InputOrigin { socket, number }),
            ..Self::default()
        }
    }

    /// The context of a message that can be repeated, or that its sender waits for.
    pub fn new(completion: Completion, key: Option<IdempotencyKey>) -> Self {
        Self {
            completion,
            key,
            ..Self::default()
        }
    }

    /// Whether the input was delivered before, so that its sender must get no error: see
    /// [`muster_proto::site::replay`].
    pub fn is_replay(&self) -> bool {
        self.arrival
            .as_ref()
            .is_some_and(|arrival| arrival.is_replay)
    }

    /// The context of an effect of the input.
    pub fn for_effect(&self, source: KeySource) -> Self {
        self.clone().into_effect(source)
    }

    /// The context of a response. The key of the first one does not depend on the number of
    /// queries, which can differ in a repetition.
    pub fn for_response(&self, source: KeySource, is_first: bool) -> Self {
        Self {
            replies: if is_first { 0 } else { self.replies },
            ..self.clone()
        }
        .into_effect(source)
    }

    /// The context of the only or last effect. It takes over the completion.
    ///
    /// The key of the effect derives from the key of the input, so a repeated input gives the same
    /// key. `source` names the entity and the receiver of the effect. The new context keeps no
    /// other field of the input.
    pub fn into_effect(self, source: KeySource) -> Self {
        let (actor, name) = source.numbers();
        // Each continuation of the input, and each further use of a name, must
        // get a key of its own.
        let mut name = name.wrapping_add(u64::from(self.replies) << 32);

        if let Some(uses) = &self.name_uses {
            let mut uses = uses.lock();
            let count = uses.entry(name).or_default();
            name = name.wrapping_add(*count << 48);
            *count += 1;
        }

        Self::new(
            self.completion,
            self.key
                .map(|key| key.derive(KeySource::Effect { actor, name })),
        )
    }

    /// The context of a copy for one of many receivers.
    pub fn copy_for(&self, receiver: &Jid) -> Self {
        let name = |key: IdempotencyKey| key.derive(KeySource::at(receiver.as_str()));
        Self {
            from_node: self.from_node,
            first_epoch: self.first_epoch,
            arrival: self.arrival.clone(),
            ..Self::new(self.completion.clone(), self.key.map(name))
        }
    }

    /// Prepares for several continuations of one step. Their effects for one receiver would
    /// otherwise have equal keys, and that receiver would drop all but the first.
    pub fn fork(&mut self) {
        if self.key.is_some() {
            self.name_uses.get_or_insert_default();
        }
    }

    /// The context of the answer to a query that the input caused.
    pub fn for_reply(&self) -> Self {
        Self {
            replies: self.replies + 1,
            origin: None,
            ..self.clone()
        }
    }
}

/// Accompanies the work that an input causes. A completion and its input are *open* until all that
/// work is safe, and the completion is settled.
///
/// If an open completion is dropped, nobody is informed, and the sender repeats its message to the
/// next owner.
#[derive(Debug, Default)]
pub struct Completion(Option<Arc<CompletionState>>);

/// The state that all clones of a completion share.
pub struct CompletionState {
    /// The number of open completions, and the flags [`LOST`] and [`WATCHED`].
    state: AtomicUsize,
    /// The function that runs when all are settled.
    callback: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

/// A completion was dropped without being settled.
const LOST: usize = 1 << (usize::BITS - 1);
/// A function is registered.
const WATCHED: usize = LOST >> 1;

impl std::fmt::Debug for CompletionState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompletionState")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl CompletionState {
    /// A completion and its shared state.
    pub fn new() -> (Completion, Arc<Self>) {
        let open = Arc::new(Self {
            state: AtomicUsize::new(1),
            callback: Mutex::default(),
        });
        (Completion(Some(open.clone())), open)
    }

    /// Whether all completions are settled.
    pub fn is_safe(&self) -> bool {
        self.state.load(Ordering::Acquire) & !WATCHED == 0
    }

    /// Whether some completions are not settled yet, and none was dropped.
    pub fn is_open(&self) -> bool {
        !self.is_safe() && self.state.load(Ordering::Acquire) & LOST == 0
    }

    /// Whether a function is registered already.
    pub fn is_watched(&self) -> bool {
        self.state.load(Ordering::Acquire) & WATCHED != 0
    }

    /// Runs the function when all completions are settled, perhaps at once.
    pub fn watch(&self, then: impl FnOnce() + Send + 'static) {
        *self.callback.lock() = Some(Box::new(then));
        if self.state.fetch_or(WATCHED, Ordering::AcqRel) & !WATCHED == 0 {
            self.close();
        }
    }

    /// Runs the registered function, at most once.
    fn close(&self) {
        let then = self.callback.lock().take();
        if let Some(then) = then {
            then();
        }
    }
}

impl Completion {
    /// A completion that runs a function when it and all its clones are settled.
    pub fn new(then: impl FnOnce() + Send + 'static) -> Self {
        let (completion, open) = CompletionState::new();
        open.watch(then);
        completion
    }

    /// The state of this completion and all its clones. `None`: nobody waits for it.
    pub fn state(&self) -> Option<Arc<CompletionState>> {
        self.0.clone()
    }

    /// Declares that everything which this completion represents is safe. The last clone that is
    /// settled runs the registered function.
    pub fn settle(mut self) {
        let Some(open) = self.0.take() else { return };
        if open.state.fetch_sub(1, Ordering::AcqRel) == WATCHED | 1 {
            open.close();
        }
    }
}

impl Clone for Completion {
    fn clone(&self) -> Self {
        if let Some(open) = &self.0 {
            open.state.fetch_add(1, Ordering::AcqRel);
        }
        Self(self.0.clone())
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(open) = &self.0 {
            open.state.fetch_or(LOST, Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(actor: u64, name: u64) -> KeySource {
        KeySource::Effect { actor, name }
    }

    #[test]
    fn a_completion_is_settled_when_all_its_clones_are() {
        let told = Arc::new(AtomicUsize::new(0));
        let completion = |told: &Arc<AtomicUsize>| {
            let told = told.clone();
            Completion::new(move || {
                told.fetch_add(1, Ordering::Relaxed);
            })
        };
        let one = completion(&told);
        let other = completion(&told);
        let replicas = (one.clone(), other.clone());
        one.settle();
        other.settle();
        assert_eq!(told.load(Ordering::Relaxed), 0);
        replicas.0.settle();
        assert_eq!(told.load(Ordering::Relaxed), 1);
        drop(replicas.1);
        assert_eq!(
            told.load(Ordering::Relaxed),
            1,
            "what was dropped is not safe"
        );
        Completion::default().settle();
    }

    #[test]
    fn late_requests_for_the_result_are_answered_at_once() {
        let told = Arc::new(AtomicUsize::new(0));
        let tell = |told: &Arc<AtomicUsize>| {
            let told = told.clone();
            move || {
                told.fetch_add(1, Ordering::Relaxed);
            }
        };
        let (one, first) = CompletionState::new();
        let (other, second) = CompletionState::new();
        first.watch(tell(&told));
        assert!(first.is_watched() && !first.is_safe());
        one.settle();
        other.settle();
        assert!(first.is_safe() && second.is_safe() && !second.is_watched());
        second.watch(tell(&told));
        assert_eq!(told.load(Ordering::Relaxed), 2);
        let (dropped, open) = CompletionState::new();
        drop(dropped);
        open.watch(tell(&told));
        assert!(!open.is_safe() && told.load(Ordering::Relaxed) == 2);
    }

    #[test]
    fn effects_of_a_repeated_input_have_the_same_idempotency_keys() {
        let key = IdempotencyKey::new(KeySource::Single(7), 9, 9);
        assert_eq!(key.derive(effect(3, 0)), key.derive(effect(3, 0)));
        assert_ne!(key.derive(effect(3, 0)), key.derive(effect(3, 1)));
        assert_ne!(key.derive(effect(3, 0)), key.derive(effect(4, 0)));
        assert_ne!(
            key.derive(effect(3, 0)).derive(effect(1, 0)),
            key.derive(effect(3, 1)).derive(effect(0, 0))
        );
        assert_eq!(key.derive(effect(3, 0)).number, 9);
        let delivery = DeliveryContext::new(Completion::default(), Some(key));
        assert_ne!(
            delivery.for_effect(effect(3, 0)).key,
            delivery.for_reply().for_effect(effect(3, 0)).key
        );
    }

    #[test]
    fn concurrent_continuations_give_their_effects_different_keys() {
        let keys = || {
            let mut delivery = DeliveryContext::new(
                Completion::default(),
                Some(IdempotencyKey::new(KeySource::Single(7), 9, 9)),
            );
            delivery.fork();
            [(); 2].map(|()| delivery.for_reply().for_effect(effect(3, 0)).key)
        };
        assert_ne!(keys()[0], keys()[1]);
        assert_eq!(keys(), keys());
    }
}
