//! The delivery *tracker* of an entity: inputs that it has handled, and effects that are not safe
//! yet. The backup holds a copy.
//!
//! Each input has an [idempotency key](crate::delivery::completion::IdempotencyKey), which names a
//! source, such as a client's stream. The tracker remembers a source until it has been silent for
//! the [retention time](crate::delivery::retention). *Adjacent* sources differ only in their lowest
//! bits, and can share an entry.
//!
//! The *pending effects* of a step stay until their receivers or the store confirm them. A
//! new owner repeats them. The entity's actor changes the tracker at each step, and sends
//! a `TrackerDelta` to the backup node. A *long fan-out* is a stanza of a room for
//! hundreds of receivers.
//!
//! The tracker also has the [open requests](muster_proto::machine::OpenRequest). A *fan-out* is an
//! effect that sends one stanza to a list of receivers. An entity *fans out* if one input can cause
//! many messages, as in a room.

mod receivers;
mod stored;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::{HandledNumbers, Incarnation, hash64, simulation};
use muster_proto::machine::{
    ClusterTime, Effect, Machine, OpenRequest, Order, SocketId, StanzaKey, ToSocket,
};
use muster_proto::session::unreplicated::Client;
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{Facts, Stanza};
use muster_proto::store::Write;
use muster_proto::wire;
use serde::{Deserialize, Serialize};

use self::receivers::ReceiverLog;
pub use self::receivers::{Difference, is_long};
pub use self::stored::StoredKeys;
use crate::delivery::completion::{ADJACENT_SOURCES, IdempotencyKey};
use crate::delivery::input::{is_direct, is_response};
use crate::delivery::key_source::KeySource;
use crate::delivery::retention::RETENTION_SECONDS_MIN;
use crate::runtime::sabotage;

/// With more sources than this, silent ones are removed.
const PRUNE_THRESHOLD: usize = 8;
/// The list of sources grows by at most so many entries at once.
const GROWTH_MAX: usize = 64;
/// The limit of entries for sources. Beyond it the one that has been silent for longest is removed.
pub(crate) const SOURCES_MAX: usize = 4_096;
/// The further sources that an entity keeps if it fans out. Each occupant of a very
/// large room is a source.
const FANOUT_SOURCES_MAX: usize = 65_536;
/// The numbers of a source that is silent for longer can have wrapped around, and are void: one
/// week, besides the retention.
const VALID_SECONDS: u32 = 7 * 86_400;
/// A tracker without pending effects keeps room for at most so many steps.
const IDLE_CAPACITY_MAX: usize = 16;

/// Handled inputs and pending effects of an entity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryTracker {
    /// Sorted by [`range_of`]. An account may have received messages from hundreds of rooms, and
    /// each input needs a look-up.
    sources: Vec<Source>,
    all_pending: VecDeque<PendingEffects>,
    large: Option<Box<LargeTracker>>,
    /// The number of the last pending effects.
    last: u32,
    /// Distinguishes these numbers from those of an earlier entity at this address.
    generation: u32,
    /// The tracker has all inputs that have arrived after this time, in seconds.
    complete_since: u32,
    /// The number of owners that have died with this entity.
    failovers: u32,
    /// Set while the owner may defer changes.
    pub copies: Option<Box<CopyHolders>>,
    /// For tests of upgrades. The next version has one more field.
    #[cfg(feature = "next-version")]
    #[serde(default, with = "wire::Since::<{ wire::NEXT }>")]
    steps: u64,
}

/// The parts of a tracker that only a large room needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LargeTracker {
    receivers: [ReceiverLog; 3],
    /// The sources beyond [`SOURCES_MAX`], by name.
    sources: BTreeMap<u64, Source>,
    /// Old sources are removed at this number of sources.
    prune_at: usize,
}

impl LargeTracker {
    /// Adds a source. At the size `prune_at`, it first removes the silent sources, and the oldest
    /// ones beyond the limit.
    ///
    /// Returns the time of the newest source that it has removed, or 0.
    fn add_source(&mut self, new: Source, time: TrackerTime) -> u32 {
        let mut removed_at = 0;
        if self.sources.len() >= self.prune_at {
            let mut oldest_first = Vec::from_iter(self.sources.values().map(|it| (it.at, it.name)));
            oldest_first.sort_unstable();
            for (at, name) in oldest_first {
                if at < time.horizon() || self.sources.len() > FANOUT_SOURCES_MAX {
                    self.sources.remove(&name);
                    removed_at = at;
                }
            }
            self.prune_at = self.sources.len() + SOURCES_MAX;
        }

        self.sources.insert(new.name, new);
        removed_at
    }
}

/// The number that reports the long fan-outs of a step as safe, while its writes can still wait for
/// the store. No pending step has this number. The function is its own inverse.
pub fn fanouts_of(number: u32) -> u32 {
    number ^ (1 << 31)
}

/// As [`fanouts_of`], for the writes of a step whose messages can still be on their way.
pub fn writes_of(number: u32) -> u32 {
    number ^ (1 << 30)
}

/// The connections whose nodes can have changes that the replica lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyHolders {
    /// The node that makes these changes.
    pub owner: Incarnation,
    /// The connections.
    pub clients: Box<[Client]>,
}

/// The time at which a tracker records an input.
#[derive(Clone, Copy)]
pub struct TrackerTime {
    /// The cluster time.
    pub now: ClusterTime,
    /// See [`crate::delivery::retention`].
    pub retention_seconds: u32,
    /// The tracker belongs to an entity that fans out, and keeps more sources.
    pub fans_out: bool,
}

impl TrackerTime {
    /// The time for which a key from that second must still be kept.
    pub fn remaining(self, recorded_at: u32) -> Duration {
        let age = seconds(self.now).saturating_sub(recorded_at);
        Duration::from_secs(self.retention_seconds.saturating_sub(age).into())
    }

    /// A source that has been silent since before this second may be removed.
    fn horizon(self) -> u32 {
        seconds(self.now).saturating_sub(self.retention_seconds)
    }

    /// This time for an entity whose kind has that value of `FANS_OUT`.
    pub fn with_fanout(self, fans_out: bool) -> Self {
        Self { fans_out, ..self }
    }
}

impl From<ClusterTime> for TrackerTime {
    fn from(now: ClusterTime) -> Self {
        Self {
            now,
            retention_seconds: RETENTION_SECONDS_MIN,
            fans_out: false,
        }
    }
}

/// A source of inputs, or adjacent sources from which the same numbers have arrived. A login causes
/// hundreds of those.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    /// The source that has created the entry.
    name: u64,
    /// The sources of the entry: see [`bit_of`].
    members: u64,
    /// The time of the last input, in seconds.
    at: u32,
    numbers: HandledNumbers,
}

/// The effects of a step that are not safe yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingEffects {
    /// Their number in the tracker.
    pub number: u32,
    /// The cluster time of the step, in seconds.
    pub at: u32,
    /// The key that replaces the one of their number: see
    /// [`inherited_key`](super::exactly_once::inherited_key).
    pub key: Option<IdempotencyKey>,
    /// Messages to others, and writes to the store.
    #[serde(serialize_with = "wire::known")]
    pub items: Vec<Item>,
}

/// An effect that must survive the death of its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Item {
    Route(Stanza),
    Fanout(Stanza, Vec<Jid>),
    Order(BareJid, Order),
    Store(Vec<Write>),
    /// A fan-out of a large room. Only a [`TrackerDelta`] has the difference here; a
    /// tracker keeps it apart.
    LongFanout(Stanza, Difference),
    /// A request without a response. It has a number of its own.
    Request(Box<OpenRequest>),
    /// A response for a client without stream management.
    Response(SocketId, StanzaKey, Stanza),
}

/// The change of a tracker, which is sent to the backup with the changes of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackerDelta {
    /// The inputs that the earlier steps of a batch have handled, oldest first.
    pub seen_earlier: Vec<IdempotencyKey>,
    /// The effects of these steps and of unsafe steps without changes, and the requests that the
    /// last step has opened.
    pub pending_earlier: Vec<PendingEffects>,
    /// The input that was handled.
    pub seen: Option<IdempotencyKey>,
    /// The effects that it caused.
    pub pending: Option<PendingEffects>,
    /// Numbers of effects that are safe.
    pub done: Vec<u32>,
    /// The new value of [`DeliveryTracker::copies`].
    pub copies: Option<Option<Box<CopyHolders>>>,
}

/// The effects of a step that are numbered together, because they have the same receiver.
#[derive(Clone, Copy)]
pub struct Sequence<'a> {
    receiver: &'a str,
    /// Direct stanzas have their own numbers. A further effect of a repeated step, such as a
    /// presence, must not take their keys.
    is_direct: bool,
}

impl<'a> Sequence<'a> {
    /// The sequence for this receiver.
    pub fn to(receiver: &'a str) -> Self {
        Self {
            receiver,
            is_direct: false,
        }
    }

    /// The sequence of a routed stanza. A response keeps its number if a repeated query
    /// finds more results.
    fn of(stanza: &'a Stanza) -> Option<Self> {
        let receiver = if is_response(stanza) {
            "/response"
        } else {
            stanza.to.as_ref()?.as_str()
        };
        Some(Self {
            receiver,
            is_direct: is_direct(stanza),
        })
    }

    fn of_fanout(stanza: &Stanza) -> Self {
        Self {
            receiver: "",
            is_direct: is_direct(stanza),
        }
    }

    /// The name of the first effect.
    pub fn name(self) -> u64 {
        let name = hash64(self.receiver.as_bytes());
        if self.is_direct { !name } else { name }
    }
}

impl Item {
    /// The persistent form of an effect. Queries and most messages to sockets have none.
    fn of<M: Machine>(effect: &Effect<M>) -> Option<Self> {
        Some(match effect {
            Effect::Route(stanza) => Self::Route(stanza.clone()),
            Effect::Fanout { stanza, to } if is_long(stanza, to) => {
                Self::LongFanout(stanza.clone(), Difference::default())
            }
            Effect::Fanout { stanza, to } => Self::Fanout(stanza.clone(), to.clone()),
            Effect::Order(account, order) => Self::Order(account.clone(), order.clone()),
            Effect::Store(writes, _) | Effect::Persist(writes, _) => Self::Store(writes.clone()),
            Effect::Socket(socket, ToSocket::KeyedStanza(key, it)) => {
                Self::Response(*socket, *key, it.clone())
            }
            Effect::Socket(..) | Effect::Query(..) | Effect::Ask(..) | Effect::Connect(_) => {
                return None;
            }
        })
    }

    /// The effects that have a receiver, for [`DeliveryTracker::add_routed`]. Each fan-out
    /// has its whole list.
    pub fn routed<M: Machine>(effects: &[Effect<M>]) -> Vec<Self> {
        let item = |effect: &Effect<M>| match effect {
            Effect::Fanout { stanza, to } => Some(Self::Fanout(stanza.clone(), to.clone())),
            other => Self::receiver_of(other).and_then(|_| Self::of(other)),
        };
        effects.iter().filter_map(item).collect()
    }

    /// The receiver of an effect, if it has one. Empty for many receivers. All IQ
    /// responses share one name.
    pub fn receiver_of<M: Machine>(effect: &Effect<M>) -> Option<Sequence<'_>> {
        match effect {
            Effect::Route(stanza) => Sequence::of(stanza),
            Effect::Order(account, _) => Some(Sequence::to(account.as_str())),
            Effect::Fanout { stanza, .. } => Some(Sequence::of_fanout(stanza)),
            Effect::Socket(..)
            | Effect::Query(..)
            | Effect::Store(..)
            | Effect::Persist(..)
            | Effect::Ask(..)
            | Effect::Connect(_) => None,
        }
    }

    /// The receiver, as [`Item::receiver_of`].
    pub fn receiver(&self) -> Option<Sequence<'_>> {
        match self {
            Self::Route(stanza) => Sequence::of(stanza),
            Self::Order(account, _) => Some(Sequence::to(account.as_str())),
            Self::Fanout(stanza, _) | Self::LongFanout(stanza, _) => {
                Some(Sequence::of_fanout(stanza))
            }
            Self::Store(_) | Self::Request(_) | Self::Response(..) => None,
        }
    }

    /// Whether the item is a reason to record its step. A mere chat state is none.
    fn is_worth_keeping(&self) -> bool {
        match self {
            Self::Route(stanza) | Self::Fanout(stanza, _) | Self::LongFanout(stanza, _) => {
                stanza.facts == Facts::empty() || !stanza.facts.only_chat_state()
            }
            Self::Order(..) | Self::Store(_) | Self::Request(_) | Self::Response(..) => true,
        }
    }
}

impl PendingEffects {
    /// Removes the data of all writes. The items stay, because their positions name
    /// the other effects.
    fn clear_writes(&mut self) {
        for item in &mut self.items {
            if let Item::Store(writes) = item {
                *writes = Vec::new();
            }
        }
    }

    /// The long fan-outs, each with the index of its log.
    fn long_fanouts(&mut self) -> impl Iterator<Item = (usize, &mut Difference)> {
        self.items.iter_mut().filter_map(|item| match item {
            Item::LongFanout(stanza, difference) => Some((receivers::log_of(stanza), difference)),
            _ => None,
        })
    }
}

impl DeliveryTracker {
    /// The tracker of an entity that loads from the store now. `generation` is a random number.
    pub fn new(now: ClusterTime, generation: u32) -> Self {
        // The numbers 0 and 1 belong to keys without a sequence.
        Self {
            last: 1,
            generation,
            complete_since: seconds(now),
            ..Self::default()
        }
    }

    /// The key of the pending effects of that number. `entity` is the hash of the entity's name.
    /// Its watermark is the number of the oldest step whose effects are still pending.
    pub fn key_of(&self, entity: u64, number: u32) -> IdempotencyKey {
        // An open request sends nothing under its own number.
        let oldest = self
            .all_pending
            .iter()
            .find(|it| !matches!(it.items[..], [Item::Request(_)]));
        let source = KeySource::PendingEffects {
            entity,
            generation: self.generation,
        };

        IdempotencyKey::new(source, number, oldest.map_or(number, |it| it.number))
    }

    /// The key of an input, with a watermark that passes no pending effects of its source, up to
    /// the number `last_inherited`.
    ///
    /// These effects come from a former owner, and have the key of their input. A higher watermark
    /// would make their receivers drop them as already handled.
    /// `last_inherited` is the number of the last pending step that this owner has taken over.
    pub fn limit_watermark(&self, key: IdempotencyKey, last_inherited: u32) -> IdempotencyKey {
        let inherited = self
            .all_pending
            .iter()
            .take_while(|it| !is_ahead(it.number, last_inherited));
        let oldest = inherited
            .filter_map(|it| it.key)
            .find(|it| it.source == key.source);

        match oldest {
            Some(oldest) if is_ahead(key.watermark(), oldest.number) => {
                key.with_watermark(oldest.number)
            }
            _ => key,
        }
    }

    /// Records the effects of a step, if any of them must survive. `key` becomes
    /// [`PendingEffects::key`].
    pub fn add_pending<M: Machine>(
        &mut self,
        effects: &[Effect<M>],
        key: Option<IdempotencyKey>,
        now: ClusterTime,
    ) -> Option<PendingEffects> {
        self.add_items(
            effects.iter().filter_map(Item::of).collect(),
            effects,
            key,
            now,
        )
    }

    /// As [`Self::add_pending`], for a step that has changed only the record of an open request. It
    /// omits the data of the request's writes.
    ///
    /// A new owner runs an open request again. The writes of an answered one could overwrite later
    /// changes of other writers.
    pub fn add_pending_of_request<M: Machine>(
        &mut self,
        effects: &[Effect<M>],
        key: Option<IdempotencyKey>,
        now: ClusterTime,
    ) -> Option<PendingEffects> {
        let item = |effect: &Effect<M>| match effect {
            Effect::Store(..) => Some(Item::Store(Vec::new())),
            other => Item::of(other),
        };
        self.add_items(effects.iter().filter_map(item).collect(), effects, key, now)
    }

    /// Records these items as one step, unless none of them is worth keeping.
    fn add_items<M: Machine>(
        &mut self,
        items: Vec<Item>,
        effects: &[Effect<M>],
        key: Option<IdempotencyKey>,
        now: ClusterTime,
    ) -> Option<PendingEffects> {
        if !items.iter().any(Item::is_worth_keeping) {
            return None;
        }

        let lists = effects.iter().filter_map(|effect| match effect {
            Effect::Fanout { stanza, to } if is_long(stanza, to) => Some(to),
            _ => None,
        });
        Some(self.push_with_lists(items, lists, key, now))
    }

    /// Records the result of [`Item::routed`] as the pending effects of one step. `key` is
    /// the key of its input.
    pub fn add_routed(
        &mut self,
        items: Vec<Item>,
        key: IdempotencyKey,
        now: ClusterTime,
    ) -> PendingEffects {
        let mut lists = Vec::new();
        let take_long_list = |item| match item {
            Item::Fanout(stanza, to) if is_long(&stanza, &to) => {
                lists.push(to);
                Item::LongFanout(stanza, Difference::default())
            }
            other => other,
        };
        let items = items.into_iter().map(take_long_list).collect();

        self.push_with_lists(items, lists.iter(), Some(key), now)
    }

    /// Records one step. `lists` has the receivers of each [`Item::LongFanout`].
    ///
    /// The tracker keeps each list in a log, as its difference from the previous list. Only the
    /// returned copy, which goes to the backup node, has those differences in its items.
    fn push_with_lists<'a>(
        &mut self,
        items: Vec<Item>,
        lists: impl Iterator<Item = &'a Vec<Jid>>,
        key: Option<IdempotencyKey>,
        now: ClusterTime,
    ) -> PendingEffects {
        let mut pending = self.push(items, key, now);
        for ((log, difference), to) in pending.long_fanouts().zip(lists) {
            *difference = self.large.get_or_insert_default().receivers[log].append(self.last, to);
        }
        pending
    }

    /// Records an open request.
    pub fn add_request(&mut self, request: OpenRequest, now: ClusterTime) -> PendingEffects {
        self.push(vec![Item::Request(Box::new(request))], None, now)
    }

    fn push(
        &mut self,
        items: Vec<Item>,
        key: Option<IdempotencyKey>,
        now: ClusterTime,
    ) -> PendingEffects {
        // `sequence_step` is 1, except in a simulation.
        self.last = self.last.wrapping_add(simulation::sequence_step());
        let pending = PendingEffects {
            number: self.last,
            at: seconds(now),
            key,
            items,
        };
        self.all_pending.push_back(pending.clone());
        pending
    }

    /// Removes the pending effects of that number, because they are safe. A number from
    /// [`fanouts_of`] or [`writes_of`] removes only that part of its step.
    pub fn done(&mut self, number: u32) {
        for log in self.large.iter_mut().flat_map(|large| &mut large.receivers) {
            log.done(number);
            log.done(fanouts_of(number));
        }

        match self
            .all_pending
            .iter()
            .position(|it| it.number == number || it.number == writes_of(number))
        {
            Some(at) if self.all_pending[at].number == number => drop(self.all_pending.remove(at)),
            Some(at) => self.all_pending[at].clear_writes(),
            None => {}
        }

        if self.all_pending.is_empty() && self.all_pending.capacity() > IDLE_CAPACITY_MAX {
            self.all_pending = VecDeque::new();
        }
    }

    /// Whether a new owner would repeat writes of the pending effects of that number.
    pub fn has_writes(&self, number: u32) -> bool {
        let is_write = |item: &Item| matches!(item, Item::Store(writes) if !writes.is_empty());
        self.all_pending
            .iter()
            .find(|it| it.number == number)
            .is_some_and(|it| it.items.iter().any(is_write))
    }

    /// The number of steps from which the delta removes only the writes: see [`writes_of`].
    /// The backup node checks the numbering of a frame with this, because each such removal
    /// counts as a change.
    pub fn write_removals(&self, delta: &TrackerDelta) -> usize {
        let is_removal = |done: u32| {
            let step = self
                .all_pending
                .iter()
                .find(|it| it.number == done || it.number == writes_of(done));
            step.is_some_and(|step| step.number != done)
        };
        delta.done.iter().filter(|done| is_removal(**done)).count()
    }

    /// Records that the owner has died.
    pub fn count_death(&mut self) {
        self.failovers = self.failovers.saturating_add(1);
    }

    /// The number of owners that have died with this entity.
    pub fn failovers(&self) -> u32 {
        self.failovers
    }

    /// The pending effects, in order.
    pub fn all_pending(&self) -> impl DoubleEndedIterator<Item = &PendingEffects> {
        self.all_pending.iter()
    }

    /// Frees spare capacity. A room can stay quiet for days, so its tracker also removes silent
    /// sources. Returns the time after which another call can free more.
    pub fn shrink(&mut self, time: TrackerTime) -> Option<Duration> {
        let has_many = |tracker: &Self| time.fans_out && tracker.sources.len() >= PRUNE_THRESHOLD;
        if has_many(self) {
            self.remove_silent(time);
        }

        self.sources.shrink_to_fit();
        self.all_pending.shrink_to_fit();
        has_many(self).then_some(Duration::from_secs(time.retention_seconds.into()))
    }

    /// Removes the sources that have been silent for longer than the retention.
    fn remove_silent(&mut self, time: TrackerTime) {
        for source in self
            .sources
            .extract_if(.., |source| source.at < time.horizon())
        {
            self.complete_since = self.complete_since.max(source.at);
        }
    }

    /// Excludes the time in which no node ran from the silence of each source. The restored
    /// entities still repeat their effects.
    /// Called when an entity is restored from the store after an orderly stop.
    pub fn exclude_downtime(&mut self, downtime: Duration) {
        let seconds = u32::try_from(downtime.as_secs()).unwrap_or(u32::MAX);
        let further = self
            .large
            .iter_mut()
            .flat_map(|large| large.sources.values_mut());
        for source in self.sources.iter_mut().chain(further) {
            source.at = source.at.saturating_add(seconds);
        }
    }

    /// The time of the last recorded input, in seconds.
    pub fn last_input_at(&self) -> Option<u32> {
        let all = self
            .sources
            .iter()
            .chain(self.large.iter().flat_map(|large| large.sources.values()));
        all.map(|source| source.at).max()
    }

    /// The pending effects for a new owner, without any [`Item::LongFanout`]. A fan-out that is
    /// safe has no receivers.
    pub fn to_repeat(&self) -> Vec<PendingEffects> {
        let mut all: Vec<_> = self.all_pending.iter().cloned().collect();
        let Some(large) = &self.large else { return all };

        let mut lists = large
            .receivers
            .each_ref()
            .map(|log| log.pending().peekable());

        for PendingEffects { number, items, .. } in &mut all {
            for item in items {
                let Item::LongFanout(stanza, _) = item else {
                    continue;
                };
                let list = lists[receivers::log_of(stanza)].next_if(|(step, _)| *step == *number);
                let to = list.map(|(_, to)| to.to_vec()).unwrap_or_default();
                *item = Item::Fanout(stanza.clone(), to);
            }
        }

        all
    }

    /// The approximate number of receivers that have not confirmed messages of a large room.
    pub fn pending_receivers(&self) -> usize {
        self.large.as_ref().map_or(0, |large| {
            large.receivers[receivers::MESSAGES].pending_count()
        })
    }

    /// Whether the tracker is empty.
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty() && self.all_pending.is_empty()
    }

    /// Whether no effects are pending.
    pub fn is_settled(&self) -> bool {
        self.all_pending.is_empty()
    }

    /// Whether the input was handled before.
    pub fn contains(&self, key: IdempotencyKey) -> bool {
        let known = self
            .source(key.source)
            .is_some_and(|source| source.numbers.contains(key.number));
        known && !sabotage::is_on(sabotage::DEDUP_OFF)
    }

    /// As [`Self::contains`], for a source that also uses its numbers for other receivers. Such
    /// numbers can wrap around while this entity hears nothing, so an entry that is older than
    /// `VALID_SECONDS` beyond the retention is ignored.
    pub fn contains_at(&self, key: IdempotencyKey, time: impl Into<TrackerTime>) -> bool {
        let source = self
            .source(key.source)
            .filter(|source| source.is_valid(time.into()));
        source.is_some_and(|it| it.numbers.contains(key.number))
            && !sabotage::is_on(sabotage::DEDUP_OFF)
    }

    /// Whether the tracker knows the input only by a watermark of its source.
    pub fn is_confirmed(&self, key: IdempotencyKey) -> bool {
        self.source(key.source)
            .is_some_and(|source| source.numbers.is_confirmed(key.number))
    }

    /// Whether the input is older than the records of the tracker, and these have nothing of its
    /// source or only later inputs. The tracker then cannot tell whether the input was handled, so
    /// an account searches its archive for the message.
    pub fn may_have_missed(&self, key: IdempotencyKey) -> bool {
        self.is_before_records(key)
            && self
                .source(key.source)
                .is_none_or(|it| it.numbers.has_skipped(key.number))
    }

    /// Whether the input is a repetition whose first attempt is older than the
    /// records of the tracker.
    pub fn is_before_records(&self, key: IdempotencyKey) -> bool {
        key.first_sent()
            .is_some_and(|sent| sent <= self.complete_since)
    }

    /// Whether the input was handled before. If not, it is recorded.
    pub fn record(&mut self, key: IdempotencyKey, time: impl Into<TrackerTime>) -> bool {
        let time: TrackerTime = time.into();
        let name = key.source;
        let members = bit_of(name);
        let source = match self.index_of(name) {
            Some(place) => self.sources.get_mut(place),
            None => self
                .large
                .as_mut()
                .and_then(|large| large.sources.get_mut(&name)),
        };

        let is_new = match source {
            Some(source) if source.members == members => source.record(key, time),
            Some(shared) => {
                // The entry also stands for adjacent sources, which have not sent this number. So
                // this source leaves the entry.
                shared.members &= !members;
                let mut source = Source {
                    name,
                    members,
                    ..shared.clone()
                };
                let is_new = source.record(key, time);
                self.add_source(source, time);
                is_new
            }
            None => {
                self.add_source(Source::new(key, time), time);
                true
            }
        };

        !is_new && !sabotage::is_on(sabotage::DEDUP_OFF)
    }

    /// Adds one source that no entry has. It joins an adjacent entry that has the same numbers, if
    /// there is one. An entity that fans out keeps the sources beyond `SOURCES_MAX` apart, and any
    /// other entity removes its oldest.
    fn add_source(&mut self, new: Source, time: TrackerTime) {
        let equal = self.find_adjacent(new.name, |it| it.numbers == new.numbers);
        if let Some(entry) = equal.and_then(|place| self.sources.get_mut(place)) {
            entry.members |= new.members;
            entry.at = entry.at.max(new.at);
        } else if time.fans_out && self.sources.len() >= SOURCES_MAX {
            let removed_at = self.large.get_or_insert_default().add_source(new, time);
            self.complete_since = self.complete_since.max(removed_at);
        } else {
            self.make_room(time);
            let place = self
                .sources
                .partition_point(|it| range_of(it.name) < range_of(new.name));
            self.sources.insert(place, new);
        }
    }

    /// Forgets an input that is the only one of its source, so that its repetition is handled
    /// again. Called when a message of the API is refused, because its sender may try again
    /// with the same key.
    pub fn forget(&mut self, key: IdempotencyKey) {
        let stays = |it: &mut Source| {
            // An entry that has further numbers stays as it is.
            if range_of(it.name) == range_of(key.source) && it.numbers.has_only(key.number) {
                it.members &= !bit_of(key.source);
            }
            it.members != 0
        };

        self.sources.retain_mut(stays);
        if let Some(large) = &mut self.large {
            large.sources.retain(|_, it| stays(it));
        }
    }

    fn source(&self, name: u64) -> Option<&Source> {
        let further = || self.large.as_ref()?.sources.get(&name);
        self.index_of(name)
            .map(|place| &self.sources[place])
            .or_else(further)
    }

    /// The index of a source.
    fn index_of(&self, name: u64) -> Option<usize> {
        self.find_adjacent(name, |it| it.members & bit_of(name) != 0)
    }

    /// The index of a wanted entry among those that are adjacent to a source.
    fn find_adjacent(&self, name: u64, is_wanted: impl Fn(&Source) -> bool) -> Option<usize> {
        let first = self
            .sources
            .partition_point(|it| range_of(it.name) < range_of(name));
        let mut adjacent = self.sources[first..]
            .iter()
            .take_while(|it| range_of(it.name) == range_of(name));
        Some(first + adjacent.position(is_wanted)?)
    }

    /// Makes room for one more source. Silent sources go first, and at the limit
    /// the oldest one goes.
    fn make_room(&mut self, time: TrackerTime) {
        if self.sources.len() >= PRUNE_THRESHOLD && self.sources.len() == self.sources.capacity() {
            self.remove_silent(time);
            self.sources.shrink_to(self.sources.len() + 2 * GROWTH_MAX);
        }

        if self.sources.len() >= SOURCES_MAX {
            let oldest = self
                .sources
                .iter()
                .enumerate()
                .min_by_key(|(_, source)| source.at);
            if let Some((oldest, _)) = oldest {
                self.complete_since = self.complete_since.max(self.sources.remove(oldest).at);
            }
        }

        let count = self.sources.len();
        if count >= GROWTH_MAX / 2 && count == self.sources.capacity() {
            self.sources.reserve_exact(GROWTH_MAX - count % GROWTH_MAX);
        }
    }

    /// Applies a change on the backup.
    ///
    /// The backup node must apply the deltas in the owner's order, because each list of receivers
    /// is a difference from the previous one.
    pub fn apply(&mut self, delta: TrackerDelta, time: impl Into<TrackerTime>) {
        let time: TrackerTime = time.into();
        for key in delta.seen_earlier.into_iter().chain(delta.seen) {
            self.record(key, time);
        }
        #[cfg(feature = "next-version")]
        {
            self.steps += 1;
        }

        if let Some(copies) = delta.copies {
            self.copies = copies;
        }
        for number in delta.done {
            self.done(number);
        }

        for mut pending in delta.pending_earlier.into_iter().chain(delta.pending) {
            debug_assert!(
                is_ahead(pending.number, self.last),
                "a replica gets each step once and in order"
            );
            self.last = pending.number;
            for (log, difference) in pending.long_fanouts() {
                self.large.get_or_insert_default().receivers[log]
                    .push(self.last, std::mem::take(difference));
            }
            self.all_pending.push_back(pending);
        }
    }
}

/// The time in the unit of trackers.
pub fn seconds(time: ClusterTime) -> u32 {
    u32::try_from(time.since_origin().as_secs()).unwrap_or(u32::MAX)
}

/// The number that adjacent sources have in common.
fn range_of(name: u64) -> u64 {
    name / ADJACENT_SOURCES
}

/// The bit that distinguishes a source from the adjacent ones.
fn bit_of(name: u64) -> u64 {
    1 << (name % ADJACENT_SOURCES)
}

impl Source {
    fn new(key: IdempotencyKey, time: TrackerTime) -> Self {
        let numbers = HandledNumbers::new(key.number, key.watermark());
        Self {
            name: key.source,
            members: bit_of(key.source),
            at: seconds(time.now),
            numbers,
        }
    }

    fn is_valid(&self, time: TrackerTime) -> bool {
        time.horizon().saturating_sub(self.at) <= VALID_SECONDS
    }

    /// Records the number of an input. Returns whether the input is new.
    fn record(&mut self, key: IdempotencyKey, time: TrackerTime) -> bool {
        if !self.is_valid(time) {
            *self = Self::new(key, time);
            return true;
        }

        self.at = seconds(time.now);
        self.numbers.insert(key.number, key.watermark())
    }
}

#[cfg(test)]
mod tests;
