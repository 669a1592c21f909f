//! The pace at which a drain closes connections: as fast as the other nodes admit the clients, and slowly while users wait. This module is pure.
//!
//! The rate starts low, and changes once in each round. A round lasts until its first clients have returned, so the drain sees the
//! effect of a rate before it raises it.

use std::time::Duration;

/// The interval at which a drain closes connections.
pub(super) const STEP: Duration = Duration::from_millis(100);
/// The connections of the first step. A small node closes all at once.
const FIRST_BATCH: f64 = 50.0;
/// The first rate: 25 connections in a second.
const FIRST_PER_STEP: f64 = 2.5;
/// The lowest rate closes five connections in a second, or all within half an hour if that is faster. So each drain ends.
const SLOWEST: (f64, f64) = (0.5, 18_000.0);
/// The highest rate closes 2,000 connections in a second, or all within half a minute if that is faster.
const FASTEST: (f64, f64) = (200.0, 300.0);
/// The steps of a round. Gossip needs the shorter time, and some clients never return.
const ROUND_STEPS: (usize, usize) = (10, 50);
/// The rate rises by half after a round in which clients have waited less than this time.
const WAIT_SHORT: Duration = Duration::from_millis(500);
/// The rate halves after a round in which they have waited for this time. Meanwhile the lowest rate applies.
const WAIT_LONG: Duration = Duration::from_secs(2);

/// The state of the nodes that take the clients.
#[derive(Clone, Copy)]
pub(super) struct Peers {
    /// The sum of their connections.
    pub(super) connections: usize,
    /// The median of their waiting times. Each node has the longer one of new clients and of online users.
    pub(super) wait: Duration,
}

/// The connections that a drain has still to close.
#[derive(Default)]
pub(super) struct CloseQueue {
    numbers: Vec<u64>,
    total: f64,
    per_step: f64,
    /// The connections that are due, with a fraction.
    due: f64,
    round: Round,
    /// The connections of the peers when all closed clients have returned.
    expected: usize,
}

#[derive(Default)]
struct Round {
    steps: usize,
    longest_wait: Duration,
    /// The connections of the peers when the clients of the first half second have returned.
    goal: usize,
}

impl CloseQueue {
    /// The connections to close in this step. `open` lists all connections, and `own` counts them.
    /// Without `peers`, no node could take a client.
    pub(super) fn next_batch(
        &mut self,
        open: impl FnOnce() -> Vec<u64>,
        own: usize,
        peers: Option<Peers>,
    ) -> Vec<u64> {
        if self.numbers.is_empty() {
            let (numbers, expected) = (open(), peers.map_or(0, |it| it.connections));
            let round = Round { goal: expected + FIRST_BATCH as usize, ..Round::default() };
            let total = numbers.len() as f64;
            *self = Self { numbers, total, per_step: FIRST_PER_STEP, due: FIRST_BATCH, round, expected };
        }
        let [slowest, fastest] = [SLOWEST, FASTEST].map(|(least, steps)| least.max(self.total / steps));
        // A busy node closes late. Those clients cannot have reached the peers.
        let is_late = own.saturating_sub(self.numbers.len()) as f64 > FIRST_BATCH + 20.0 * self.per_step;
        self.due += match peers {
            None => fastest,
            Some(_) if is_late => slowest,
            Some(peers) => {
                self.adapt(peers);
                self.per_step = self.per_step.clamp(slowest, fastest);
                if peers.wait >= WAIT_LONG { slowest } else { self.per_step }
            }
        };
        let count = (self.due as usize).min(self.numbers.len());
        (self.due, self.expected) = (self.due.fract(), self.expected + count);
        self.numbers.split_off(self.numbers.len() - count)
    }

    /// Counts a step of the round, and changes the rate at its end.
    fn adapt(&mut self, peers: Peers) {
        let round = &mut self.round;
        (round.steps, round.longest_wait) = (round.steps + 1, round.longest_wait.max(peers.wait));
        let is_seen = peers.connections >= round.goal && peers.wait < WAIT_LONG;
        if round.steps < if is_seen { ROUND_STEPS.0 } else { ROUND_STEPS.1 } {
            return;
        }
        self.per_step *= match round.longest_wait {
            wait if wait < WAIT_SHORT => 1.5,
            wait if wait < WAIT_LONG => 1.0,
            _ => 0.5,
        };
        *round = Round { goal: self.expected + (5.0 * self.per_step) as usize, ..Round::default() };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Drains a node. This percentage of its clients returns after two seconds, the peers admit so many in each step, and gossip
    /// reports once a second. Returns the seconds of the drain, and the longest wait of a client.
    fn drain(connections: u64, percent: u64, admitted_per_step: usize) -> (usize, usize) {
        let (mut queue, mut arrivals, mut closed) = (CloseQueue::default(), VecDeque::new(), Vec::new());
        let mut peers = Peers { connections: 70_000, wait: Duration::ZERO };
        let (mut reported, mut steps, mut wait_max) = (peers, 0_usize, 0);
        while steps == 0 || !queue.numbers.is_empty() {
            if steps % 10 == 0 {
                reported = peers;
            }
            let batch = queue.next_batch(|| (0..connections).collect(), queue.numbers.len(), Some(reported));
            arrivals.extend(batch.iter().filter(|number| *number % 100 < percent).map(|_| steps + 20));
            closed.extend(batch);
            peers.connections +=
                (0..admitted_per_step).filter_map(|_| arrivals.pop_front_if(|at| *at <= steps)).count();
            let wait = arrivals.front().map_or(0, |at| steps.saturating_sub(*at));
            peers.wait = STEP * u32::try_from(wait).unwrap();
            (steps, wait_max) = (steps + 1, wait_max.max(wait).max(arrivals.len() / admitted_per_step));
        }
        closed.sort_unstable();
        assert!(closed.into_iter().eq(0..connections), "each connection is closed once");
        (steps / 10, wait_max / 10)
    }

    #[test]
    fn a_drain_follows_the_rate_of_admissions() {
        for (connections, per_step) in [(2_500, 2), (2_500, 6), (20_000, 30), (200_000, 200)] {
            for percent in [100, 70] {
                let (seconds, wait_max) = drain(connections, percent, per_step);
                let least = usize::try_from(connections).unwrap() / per_step / 10;
                assert!(seconds <= 30 + least * 3 / 2, "{connections} {per_step} {percent}: {seconds} s");
                assert!(wait_max <= 12, "{connections} {per_step} {percent}: {wait_max} s");
            }
        }
    }

    #[test]
    fn clients_that_never_return_do_not_stall_a_drain() {
        assert!(drain(200_000, 0, 1).0 <= 100);
    }

    #[test]
    fn a_drain_ends_at_the_lowest_rate_while_the_peers_are_overloaded_or_its_node_closes_nothing() {
        for wait in [Duration::ZERO, WAIT_LONG] {
            let (mut queue, peers) = (CloseQueue::default(), Some(Peers { connections: 0, wait }));
            let mut step = |_| queue.next_batch(|| (0..180_000).collect(), 180_000, peers).len();
            assert!((0..17_000).map(&mut step).sum::<usize>() < 171_000);
            assert!((0..900).map(&mut step).sum::<usize>() >= 9_000);
        }
    }
}
