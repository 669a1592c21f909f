//! Finds the entities of one kind. There is one shard for each arbiter, and all entities of a slot
//! are in the same shard.
//!
//! An *arbiter* is a thread of actors. The router passes each [call](crate::message::call::Call) to
//! the registry, which starts the entity if needed.
//!
//! An entity is in one of three forms. It has an actor with a mailbox, or it is *passive*:
//! compressed and without an actor. Or it is a [sleeping account](muster_proto::session::sleeping).
//! Such an account has no entity, only a summary that tells which stanzas it ignores.
//!
//! Some stanzas for an [unloaded] account start no entity.
//!
//! A registry is *frozen* while its stopping node stores the entities.

mod unloaded;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use jid::{BareJid, Jid};
use muster_cluster::map::HashMap;
use muster_cluster::{Body, BodyError, Incarnation, Role, Slot, hash64};
use muster_proto::hooks::Features;
use muster_proto::machine::{Clocks, Input, Timestamp};
use muster_proto::options::Options;
use muster_proto::session::sleeping::Summary;
use muster_proto::session::{Session, Unloaded};
use muster_proto::sorted_map::SortedMap;
use muster_proto::stanza::Stanza;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

pub(crate) use self::unloaded::ExcerptRead;
use self::unloaded::{Unread, Unregistered, WaitingStanzas};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::store_outage::StoreOutage;
use crate::delivery::tracker::TrackerTime;
use crate::delivery::{input, refusal};
use crate::kinds::compressed::Compressed;
use crate::kinds::{EntityKind, KindId};
use crate::message::NodeMessage;
use crate::message::body::{self, AnyMachine, ChangesBody, DecodedBody, EntitySnapshot};
use crate::message::call::Call;
use crate::poison::panic_guard::PanicGuard;
use crate::runtime::executor::Executor;
use crate::runtime::mailbox::{Mailbox, Recipient};
use crate::state::replicas::Replicas;

// queue: Mailbox of an account or a room | {MAILBOX_MAX}; {GROUPCHAT_MAILBOX_MAX} for messages to occupants | FIFO | – | The sender gets `resource-constraint`, or must resume.

/// An entity refuses messages and requests with `resource-constraint` while this number of
/// inputs waits. The limit exceeds the full windows of several clients, and the presence of all
/// contacts of an account.
const MAILBOX_MAX: usize = 32_768;
/// The same for messages to the occupants of a room. A flooded room still accepts requests of its
/// moderators, and presence of occupants who leave.
const GROUPCHAT_MAILBOX_MAX: usize = 4_096;
/// Extra capacity for stanzas that the server must deliver, so that no flood of
/// messages displaces them.
pub const MUST_DELIVER_MAX: usize = 32_768;
/// Extra capacity during and after an outage of the store. A failover then repeats all messages of
/// the outage at once.
const OUTAGE_MAILBOX_MAX: usize = 65_536;

/// Starts the actor for an address and its slot.
type Start = Box<dyn Fn(&Executor, BareJid, Slot, InitialState) -> Recipient<Call> + Send + Sync>;
/// [`Replicas::apply`] for a received body. It also returns the address in the body. `None`: the
/// owner needs no answer.
type Apply = fn(
    &Replicas,
    &PanicGuard,
    (Incarnation, u64),
    DecodedBody,
    TrackerTime,
) -> Option<(BareJid, bool)>;

/// The state with which an actor starts.
pub enum InitialState {
    /// The actor loads it.
    Stored,
    /// It comes from another owner.
    Snapshot(EntitySnapshot),
    /// [`PassiveEntity::state`].
    Passive(Box<dyn Any + Send>),
}

/// A quiet entity without an actor. It keeps its replica, and gets all calls of a running entity.
pub struct PassiveEntity {
    /// The compressed state for its next actor.
    pub state: Box<dyn Any + Send>,
    /// Tells which stanzas a sleeping account does not need.
    pub summary: Option<Box<dyn Summary>>,
    /// At this time it gets an actor without a call.
    pub due: Option<Instant>,
}

/// A sleeping account whose compressed state is larger is loaded from the store.
const SLEEPING_BYTES_MAX: usize = 16 * 1024;

/// An account with sleeping devices that has no entity. It is not replicated, because the store
/// has the same data.
pub struct SleepingAccount {
    summary: Box<dyn Summary>,
    /// Starts the entity without the store, so an outage stops no notification.
    machine: Option<Compressed<Session>>,
}

impl SleepingAccount {
    /// Describes an idle account. `None`: no device sleeps.
    pub fn of(session: &Session, features: &Features) -> Option<Self> {
        let summary = (features.sleep_hooks()?.summary)(session)?;
        Some(Self {
            summary,
            machine: Compressed::new(session).filter(|it| it.bytes() <= SLEEPING_BYTES_MAX),
        })
    }
}

/// A call that no entity has received.
pub enum Undelivered {
    /// The mailbox is full.
    Full(Call),
    /// This node no longer owns the slot.
    Moved(Call),
    /// This node stores its entities. The call stays unconfirmed, as if the node had died.
    Frozen(Call),
    /// The stanza does not need its account. The caller routes this answer and
    /// settles the completion.
    Skipped(Option<Stanza>, DeliveryContext),
    /// The stanza waits for some records of its account. The caller begins their read.
    Unread,
}

/// The entities and the replicas of one kind on this node.
pub struct EntityRegistry {
    /// The kind.
    pub kind: KindInfo,
    /// Replicas of entities that other nodes own.
    pub replicas: Replicas,
    start: Start,
    shards: Vec<Shard>,
    count: AtomicUsize,
    sessions: AtomicUsize,
    sleeping_devices: AtomicUsize,
    check_requests: AtomicUsize,
    is_frozen: AtomicBool,
}

/// An entity in memory.
struct RunningEntity {
    activity: Activity,
    slot: Slot,
    /// A Bloom filter of the nodes on which the entity has or had connections: see [`node_bit`].
    socket_nodes: u64,
}

enum Activity {
    Actor(Recipient<Call>),
    Passive(Box<PassiveEntity>),
    /// No entity runs yet. Stanzas wait for some records of the account.
    Reading(Box<WaitingStanzas>),
}

impl RunningEntity {
    fn mailbox(&self) -> Option<&Recipient<Call>> {
        if let Activity::Actor(mailbox) = &self.activity {
            Some(mailbox)
        } else {
            None
        }
    }

    fn is_alive(&self) -> bool {
        self.mailbox().is_none_or(Recipient::connected)
    }
}

/// The bit of a node in [`RunningEntity::socket_nodes`].
fn node_bit(node: Incarnation) -> u64 {
    1 << (hash64(&node.0.to_le_bytes()) % 64)
}

struct Shard {
    executor: Executor,
    actors: Mutex<HashMap<BareJid, RunningEntity>>,
    /// The sleeping accounts of this node, by slot. A starting entity takes its entry. It is
    /// locked after `actors`.
    sleeping: Mutex<BTreeMap<Slot, SortedMap<BareJid, SleepingAccount>>>,
    /// Each [`PassiveEntity::due`]. It is locked after `actors`.
    timers: Mutex<BTreeSet<(Instant, BareJid)>>,
    /// It is locked after `actors`.
    unread: Mutex<Unread>,
    /// It is locked after `actors`.
    unregistered: Mutex<Unregistered>,
}

impl Shard {
    fn actors(&self) -> MutexGuard<'_, HashMap<BareJid, RunningEntity>> {
        self.actors.lock()
    }
}

impl EntityRegistry {
    /// A registry with one shard for each executor.
    pub fn new(kind: KindInfo, start: Start, executors: &[Executor]) -> Self {
        let shard = |executor: &Executor| Shard {
            executor: executor.clone(),
            actors: Mutex::default(),
            sleeping: Mutex::default(),
            timers: Mutex::default(),
            unread: Mutex::default(),
            unregistered: Mutex::default(),
        };

        Self {
            kind,
            start,
            replicas: Replicas::new(executors.len()),
            shards: executors.iter().map(shard).collect(),
            count: AtomicUsize::new(0),
            sessions: AtomicUsize::new(0),
            sleeping_devices: AtomicUsize::new(0),
            check_requests: AtomicUsize::new(0),
            is_frozen: AtomicBool::new(false),
        }
    }

    /// Calls the entity at this address, and starts it if needed.
    ///
    /// `still_ours` is evaluated under the lock of the shard. So no call can follow the one that
    /// tells the entity to leave.
    ///
    /// A call without `checks` has waited in another bounded queue. It is not refused, and always
    /// starts the entity. Other stanzas start an account only if they need it: see `Unloaded`.
    ///
    /// # Errors
    /// `Undelivered` tells why no entity has received the call.
    pub fn call(
        &self,
        slot: Slot,
        address: &BareJid,
        call: Call,
        checks: Option<(&Options, &StoreOutage)>,
        still_ours: impl FnOnce() -> bool,
    ) -> Result<(), Undelivered> {
        let shard = self.shard(slot);
        let mut actors = shard.actors();
        if !still_ours() {
            return Err(Undelivered::Moved(call));
        }
        // An undelivered message comes from a stored snapshot. No sender would repeat it, so even a
        // frozen registry takes it.
        if self.is_frozen.load(Ordering::Relaxed)
            && !matches!(call, Call::Input(Input::Undelivered(_), _))
        {
            return Err(Undelivered::Frozen(call));
        }

        let bound = match (&call, checks) {
            // The window of a connection bounds its stanzas.
            (Call::Input(input @ (Input::Stanza(_) | Input::Bundle(_)), it), Some((_, outage))) => {
                // `fans_out` is true for rooms and similar kinds.
                let bound = match self.kind.fans_out && input::is_groupchat(input) {
                    true => GROUPCHAT_MAILBOX_MAX,
                    false if input::is_owed(input) => MAILBOX_MAX + MUST_DELIVER_MAX,
                    false => MAILBOX_MAX,
                } + refusal::reserve(input::stanza(input), it);
                if outage.is_recent() {
                    bound + OUTAGE_MAILBOX_MAX
                } else {
                    bound
                }
            }
            // An outbox is the entity that queues entries for another site.
            (Call::Input(Input::Outbox(_), _), Some(_)) => MAILBOX_MAX + OUTAGE_MAILBOX_MAX,
            _ => usize::MAX,
        };

        // An entry whose actor has ended counts as absent, and is replaced below.
        let entity = actors.get_mut(address).filter(|it| it.is_alive());
        // A stanza that an account without an actor does not need is skipped. A call without
        // `checks` is never skipped: its caller can hold the lock of the unconfirmed messages,
        // under which no completion may be settled.
        let decision = match (&call, checks) {
            (Call::Input(input, delivery), Some((options, _))) if self.kind.id == Session::ID => {
                shard.decide(
                    (slot, address),
                    entity.as_deref(),
                    (input, delivery),
                    options,
                )
            }
            _ => Unloaded::Load,
        };
        let call = match (decision, call) {
            (Unloaded::Skip(answer), Call::Input(_, delivery)) => {
                return Err(Undelivered::Skipped(answer, delivery));
            }
            (Unloaded::Probe | Unloaded::Push, call) => {
                let is_first = self.await_excerpt(&mut actors, slot, address, call);
                return if is_first {
                    Err(Undelivered::Unread)
                } else {
                    Ok(())
                };
            }
            (_, call) => call,
        };

        if let Some(entity) = entity {
            return self.send(address, entity, call, bound);
        }

        let mut entity = self.start(slot, address, None);
        let sent = self.send(address, &mut entity, call, bound);
        if actors.insert(address.clone(), entity).is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        sent
    }

    /// Puts a call into the mailbox of an entity, unless `bound` calls wait there.
    fn send(
        &self,
        address: &BareJid,
        entity: &mut RunningEntity,
        call: Call,
        bound: usize,
    ) -> Result<(), Undelivered> {
        // `report_death` uses this filter to call only the entities that can have a
        // connection on the dead node.
        if let Call::Input(Input::Login { socket, .. } | Input::Reattach { socket, .. }, _) = &call
        {
            entity.socket_nodes |= node_bit(socket.node);
        }

        self.activate(address, entity)
            .send(call, bound)
            .map_err(Undelivered::Full)
    }

    /// The mailbox of an entity. An entity without an actor gets one.
    fn activate<'a>(
        &self,
        address: &BareJid,
        entity: &'a mut RunningEntity,
    ) -> &'a Recipient<Call> {
        if let Activity::Passive(passive) = &mut entity.activity {
            let shard = self.shard(entity.slot);
            if let Some(due) = passive.due {
                shard.timers.lock().remove(&(due, address.clone()));
            }
            let state = InitialState::Passive(std::mem::replace(&mut passive.state, Box::new(())));
            entity.activity = Activity::Actor((self.start)(
                &shard.executor,
                address.clone(),
                entity.slot,
                state,
            ));
        }

        if let Activity::Reading(waiting) = &mut entity.activity {
            let calls = std::mem::take(&mut waiting.calls);
            *entity = self.start(entity.slot, address, None);
            for call in calls {
                drop(self.send(address, entity, call, usize::MAX));
            }
        }

        entity.mailbox().expect("the entity has an actor now")
    }

    /// Starts the actors of the passive entities that are due. Called periodically.
    pub(crate) fn activate_due(&self) {
        let now = Instant::now();
        for shard in &self.shards {
            let next = || {
                let mut timers = shard.timers.lock();
                let (due, _) = timers.first()?;
                if *due <= now {
                    timers.pop_first()
                } else {
                    None
                }
            };

            while let Some((_, address)) = next() {
                if let Some(entity) = shard.actors().get_mut(&address) {
                    self.activate(&address, entity);
                }
            }
        }
    }

    /// Replaces the actor with the result of `passive`, unless a call waits. The actor calls this
    /// when it has become quiet. `passive` is evaluated under the lock of the shard.
    pub fn passivate_if_quiet<A: actix::Actor>(
        &self,
        slot: Slot,
        address: &BareJid,
        mailbox: &Mailbox<A>,
        passive: impl FnOnce() -> Option<PassiveEntity>,
    ) {
        let shard = self.shard(slot);
        if let Some(entity) = shard.actors().get_mut(address)
            && entity
                .mailbox()
                .is_some_and(|it| it.is(mailbox) && it.is_empty())
            && let Some(passive) = passive()
        {
            shard
                .timers
                .lock()
                .extend(passive.due.map(|due| (due, address.clone())));
            *entity = RunningEntity {
                activity: Activity::Passive(Box::new(passive)),
                slot,
                // A passive entity has no connections.
                socket_nodes: 0,
            };
        }
    }

    /// Whether the entity at this address is in memory, and is not passive.
    pub fn has_actor(&self, slot: Slot, address: &BareJid) -> bool {
        self.shard(slot)
            .actors()
            .get(address)
            .is_some_and(|it| it.mailbox().is_some())
    }

    /// Starts an actor from a snapshot, or else from the store. The caller adds it to its shard.
    fn start(
        &self,
        slot: Slot,
        address: &BareJid,
        snapshot: Option<EntitySnapshot>,
    ) -> RunningEntity {
        tracing::trace!(
            slot = slot.0,
            has_snapshot = snapshot.is_some(),
            "an entity starts"
        );

        let nodes = snapshot.iter().flat_map(|it| it.machine.socket_nodes());
        let socket_nodes = nodes.fold(0, |filter, node| filter | node_bit(node));
        let initial = snapshot.map_or(InitialState::Stored, InitialState::Snapshot);
        let mailbox = (self.start)(&self.shard(slot).executor, address.clone(), slot, initial);

        RunningEntity {
            activity: Activity::Actor(mailbox),
            slot,
            socket_nodes,
        }
    }

    /// Whether the entity at this address is in memory, or is being loaded whole or in part.
    pub fn is_running(&self, slot: Slot, address: &BareJid) -> bool {
        self.shard(slot).actors().contains_key(address)
    }

    /// As [`Self::is_running`], but the read of an excerpt does not count.
    pub(crate) fn has_entity(&self, slot: Slot, address: &BareJid) -> bool {
        let actors = self.shard(slot).actors();
        let activity = actors.get(address).map(|it| &it.activity);
        matches!(activity, Some(Activity::Actor(_) | Activity::Passive(_)))
    }

    /// Calls the entity at this address if it is running.
    pub fn call_if_running(&self, slot: Slot, address: &BareJid, call: Call) {
        if let Some(entity) = self.shard(slot).actors().get_mut(address) {
            drop(self.send(address, entity, call, usize::MAX));
        }
    }

    /// Starts an entity from the replica of a dead owner, unless it is running already.
    pub fn inherit(&self, slot: Slot, address: &BareJid, mut snapshot: EntitySnapshot) {
        // The tracker counts the dead owners, by which sockets recognise stanzas that a
        // new owner repeats.
        snapshot.tracker.count_death();

        let shard = self.shard(slot);
        let mut actors = shard.actors();
        if !actors.get(address).is_some_and(RunningEntity::is_alive) {
            self.forget_sleeping(slot, address);
            let entity = self.start(slot, address, Some(snapshot));
            if actors.insert(address.clone(), entity).is_none() {
                self.count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Starts an entity from a machine that another node handed over, or that a stop has stored. An
    /// entity that already runs at this address ends at once.
    pub fn adopt(&self, slot: Slot, address: &BareJid, snapshot: EntitySnapshot) {
        let shard = self.shard(slot);
        let mut actors = shard.actors();

        self.forget_sleeping(slot, address);
        match actors.insert(address.clone(), self.start(slot, address, Some(snapshot))) {
            // The received machine is newer than one that was loaded from the store.
            Some(mut old) => drop(self.send(address, &mut old, Call::Discard(None), usize::MAX)),
            None => drop(self.count.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// Removes an entity, if it is still the one at its address.
    pub fn retire<A: actix::Actor>(&self, slot: Slot, address: &BareJid, mailbox: &Mailbox<A>) {
        self.try_retire(slot, address, mailbox, usize::MAX);
    }

    /// As [`Self::retire`]. Returns `false`, and does nothing, if more than
    /// `waiting_max` calls wait.
    pub fn try_retire<A: actix::Actor>(
        &self,
        slot: Slot,
        address: &BareJid,
        mailbox: &Mailbox<A>,
        waiting_max: usize,
    ) -> bool {
        let mut actors = self.shard(slot).actors();
        let own = actors
            .get(address)
            .and_then(RunningEntity::mailbox)
            .filter(|it| it.is(mailbox));
        let Some(own) = own else { return true };
        if own.len() > waiting_max {
            return false;
        }

        actors.remove(address);
        self.count.fetch_sub(1, Ordering::Relaxed);
        true
    }

    /// Removes an entity, and gives these inputs to a new one. An evicted actor calls this with the
    /// inputs that have waited for its end. The lock of the shard lets no other call overtake them.
    ///
    /// Returns `false`, and does nothing, while a call waits. Takes no input if the entity has lost
    /// its address, or the registry is frozen.
    pub fn replace_if_quiet<A: actix::Actor>(
        &self,
        slot: Slot,
        address: &BareJid,
        mailbox: &Mailbox<A>,
        inputs: impl Iterator<Item = Call>,
    ) -> bool {
        let mut actors = self.shard(slot).actors();
        let own = actors
            .get(address)
            .and_then(RunningEntity::mailbox)
            .filter(|it| it.is(mailbox));
        let Some(own) = own.filter(|_| !self.is_frozen.load(Ordering::Relaxed)) else {
            return true;
        };
        if !own.is_empty() {
            return false;
        }

        actors.remove(address);
        for input in inputs {
            let successor = actors
                .entry(address.clone())
                .or_insert_with(|| self.start(slot, address, None));
            drop(self.send(address, successor, input, usize::MAX));
        }

        if !actors.contains_key(address) {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    /// Removes an idle entity if no call waits for it. Returns whether it did. `account` gives the
    /// sleeping account that remains, if any, and is evaluated under the lock of the shard.
    pub fn retire_if_quiet(
        &self,
        slot: Slot,
        address: &BareJid,
        account: impl FnOnce() -> Option<SleepingAccount>,
    ) -> bool {
        let mut actors = self.shard(slot).actors();
        let is_quiet = actors
            .get(address)
            .is_none_or(|it| it.mailbox().is_some_and(Recipient::is_empty));
        if !is_quiet {
            return false;
        }

        if actors.remove(address).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
            let mut sleeping = self.shard(slot).sleeping.lock();
            if let Some(account) = account() {
                self.sleeping_devices
                    .fetch_add(account.summary.devices(), Ordering::Relaxed);
                sleeping
                    .entry(slot)
                    .or_default()
                    .insert(address.clone(), account);
            }
        }

        true
    }

    /// Forgets all about an account without an entity. Returns its state if it was sleeping.
    pub(crate) fn take_sleeping(
        &self,
        slot: Slot,
        address: &BareJid,
    ) -> Option<Compressed<Session>> {
        self.shard(slot).unregistered.lock().remove(address);
        let account = self
            .shard(slot)
            .sleeping
            .lock()
            .get_mut(&slot)?
            .remove(address)?;
        self.uncount(&account);
        account.machine
    }

    /// Removes a sleeping account. Its next input loads it from the store.
    pub fn forget_sleeping(&self, slot: Slot, address: &BareJid) {
        self.take_sleeping(slot, address);
    }

    /// Removes the sleeping accounts of the slots that this node has lost.
    pub(crate) fn forget_sleeping_in(&self, is_lost: impl Fn(Slot) -> bool) {
        for shard in &self.shards {
            shard
                .unregistered
                .lock()
                .retain(|_, (slot, _)| !is_lost(*slot));
            let lost: Vec<_> = shard
                .sleeping
                .lock()
                .extract_if(.., |slot, _| is_lost(*slot))
                .collect();
            for (_, mut all) in lost {
                for account in all.extract_if(|_| true) {
                    self.uncount(&account);
                }
            }
        }
    }

    /// Removes these sleeping accounts, and makes the hourly check due. This loads nothing itself.
    /// The check later calls each account that has no summary, which loads it from the store.
    pub(crate) fn reload_sleeping(&self, is_selected: impl Fn(&BareJid) -> bool) {
        for shard in &self.shards {
            for account in shard
                .sleeping
                .lock()
                .values_mut()
                .flat_map(|all| all.extract_if(&is_selected))
            {
                self.uncount(&account);
                self.request_check();
            }
        }
    }

    fn uncount(&self, account: &SleepingAccount) {
        self.sleeping_devices
            .fetch_sub(account.summary.devices(), Ordering::Relaxed);
    }

    /// Makes the hourly checks of this node's accounts due now.
    pub fn request_check(&self) {
        self.check_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of these requests so far.
    pub(crate) fn check_requests(&self) -> usize {
        self.check_requests.load(Ordering::Relaxed)
    }

    /// See [`Summary::pings`]. An account without a summary gives `None`, too.
    pub(crate) fn pings(
        &self,
        slot: Slot,
        address: &BareJid,
        date: Timestamp,
    ) -> Option<Vec<Stanza>> {
        self.shard(slot)
            .sleeping
            .lock()
            .get(&slot)?
            .get(address)?
            .summary
            .pings(date)
    }

    /// Calls every entity for which the function returns a call.
    pub fn call_each(&self, mut call: impl FnMut(&BareJid) -> Option<Call>) {
        self.call_matching(|address, _| call(address));
    }

    /// Calls every entity that is not passive.
    pub(crate) fn call_actors(&self, call: impl Fn() -> Call) {
        self.call_matching(|_, it| (!matches!(it.activity, Activity::Passive(_))).then(&call));
    }

    /// Lets [`Self::call`] refuse all further calls, except for `Input::Undelivered`.
    pub(crate) fn freeze(&self) {
        self.is_frozen.store(true, Ordering::Relaxed);
    }

    /// Tells the entities that can have connections on a dead node.
    pub(crate) fn report_death(&self, node: Incarnation) {
        let bit = node_bit(node);
        let call = || Call::Input(Input::NodeLost(node), DeliveryContext::default());
        self.call_matching(|_, it| {
            // A kind that shares connections learns of them without a login, so the filter
            // lacks their nodes.
            (self.kind.shares_connections || it.socket_nodes & bit != 0).then(call)
        });
    }

    fn call_matching(&self, mut call: impl FnMut(&BareJid, &RunningEntity) -> Option<Call>) {
        for shard in &self.shards {
            self.call_all(shard.actors().iter_mut(), &mut call);
        }
    }

    fn call_all<'a>(
        &self,
        entities: impl Iterator<Item = (&'a BareJid, &'a mut RunningEntity)>,
        mut call: impl FnMut(&BareJid, &RunningEntity) -> Option<Call>,
    ) {
        for (address, entity) in entities {
            if let Some(call) = call(address, entity) {
                drop(self.send(address, entity, call, usize::MAX));
            }
        }
    }

    /// As [`Self::call_each`] for some slots, one after the other. So the first slot of a handover
    /// does not wait for the last.
    pub(crate) fn call_in_slots(
        &self,
        is_selected: impl Fn((Role, Slot)) -> bool,
        mut call: impl FnMut((Role, Slot), &BareJid) -> Option<Call>,
    ) {
        for shard in &self.shards {
            let mut actors = shard.actors();
            let mut selected: Vec<_> = actors
                .iter_mut()
                .filter(|(_, it)| is_selected((self.kind.role, it.slot)))
                .collect();
            selected.sort_unstable_by_key(|(_, entity)| entity.slot);
            self.call_all(selected.into_iter(), |address, it| {
                call((self.kind.role, it.slot), address)
            });
        }
    }

    /// Ends all entities, after the node was removed from the cluster. An entity first handles its
    /// earlier calls. The future completes when all entities have ended.
    pub fn discard_all(&self) -> impl Future<Output = ()> + use<> {
        let (running, mut ended) = tokio::sync::mpsc::channel(1);
        for shard in &self.shards {
            for (address, mut entity) in shard.actors().drain() {
                self.count.fetch_sub(1, Ordering::Relaxed);
                drop(self.send(
                    &address,
                    &mut entity,
                    Call::Discard(Some(running.clone())),
                    usize::MAX,
                ));
            }
        }

        self.forget_sleeping_in(|_| true);
        // Nothing is sent on this channel. It closes when the last entity has dropped its sender.
        async move { ended.recv().await.unwrap_or_default() }
    }

    /// The number of entities.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// The number of client sessions in all entities.
    pub fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    /// The number of devices that stay in rooms without a session, in all entities and
    /// sleeping accounts.
    pub fn sleeping_devices(&self) -> usize {
        self.sleeping_devices.load(Ordering::Relaxed)
    }

    /// Replaces the numbers that one actor reported before.
    pub(crate) fn recount_sessions(&self, before: SessionCount, now: SessionCount) {
        // The sum wraps around if `now` is smaller, which subtracts the difference.
        let difference = |now: u32, before: u32| (now as usize).wrapping_sub(before as usize);
        self.sessions
            .fetch_add(difference(now.sessions, before.sessions), Ordering::Relaxed);
        self.sleeping_devices.fetch_add(
            difference(now.sleeping_devices, before.sleeping_devices),
            Ordering::Relaxed,
        );
    }

    fn shard(&self, slot: Slot) -> &Shard {
        &self.shards[slot.index() % self.shards.len()]
    }
}

/// An [`EntityKind`] without its type: one entry of the table of kinds.
#[derive(Clone, Copy, Debug)]
pub struct KindInfo {
    pub(crate) id: KindId,
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) fans_out: bool,
    pub(crate) has_home: bool,
    shares_connections: bool,
    entity_for: fn(&Jid, Option<&Stanza>, &Options) -> Option<BareJid>,
    pub(crate) apply: Apply,
    pub(crate) decode: fn(&NodeMessage, Body<'_>) -> Result<DecodedBody, BodyError>,
    /// Reads a machine with its tracker.
    pub(crate) decode_stored: fn(&[u8]) -> Option<EntitySnapshot>,
    /// The messages that wait in a replica: see [`EntityKind::prepare_stop`].
    pub(crate) undelivered: fn(&dyn AnyMachine, Clocks) -> Vec<Stanza>,
}

impl KindInfo {
    /// The entry for this kind.
    pub const fn of<M: EntityKind>() -> Self {
        Self {
            id: M::ID,
            name: M::NAME,
            role: M::ROLE,
            fans_out: M::FANS_OUT,
            has_home: M::HAS_HOME,
            shares_connections: M::SHARES_CONNECTIONS,
            entity_for: M::entity_for,
            apply: |replicas, panic_guard, (owner, lsn), body, time| {
                let (address, changes, delta): ChangesBody<M::Change> = body.take()?;
                let entries = replicas.apply::<M>(
                    panic_guard,
                    owner,
                    &address,
                    body::LogEntries {
                        lsn,
                        changes,
                        delta,
                    },
                    time,
                );
                // Without new entries, the owner has an acknowledgement of this number
                // already. The flag tells whether the replica has the changes. If not, the
                // owner must send a snapshot.
                (entries != Some(0)).then_some((address, entries.is_some()))
            },
            decode: body::decode::<M>,
            decode_stored: |bytes| {
                let (machine, tracker): (Box<M>, _) = muster_cluster::from_bytes(bytes)?;
                Some(EntitySnapshot {
                    machine,
                    tracker,
                    old_holders: vec![],
                })
            },
            undelivered: |replica, clocks| {
                let unpacked = replica.unpacked();
                let machine =
                    (unpacked.as_deref().unwrap_or(replica) as &dyn Any).downcast_ref::<M>();
                let machine = machine.filter(|_| M::SURVIVES_STOP);
                machine
                    .map(|machine| machine.clone().prepare_stop(clocks))
                    .unwrap_or_default()
            },
        }
    }
}

/// The table of kinds, with the entities and the replicas of each on this node.
pub struct Kinds(Vec<EntityRegistry>);

impl Kinds {
    /// The router asks the kinds in this order.
    ///
    /// # Panics
    /// Two kinds have the same number.
    pub fn new(registries: impl Iterator<Item = EntityRegistry>) -> Self {
        let mut kinds = Self(Vec::new());
        for registry in registries {
            let kind = registry.kind;
            assert!(
                kinds.get(kind.id).is_none(),
                "the kind {} has the number of another kind",
                kind.name
            );
            kinds.0.push(registry);
        }
        kinds
    }

    /// All kinds.
    pub fn iter(&self) -> impl Iterator<Item = &EntityRegistry> {
        self.0.iter()
    }

    /// The kind of that number. `None`: only another node has this kind.
    pub fn get(&self, id: KindId) -> Option<&EntityRegistry> {
        self.iter().find(|registry| registry.kind.id == id)
    }

    /// The kind of that type.
    ///
    /// # Panics
    /// The kind is not in the table.
    pub fn of<M: EntityKind>(&self) -> &EntityRegistry {
        self.get(M::ID)
            .expect("a kind that is in use is in the table")
    }

    /// The kind and the address of the entity that serves `to`: see [`EntityKind::entity_for`].
    pub fn entity_for(
        &self,
        to: &Jid,
        stanza: Option<&Stanza>,
        options: &Options,
    ) -> Option<(&EntityRegistry, BareJid)> {
        self.iter()
            .find_map(|registry| Some((registry, (registry.kind.entity_for)(to, stanza, options)?)))
    }
}

/// The clients of one entity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionCount {
    pub(crate) sessions: u32,
    pub(crate) sleeping_devices: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::tests::client;
    use crate::testing;

    #[actix::test]
    async fn a_death_wakes_only_the_accounts_with_connections_on_that_node() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        let _client = client(&context).await;
        let registry = context.kinds.of::<Session>();
        for (node, is_told) in [(Incarnation(8), false), (context.membership.me(), true)] {
            registry.report_death(node);
            assert_eq!(
                registry.shards[0]
                    .actors()
                    .values()
                    .any(|it| !it.mailbox().unwrap().is_empty()),
                is_told
            );
        }
    }

    #[actix::test]
    async fn entities_are_called_in_the_order_of_their_slots() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        let registry = context.kinds.of::<Session>();
        let mut called = Vec::new();
        for slot in Slot::all().take(20) {
            let address = BareJid::new(&format!("u{slot}@capulet.lit")).unwrap();
            assert!(
                registry
                    .call(slot, &address, Call::Replicate, None, || true)
                    .is_ok()
            );
        }
        registry.call_in_slots(
            |(_, slot)| slot >= Slot(5),
            |(_, slot), _| {
                called.push(slot);
                None
            },
        );
        assert_eq!(called, Vec::from_iter((5..20).map(Slot)));
    }
}
