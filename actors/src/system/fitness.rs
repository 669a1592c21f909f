//! Tests the threads of this node and its access to the store. The cluster decides from the result
//! whether the node withdraws.
//!
//! The result is the node's [fitness](muster_cluster::Fitness). `Proven` is the best value, and
//! greater values are worse. A *probe* is a test write to the store.

use std::time::Duration;

use muster_cluster::{Fitness, State};
use muster_proto::archive::ARCHIVE;
use muster_proto::session::offline::OFFLINE;
use muster_proto::write_queue::QueueState;
use tokio::time::{Instant, timeout};

use super::{System, TICK};
use crate::storage::{Batch, Pending, Retry, Storage};
use crate::tasks::Next;

/// A node can take more work if all its threads and the store answer within this time.
const PROVEN_WITHIN: Duration = Duration::from_millis(300);
/// A node lacks the store if a probe takes this time.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// Probes continue for this time after their cause, because an impairment can be intermittent.
const PROBE_FOR: Duration = Duration::from_secs(3);
/// A result is repeated in one further report for so many members. Otherwise the probes of many
/// nodes would delay each other.
const MEMBERS_PER_REPEAT: usize = 16;
/// The limit of those reports. They span less time than a node needs to withdraw.
const REPEATS_MAX: usize = 3;
/// The number of record owners in a probe. Their slots lie on different servers of a sharded store.
const PROBE_OWNERS: usize = 16;

/// Tests the store with one write at a time. A query would not do, because a store with a
/// full disk answers it.
#[derive(Default)]
struct WriteProbe {
    running: Option<RunningWrite>,
    needed_at: Option<Instant>,
    /// The results for the next reports, which need no write.
    repeated: Vec<Fitness>,
}

/// The write of a probe that the store has not answered yet.
struct RunningWrite {
    since: Instant,
    answer: Pending<()>,
}

impl WriteProbe {
    /// Removes entries that do not exist, from the main store and from that of archives. The store
    /// still writes the batch's number.
    fn start(&mut self, storage: &dyn Storage) {
        let owners = (0..PROBE_OWNERS).map(|number| format!("probe {number}"));
        let writes = owners
            .flat_map(|owner| [OFFLINE.remove(&owner, 1), ARCHIVE.remove(&owner, 1)])
            .collect();
        // The write belongs to no entity, so it needs no epoch. It is repeated without a time
        // limit, and a full write queue does not refuse it.
        let batch = Batch {
            retry: Retry::UntilWritten { held_bytes: 0 },
            ..Batch::unfenced(writes)
        };
        self.running = Some(RunningWrite {
            since: Instant::now(),
            answer: storage.write(batch),
        });
    }

    /// Waits briefly for the running write. A write without an answer stays for the next call.
    /// Without a write, the result is a repeated one, or else `Normal`.
    async fn result(&mut self, members: usize) -> Fitness {
        let Some(RunningWrite { since, answer }) = &mut self.running else {
            return self.repeated.pop().unwrap_or_default();
        };

        let answer = timeout(PROVEN_WITHIN, answer).await;
        let took = since.elapsed();
        let fitness = match answer {
            _ if took >= LATE_AFTER => Fitness::NoStore,
            Ok(Ok(())) if took < PROVEN_WITHIN => Fitness::Proven,
            _ => Fitness::Normal,
        };

        if answer.is_ok() {
            self.running = None;
            self.repeated = vec![fitness; REPEATS_MAX.min(members / MEMBERS_PER_REPEAT)];
        }
        fitness
    }
}

impl System {
    /// Reports the best fitness that the descriptors and the disk of this process permit.
    pub fn report_resources(&self, fitness: Fitness) {
        *self.context.lifecycle.resources.lock() = Some(fitness);
    }

    /// Reports twice a second. A thread that hangs stops the reports, which the cluster notices.
    pub(super) fn report_fitness(&self) {
        let system = self.clone();
        let mut probe = WriteProbe::default();
        self.tasks().every("fitness", TICK, async move || {
            // A node that is alone has no peer to withdraw for, so it measures nothing.
            let is_alone = system.context.membership.is_alone();
            let fitness = if is_alone {
                Fitness::Normal
            } else {
                system.measure_fitness(&mut probe).await
            };
            system.cluster.report_fitness(fitness);
            Ok(Next::Interval)
        });
    }

    /// Waits for all threads, probes the store if that is needed, and returns the worst finding.
    async fn measure_fitness(&self, probe: &mut WriteProbe) -> Fitness {
        let began = Instant::now();
        let storage = &*self.context.storage;

        for executor in self
            .context
            .executors
            .iter()
            .chain(&self.context.link_executors)
        {
            executor.barrier().await;
        }

        // The cluster asks for a probe while this node lacks the store, or any member
        // wants to withdraw.
        if self.cluster.needs_write_probe() || storage.queue_state() != QueueState::Normal {
            probe.needed_at = Some(Instant::now());
        }
        let is_needed = probe.needed_at.is_some_and(|at| at.elapsed() < PROBE_FOR);
        // `register` says whether this node reaches the view in the store. If it does not, the
        // cluster finds `NoStore` by itself.
        if is_needed
            && probe.running.is_none()
            && probe.repeated.is_empty()
            && self.cluster.status().register
        {
            probe.start(storage);
        }

        let members = self.cluster.table().view().voters().count();
        let fitness = match probe.result(members).await {
            _ if !storage.is_reachable() => Fitness::NoStore,
            // If entities of this node block a handover, the node withdraws so that their
            // replicas take over.
            _ if self.context.handover().blocks_handover() => Fitness::Stalled,
            // Peers withdraw only in favour of nodes that report `Proven`. So this node reports
            // only `Normal` if its threads were late, or if the cluster cannot spare an owner.
            Fitness::Proven if began.elapsed() >= PROVEN_WITHIN || self.needs_all_owners() => {
                Fitness::Normal
            }
            fitness => fitness,
        };

        let resources = self
            .context
            .lifecycle
            .resources
            .lock()
            .unwrap_or(Fitness::Proven);
        fitness.max(resources)
    }

    /// Whether changes would lack their required second copy if an owner withdrew.
    fn needs_all_owners(&self) -> bool {
        let table = self.cluster.table();
        self.context.repair.copies_min > 1
            && table
                .view()
                .voters()
                .filter(|it| it.state == State::Up)
                .count()
                <= 2
    }

    /// Why this node has no slots, if an impairment is the reason.
    pub(super) fn why_withdrawn(&self) -> Option<&'static str> {
        match self.cluster.withdrawn_for()? {
            Fitness::Proven | Fitness::Normal => None,
            Fitness::NoDisk => Some("withdrawn: this node could not write to node.data"),
            Fitness::NoDescriptors => Some("withdrawn: this node ran out of file descriptors"),
            Fitness::NoStore => {
                Some("withdrawn: this node could not use the store, and other nodes could")
            }
            Fitness::Slow => Some("withdrawn: this node was much slower than other nodes"),
            Fitness::Stalled => {
                Some("withdrawn: this node hung, or was too slow to serve its clients")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{self, Config, Kind};

    #[tokio::test]
    async fn only_large_clusters_repeat_the_result_of_a_probe() {
        let storage = storage::open(&Config {
            kind: Kind::Memory,
            ..Config::default()
        })
        .await
        .unwrap();
        for (members, repeats) in [(10, 0), (16, 1), (200, REPEATS_MAX)] {
            let mut probe = WriteProbe::default();
            probe.start(&*storage);
            probe.running.as_mut().unwrap().since -= LATE_AFTER;
            while probe.running.is_some() {
                assert_eq!(probe.result(members).await, Fitness::NoStore);
            }
            for _ in 0..repeats {
                assert_eq!(probe.result(members).await, Fitness::NoStore);
            }
            assert_eq!(probe.result(members).await, Fitness::Normal);
        }
    }
}
