//! Counts the memory and the waiting writes of the entities that a node owns, for each domain that
//! has `quota.memory_bytes_max`.
//!
//! An entity is measured some time after a step, so a stanza pays for no measurement. Other
//! domains are not measured.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{AsyncContext, Context};
use jid::BareJid;
use muster_proto::machine::{Input, SessionRequest};
use muster_proto::write_queue::QueueState;

use super::{EntityActor, EntityKind, State, input};
use crate::context::NodeContext;
use crate::overload::DomainBytes;
use crate::storage::{Batch, Pending, Storage};

/// The delay of a measurement. Each byte of the entity adds a microsecond, because a large entity
/// takes long to measure.
const DELAY: Duration = Duration::from_secs(1);
/// The memory of an actor with an empty machine, in bytes.
const ENTITY_BYTES: usize = 4 * 1024;
/// The memory of a client's connection, in bytes.
pub(crate) const CLIENT_BYTES: usize = 16 * 1024;
/// Stanzas may use this multiple of the quota, so that existing sessions keep working.
const STANZA_FACTOR: u64 = 2;

/// The share of a domain in the store's queue of writes: an eighth of the default size, in bytes.
const WRITE_BYTES_MAX: u64 = 8 << 20;
/// Each waiting batch counts at least so many bytes, because the queue also limits their number.
const BATCH_BYTES_MIN: u64 = 1024;

/// A batch that counts for its domain until it is dropped.
struct WaitingBatch {
    domain: Arc<DomainBytes>,
    bytes: u64,
}

impl Drop for WaitingBatch {
    fn drop(&mut self) {
        self.domain.writes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The part of one entity or connection in the bytes of its domain.
pub(crate) struct MemoryShare {
    total: Arc<DomainBytes>,
    bytes: u64,
    is_timer_set: bool,
}

impl MemoryShare {
    /// Returns an empty share, or `None` if the domain of the address has no quota of memory.
    pub(crate) fn new(context: &NodeContext, address: &BareJid) -> Option<Box<Self>> {
        let (domain, _) = context.options.domains.find(address.domain().as_str())?;
        domain.quota.memory_bytes_max?;

        let total = context.overload.memory_of(&domain.name);
        Some(Box::new(Self {
            total,
            bytes: 0,
            is_timer_set: false,
        }))
    }

    /// Writes a batch, and counts it until the store answers.
    pub(super) fn write(&self, storage: &dyn Storage, batch: Batch) -> Pending<()> {
        let bytes = BATCH_BYTES_MIN.max(batch.bytes() as u64);
        self.total.writes.fetch_add(bytes, Ordering::Relaxed);
        storage.write(batch).holding(WaitingBatch {
            domain: self.total.clone(),
            bytes,
        })
    }

    /// The state of the domain's share in the queue of writes. It is `Full` from `WRITE_BYTES_MAX`
    /// on, and `Overfull` from twice that. Machines refuse new messages at `Full`, and nearly all
    /// that can cause a write at `Overfull`.
    pub(super) fn queue_state(&self) -> QueueState {
        match self.total.writes.load(Ordering::Relaxed) / WRITE_BYTES_MAX {
            0 => QueueState::Normal,
            1 => QueueState::Full,
            _ => QueueState::Overfull,
        }
    }

    /// Whether the domain has no memory left for this input. The limit is the quota for a login
    /// that binds a new session, and `STANZA_FACTOR` times the quota for a stanza.
    ///
    /// `true` does not itself refuse the input. The step then gets `QueueState::Overfull`, and the
    /// machine decides. It refuses new sessions and most stanzas that can cause a write. Other
    /// stanzas still pass, such as errors, IQs of type `get` and unavailable presence.
    pub(super) fn lacks_memory_for(
        &self,
        input: &Input,
        context: &NodeContext,
        address: &BareJid,
    ) -> bool {
        let total = self.total.entities.load(Ordering::Relaxed);
        let max = || quota(context, address);
        match input {
            Input::Login {
                request: SessionRequest::Bind { .. },
                ..
            } => total > max(),
            _ => input::stanza(input).is_some() && total / STANZA_FACTOR > max(),
        }
    }

    /// Returns the delay of the next measurement, unless its timer runs already.
    fn start_timer(&mut self) -> Option<Duration> {
        let was_set = std::mem::replace(&mut self.is_timer_set, true);
        (!was_set).then(|| DELAY + Duration::from_micros(self.bytes))
    }

    /// The timer of the measurement has fired, or has ended with its actor.
    pub(super) fn end_timer(&mut self) {
        self.is_timer_set = false;
    }

    /// Changes the size of this part. Returns whether the domain of the address still has
    /// memory for stanzas.
    ///
    /// A client's connection calls this after a read that leaves a large stanza unfinished. On
    /// `false`, it ends the stream with `resource-constraint`. An entity ignores the result,
    /// because it checks each input with `lacks_memory_for`.
    pub(crate) fn update(
        &mut self,
        bytes: usize,
        context: &NodeContext,
        address: &BareJid,
    ) -> bool {
        let max = quota(context, address);
        let (before, after) = self.set(bytes as u64);
        if before <= max && after > max {
            let domain = address.domain().as_str();
            tracing::warn!(
                domain,
                max,
                "a domain has reached quota.memory_bytes_max; it gets no new sessions"
            );
        }

        after / STANZA_FACTOR <= max
    }

    /// Returns the bytes of the domain before and after the change.
    fn set(&mut self, bytes: u64) -> (u64, u64) {
        // If the share shrinks, the difference wraps around, and adding it lowers the total.
        let difference = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        let before = self.total.entities.fetch_add(difference, Ordering::Relaxed);
        (before, before.wrapping_add(difference))
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The `quota.memory_bytes_max` of the domain of an address.
fn quota(context: &NodeContext, address: &BareJid) -> u64 {
    let domain = context.options.domains.find(address.domain().as_str());
    domain
        .and_then(|(domain, _)| domain.quota.memory_bytes_max)
        .unwrap_or(u64::MAX)
}

impl<M: EntityKind> EntityActor<M> {
    /// Schedules a measurement, unless one is scheduled.
    pub(super) fn measure_later(&mut self, ctx: &mut Context<Self>) {
        if let Some(delay) = self.memory.as_mut().and_then(|share| share.start_timer()) {
            ctx.run_later(delay, |owner, _| owner.measure());
        }
    }

    /// Measures the entity, and updates its share of the domain's memory.
    fn measure(&mut self) {
        let Some(share) = &mut self.memory else {
            return;
        };
        share.end_timer();

        let State::Ready(machine) = &self.state else {
            return;
        };

        let bytes = ENTITY_BYTES + machine.sessions() * CLIENT_BYTES + machine.bytes();
        share.update(bytes, &self.context, &self.address);
    }
}
