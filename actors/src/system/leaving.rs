//! How a node ends while others continue: it hands its slots over, or a later process has replaced it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_cluster::{Conflict, Incarnation, Liveness, Member, Slot, State};
use muster_proto::stream::{StreamCondition, StreamError};
use tokio::time::Instant;

use super::System;
use crate::connection::registry::SocketRegistry;

/// The interval at which a drain closes connections and checks its progress.
const STEP: Duration = Duration::from_millis(100);
/// Interval of log lines during a drain.
const LOG_EVERY: Duration = Duration::from_secs(2);
/// The time that clients of a replaced node have to close their connections.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);
/// While its clients keep up, a drain closes at least so many connections in each step. The clients resume on other nodes.
const CLOSED_PER_STEP_MIN: usize = 200;
/// While its clients keep up, a drain closes any number of connections within so many steps.
const CLOSE_STEPS_MAX: usize = 300;
/// A drain slows down when so many clients have not connected again. At the slowest rate, they need 200 seconds.
const ABSENT_MAX: usize = 10_000;
/// The connections in each step at the slowest rate: 50 in a second.
const SLOWEST_PER_STEP: usize = 5;
/// A drain stops waiting for the absent clients if they have returned below the slowest rate for so many steps.
const WAIT_STEPS_MAX: usize = 50;

impl System {
    /// Makes the node not ready for this time before a drain, so that load balancers send clients elsewhere. The node
    /// still serves and accepts connections. Returns at once if the node is draining already.
    pub async fn announce_drain(&self, delay: Duration) {
        if delay.is_zero() || self.context.lifecycle.draining.load(Ordering::Relaxed) {
            return;
        }
        tracing::info!(
            seconds = delay.as_secs(),
            "this node is not ready any more; it drains after node.drain_delay_seconds"
        );
        self.context.lifecycle.leaving.store(true, Ordering::Relaxed);
        tokio::time::sleep(delay).await;
    }

    /// Hands all slots over and closes the connections at a limited rate. The node accepts no new ones from now on. A second call waits
    /// for the same drain.
    ///
    /// Returns whether the node is empty. It is not if the drain was cancelled, or made no progress for `stall_time_max`.
    pub async fn drain(&self, stall_time_max: Duration) -> bool {
        // Dialback needs incoming connections, so this comes before the node refuses them.
        self.announce_shutdown().await;
        if !self.context.lifecycle.draining.swap(true, Ordering::AcqRel) {
            tracing::info!(
                "this node is draining: it hands over its sessions and rooms, and then closes its connections"
            );
        }
        let mut progress = Progress::new(stall_time_max);
        match tokio::time::timeout(stall_time_max, self.cluster.drain()).await {
            Ok(Ok(_)) => progress.last = Instant::now(),
            Ok(Err(error)) => tracing::warn!(%error, "other nodes could not be told of the drain in time"),
            Err(error) => tracing::warn!(%error, "other nodes could not be told of the drain in time"),
        }
        let context = &self.context;
        progress.wait_while("slots", || self.slots_to_hand_over()).await;
        // The other nodes may have begun to stop meanwhile.
        self.announce_shutdown().await;
        let why = StreamError::with_text(
            StreamCondition::SystemShutdown,
            "this node is being stopped; please connect again",
        );
        let is_cancelled = || !context.lifecycle.draining.load(Ordering::Acquire);
        let (sockets, mut queue) = (SocketRegistry::of(context), CloseQueue::default());
        let close_some = || {
            if is_cancelled() {
                return 0;
            }
            let batch = queue.next_batch(|| sockets.numbers(), sockets.count(), self.connections_of_peers());
            batch.into_iter().for_each(|number| sockets.close(number, &why));
            sockets.count()
        };
        let mut is_empty = progress.wait_while("connections", close_some).await;
        if is_cancelled() {
            return false;
        }
        // Reports of closed connections may still be on their way to other nodes.
        is_empty &= progress.wait_while("slots", || context.handovers.leaving_count()).await;
        // Unconfirmed messages may be lost when this node has ended.
        is_empty &= progress.wait_while("deliveries", || context.deliveries.count()).await;
        // The new owners may not have replicas yet.
        is_empty &= progress.wait_while("copies", || self.needed_replicas()).await;
        // Otherwise the other nodes would take the end of this one for a death during a handover.
        if let Some(announcement) = context.announce_handover_end() {
            announcement.await;
        }
        if is_empty {
            tracing::info!("this node is drained");
        }
        is_empty
    }

    /// Ends a drain: the node takes slots and connections again.
    ///
    /// # Errors
    /// The node was removed from the cluster or stopped meanwhile.
    pub async fn cancel_drain(&self) -> Result<(), muster_cluster::TransitionError> {
        self.cluster.join().await?;
        self.context.lifecycle.leaving.store(false, Ordering::Relaxed);
        self.context.lifecycle.draining.store(false, Ordering::Release);
        tracing::info!("the drain was cancelled; this node takes sessions and rooms again");
        Ok(())
    }

    /// The connections of all other nodes by gossip, without waiting logins. Draining nodes count too, so simultaneous drains slow
    /// each other down.
    /// `None`: no node could take a client.
    fn connections_of_peers(&self) -> Option<usize> {
        let status = self.cluster.status();
        let peers =
            status.members.iter().filter(|it| it.member.node != status.me && it.member.state != State::Down);
        let loads = peers.filter_map(|it| Some(it.gossip.as_ref()?.load));
        let sum: u64 = loads.map(|load| load.connections.saturating_sub(load.waiting_logins)).sum();
        usize::try_from(sum).ok().filter(|_| !self.is_last())
    }

    /// The number of replicas on this node that others may need until they have their own.
    fn needed_replicas(&self) -> usize {
        let context = &self.context;
        if context
            .membership
            .table()
            .view()
            .members
            .iter()
            .filter(|member| self.is_other_up_member(member))
            .count()
            < 2
        {
            return 0;
        }
        let is_alive = |of| !context.membership.is_dead(of);
        context.kinds.iter().map(|registry| registry.replicas.count_of(is_alive)).sum()
    }

    /// Whether the member is another node and up.
    pub(super) fn is_other_up_member(&self, member: &Member) -> bool {
        member.state == State::Up && member.incarnation.0 != self.context.membership.me()
    }

    /// Whether no other node is up that could take over from this one.
    pub(super) fn is_last(&self) -> bool {
        !self.cluster.table().view().members.iter().any(|member| self.is_other_up_member(member))
    }

    /// The number of slots that must move away. All slots, as long as the view of the drain is not applied.
    fn slots_to_hand_over(&self) -> usize {
        let table = self.cluster.table();
        match self.context.membership.epoch() < table.epoch() {
            _ if self.is_last() => 0,
            // The slots of both roles. No later count is higher, so each moved slot is progress.
            true => 2 * usize::from(Slot::COUNT),
            false => self.context.handovers.leaving_count(),
        }
    }

    /// Waits until a newer process has taken this node's name and the client connections are closed. The caller must then exit.
    /// Returns the start time of this process, as an incarnation.
    ///
    /// # Errors
    /// Other nodes have taken the store instead of the name. This process must end, too.
    pub async fn replaced(&self) -> Result<Incarnation, Conflict> {
        let mut liveness = self.cluster.liveness();
        if liveness
            .wait_for(|liveness| matches!(liveness, Liveness::Replaced | Liveness::Refused))
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
        let until = Instant::now() + CLOSE_TIME_MAX;
        while SocketRegistry::of(&self.context).count() > 0 && Instant::now() < until {
            tokio::time::sleep(STEP).await;
        }
        self.cluster.conflict().map_or(Ok(self.cluster.started()), Err)
    }
}

/// The connections that a drain has still to close.
#[derive(Default)]
struct CloseQueue {
    numbers: Vec<u64>,
    per_step: usize,
    closed: usize,
    absent: AbsentClients,
}

impl CloseQueue {
    /// The connections to close in this step. `open` lists all connections, `own` counts them, and `of_peers` counts those of the
    /// other nodes.
    fn next_batch(
        &mut self,
        open: impl FnOnce() -> Vec<u64>,
        own: usize,
        of_peers: Option<usize>,
    ) -> Vec<u64> {
        if self.numbers.is_empty() {
            self.numbers = open();
            self.per_step = self.numbers.len().div_ceil(CLOSE_STEPS_MAX).max(CLOSED_PER_STEP_MIN);
        }
        // A busy node closes late. Those clients cannot have returned, however long the drain has waited for them.
        let closing = own.saturating_sub(self.numbers.len());
        let absent = of_peers.map_or(0, |count| self.absent.update(count).max(closing)).min(self.closed);
        let count =
            ABSENT_MAX.saturating_sub(absent).clamp(SLOWEST_PER_STEP, self.per_step).min(self.numbers.len());
        self.closed += count;
        self.absent.expected += count;
        self.numbers.split_off(self.numbers.len() - count)
    }
}

/// Estimates the clients that a drain has disconnected and that have not returned. Their sessions expire if they wait too long.
#[derive(Default)]
struct AbsentClients {
    /// The connections of the other nodes when all these clients have returned.
    expected: usize,
    /// The lowest number of those connections in the last `steps`.
    lowest: usize,
    steps: usize,
}

impl AbsentClients {
    /// Takes the connections of the other nodes, once in each step. Returns the estimate.
    fn update(&mut self, connections: usize) -> usize {
        (self.lowest, self.steps) = (self.lowest.min(connections), self.steps + 1);
        self.expected = self.expected.max(connections);
        if connections >= self.lowest + SLOWEST_PER_STEP * WAIT_STEPS_MAX {
            (self.lowest, self.steps) = (connections, 0);
        } else if self.steps >= WAIT_STEPS_MAX {
            *self = Self { expected: connections, lowest: connections, steps: 0 };
        }
        self.expected - connections
    }
}

/// The time of the last progress of a drain. Only a new minimum of a count is progress, so each drain ends.
struct Progress {
    last: Instant,
    stall_time_max: Duration,
}

impl Progress {
    fn new(stall_time_max: Duration) -> Self {
        Self { last: Instant::now(), stall_time_max }
    }

    /// Waits until the count is zero, and logs the reason. Returns `false` if the count has stopped falling.
    async fn wait_while(&mut self, what: &str, mut count: impl FnMut() -> usize) -> bool {
        let (mut lowest, mut logged_at) = (count(), Instant::now());
        while lowest > 0 {
            tokio::time::sleep(STEP).await;
            let count = count();
            if count < lowest {
                (lowest, self.last) = (count, Instant::now());
            } else if self.last.elapsed() >= self.stall_time_max {
                return false;
            }
            if count > 0 && logged_at.elapsed() >= LOG_EVERY {
                logged_at = Instant::now();
                tracing::info!(count, "the drain waits for {what}");
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_drain_continues_only_while_it_makes_progress() {
        let mut progress = Progress::new(STEP * 10);
        let mut falling = (0..5_000_usize).rev().map(|step| step / 5);
        assert!(progress.wait_while("slots", || falling.next().unwrap()).await);
        let mut alternating = (0..20_usize).map(|step| 1 + step % 2);
        assert!(!progress.wait_while("slots", || alternating.next().unwrap()).await);
    }

    #[test]
    fn a_drain_closes_each_of_many_connections_once_although_none_has_ended() {
        let (mut queue, open) = (CloseQueue::default(), || (0..200_000).collect::<Vec<u64>>());
        let mut closed: Vec<u64> =
            (0..CLOSE_STEPS_MAX).flat_map(|_| queue.next_batch(open, 200_000, None)).collect();
        closed.sort_unstable();
        assert!(closed == open());
    }

    /// Drains a node. This percentage of its clients returns, at a limited rate, and gossip reports once a second.
    /// Returns the steps of the drain, and the longest wait of a client in steps.
    fn drain(connections: u64, percent: u64, resumed_per_step: usize) -> (usize, usize) {
        let (mut queue, mut waiting) = (CloseQueue::default(), 0);
        let (mut of_peers, mut reported, mut steps, mut wait_max) = (70_000, 0, 0, 0);
        while steps == 0 || !queue.numbers.is_empty() {
            if steps % 10 == 0 {
                reported = of_peers;
            }
            let batch = queue.next_batch(|| (0..connections).collect(), queue.numbers.len(), Some(reported));
            waiting += batch.iter().filter(|number| *number % 100 < percent).count();
            wait_max = wait_max.max(waiting / resumed_per_step);
            let resumed = waiting.min(resumed_per_step);
            (waiting, of_peers, steps) = (waiting - resumed, of_peers + resumed, steps + 1);
        }
        (steps, wait_max)
    }

    #[test]
    fn a_drain_follows_the_rate_of_resumptions() {
        for percent in [100, 70, 10] {
            let (steps, wait_max) = drain(200_000, percent, 15);
            assert!(steps <= 200_000 / 15 && wait_max <= 700, "{percent}: {steps}, {wait_max}");
        }
        assert_eq!(drain(200_000, 100, 1_000).0, CLOSE_STEPS_MAX);
    }

    #[test]
    fn a_drain_slows_down_while_its_node_has_not_closed_the_connections() {
        let (mut queue, steps) = (CloseQueue::default(), 10 * WAIT_STEPS_MAX);
        let batch = |_| queue.next_batch(|| (0..200_000).collect(), 200_000, Some(0)).len();
        assert!((0..steps).map(batch).sum::<usize>() <= ABSENT_MAX + steps * SLOWEST_PER_STEP);
    }

    #[test]
    fn clients_that_never_return_do_not_stall_a_drain() {
        assert_eq!(drain(10_000, 0, 1).0, 10_000 / CLOSED_PER_STEP_MIN);
        assert!(drain(200_000, 0, 1).0 <= 1_000);
    }
}
