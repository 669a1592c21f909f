//! Stanzas for an account without an actor. Some are skipped, and some wait for an
//! [excerpt](muster_proto::session::Excerpt) of its records.
//!
//! Waiting stanzas hold the place of the entity in the registry. Any other call starts the entity,
//! which gets these stanzas first, and the excerpt is then dropped. So an excerpt answers only if
//! no entity has run since its read began. Handovers, maintenances and stops need no further rule.
//!
//! The registry also remembers the accounts without a push registration. Only an entity or a
//! maintenance adds one, and a maintenance begins with the start of an entity. So such a record
//! ends whenever a sleeping account would: at the start of an entity, and with the slot.

use std::sync::atomic::Ordering;

use jid::BareJid;
use muster_cluster::Slot;
use muster_cluster::map::HashMap;
use muster_proto::machine::Input;
use muster_proto::options::Options;
use muster_proto::session::Unloaded;
use muster_proto::session::sleeping::Summary;
use muster_proto::stanza::Stanza;

use super::{Activity, EntityRegistry, RunningEntity, Shard};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::input;
use crate::message::call::Call;
use crate::runtime::executor::Executor;

// queue: Stanzas that wait for a few records of an offline account | {WAITING_MAX} for each account | FIFO | – | The account is loaded, and gets them in its mailbox.
// queue: Offline accounts that are known to have no push registration | {UNREGISTERED_MAX} | – | – | A thread forgets its accounts, and reads them again.

/// The stanzas that wait for the excerpt of one account.
const WAITING_MAX: usize = 4_096;
/// The accounts without a push registration that a node remembers. Each takes about 100 bytes.
const UNREGISTERED_MAX: usize = 262_144;

/// The inputs that wait for an excerpt, oldest first.
#[derive(Default)]
pub(super) struct WaitingStanzas {
    pub(super) calls: Vec<Call>,
    /// The [`ExcerptRead::number`] of the read in progress. It is 0 before the first read.
    read: u64,
}

/// The read of an excerpt for the oldest waiting stanzas of an account.
pub(crate) struct ExcerptRead {
    pub(crate) address: BareJid,
    pub(crate) slot: Slot,
    pub(crate) stanzas: Vec<Stanza>,
    /// Tells this read from a later one. An entity can start and end between the two.
    number: u64,
}

/// The accounts of a shard whose waiting stanzas need a read.
#[derive(Default)]
pub(super) struct Unread {
    accounts: Vec<BareJid>,
    last_number: u64,
}

/// The accounts of a shard that have no push registration and no entity. Each has its slot and
/// its [`home_version`].
pub(super) type Unregistered = HashMap<BareJid, (Slot, Option<u64>)>;

/// The version of the account's home record. Another site can change an account between
/// two versions.
fn home_version(address: &BareJid, options: &Options) -> Option<u64> {
    let sites = &options.sites;
    let record = sites
        .is_enabled()
        .then(|| sites.homes().get(address.as_str()));
    record.flatten().map(|it| it.version)
}

impl Shard {
    /// Decides for an input of an account, which can have this entity.
    pub(super) fn decide(
        &self,
        (slot, address): (Slot, &BareJid),
        entity: Option<&RunningEntity>,
        (input, delivery): (&Input, &DeliveryContext),
        options: &Options,
    ) -> Unloaded {
        let has_room = match entity.map(|it| &it.activity) {
            Some(Activity::Actor(_)) => return Unloaded::Load,
            Some(Activity::Reading(waiting)) => waiting.calls.len() < WAITING_MAX,
            Some(Activity::Passive(_)) | None => true,
        };

        let mut decisions = input::routed(input)
            .iter()
            .map(|stanza| self.decide_one(slot, address, entity, stanza, options));
        let first = decisions.next().unwrap_or(Unloaded::Load);

        // A replay of another site needs the repair that only an entity does.
        let may_wait = has_room && matches!(input, Input::Stanza(_)) && !delivery.is_replay();
        match first {
            Unloaded::Skip(_) if decisions.all(|it| it == first) => first,
            Unloaded::Probe | Unloaded::Push if may_wait => first,
            _ => Unloaded::Load,
        }
    }

    fn decide_one(
        &self,
        slot: Slot,
        address: &BareJid,
        entity: Option<&RunningEntity>,
        stanza: &Stanza,
        options: &Options,
    ) -> Unloaded {
        // If the account can have its home at another site, only its entity can find that out.
        let ignores =
            |summary: &dyn Summary| summary.ignores(stanza) && !options.may_be_elsewhere(address);

        if let Some(Activity::Passive(passive)) = entity.map(|it| &it.activity) {
            return if passive.summary.as_deref().is_some_and(ignores) {
                Unloaded::Skip(None)
            } else {
                Unloaded::Load
            };
        }

        let is_ignored_asleep = self
            .sleeping
            .lock()
            .get(&slot)
            .and_then(|all| Some(ignores(&*all.get(address)?.summary)));
        if is_ignored_asleep == Some(true) {
            return Unloaded::Skip(None);
        }

        let is_unregistered = || {
            let known = self.unregistered.lock().get(address).copied();
            known == Some((slot, home_version(address, options)))
        };
        match Unloaded::decide(stanza, options) {
            // A sleeping device has a registration, and its notification needs no store.
            Unloaded::Push if is_ignored_asleep.is_some() => Unloaded::Load,
            Unloaded::Push if is_unregistered() => Unloaded::Skip(None),
            decision => decision,
        }
    }
}

impl EntityRegistry {
    /// Lets a call wait for the excerpt of its account. `actors` are those of the shard, and have
    /// no living actor at this address. Returns whether the caller must begin the reads.
    pub(super) fn await_excerpt(
        &self,
        actors: &mut HashMap<BareJid, RunningEntity>,
        slot: Slot,
        address: &BareJid,
        call: Call,
    ) -> bool {
        if let Some(Activity::Reading(waiting)) = actors.get_mut(address).map(|it| &mut it.activity)
        {
            waiting.calls.push(call);
            return false;
        }

        let waiting = WaitingStanzas {
            calls: vec![call],
            read: 0,
        };
        let entry = RunningEntity {
            activity: Activity::Reading(Box::new(waiting)),
            slot,
            socket_nodes: 0,
        };
        if actors.insert(address.clone(), entry).is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }

        let mut unread = self.shard(slot).unread.lock();
        unread.accounts.push(address.clone());
        unread.accounts.len() == 1
    }

    /// The thread of the entities in this slot.
    pub(crate) fn executor(&self, slot: Slot) -> &Executor {
        &self.shard(slot).executor
    }

    /// The reads that are due in the shard of this slot. The caller must end each.
    pub(crate) fn begin_reads(&self, slot: Slot) -> Vec<ExcerptRead> {
        let shard = self.shard(slot);
        let mut actors = shard.actors();
        let mut unread = shard.unread.lock();

        let mut reads = Vec::with_capacity(unread.accounts.len());
        for address in std::mem::take(&mut unread.accounts) {
            let Some(entry) = actors.get_mut(&address) else {
                continue;
            };
            let Activity::Reading(waiting) = &mut entry.activity else {
                continue;
            };

            unread.last_number += 1;
            waiting.read = unread.last_number;
            let stanzas = waiting.calls.iter().filter_map(|call| match call {
                Call::Input(Input::Stanza(stanza), _) => Some(stanza.clone()),
                _ => None,
            });
            reads.push(ExcerptRead {
                stanzas: stanzas.collect(),
                address,
                slot: entry.slot,
                number: waiting.read,
            });
        }
        reads
    }

    /// Ends a read. Returns the calls of its stanzas, if the answers of the excerpt count.
    /// Otherwise an entity gets them. Later stanzas need [`Self::begin_reads`] again.
    ///
    /// `is_answered` is evaluated under the locks of the shard, and must check that this node
    /// still owns the slot. With `unregistered`, the read has shown no push registration.
    pub(crate) fn end_read(
        &self,
        read: &ExcerptRead,
        unregistered: Option<&Options>,
        is_answered: impl FnOnce() -> bool,
    ) -> Option<Vec<Call>> {
        let address = &read.address;
        let shard = self.shard(read.slot);
        let mut actors = shard.actors();
        let entry = actors.get_mut(address)?;
        let waiting = match &mut entry.activity {
            Activity::Reading(waiting) if waiting.read == read.number => waiting,
            _ => return None,
        };

        let mut known = shard.unregistered.lock();
        if !is_answered() || self.is_frozen.load(Ordering::Relaxed) {
            drop(known);
            self.activate(address, entry);
            return None;
        }

        if let Some(options) = unregistered {
            if known.len() >= UNREGISTERED_MAX / self.shards.len() {
                known.clear();
            }
            known.insert(address.clone(), (read.slot, home_version(address, options)));
        }
        drop(known);

        let answered = waiting.calls.drain(..read.stanzas.len()).collect();
        if waiting.calls.is_empty() {
            actors.remove(address);
            self.count.fetch_sub(1, Ordering::Relaxed);
        } else {
            shard.unread.lock().accounts.push(address.clone());
        }
        Some(answered)
    }
}
