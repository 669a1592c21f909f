//! Admits bulk work only as fast as the cluster completes it, so that mailboxes and links stay short for everybody else.
//!
//! Bulk work is what a client sends in a burst, and the copies that a busy room makes. It costs credit. When the credit of
//! a round is spent, its producers wait in order while a barrier passes the threads of this node and of others. The delay
//! of the barrier determines the credit of the next round. The pacer refuses nothing.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::{Incarnation, simulation};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::context::NodeContext;
use crate::questions::BARRIER;

/// The credit of a node that had no bulk work lately. One unit is one batch of a client's stanzas.
const CREDIT_INITIAL: usize = 8;
/// The maximum credit of a round, for each actor thread.
const CREDIT_MAX: usize = 256;
/// Credit expires after this time, and the next round has half as much.
const CREDIT_LIFETIME: Duration = Duration::from_millis(100);
/// The intended queueing delay of a barrier.
const DELAY_TARGET: Duration = Duration::from_millis(25);
/// A round ends after this delay, also if a node has not answered.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// A producer continues after this time without credit, so that no producer starves.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of other nodes that one barrier passes. Larger clusters are sampled.
const NODES_MAX: usize = 8;

/// The credit of a node for bulk work.
pub struct Pacer(Mutex<Round>);

struct Round {
    credit: usize,
    credit_max: usize,
    spent: usize,
    began: Instant,
    /// Waiting producers with their costs. A barrier is under way while there are any.
    waiting: VecDeque<(usize, oneshot::Sender<()>)>,
}

impl Pacer {
    /// The pacer of a node with this number of actor threads.
    pub fn new(threads: usize) -> Self {
        Self(Mutex::new(Round {
            credit: CREDIT_INITIAL,
            credit_max: CREDIT_MAX * threads,
            spent: 0,
            began: Instant::now(),
            waiting: VecDeque::new(),
        }))
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Round {
    /// Takes credit, or a place in the queue.
    fn acquire(&mut self, cost: usize, now: Instant) -> Option<oneshot::Receiver<()>> {
        if self.waiting.is_empty() {
            self.expire(now);
            if self.spent < self.credit {
                self.spent += cost;
                return None;
            }
        }
        let (admit, admitted) = oneshot::channel();
        self.waiting.push_back((cost, admit));
        Some(admitted)
    }

    /// Replaces old credit, because the next burst may cost more for each stanza than the last one did.
    fn expire(&mut self, now: Instant) {
        let lifetimes = now.duration_since(self.began).as_millis() / CREDIT_LIFETIME.as_millis();
        if lifetimes > 0 {
            self.credit = (self.credit >> lifetimes.min(31)).max(CREDIT_INITIAL);
            (self.spent, self.began) = (0, now);
        }
    }

    /// Begins the next round after a barrier with this delay. Returns whether producers still wait.
    fn next(&mut self, delay: Duration, now: Instant) -> bool {
        let credit = match delay <= DELAY_TARGET {
            true => self.credit + self.credit.div_ceil(4),
            false => (self.credit as f64 * DELAY_TARGET.div_duration_f64(delay)) as usize,
        };
        (self.credit, self.spent, self.began) = (credit.clamp(1, self.credit_max), 0, now);
        while self.spent < self.credit
            && let Some((cost, admit)) = self.waiting.pop_front()
        {
            if admit.send(()).is_ok() {
                self.spent += cost;
            }
        }
        !self.waiting.is_empty()
    }
}

impl NodeContext {
    /// Takes credit for bulk work. `None`: the caller may continue at once. Otherwise it waits for the future.
    pub fn pace(self: &Arc<Self>, cost: usize) -> Option<impl Future<Output = ()> + use<>> {
        let mut round = self.pacer.round();
        let admitted = round.acquire(cost, Instant::now())?;
        if round.waiting.len() == 1 {
            actix_rt::spawn(self.clone().run_rounds());
        }
        Some(async { drop(timeout(WAIT_MAX, admitted).await) })
    }

    /// Runs rounds until no producer waits.
    async fn run_rounds(self: Arc<Self>) {
        loop {
            let mut nodes = self.others();
            while nodes.len() > NODES_MAX {
                nodes.swap_remove(simulation::random() as usize % nodes.len());
            }
            nodes.push(self.me());
            let delays = join_all(nodes.into_iter().map(|node| self.queueing_delay(node))).await;
            let delay = delays.into_iter().max().unwrap_or_default();
            if delay > DELAY_TARGET {
                metrics::counter!("muster_bursts_slowed_total").increment(1);
            }
            if !self.pacer.round().next(delay, Instant::now()) {
                return;
            }
        }
    }

    /// The time that a barrier to a node spends in queues. The distance to the node does not count.
    async fn queueing_delay(self: &Arc<Self>, node: u64) -> Duration {
        let rtt = self.cluster().and_then(|cluster| cluster.rtt(Incarnation(node))).unwrap_or_default();
        // The additional half covers jitter.
        let (distance, since) = (rtt * 3 / 2, Instant::now());
        drop(timeout(distance + DELAY_MAX, self.ask_node(node, BARRIER)).await);
        since.elapsed().saturating_sub(distance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Spends all credit. Returns its amount.
    fn spend(round: &mut Round, now: Instant) -> usize {
        (0..).take_while(|_| round.acquire(1, now).is_none()).count()
    }

    #[test]
    fn credit_follows_the_delay_and_expires() {
        let pacer = Pacer::new(2);
        let round = &mut *pacer.round();
        let now = round.began;
        assert_eq!(spend(round, now), CREDIT_INITIAL);
        (0..30).for_each(|_| assert!(!round.next(Duration::ZERO, now)));
        assert_eq!(spend(round, now), 512);
        round.next(DELAY_TARGET * 4, now);
        assert_eq!(spend(round, now), 128);
        round.next(Duration::ZERO, now);
        assert_eq!(spend(round, now + CREDIT_LIFETIME), 80);
        round.next(Duration::ZERO, now);
        assert_eq!(spend(round, now + Duration::from_secs(3_600)), CREDIT_INITIAL);
    }

    #[test]
    fn each_round_admits_the_next_producer_whatever_its_cost() {
        let pacer = Pacer::new(1);
        let round = &mut *pacer.round();
        let now = round.began;
        spend(round, now);
        let mut producers = [1_000, 1, 1].map(|cost| round.acquire(cost, now + WAIT_MAX).unwrap());
        for next in 0..3 {
            assert_eq!(round.next(DELAY_MAX, now), next < 2);
            let admitted: Vec<_> = (0..3).filter(|at| producers[*at].try_recv().is_ok()).collect();
            assert_eq!(admitted, [next]);
        }
    }
}
