//! The pace at which a drain closes connections: as fast as the other nodes admit the clients, and
//! slowly while users wait. This module is pure.
//!
//! A window limits the clients that are absent, as in TCP. It is the number of clients that have
//! returned in the last seconds. So that time bounds the absence of a client unless the peers admit
//! fewer than the lowest rate, and late gossip cannot cause a burst. A rate controller would learn
//! of an overload only when the closed clients return, which can take many seconds.
//!
//! `System::drain` calls `CloseQueue::next_batch` once in each `STEP`. The *peers* are the other
//! nodes. A client is *absent* from the close of its connection until it has *returned* at a peer.

use std::collections::VecDeque;
use std::time::Duration;

// queue: Connections that a drain has still to close | those of the node | none | slower while users or logins wait | The last one closes after half an hour.

/// The interval at which a drain closes connections.
pub(super) const STEP: Duration = Duration::from_millis(100);
/// The first window, and the connections of the first step. A small node closes all at once.
const WINDOW_INITIAL: usize = 50;
/// The window adds the clients that have returned within this time, less twice the waiting time at
/// the peers. A longer waiting time shrinks the first window too. From twice this time on, only the
/// lowest rate remains.
const WINDOW_TIME: Duration = Duration::from_secs(6);
/// A client that neither arrives nor waits at a peer within this time counts as returned. Some
/// clients never return.
const RETURN_TIME_MAX: Duration = Duration::from_secs(4);
/// Each step fills this part of the free window, which spreads the closes between two
/// reports of gossip.
const PART_PER_STEP: f64 = 0.25;
/// The lowest rate closes five connections in a second, or all within half an hour if that is
/// faster. So each drain ends.
const SLOWEST: RateBound = RateBound {
    per_step_min: 0.5,
    steps_for_all: 18_000.0,
};
/// The highest rate closes 2,000 connections in a second, or all within half a minute
/// if that is faster.
const FASTEST: RateBound = RateBound {
    per_step_min: 200.0,
    steps_for_all: 300.0,
};

/// A bound for the number of connections that one [`STEP`] closes.
struct RateBound {
    /// The bound at a node with few connections.
    per_step_min: f64,
    /// At a node with many connections, the bound closes them all in this number of steps.
    steps_for_all: f64,
}

impl RateBound {
    /// The bound for a drain of `total` connections.
    fn per_step(&self, total: usize) -> f64 {
        self.per_step_min.max(total as f64 / self.steps_for_all)
    }
}

/// The state of the nodes that take the clients.
#[derive(Clone, Copy)]
pub(super) struct Peers {
    /// The sum of their admitted connections.
    pub(super) connections: usize,
    /// The logins that wait, before or after their admission, estimated from the median. So a flood
    /// at one node does not count.
    pub(super) waiting: usize,
    /// The wait of new clients at the busier peers, or the delay of their online users if that is
    /// longer. Clients choose their nodes evenly, so they would gather at a node that admits fewer.
    pub(super) wait: Duration,
}

/// The connections that a drain has still to close.
#[derive(Default)]
pub(super) struct CloseQueue {
    numbers: Vec<u64>,
    total: usize,
    /// The connections that are due, with a fraction.
    due: f64,
    /// The connections of the peers in the last step.
    peer_connections: usize,
    /// The counts in each step of the last [`WINDOW_TIME`], newest first.
    history: VecDeque<Counts>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    /// The connections that have ended. A busy node closes late.
    closed: usize,
    returned: usize,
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
        // A round begins with the first call, and again if connections remain after all
        // listed ones were closed.
        if self.numbers.is_empty() {
            let numbers = open();
            let peer_connections = peers.map_or(0, |it| it.connections);
            let total = numbers.len();
            let due = WINDOW_INITIAL as f64;
            *self = Self {
                numbers,
                total,
                due,
                peer_connections,
                history: VecDeque::new(),
            };
        }

        let slowest = SLOWEST.per_step(self.total);
        let fastest = FASTEST.per_step(self.total);
        let free = peers.map_or(f64::INFINITY, |peers| self.free_window(own, peers) as f64);
        // Each step adds an amount between the lowest and the highest rate. `due` carries a
        // fraction of a connection to the next step.
        self.due += ((free - self.due) * PART_PER_STEP).clamp(slowest, fastest);

        let count = (self.due as usize).min(self.numbers.len());
        self.due = self.due.fract();
        self.numbers.split_off(self.numbers.len() - count)
    }

    /// Records a step. Returns the number of further clients that may be absent.
    fn free_window(&mut self, own: usize, peers: Peers) -> usize {
        let closed = self.total.saturating_sub(own);
        let connections_before = std::mem::replace(&mut self.peer_connections, peers.connections);
        // The peers do not report which clients came from this node. So each rise in their
        // connections counts as a return, and each fall as the opposite.
        let arrived = (self.before(Duration::ZERO).returned + peers.connections)
            .saturating_sub(connections_before);
        // Clients that were closed `RETURN_TIME_MAX` ago count as returned, except for as many as
        // still wait at the peers.
        let overdue = self
            .before(RETURN_TIME_MAX)
            .closed
            .saturating_sub(peers.waiting);
        let returned = arrived.max(overdue).min(closed);

        let earlier = self
            .before(WINDOW_TIME.saturating_sub(2 * peers.wait))
            .returned;

        self.history.truncate(steps(WINDOW_TIME));
        self.history.push_front(Counts { closed, returned });

        let absent = (self.total - self.numbers.len()).saturating_sub(returned);
        // The first window stays whole up to a wait of `WINDOW_TIME`, and falls to zero
        // at twice that time.
        let base = WINDOW_INITIAL as f64
            * (2.0 - peers.wait.div_duration_f64(WINDOW_TIME)).clamp(0.0, 1.0);

        let window = base as usize + returned.saturating_sub(earlier);
        window.saturating_sub(absent.max(peers.waiting))
    }

    /// The counts at this time before the last step.
    fn before(&self, time: Duration) -> Counts {
        self.history.get(steps(time)).copied().unwrap_or_default()
    }
}

fn steps(time: Duration) -> usize {
    time.div_duration_f64(STEP) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Drains a node. This percentage of its clients returns after `delay` steps, and the peers
    /// admit so many in each step. Gossip reports once a second, and a second late. Returns the
    /// seconds of the drain, and the longest wait of a client.
    fn drain(
        connections: u64,
        percent: u64,
        delay: usize,
        admitted_per_step: usize,
    ) -> (usize, usize) {
        let mut queue = CloseQueue::default();
        let mut arrivals = VecDeque::new();
        let mut closed = Vec::new();
        let mut peers = Peers {
            connections: 70_000,
            waiting: 0,
            wait: Duration::ZERO,
        };
        let mut reports = [peers; 2];
        let mut steps = 0_usize;
        let mut wait_max = 0;
        while steps == 0 || !queue.numbers.is_empty() {
            if steps.is_multiple_of(10) {
                reports = [reports[1], peers];
            }
            let own = usize::try_from(connections).unwrap() - closed.len();
            let batch = queue.next_batch(|| (0..connections).collect(), own, Some(reports[0]));
            arrivals.extend(
                batch
                    .iter()
                    .filter(|number| *number % 100 < percent)
                    .map(|_| steps + delay),
            );
            closed.extend(batch);
            peers.connections += (0..admitted_per_step)
                .filter_map(|_| arrivals.pop_front_if(|at| *at <= steps))
                .count();
            let wait = arrivals.front().map_or(0, |at| steps.saturating_sub(*at));
            peers.wait = STEP * u32::try_from(wait).unwrap();
            peers.waiting = arrivals.partition_point(|at| *at <= steps);
            (steps, wait_max) = (
                steps + 1,
                wait_max.max(wait).max(peers.waiting / admitted_per_step),
            );
        }
        closed.sort_unstable();
        assert!(
            closed.into_iter().eq(0..connections),
            "each connection is closed once"
        );
        (steps / 10, wait_max / 10)
    }

    #[test]
    fn a_drain_follows_the_rate_of_admissions() {
        for (connections, per_step) in [
            (2_500, 1),
            (2_500, 2),
            (2_500, 6),
            (20_000, 30),
            (200_000, 200),
        ] {
            for (percent, delay) in [(100, 2), (100, 20), (70, 2), (70, 20), (100, 50)] {
                let (seconds, wait_max) = drain(connections, percent, delay, per_step);
                let least = usize::try_from(connections).unwrap() / per_step / 10;
                let case = format!("{connections} {per_step} {percent} {delay}");
                assert!(seconds <= 30 + least * 3 / 2, "{case}: {seconds} s");
                assert!(
                    wait_max <= if delay > 40 { 12 } else { 6 },
                    "{case}: {wait_max} s"
                );
            }
        }
    }

    #[test]
    fn clients_that_never_return_do_not_stall_a_drain() {
        assert!(drain(200_000, 0, 0, 1).0 <= 100);
    }

    #[test]
    fn a_drain_slows_down_while_users_wait_although_its_clients_return() {
        let rates = [0, 4, 9, 12].map(|seconds| {
            let mut queue = CloseQueue::default();
            let mut closed = vec![0; 20];
            for step in 0..600 {
                // Each client returns after two seconds.
                let peers = Peers {
                    connections: closed[step],
                    waiting: 0,
                    wait: Duration::from_secs(seconds),
                };
                let before = closed[step + 19];
                let batch = queue.next_batch(|| (0..5_000).collect(), 5_000 - before, Some(peers));
                closed.push(before + batch.len());
                if queue.numbers.is_empty() {
                    return 50_000 / step;
                }
            }
            (closed[619] - closed[119]) / 50
        });
        assert_eq!(rates, [344, 22, 11, 5], "connections in a second");
    }

    #[test]
    fn a_drain_ends_at_the_lowest_rate_while_the_peers_are_overloaded_or_its_node_closes_nothing() {
        for (waiting, closes) in [(0, false), (1_000, true)] {
            let peers = Some(Peers {
                connections: 0,
                waiting,
                wait: WINDOW_TIME,
            });
            let mut queue = CloseQueue::default();
            let mut own = 180_000;
            let mut step = |_| {
                let count = queue
                    .next_batch(|| (0..180_000).collect(), own, peers)
                    .len();
                own -= if closes { count } else { 0 };
                count
            };
            assert!((0..17_000).map(&mut step).sum::<usize>() < 171_000);
            assert!((0..900).map(&mut step).sum::<usize>() >= 9_000);
        }
    }
}
