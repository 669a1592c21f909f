//! Finds the entities of one kind. There is one shard for each arbiter, and all entities of a slot are in the same
//! shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jid::BareJid;
use muster_cluster::hash64;
use muster_cluster::map::HashMap;
use muster_proto::machine::Input;
use muster_proto::session::{Session, Unloaded};
use parking_lot::{Mutex, MutexGuard};

use crate::context::NodeContext;
use crate::entity::call::Inspector;
use crate::entity::mailbox::Recipient;
use crate::entity::session_count::SessionCount;
use crate::entity::{Call, EntityMailbox, EntitySnapshot, input};
use crate::executor::Executor;
use crate::kinds::{EntityKind, KindSpec};
use crate::replication::replicas::Replicas;

/// An entity refuses messages and requests with `resource-constraint` while this number of inputs waits. The limit exceeds the
/// full windows of several clients, and the presence of all contacts of an account.
const MAILBOX_MAX: usize = 32_768;
/// The same for messages to the occupants of a room. A flooded room still accepts requests of its moderators, and presence of
/// occupants who leave.
const GROUPCHAT_MAILBOX_MAX: usize = 4_096;
/// Extra capacity for stanzas that the server must deliver, so that no flood of messages displaces them.
pub const MUST_DELIVER_MAX: usize = 32_768;
/// Extra capacity during and after an outage of the store. A failover then repeats all messages of the outage at once.
const OUTAGE_MAILBOX_MAX: usize = 65_536;

/// The entities and the replicas of one kind on this node.
pub struct EntityRegistry {
    /// The kind.
    pub kind: KindSpec,
    /// Replicas of entities that other nodes own.
    pub replicas: Replicas,
    shards: Vec<Shard>,
    count: AtomicUsize,
    sessions: AtomicUsize,
    sleeping_devices: AtomicUsize,
}

struct Shard {
    executor: Executor,
    actors: Mutex<HashMap<BareJid, Recipient<Call>>>,
}

impl Shard {
    fn actors(&self) -> MutexGuard<'_, HashMap<BareJid, Recipient<Call>>> {
        self.actors.lock()
    }
}

impl EntityRegistry {
    /// A registry with one shard for each executor.
    pub fn new(kind: KindSpec, executors: &[Executor]) -> Self {
        let shard = |executor: &Executor| Shard { executor: executor.clone(), actors: Mutex::default() };
        Self {
            kind,
            replicas: Replicas::default(),
            shards: executors.iter().map(shard).collect(),
            count: AtomicUsize::new(0),
            sessions: AtomicUsize::new(0),
            sleeping_devices: AtomicUsize::new(0),
        }
    }

    /// Calls the entity at this address and starts it if needed. `still_ours` is evaluated under the lock of the shard,
    /// so no call can follow the one that tells the entity to leave. A call that `has_waited` in another bounded queue is
    /// not refused, and always starts the entity. Other stanzas start an account only if they need it: see `Unloaded`.
    ///
    /// # Errors
    /// Gives the call back. `true`: the mailbox is full. `false`: this node no longer owns the slot.
    pub fn call(
        &self,
        context: &Arc<NodeContext>,
        slot: u16,
        address: &BareJid,
        call: Call,
        has_waited: bool,
        still_ours: impl FnOnce() -> bool,
    ) -> Result<(), (Call, bool)> {
        let shard = self.shard(slot);
        let mut actors = shard.actors();
        if !still_ours() {
            return Err((call, false));
        }
        let bound = match &call {
            // The window of a connection bounds its stanzas.
            Call::Input(input @ Input::Stanza(stanza), _) if !has_waited => {
                let bound = match self.kind.fans_out && input::is_groupchat(input) {
                    true => GROUPCHAT_MAILBOX_MAX,
                    false if input::must_be_delivered(stanza) => MAILBOX_MAX + MUST_DELIVER_MAX,
                    false => MAILBOX_MAX,
                };
                if context.store_outage.is_recent() { bound + OUTAGE_MAILBOX_MAX } else { bound }
            }
            Call::Input(Input::Outbox(_), _) if !has_waited => MAILBOX_MAX + OUTAGE_MAILBOX_MAX,
            _ => usize::MAX,
        };
        match actors.get(address) {
            Some(mailbox) if mailbox.connected() => mailbox.send(call, bound).map_err(|call| (call, true)),
            _ => {
                // A call that has waited can come under the lock of the unconfirmed messages, and must not be settled there.
                if let Call::Input(Input::Stanza(stanza), delivery) = &call
                    && !has_waited
                    && self.kind.id == Session::ID
                    && let Unloaded::Skip(answer) = Unloaded::decide(stanza, &context.options)
                {
                    drop(actors);
                    if let Some(answer) = answer {
                        context.route(answer, delivery.for_effect(hash64(address.as_str().as_bytes()), 0));
                    }
                    if let Call::Input(_, delivery) = call {
                        delivery.completion.settle();
                    }
                    return Ok(());
                }
                let mailbox =
                    (self.kind.start)(&shard.executor, context.clone(), address.clone(), slot, None);
                let sent = mailbox.send(call, bound).map_err(|call| (call, true));
                if actors.insert(address.clone(), mailbox).is_none() {
                    self.count.fetch_add(1, Ordering::Relaxed);
                }
                sent
            }
        }
    }

    /// Whether the entity at this address is in memory, or is being loaded.
    pub fn is_running(&self, slot: u16, address: &BareJid) -> bool {
        self.shard(slot).actors().contains_key(address)
    }

    /// Calls the entity at this address if it is running.
    pub fn call_if_running(&self, slot: u16, address: &BareJid, call: Call) {
        if let Some(mailbox) = self.shard(slot).actors().get(address) {
            drop(mailbox.send(call, usize::MAX));
        }
    }

    /// Starts an entity from the replica of a dead owner, unless it is running already.
    pub fn inherit(
        &self,
        context: &Arc<NodeContext>,
        slot: u16,
        address: &BareJid,
        mut snapshot: EntitySnapshot,
    ) {
        snapshot.journal.count_death();
        let shard = self.shard(slot);
        let mut actors = shard.actors();
        if !actors.get(address).is_some_and(Recipient::connected) {
            let mailbox =
                (self.kind.start)(&shard.executor, context.clone(), address.clone(), slot, Some(snapshot));
            if actors.insert(address.clone(), mailbox).is_none() {
                self.count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Starts an entity from a machine that another node handed over.
    pub fn adopt(&self, context: &Arc<NodeContext>, slot: u16, address: &BareJid, snapshot: EntitySnapshot) {
        let shard = self.shard(slot);
        let mut actors = shard.actors();
        let mailbox =
            (self.kind.start)(&shard.executor, context.clone(), address.clone(), slot, Some(snapshot));
        match actors.insert(address.clone(), mailbox) {
            // The received machine is newer than one that was loaded from the store.
            Some(old) => drop(old.send(Call::Discard, usize::MAX)),
            None => drop(self.count.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// Removes an entity, if it is still the one at its address.
    pub fn retire<M: EntityKind>(&self, slot: u16, address: &BareJid, mailbox: &EntityMailbox<M>) {
        let mut actors = self.shard(slot).actors();
        if actors.get(address).is_some_and(|there| there.is(mailbox)) {
            actors.remove(address);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Removes an entity if no call waits for it. Returns whether it did.
    pub fn retire_if_quiet(&self, slot: u16, address: &BareJid) -> bool {
        let mut actors = self.shard(slot).actors();
        if !actors.get(address).is_none_or(Recipient::is_empty) {
            return false;
        }
        if actors.remove(address).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    /// Calls every entity for which the function returns a call.
    pub fn call_each(&self, mut call: impl FnMut(&BareJid) -> Option<Call>) {
        for shard in &self.shards {
            for (address, mailbox) in shard.actors().iter() {
                if let Some(call) = call(address) {
                    drop(mailbox.send(call, usize::MAX));
                }
            }
        }
    }

    /// Ends all entities, after the node was removed from the cluster.
    pub fn discard_all(&self) {
        for shard in &self.shards {
            for (_, mailbox) in shard.actors().drain() {
                self.count.fetch_sub(1, Ordering::Relaxed);
                drop(mailbox.send(Call::Discard, usize::MAX));
            }
        }
    }

    /// The number of entities.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// The number of client sessions in all entities.
    pub fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    /// The number of devices that stay in rooms without a session, in all entities.
    pub fn sleeping_devices(&self) -> usize {
        self.sleeping_devices.load(Ordering::Relaxed)
    }

    /// Replaces the numbers that one actor reported before.
    pub(super) fn recount_sessions(&self, before: SessionCount, now: SessionCount) {
        // The sum wraps around if `now` is smaller, which subtracts the difference.
        let difference = |now: u32, before: u32| (now as usize).wrapping_sub(before as usize);
        self.sessions.fetch_add(difference(now.sessions, before.sessions), Ordering::Relaxed);
        self.sleeping_devices
            .fetch_add(difference(now.sleeping_devices, before.sleeping_devices), Ordering::Relaxed);
    }

    fn shard(&self, slot: u16) -> &Shard {
        &self.shards[usize::from(slot) % self.shards.len()]
    }
}

impl NodeContext {
    /// Calls the function with the machine of each selected entity of that kind, on the thread of the entity.
    pub fn inspect<M: EntityKind>(
        &self,
        is_selected: impl Fn(&BareJid) -> bool,
        inspect: impl Fn(&M) + Send + Sync + 'static,
    ) {
        let inspect: Inspector =
            Arc::new(move |machine| machine.downcast_ref().into_iter().for_each(&inspect));
        self.kinds
            .of::<M>()
            .call_each(|address| is_selected(address).then(|| Call::Inspect(inspect.clone())));
    }
}
