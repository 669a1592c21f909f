//! How a node ends while others continue: it hands its slots over, or a later
//! process has replaced it.
//!
//! That orderly end is a *drain*. It moves the slots, closes the connections, and then waits until
//! no other node needs this node's messages or replicas. *Gossip* is the load report that each node
//! spreads to the others.
//!
//! The [applied view](crate::system) of this node can be older than the newest view.
//!
//! A drain enters the first three of the [stages](Stage).

use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_cluster::{Conflict, Incarnation, Liveness, Load, Member, Slot, State, TransitionError};
use muster_proto::stream::{StreamCondition, StreamError};
use tokio::time::Instant;

use super::System;
use super::close_queue::{CloseQueue, Peers, STEP};
use crate::connection::registry::SocketRegistry;
use crate::handover::lost_state::lacks_backup_nodes;
use crate::state::lifecycle::Stage;

/// Interval of log lines during a drain.
const LOG_EVERY: Duration = Duration::from_secs(2);
/// The time that clients of a replaced node have to close their connections.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);

/// The reason for which a stopping node closes its connections.
pub(super) fn shutdown_error() -> StreamError {
    StreamError::with_text(
        StreamCondition::SystemShutdown,
        "this node is being stopped; please connect again",
    )
}

impl System {
    /// Makes the node not ready for this time before a drain, so that load balancers send
    /// clients elsewhere. The node still serves and accepts connections. Returns at once if the
    /// node is draining already.
    pub async fn announce_drain(&self, delay: Duration) {
        if delay.is_zero() || self.context.lifecycle.is_draining() {
            return;
        }

        tracing::info!(
            seconds = delay.as_secs(),
            "this node is not ready any more; it drains after node.drain_delay_seconds"
        );
        self.context.lifecycle.enter(Stage::Leaving);
        tokio::time::sleep(delay).await;
    }

    /// Hands all slots over and closes the connections as fast as the other nodes admit the
    /// clients. The node accepts no new ones from now on. A second call waits for the same drain.
    ///
    /// Returns whether the node is empty. It is not if the drain was cancelled, or made no progress
    /// for `stall_time_max`.
    pub async fn drain(&self, stall_time_max: Duration) -> bool {
        if !self.reduce_share(stall_time_max).await {
            return false;
        }

        if self.context.lifecycle.enter(Stage::Draining) {
            tracing::info!(
                "this node is draining: it hands over its sessions and rooms, and then closes its connections"
            );
        }

        let mut progress = Progress::new(stall_time_max);
        // This asks for a view in which the node is draining, which starts the
        // handover of its slots.
        match tokio::time::timeout(stall_time_max, self.cluster.drain()).await {
            Ok(Ok(_)) => progress.last = Instant::now(),
            Ok(Err(error)) => {
                tracing::warn!(%error, "other nodes could not be told of the drain in time")
            }
            Err(error) => {
                tracing::warn!(%error, "other nodes could not be told of the drain in time")
            }
        }
        let context = &self.context;
        // The connections are closed even if this wait stalls. The slots are checked again below.
        progress
            .wait_while("slots", || self.slots_to_hand_over())
            .await;

        let why = shutdown_error();
        let is_cancelled = || !context.lifecycle.is_draining();
        context.lifecycle.enter(Stage::Closing);

        let sockets = SocketRegistry::of(context);
        let mut queue = CloseQueue::default();
        let close_some = || {
            if is_cancelled() {
                return 0;
            }
            let batch =
                queue.next_batch(|| sockets.numbers(), sockets.count(), self.state_of_peers());
            for number in batch {
                sockets.close(number, &why);
            }
            // A connection passes from its listener through the admission queue to the registry.
            // `guarded_connections` counts those that have no socket. The sum reads them in that
            // order, so it misses none.
            self.lagging_listeners() + context.lifecycle.guarded_connections() + sockets.count()
        };

        let mut is_empty = progress.wait_while("connections", close_some).await;
        if is_cancelled() {
            return false;
        }

        // Reports of closed connections may still be on their way to other nodes.
        is_empty &= progress
            .wait_while("slots", || context.handovers.leaving_count())
            .await;
        // Unconfirmed messages may be lost when this node has ended.
        is_empty &= progress
            .wait_while("deliveries", || context.deliveries.count())
            .await;
        // The new owners may not have replicas yet.
        is_empty &= self.wait_for_replicas(&mut progress).await;

        // Otherwise the other nodes would take the end of this one for a death during a handover.
        if let Some(announcement) = context.handover().announce_handover_end() {
            announcement.await;
        }

        if is_empty {
            tracing::info!("this node is drained");
        }
        is_empty
    }

    /// Begins a drain. A large handover moves the slots in several steps, and this function waits
    /// for all but the last. Meanwhile the node is not ready, and still does all its work. Returns
    /// `false` if the drain was cancelled.
    async fn reduce_share(&self, stall_time_max: Duration) -> bool {
        self.context.lifecycle.enter(Stage::Leaving);
        self.cluster.reduce_share();

        let percent = || usize::from(self.cluster.share_to_reduce().unwrap_or_default());
        Progress::new(stall_time_max)
            .wait_while("the remaining percent of its slots", percent)
            .await;

        self.wait_for_redundancy(stall_time_max).await;
        self.cluster.share_to_reduce().is_some()
    }

    /// Waits while this node [must stay up](Self::must_stay_up). The time limit applies only
    /// without a lease or without the store.
    async fn wait_for_redundancy(&self, stall_time_max: Duration) {
        // `share_to_reduce` is `None` after the drain was cancelled, which ends the wait.
        let count = || usize::from(self.must_stay_up() && self.cluster.share_to_reduce().is_some());
        while !Progress::new(stall_time_max)
            .wait_while("the repair of replicas", count)
            .await
        {
            // `register` tells whether the store of the views has answered its last call.
            if self.context.is_fenced() || !self.cluster.status().register {
                return;
            }

            tracing::warn!(
                "the drain has not begun, because this node can have the only copy of a session or room; check the links between the nodes"
            );
        }
    }

    /// Whether this node can have the only copy of an entity, and the view has backup
    /// nodes for a second one.
    ///
    /// In a cluster of over two nodes, a draining node with a broken link leaves the view in place
    /// of its peer. That would lose the copy.
    fn must_stay_up(&self) -> bool {
        let table = self.context.membership.table();
        let is_up = table
            .member_of(self.context.membership.me())
            .is_some_and(|it| it.state == State::Up);

        is_up
            && table.view().members.len() > 2
            && !lacks_backup_nodes(&table)
            && self.may_have_last_copies()
    }

    /// Ends a drain: the node takes slots and connections again.
    ///
    /// # Errors
    /// The node was removed from the cluster, or its stop has begun.
    pub async fn cancel_drain(&self) -> Result<(), TransitionError> {
        let lifecycle = &self.context.lifecycle;
        if lifecycle.has_reached(Stage::Stopping) {
            return Err(TransitionError::Stopped);
        }

        self.cluster.join().await?;
        if !lifecycle.cancel_drain() {
            return Err(TransitionError::Stopped);
        }

        let has_lost_entities = &lifecycle.stops.has_lost_entities;
        has_lost_entities.store(false, Ordering::Relaxed);
        tracing::info!("the drain was cancelled; this node takes sessions and rooms again");
        Ok(())
    }

    /// The state of the other nodes according to gossip. Each step of a drain uses it to decide how
    /// many connections to close. Draining nodes count too, so simultaneous drains slow each other
    /// down. `None`: no node could take a client.
    fn state_of_peers(&self) -> Option<Peers> {
        let status = self.cluster.status();
        let others = status
            .members
            .iter()
            .filter(|it| it.member.node != status.me && it.member.state != State::Down);
        let loads = others.filter_map(|it| Some(it.gossip.as_ref()?.load));
        let loads = Vec::from_iter(loads.filter(|it| it.connections + it.waiting_logins > 0));
        let connections =
            usize::try_from(loads.iter().map(|it| it.connections).sum::<u64>()).ok()?;

        let quartile = |number: usize, of: fn(&Load) -> u64| {
            let mut values = Vec::from_iter(loads.iter().map(of));
            values.sort_unstable();
            values
                .get(values.len() * number / 4)
                .copied()
                .unwrap_or_default()
        };

        let waiting = usize::try_from(quartile(2, |it| it.waiting_logins))
            .ok()?
            .saturating_mul(loads.len());
        let admission_wait = Duration::from_millis(quartile(3, |it| it.admission_wait_millis));
        let wait = admission_wait.max(self.cluster.peer_delay());

        (!self.is_last()).then_some(Peers {
            connections,
            waiting,
            wait,
        })
    }

    /// Waits until no node needs a replica of this one. Returns `false` if the wait
    /// has made no progress.
    ///
    /// The time limit does not apply while this node can have the only replica of an entity.
    /// That wait ends when the owner has another replica, or when a view removes one of the nodes.
    async fn wait_for_replicas(&self, progress: &mut Progress) -> bool {
        while !progress
            .wait_while("copies", || self.needed_replicas() + self.needed_orphans())
            .await
        {
            let membership = &self.context.membership;
            let state = membership
                .table()
                .member_of(membership.me())
                .map(|member| member.state);
            let is_needed = !self.all_owners_report(|load| load.is_settled(membership.epoch()));
            if !is_needed || state != Some(State::Draining) || self.context.is_fenced() {
                return false;
            }

            tracing::warn!(
                "the drain continues, because other nodes still lack replicas; check the links between them"
            );
            progress.last = Instant::now();
        }

        true
    }

    /// Whether the last gossip of each other node that is up satisfies the condition.
    fn all_owners_report(&self, condition: impl Fn(Load) -> bool) -> bool {
        let status = self.cluster.status();
        let mut owners = status
            .members
            .iter()
            .filter(|it| self.is_other_up_member(&it.member));
        owners.all(|owner| {
            owner
                .gossip
                .as_ref()
                .is_some_and(|gossip| condition(gossip.load))
        })
    }

    /// The number of replicas on this node that others may need until they have their own.
    /// A draining node keeps none for this purpose if fewer than two other nodes are up.
    fn needed_replicas(&self) -> usize {
        let context = &self.context;
        let others_up = context
            .membership
            .table()
            .view()
            .members
            .iter()
            .filter(|member| self.is_other_up_member(member))
            .count();
        if others_up < 2 {
            return 0;
        }

        let is_alive = |of| !context.membership.is_dead(of);
        context
            .kinds
            .iter()
            .map(|registry| registry.replicas.count_of(is_alive))
            .sum()
    }

    /// The number of replicas of dead owners for which their successors can still ask. Such a
    /// replica can be the only copy.
    fn needed_orphans(&self) -> usize {
        let membership = &self.context.membership;
        // No successor asks any more once all have applied this view and have received their slots.
        if self.all_owners_report(|load| load.epoch >= membership.epoch() && load.arriving == 0) {
            return 0;
        }

        let is_dead = |owner| membership.is_dead(owner);
        self.context
            .kinds
            .iter()
            .map(|registry| registry.replicas.count_of(is_dead))
            .sum()
    }

    /// Whether the member is another node and up.
    pub(super) fn is_other_up_member(&self, member: &Member) -> bool {
        member.state == State::Up && member.incarnation != self.context.membership.me()
    }

    /// Whether no other node is up that could take over from this one.
    pub(super) fn is_last(&self) -> bool {
        !self
            .cluster
            .table()
            .view()
            .members
            .iter()
            .any(|member| self.is_other_up_member(member))
    }

    /// The number of slots that must move away. All slots, as long as the view of the
    /// drain is not applied.
    fn slots_to_hand_over(&self) -> usize {
        let table = self.cluster.table();
        let is_view_applied = self.context.membership.epoch() >= table.epoch();

        if self.is_last() {
            0
        } else if is_view_applied {
            self.context.handovers.leaving_count()
        } else {
            // The slots of both roles. No later count is higher, so each moved slot is progress.
            2 * usize::from(Slot::COUNT)
        }
    }

    /// Waits until a newer process has taken this node's name and the client
    /// connections are closed. The caller must then exit. Returns the start time of
    /// this process, as an incarnation.
    ///
    /// # Errors
    /// Other nodes have taken the store instead of the name. This process must end, too.
    pub async fn replaced(&self) -> Result<Incarnation, Conflict> {
        // `Replaced`: a later process has this node's name. `Refused`: the store belongs to other
        // nodes. If the channel closes without either, this function never returns.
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

        self.cluster
            .conflict()
            .map_or(Ok(self.cluster.started()), Err)
    }
}

/// The time of the last progress of a drain. Only a new minimum of a count is progress,
/// so each drain ends.
pub(super) struct Progress {
    last: Instant,
    stall_time_max: Duration,
}

impl Progress {
    pub(super) fn new(stall_time_max: Duration) -> Self {
        Self {
            last: Instant::now(),
            stall_time_max,
        }
    }

    /// Waits until the count is zero, and logs the reason. Returns `false` if the count
    /// has stopped falling.
    pub(super) async fn wait_while(
        &mut self,
        what: &str,
        mut count: impl FnMut() -> usize,
    ) -> bool {
        self.wait_for_zero(what, async move || count()).await
    }

    /// As [`Self::wait_while`], for a count that takes time.
    pub(super) async fn wait_for_zero(
        &mut self,
        what: &str,
        mut count: impl AsyncFnMut() -> usize,
    ) -> bool {
        let mut lowest = count().await;
        let mut logged_at = Instant::now();

        while lowest > 0 {
            tokio::time::sleep(STEP).await;
            let count = count().await;
            if count < lowest {
                lowest = count;
                self.last = Instant::now();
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
        assert!(
            progress
                .wait_while("slots", || falling.next().unwrap())
                .await
        );
        let mut alternating = (0..20_usize).map(|step| 1 + step % 2);
        assert!(
            !progress
                .wait_while("slots", || alternating.next().unwrap())
                .await
        );
    }
}
