//! Admits work only as fast as it is completed, so that mailboxes and links stay short. The
//! pacer refuses nothing.
//!
//! Work costs *credit*. When the credit of a round is spent, producers wait in order while a
//! barrier passes the queues. The delay of the barrier determines the credit of the next round. Two
//! classes of work have separate credit:
//!
//! | class | work | credit belongs to | barrier passes | protects |
//! |---|---|---|---|---|
//! | [`BULK`] | bursts of clients | the node | this node and others | ordinary users |
//! | [`BULK`] | copies of busy rooms | each node that the room uses | that node | ordinary users |
//! | [`READS`] | each [quantum](super::read_gate) of a socket with a session | the thread | this node | logins and resumptions |
//!
//! Bulk work has the lower target delay, so it slows down first. A slow peer never delays the reads
//! of ordinary users.
//!
//! A *barrier* is an empty message that passes the same queues as the work, so its delay measures
//! their length. A *round* lasts from one barrier to the next. A *producer* is a socket or a room
//! that wants to start work.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::{Incarnation, critical, simulation};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::requests::Requests;
use crate::runtime::executor::Executor;
use crate::runtime::membership::Membership;

/// How the credit of a class of work follows the delay.
#[derive(Clone, Copy)]
struct WorkClass {
    credit_min: usize,
    /// For each actor thread.
    credit_max: usize,
    /// The intended queueing delay of a barrier. A longer delay reduces the credit in proportion.
    delay_target: Duration,
    /// The growth of the credit after a shorter delay.
    growth_percent: usize,
}

/// One unit is one batch of a client's stanzas.
const BULK: WorkClass = WorkClass {
    credit_min: 1,
    credit_max: 256,
    delay_target: Duration::from_millis(25),
    growth_percent: 25,
};
// queue: Sockets with input, on an overloaded thread | one entry for each socket | FIFO; acknowledgements at once | – | Input waits in the kernel.
/// One unit is one quantum. Unread data stays in the kernel, where it delays nobody else.
const READS: WorkClass = WorkClass {
    credit_min: 8,
    credit_max: 1024,
    delay_target: Duration::from_millis(50),
    growth_percent: 100,
};

/// The highest target delay of reads. Each step of a login has this delay too.
const READ_DELAY_TARGET_MAX: Duration = Duration::from_millis(300);
/// The credit of a node that had no bulk work lately.
const CREDIT_INITIAL: usize = 8;
/// Credit for bulk work expires after this time, and the next round has half as much.
const CREDIT_LIFETIME: Duration = Duration::from_millis(100);
/// A round of bulk work ends after this delay, also if a node has not answered.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// A producer of bulk work continues after this time without credit, so that no producer starves.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of other nodes that one barrier passes. Larger clusters are sampled.
const NODES_MAX: usize = 8;

thread_local! {
    /// Each thread has its own credit for reads, so a read takes no lock.
    static READ_ROUND: RefCell<Round> = const { RefCell::new(Round::new(READS, READS.credit_max)) };
}

/// The credit of one class of work, and the producers that wait for it.
struct Round {
    class: WorkClass,
    credit: usize,
    spent: usize,
    /// The waiting producers, oldest first.
    waiting: VecDeque<WaitingProducer>,
    /// A task sends barriers and begins the next rounds.
    is_running: bool,
}

/// A producer that waits for the credit of a later round.
struct WaitingProducer {
    cost: usize,
    since: Instant,
    admit: oneshot::Sender<()>,
}

impl Round {
    const fn new(class: WorkClass, credit: usize) -> Self {
        Self {
            class,
            credit,
            spent: 0,
            waiting: VecDeque::new(),
            is_running: false,
        }
    }

    /// Takes credit and returns `None`, or joins the queue and returns the receiver that signals
    /// the admission. Any remaining credit suffices, so the last cost of a round can exceed it.
    fn acquire(&mut self, cost: usize) -> Option<oneshot::Receiver<()>> {
        if self.spent < self.credit {
            self.spent += cost;
            return None;
        }

        let (admit, admitted) = oneshot::channel();
        self.waiting.push_back(WaitingProducer {
            cost,
            since: Instant::now(),
            admit,
        });
        Some(admitted)
    }

    /// Begins the next round after a barrier with this delay, and admits waiting producers.
    fn next(&mut self, delay: Duration) {
        let WorkClass {
            credit_min,
            credit_max,
            delay_target,
            growth_percent,
        } = self.class;
        let credit = if delay <= delay_target {
            self.credit + (self.credit * growth_percent).div_ceil(100)
        } else {
            (self.credit as f64 * delay_target.div_duration_f64(delay)) as usize
        };

        self.credit = credit.clamp(credit_min, credit_max);
        self.spent = 0;

        while self.spent < self.credit
            && let Some(WaitingProducer { cost, admit, .. }) = self.waiting.pop_front()
        {
            if admit.send(()).is_ok() {
                self.spent += cost;
            }
        }
    }

    /// As [`Self::next`], with a target delay that grows while sockets wait.
    ///
    /// Most work of a node comes over links, which the pacer does not slow. With a fixed target,
    /// the clients of the busiest node would hold the backlog of the whole cluster.
    fn next_reads(&mut self, delay: Duration) {
        let wait = self.longest_wait(Instant::now());
        self.class.delay_target = (wait / 4).clamp(READS.delay_target, READ_DELAY_TARGET_MAX);
        self.next(delay);
    }

    fn longest_wait(&self, now: Instant) -> Duration {
        self.waiting
            .front()
            .map_or(Duration::ZERO, |first| now - first.since)
    }

    fn is_half_spent(&self) -> bool {
        self.spent * 2 >= self.credit
    }
}

/// The credit of a node for bulk work.
pub struct Pacer {
    /// The credit for work on one node, or on unknown nodes.
    bulk: Mutex<BTreeMap<Option<Incarnation>, BulkRound>>,
    executors: Vec<Executor>,
    membership: Arc<Membership>,
    requests: Arc<Requests>,
}

struct BulkRound {
    round: Round,
    began: Instant,
}

impl BulkRound {
    fn new(threads: usize) -> Self {
        let round = Round::new(
            WorkClass {
                credit_max: BULK.credit_max * threads,
                ..BULK
            },
            CREDIT_INITIAL,
        );
        Self {
            round,
            began: Instant::now(),
        }
    }

    /// Replaces old credit first, because the next burst may cost more for each stanza
    /// than the last one did.
    fn acquire(&mut self, cost: usize, now: Instant) -> Option<oneshot::Receiver<()>> {
        let lifetimes = now.duration_since(self.began).as_millis() / CREDIT_LIFETIME.as_millis();
        if lifetimes > 0 && self.round.waiting.is_empty() {
            // The credit is halved for each lifetime that has passed.
            self.round.credit = (self.round.credit >> lifetimes.min(31)).max(CREDIT_INITIAL);
            self.round.spent = 0;
            self.began = now;
        }

        self.round.acquire(cost)
    }

    /// Begins the next round. Returns whether producers still wait.
    fn next(&mut self, delay: Duration, now: Instant) -> bool {
        self.round.next(delay);
        self.began = now;
        self.round.is_running = !self.round.waiting.is_empty();
        self.round.is_running
    }
}

impl Pacer {
    pub(super) fn new(
        executors: Vec<Executor>,
        membership: Arc<Membership>,
        requests: Arc<Requests>,
    ) -> Self {
        Self {
            bulk: Mutex::default(),
            executors,
            membership,
            requests,
        }
    }

    /// Takes credit for bulk work. `None`: the caller may continue at once. Otherwise it
    /// waits for the future.
    pub fn pace(self: &Arc<Self>, cost: usize) -> Option<impl Future<Output = ()> + use<>> {
        let admitted = self.acquire(None, cost)?;
        Some(async { drop(timeout(WAIT_MAX, admitted).await) })
    }

    /// As [`Self::pace`], for work that reaches only these nodes. The delays of other nodes
    /// do not slow it down.
    pub fn pace_on(
        self: &Arc<Self>,
        nodes: &[Incarnation],
        cost: usize,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let admitted: Vec<_> = nodes
            .iter()
            .filter_map(|node| self.acquire(Some(*node), cost))
            .collect();
        (!admitted.is_empty())
            .then_some(async { drop(timeout(WAIT_MAX, join_all(admitted)).await) })
    }

    /// Takes bulk credit for work on one node, or on unknown nodes. If the caller must wait, this
    /// also starts the task that runs the rounds.
    fn acquire(
        self: &Arc<Self>,
        node: Option<Incarnation>,
        cost: usize,
    ) -> Option<oneshot::Receiver<()>> {
        let mut rounds = self.bulk.lock();
        // Before an entry for another node is added, drop those of dead nodes.
        if !rounds.contains_key(&node) {
            rounds.retain(|node, it| {
                it.round.is_running || node.is_none_or(|it| !self.membership.is_dead(it))
            });
        }

        let bulk = rounds
            .entry(node)
            .or_insert_with(|| BulkRound::new(self.executors.len()));
        let admitted = bulk.acquire(cost, Instant::now())?;

        if !std::mem::replace(&mut bulk.round.is_running, true) {
            actix_rt::spawn(critical::task("pacer", self.clone().run_bulk_rounds(node)));
        }
        Some(admitted)
    }

    /// Takes credit for one quantum, like [`Self::pace`]. The barrier starts when half of
    /// the credit is left, so no read waits on a node that keeps up.
    pub(super) fn pace_read(self: &Arc<Self>) -> Option<impl Future<Output = ()> + use<>> {
        let admitted = READ_ROUND.with_borrow_mut(|round| {
            let admitted = round.acquire(1);
            if round.is_half_spent() && !std::mem::replace(&mut round.is_running, true) {
                actix_rt::spawn(critical::task("pacer", self.clone().run_read_rounds()));
            }
            admitted
        })?;
        Some(async { drop(admitted.await) })
    }

    /// Measures the delay and renews this thread's read credit, until a round uses less than
    /// half of it. The barrier passes all actor threads, because the reads of one thread cause
    /// work on the others.
    async fn run_read_rounds(self: Arc<Self>) {
        while READ_ROUND.with_borrow(|round| round.is_running) {
            let since = Instant::now();
            join_all(self.executors.iter().map(Executor::barrier)).await;
            READ_ROUND.with_borrow_mut(|round| {
                round.next_reads(since.elapsed());
                round.is_running = round.is_half_spent();
            });
        }
    }

    /// Lets bursts continue only after [`WAIT_MAX`].
    #[cfg(test)]
    pub fn stop_bulk_work(&self) {
        let mut bulk = BulkRound::new(1);
        (bulk.round.credit, bulk.round.is_running) = (0, true);
        drop(bulk.round.acquire(1));
        self.bulk.lock().insert(None, bulk);
    }

    /// This node and some others.
    fn sample_nodes(&self) -> Vec<Incarnation> {
        let mut nodes = self.membership.others();
        while nodes.len() > NODES_MAX {
            nodes.swap_remove(simulation::random() as usize % nodes.len());
        }

        nodes.push(self.membership.me());
        nodes
    }

    /// Runs rounds until no producer waits.
    async fn run_bulk_rounds(self: Arc<Self>, node: Option<Incarnation>) {
        loop {
            let nodes = node.map_or_else(|| self.sample_nodes(), |node| vec![node]);
            // Each barrier reports only its time in queues. The round trip to the
            // node does not count.
            let delays = join_all(
                nodes
                    .into_iter()
                    .map(|node| self.requests.queueing_delay(node, DELAY_MAX)),
            )
            .await;
            let delay = delays.into_iter().max().unwrap_or_default();

            if delay > BULK.delay_target {
                crate::runtime::metrics::muster_bursts_slowed_total().increment(1);
            }

            let has_waiting = self
                .bulk
                .lock()
                .get_mut(&node)
                .is_some_and(|bulk| bulk.next(delay, Instant::now()));
            if !has_waiting {
                return;
            }
        }
    }
}

/// Whether a socket of this thread can begin its quantum at once.
pub(super) fn has_read_credit() -> bool {
    READ_ROUND.with_borrow(|round| round.spent < round.credit)
}

/// The time for which the first socket in the queue of this thread has waited for a read.
pub(super) fn read_wait(now: Instant) -> Duration {
    READ_ROUND.with_borrow(|round| round.longest_wait(now))
}

/// Stops the paced reads of this thread.
#[cfg(test)]
pub fn stop_reads() {
    READ_ROUND.with_borrow_mut(|round| (round.credit, round.is_running) = (0, true));
}

/// Gives the first waiting socket of this thread its quantum.
#[cfg(test)]
pub fn admit_one_read() {
    READ_ROUND.with_borrow_mut(|round| round.waiting.pop_front());
}

/// The number of sockets that wait for a read on this thread.
#[cfg(test)]
pub fn waiting_reads() -> usize {
    READ_ROUND.with_borrow(|round| round.waiting.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Spends all credit. Returns its amount.
    fn spend(bulk: &mut BulkRound, now: Instant) -> usize {
        (0..).take_while(|_| bulk.acquire(1, now).is_none()).count()
    }

    #[test]
    fn credit_follows_the_delay_and_expires() {
        let round = &mut BulkRound::new(2);
        let now = round.began;
        assert_eq!(spend(round, now), CREDIT_INITIAL);
        for _ in 0..30 {
            assert!(!round.next(Duration::ZERO, now));
        }
        assert_eq!(spend(round, now), 512);
        round.next(BULK.delay_target * 4, now);
        assert_eq!(spend(round, now), 128);
        round.next(Duration::ZERO, now);
        assert_eq!(spend(round, now + CREDIT_LIFETIME), 80);
        round.next(Duration::ZERO, now);
        assert_eq!(
            spend(round, now + Duration::from_secs(3_600)),
            CREDIT_INITIAL
        );
    }

    #[test]
    fn each_round_admits_the_next_producer_whatever_its_cost() {
        let round = &mut BulkRound::new(1);
        let now = round.began;
        spend(round, now);
        let mut producers = [1_000, 1, 1].map(|cost| round.acquire(cost, now + WAIT_MAX).unwrap());
        for next in 0..3 {
            assert_eq!(round.next(DELAY_MAX, now), next < 2);
            let admitted: Vec<_> = (0..3)
                .filter(|at| producers[*at].try_recv().is_ok())
                .collect();
            assert_eq!(admitted, [next]);
        }
    }

    /// Sockets that always have data.
    struct BusyReaders(Round, Vec<Option<oneshot::Receiver<()>>>);

    impl BusyReaders {
        fn new(count: usize) -> Self {
            Self(
                Round::new(READS, READS.credit_max),
                (0..count).map(|_| None).collect(),
            )
        }

        /// The sockets that read in each round, for rounds with these delays.
        fn read(&mut self, delays_ms: &[u64]) -> Vec<Vec<usize>> {
            let Self(round, sockets) = self;
            let all = 0..sockets.len();
            let one_round = |delay: &u64| {
                let reads = |at: &usize| {
                    sockets[*at] = match sockets[*at].take() {
                        Some(mut admitted) => admitted.try_recv().is_err().then_some(admitted),
                        None => round.acquire(1),
                    };
                    sockets[*at].is_none()
                };
                let read = all.clone().filter(reads).collect();
                round.next(Duration::from_millis(*delay));
                read
            };
            delays_ms.iter().map(one_round).collect()
        }

        fn counts(&mut self, delays_ms: &[u64]) -> Vec<usize> {
            self.read(delays_ms).iter().map(Vec::len).collect()
        }
    }

    #[test]
    fn the_number_of_reads_follows_the_delay() {
        assert_eq!(BusyReaders::new(1000).counts(&[1; 20]), [1000; 20]);
        let mut readers = BusyReaders::new(5000);
        assert_eq!(readers.counts(&[100; 5]), [1024, 512, 256, 128, 64]);
        assert_eq!(readers.counts(&[5000; 3]), [32, 8, 8]);
        assert_eq!(
            readers.counts(&[10; 9]),
            [8, 16, 32, 64, 128, 256, 512, 1024, 1024]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_work_of_peers_does_not_starve_the_sockets_of_a_busy_node() {
        let mut round = Round::new(READS, READS.credit_min);
        let delay_by_peers = 4 * READS.delay_target;
        let mut sockets = Vec::new();
        for _ in 0..100 {
            sockets.extend((0..50).map(|_| round.acquire(1)));
            tokio::time::advance(delay_by_peers).await;
            round.next_reads(delay_by_peers);
            assert!(round.longest_wait(Instant::now()) < Duration::from_secs(2));
        }
    }

    #[test]
    fn waiting_sockets_are_read_first_and_in_order() {
        let expected = [0..1024, 1024..1034, 1034..1054].map(Vec::from_iter);
        assert_eq!(BusyReaders::new(2000).read(&[5000, 50, 50]), expected);
    }

    #[test]
    fn closed_sockets_do_not_take_reads_from_others() {
        let mut readers = BusyReaders::new(1100);
        readers.read(&[5000]);
        readers.1.truncate(1024);
        assert_eq!(readers.counts(&[10; 12]).last(), Some(&1024));
    }
}
