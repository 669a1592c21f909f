//! Encodes the snapshot of a large machine on a blocking thread, so that the other entities of its
//! actor thread are not delayed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::available_parallelism;
use std::time::Duration;

use muster_cluster::{Encoded, Epoch, Incarnation, Slot, simulation};
use muster_proto::stanza::Condition;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::account_providers::key_derivation::offload_with;
use crate::context::NodeContext;
use crate::kinds::EntityKind;
use crate::message::body::MachineRef;
use crate::message::call::Call;
use crate::message::{NodeMessage, with_condition};

/// Snapshots that are encoded at once: half of the cores, at least one.
static PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, usize::from).div_ceil(2)));
/// The number of the last encoding of this process.
static LAST: AtomicU64 = AtomicU64::new(0);
/// In simulations, machines in one of so many slots count as large.
const SIMULATED_LARGE_SLOTS: u16 = 4;
/// The time that an encoding takes in simulations.
const SIMULATED_ENCODING_TIME: Duration = Duration::from_millis(30);
/// A machine with more records than this is encoded on another thread. One record takes
/// about a microsecond.
const LARGE_RECORDS: usize = 500;
/// Messages that can wait for a snapshot.
const QUEUED_MAX: usize = 4_096;

/// A snapshot that is being encoded. The backup must get it before all later messages
/// about the machine.
pub struct Encoding {
    number: u64,
    /// The epoch in which the snapshot was made.
    pub epoch: Epoch,
    /// When the encoding began.
    pub began: Instant,
    /// The messages that wait for it, in order. An error stands for one that could not be encoded.
    queued: Vec<Result<Encoded, Condition>>,
}

/// Whether encoding a snapshot of the machine would delay the other entities of its thread.
pub fn is_needed<M: EntityKind>(machine: &M, slot: Slot) -> bool {
    machine.records() > LARGE_RECORDS
        || simulation::is_active() && slot.0.is_multiple_of(SIMULATED_LARGE_SLOTS)
}

impl Encoding {
    /// Encodes a snapshot for this node. The entity gets the result as [`Call::Encoded`].
    ///
    /// `message` is the `Snapshot` message without its body. The machine and its tracker are
    /// cloned at once, so later steps do not change the snapshot. An entity that has ended
    /// meanwhile gets no result.
    pub fn begin<M: EntityKind>(
        context: &Arc<NodeContext>,
        to: Incarnation,
        message: NodeMessage,
        (address, machine, tracker): MachineRef<'_, M>,
    ) -> Self {
        let number = LAST.fetch_add(1, Ordering::Relaxed);
        let body = (address.clone(), machine.clone(), tracker.clone());
        let address = address.clone();
        let epoch = context.membership.epoch();
        let context = context.clone();

        actix_rt::spawn(async move {
            if simulation::is_active() {
                tokio::time::sleep(SIMULATED_ENCODING_TIME).await;
            }

            let encoder = context.clone();
            let work = move || encoder.encode(to, message, &body);
            let encoded = offload_with(PERMITS.acquire(), work)
                .await
                .unwrap_or(Err(Condition::InternalServerError));
            context.call_if_running(M::ID, &address, Call::Encoded(number, encoded));
        });

        Self {
            number,
            epoch,
            began: Instant::now(),
            queued: vec![],
        }
    }

    /// Whether the result of that number belongs to this snapshot.
    pub fn is(&self, number: u64) -> bool {
        self.number == number
    }

    /// Lets a message wait for the snapshot. Returns `false` if too many wait.
    pub fn hold(&mut self, message: Result<Encoded, Condition>) -> bool {
        self.queued.push(message);
        self.queued.len() <= QUEUED_MAX
    }

    /// Sends the snapshot and the messages that wait for it.
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    pub fn send(
        self,
        context: &NodeContext,
        to: Incarnation,
        encoded: Encoded,
    ) -> Result<(), Condition> {
        let cluster = context.cluster().ok_or(Condition::RecipientUnavailable)?;
        let send = |message| {
            cluster
                .send_encoded(to, message)
                .map_err(|error| with_condition(error).1)
        };

        send(encoded)?;
        self.queued
            .into_iter()
            .try_for_each(|message| send(message?))
    }
}
